import { CircleAlert, CircleCheck, CircleHelp, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { lost, useConditions, useNodes, useServices, useStatus, useTasks } from "../api/live.ts";
import type { Node, Service, Status, Task } from "../api/types.ts";
import { Loaded, Meter, Page, Section, Time } from "../components/basics.tsx";
import { useUsage } from "../components/graphs.tsx";
import { Conditions, NodeBadge } from "../components/tables.tsx";
import { compareText, plural } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import { SITE } from "../lib/site.ts";
import * as swarm from "../lib/swarm.ts";
import { Incidents } from "./fleet.tsx";

/** Nodes that get a card, and services that a card names. Those with trouble come first. */
const CARDS_MAX = 24;
const CHIPS_MAX = 16;

const VERDICTS = {
  well: ["good", CircleCheck, "All is well"],
  warning: ["warning", TriangleAlert, "Something needs attention"],
  critical: ["critical", CircleAlert, "Something is not working"],
  unknown: ["neutral", CircleHelp, "The state is not known"],
} as const;

export function Overview() {
  const [status, nodes, services] = [useStatus(), useNodes(), useServices().data];
  const tasks = useTasks({ "desired-state": ["running", "ready"] }).data;
  return (
    <Page title="Overview">
      <Loaded from={status}>
        {(data) => (
          <>
            <Verdict status={data} />
            <Figures status={data} services={services} tasks={tasks} />
          </>
        )}
      </Loaded>
      <Section title="What runs where" actions={<a href={link("nodes")}>All nodes</a>}>
        <Loaded from={nodes}>
          {(all) => <Cards nodes={all} services={services} tasks={tasks} />}
        </Loaded>
      </Section>
      {SITE && <Incidents />}
    </Page>
  );
}

function Verdict({ status }: { status: Status }) {
  const [tone, Icon, title] = VERDICTS[lost.value ? "unknown" : status.Verdict];
  const count = (severity: string) =>
    status.Conditions.filter((one) => one.Severity === severity).length;
  const counts = [
    count("critical") && plural(count("critical"), "critical problem"),
    count("warning") && plural(count("warning"), "warning"),
  ];
  const summary = counts.filter(Boolean).join(" and ") || "No problems";
  return (
    <section class="card verdict" aria-label="Verdict">
      <div class={`verdict-head ${tone}`} role="status">
        <span>
          <Icon />
        </span>
        <div>
          <h2>{title}</h2>
          <p>
            {lost.value ? "Before the connection was lost: " : ""}
            {summary}
          </p>
        </div>
      </div>
      <Conditions conditions={status.Conditions} />
    </section>
  );
}

function Figures(props: { status: Status; services?: Service[]; tasks?: Task[] }) {
  const { status, services, tasks } = props;
  const nodes = useNodes().data;
  if (!status.Overview) return null;
  const { Nodes, ReadyNodes, Managers, SpareManagers, Services, RunningTasks, LastBackup } =
    status.Overview;
  const troubled = services?.filter((one) =>
    swarm.isTroubled(swarm.serviceState(one, status.Conditions)),
  );
  const down = new Set(nodes?.flatMap((one) => (one.Status.State === "down" ? one.ID : [])));
  const running = tasks?.filter(
    (one) => one.Status.State === "running" && !down.has(one.NodeID ?? ""),
  );
  const busy = new Set(running?.map((one) => one.NodeID)).size;
  const hasFailed = status.Conditions.some(
    (one) => swarm.subjectOf(one) === "backup" && one.Severity !== "note",
  );
  const spare = SpareManagers ? `${SpareManagers} may be lost` : "none may be lost";
  return (
    <div class="figures">
      <Figure label="Nodes ready" href={link("nodes")} value={ReadyNodes} of={Nodes}>
        {plural(Managers, "manager")}, {spare}
      </Figure>
      <Figure
        label="Services"
        href={link("services")}
        value={Services}
        isTroubled={!!troubled?.length}
      >
        {troubled?.length
          ? `${troubled.length} with problems`
          : services && (Services ? "None has a problem" : "None yet")}
      </Figure>
      <Figure label="Tasks running" href={link("tasks")} value={RunningTasks.toLocaleString("en")}>
        {busy ? `On ${plural(busy, "node")}` : ""}
      </Figure>
      <Figure
        label="Last backup"
        href={link("backups")}
        isTroubled={hasFailed}
        value={LastBackup ? <Time at={LastBackup} /> : "Never"}
      >
        {hasFailed
          ? "Backups need attention"
          : LastBackup
            ? "Of the swarm and its volumes"
            : "No scheduled backup yet"}
      </Figure>
    </div>
  );
}

interface FigureProps {
  label: string;
  href: string;
  value: ComponentChildren;
  of?: number;
  isTroubled?: boolean;
  children: ComponentChildren;
}

function Figure({ label, href, value, of, isTroubled, children }: FigureProps) {
  return (
    <a class="card figure" href={href}>
      <span>{label}</span>
      <b>
        {value}
        {of !== undefined && <span> / {of}</span>}
      </b>
      <small class={isTroubled ? "warning" : undefined}>{children}</small>
    </a>
  );
}

const trouble = (state: swarm.State) => Number(swarm.isTroubled(state));

function Cards({
  nodes,
  services,
  tasks,
}: {
  nodes: Node[];
  services?: Service[];
  tasks?: Task[];
}) {
  const byNode = Map.groupBy(tasks?.filter(swarm.isCurrent) ?? [], (task) => task.NodeID);
  const conditions = useConditions();
  const rank = (node: Node) => trouble(swarm.nodeState(node, conditions));
  const shown = nodes
    .toSorted((a, b) => rank(b) - rank(a))
    .slice(0, CARDS_MAX)
    .sort((a, b) => compareText(swarm.nodeName(a), swarm.nodeName(b)));
  return (
    <>
      <div class="node-cards">
        {shown.map((node) => (
          <article key={node.ID} class="card node-card">
            <div class="row spread">
              <div>
                <h3>
                  <a href={link("nodes", swarm.nodeName(node))}>{swarm.nodeName(node)}</a>
                </h3>
                <small>
                  {swarm.roleOf(node)} · {node.Status.Addr}
                </small>
              </div>
              <NodeBadge node={node} />
            </div>
            {node.Status.State === "ready" ? <UsageMeters node={node} /> : <Meters shares={[]} />}
            {tasks && services && (
              <Chips
                node={node}
                tasks={byNode.get(node.ID) ?? []}
                services={swarm.byId(services)}
              />
            )}
          </article>
        ))}
      </div>
      {nodes.length > CARDS_MAX && (
        <p class="muted small">
          {CARDS_MAX} of {nodes.length} nodes are shown.
        </p>
      )}
    </>
  );
}

function UsageMeters({ node }: { node: Node }) {
  const usage = useUsage(node, 1).data;
  const shares = (["CPU", "MemoryBytes", "DiskBytes"] as const).map((name) => {
    const [used, most] = [usage?.[name].at(-1), usage?.Capacity?.[name]];
    return used !== undefined && most ? used / most : undefined;
  });
  return <Meters shares={shares} />;
}

function Meters({ shares }: { shares: (number | undefined)[] }) {
  return (
    <div class="meters">
      {["CPU", "Memory", "Disk"].map((label, place) => (
        <Meter key={label} label={label} share={shares[place]} />
      ))}
    </div>
  );
}

function Chips(props: { node: Node; tasks: Task[]; services: Map<string, Service> }) {
  const { node, tasks, services } = props;
  const isOld = useStatus().data?.Source === "local";
  const conditions = useConditions();
  const chips = [...Map.groupBy(tasks, (task) => services.get(task.ServiceID)?.Spec.Name ?? "")]
    .filter(([name]) => name)
    .map(([name, own]) => ({
      name,
      count: own.length,
      ...swarm.withConditions(
        swarm.worst(own.map((task) => swarm.taskState(task, node))),
        // Its task runs now and then. Other problems of a service need not lie on this node.
        conditions.filter((one) => one.Kind === "service-crash-loop"),
        "service",
        name,
      ),
    }))
    .sort((a, b) => trouble(b) - trouble(a) || compareText(a.name, b.name));
  if (!chips.length) {
    const isUnknown = isOld && node.Status.State !== "ready";
    return (
      <p class="chips muted small">
        {isUnknown ? "What runs here is not known." : "No tasks run here."}
      </p>
    );
  }
  return (
    <ul class="chips">
      {chips.slice(0, CHIPS_MAX).map(({ name, count, tone, label }) => (
        <li key={name}>
          <a class={`chip ${tone}`} href={link("services", name)}>
            <span>{name}</span>
            {count > 1 && <small>×{count}</small>}
            {tone !== "good" && <small>{label.toLowerCase()}</small>}
          </a>
        </li>
      ))}
      {chips.length > CHIPS_MAX && (
        <li>
          <a class="chip neutral" href={link("nodes", swarm.nodeName(node))}>
            {chips.length - CHIPS_MAX} more
          </a>
        </li>
      )}
    </ul>
  );
}
