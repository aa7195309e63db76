/** What the pages derive from the API's documents. */

import type { Condition, Difference, Node, Service, ServiceSpec, Task } from "../api/types.ts";
import { capitalized, compareText } from "./format.ts";

export const STACK = "com.docker.stack.namespace";
const ROUTES = "swarmlet.routes";

export type Tone = "good" | "warning" | "critical" | "busy" | "neutral";
export interface State {
  tone: Tone;
  label: string;
}

export const byId = <T extends { ID: string }>(rows: T[] = []) =>
  new Map(rows.map((row) => [row.ID, row]));
export const nodeName = (node: Node) => node.Description.Hostname || node.ID;
export const stackOf = (service: Service) => service.Spec.Labels[STACK] ?? "";
export const imageOf = (spec: ServiceSpec) => spec.TaskTemplate.ContainerSpec.Image;
export const isJob = ({ Spec }: Service) => !!(Spec.Mode.ReplicatedJob ?? Spec.Mode.GlobalJob);

export function modeOf({ Spec: { Mode } }: Service): string {
  if (Mode.Replicated) return "Replicated";
  if (Mode.Global) return "Global";
  return Mode.GlobalJob ? "Global job" : "Job";
}

/** The daemon has judged it. This only chooses the colour and the words. */
export function serviceState(service: Service, conditions: Condition[]): State {
  return withConditions(ownState(service), conditions, "service", service.Spec.Name);
}

function ownState(service: Service): State {
  const { State, Severity, RunningTasks, DesiredTasks } = service.ServiceStatus;
  if (!State) return { tone: "neutral", label: `${RunningTasks} of ${DesiredTasks}` };
  const label = capitalized(State.replace("-", " "));
  if (Severity) return { tone: Severity === "note" ? "busy" : Severity, label };
  if (State !== "running") return { tone: "neutral", label };
  return { tone: isJob(service) ? "busy" : "good", label };
}

export const WORST_FIRST: Tone[] = ["critical", "warning", "busy", "good", "neutral"];

export function worst(states: State[]): State {
  const rank = (state: State) => WORST_FIRST.indexOf(state.tone);
  return states.toSorted((a, b) => rank(a) - rank(b))[0] ?? { tone: "neutral", label: "Empty" };
}

export function stackState(services: Service[], conditions: Condition[]): State {
  const state = worst(services.map((one) => serviceState(one, conditions)));
  const runsPartly = services.some((one) => one.ServiceStatus.RunningTasks > 0);
  return state.tone === "critical" && runsPartly ? { tone: "warning", label: "Degraded" } : state;
}

/** What a badge calls a condition whose kind does not say it. */
const LABELS: Record<string, string> = {
  "node-down": "Not connected",
  "node-disk": "Disk problem",
  "node-memory": "Low on memory",
  "node-clock": "Wrong clock",
  "node-shutdown": "Shutting down",
  "node-version": "Other version",
  "service-crash-loop": "Crash loop",
  "route-errors": "Answers with errors",
  "route-unserved": "Route not served",
  "port-taken": "Port taken",
  "job-missed": "Missed a run",
  "stack-unfinished": "Deployment failed",
  "stack-drift": "Drifted",
  "volume-full": "Nearly full",
  "volume-damaged": "Damaged",
  "volume-growth": "Has not grown",
  "volume-split": "Split",
};

/** The kind of object that is the subject of a condition. */
export function subjectOf({ Kind }: Condition): string {
  const [word = ""] = Kind.split("-");
  return { manager: "node", job: "service", port: "service", route: "service" }[word] ?? word;
}

/** No badge may look better than the verdict's worst condition of that object. */
export function withConditions(own: State, all: Condition[], kind: string, name: string): State {
  const states = all
    .filter((one) => one.Severity !== "note" && one.Subject === name && subjectOf(one) === kind)
    .map((one) => ({ tone: one.Severity as Tone, label: LABELS[one.Kind] ?? "Needs attention" }));
  return worst([own, ...states]);
}

/** *isDraining*: its tasks or volumes have not all left yet. */
export function nodeState(node: Node, conditions: Condition[], isDraining = false): State {
  const { Availability } = node.Spec;
  const drain = isDraining ? "Draining" : "Drained";
  const idle = node.Witness ? "" : { active: "", pause: "Paused", drain }[Availability];
  const health = withConditions(nodeHealth(node), conditions, "node", nodeName(node));
  if (!idle) return health;
  if (health.tone === "good") return { tone: isDraining ? "busy" : "neutral", label: idle };
  return { ...health, label: `${health.label}, ${idle.toLowerCase()}` };
}

function nodeHealth(node: Node): State {
  const { State } = node.Status;
  if (State === "down") return { tone: "critical", label: "Down" };
  if (State !== "ready") return { tone: "warning", label: capitalized(State) };
  if (node.ManagerStatus?.Reachability === "unreachable") {
    return { tone: "warning", label: "Unreachable" };
  }
  return { tone: "good", label: "Ready" };
}

export const isTroubled = (state: State) => state.tone === "critical" || state.tone === "warning";

export function roleOf(node: Node): string {
  if (node.Witness) return "Witness";
  return node.ManagerStatus?.Leader ? "Leader" : capitalized(node.Spec.Role);
}

const ENDED = ["complete", "shutdown", "failed", "rejected", "remove", "orphaned"];

/** Whether it runs or is meant to. The others are the history of their slots. */
export function isCurrent(task: Task): boolean {
  const isWanted = ["ready", "running", "complete"].includes(task.DesiredState);
  return isWanted && !ENDED.includes(task.Status.State);
}

/** A node that is down has not reported that its tasks have stopped. */
export function taskState({ Status }: Task, node?: Node): State {
  const label = capitalized(Status.State);
  if (["failed", "rejected"].includes(Status.State)) return { tone: "critical", label };
  if (ENDED.includes(Status.State)) return { tone: "neutral", label };
  if (node?.Status.State === "down") return { tone: "critical", label: "Node down" };
  if (Status.State === "running") return { tone: "good", label };
  if (Status.State === "ready" && Status.Err) return { tone: "warning", label: "Restarting" };
  return { tone: Status.Err ? "warning" : "busy", label };
}

/** As `service ps` has it: web.1, or web.h2 for a global service. */
export function taskName(task: Task, service?: Service, node?: Node): string {
  // The API counts a job's slots from 0.
  const slot = task.Slot === undefined ? undefined : task.Slot + (task.JobIteration ? 1 : 0);
  const place = slot ?? (node ? nodeName(node) : task.ID.slice(0, 12));
  return `${service?.Spec.Name ?? task.ServiceID.slice(0, 12)}.${place}`;
}

export function portsOf(service: Service): string[] {
  return (service.Endpoint.Ports ?? []).map((port) => {
    const protocol = port.Protocol === "tcp" ? "" : `/${port.Protocol}`;
    return `${port.PublishedPort ?? "any"} → ${port.TargetPort}${protocol}`;
  });
}

export interface Route {
  host: string;
  path: string;
  port: string;
  options: string[];
  service: Service;
}

/** The daemon has checked the label, so it only has to be split. */
export function routesOf(service: Service): Route[] {
  const texts = (service.Spec.Labels[ROUTES] ?? "").split(",").filter((text) => text.trim());
  return texts.map((text) => {
    const [place = "", ...words] = text.trim().split(/\s+/);
    const [, host = "", path = ""] = place.match(/^([^=/]*)(.*)$/) ?? [];
    const port = /^\d+$/.test(words[0] ?? "") ? words.shift() : undefined;
    return { host, path: path || "/", port: port ?? "80", options: words, service };
  });
}

/** The fields in which two specs differ, by their paths. */
export function differences(before: object, after: object): Difference[] {
  const [old, next] = [new Map(fields(before)), new Map(fields(after))];
  return [...new Set([...old.keys(), ...next.keys()])]
    .filter((field) => old.get(field) !== next.get(field))
    .sort(compareText)
    .map((Field) => ({ Field, Old: old.get(Field) ?? "", New: next.get(Field) ?? "" }));
}

function fields(value: unknown, path = ""): [string, string][] {
  if (typeof value !== "object" || value === null) return [[path, String(value ?? "")]];
  return Object.entries(value).flatMap(([name, one]) =>
    fields(one, path ? `${path}.${name}` : name),
  );
}
