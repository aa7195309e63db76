/** The lists that several pages have: conditions, services, tasks and changes. */

import { CircleAlert, Info, TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { path } from "../api/client.ts";
import { type Live, useConditions, useLive, useNodes, useServices } from "../api/live.ts";
import type { Condition, Difference, DrainPlan, Node, Service, Task } from "../api/types.ts";
import { capitalized, fieldName, fieldValue, imageName } from "../lib/format.ts";
import { link, siteLink, useQuery } from "../lib/links.ts";
import { SITE } from "../lib/site.ts";
import * as swarm from "../lib/swarm.ts";
import { Badge, Bar, Copyable, Loaded, Message, Time } from "./basics.tsx";
import { More, Table } from "./Table.tsx";

const SEVERITY_ICONS = { note: Info, warning: TriangleAlert, critical: CircleAlert };
const FIRST_CONDITIONS = 8;

/** The view that tells more about a condition, if there is one. */
export function viewOf(condition: Condition): string | undefined {
  const [{ Kind, Subject }, kind] = [condition, swarm.subjectOf(condition)];
  if (Kind.startsWith("route-")) return link("routes");
  if (Subject && (kind === "node" || kind === "service" || kind === "stack" || kind === "volume")) {
    return link(`${kind}s`, Subject);
  }
  if (kind === "backup") return link("backups");
  if (kind === "alert") return link("alerts");
  if (!SITE && Kind === "rollout-halted") return link("fleet", Subject);
  if (!SITE && Kind === "site-unwell") return siteLink(Subject.split("/")[0] ?? "");
  if (!SITE && Kind === "site-silent") return link("fleet");
  return /^(certificate|floating|ingress)/.test(Kind) ? link("routes") : undefined;
}

export function Conditions({ conditions }: { conditions: Condition[] }) {
  const [limit, setLimit] = useState(FIRST_CONDITIONS);
  if (!conditions.length) return null;
  return (
    <>
      <ul class="conditions">
        {conditions.slice(0, limit).map((one) => {
          const Icon = SEVERITY_ICONS[one.Severity];
          const [summary, href] = [capitalized(one.Summary), viewOf(one)];
          return (
            <li key={one.ID} class={one.Severity === "note" ? "neutral" : one.Severity}>
              <Icon />
              <div>
                <span class="hidden">{one.Severity}: </span>
                <b>{href && href !== location.pathname ? <a href={href}>{summary}</a> : summary}</b>
                {one.Cause && (
                  <p class="muted">
                    <Message text={one.Cause} />
                  </p>
                )}
              </div>
              {one.Command && <Copyable text={one.Command} />}
            </li>
          );
        })}
      </ul>
      <More shown={limit} of={conditions.length} onMore={() => setLimit(limit + 100)} />
    </>
  );
}

/** The conditions of which one of these views, or one below it, tells more. */
export function OwnConditions({ view }: { view: string | string[] }) {
  const isOwn = (href = "") => [view].flat().some((one) => `${href}/`.startsWith(`${one}/`));
  const own = useConditions().filter((one) => isOwn(viewOf(one)));
  if (!own.length) return null;
  return (
    <div class="card">
      <Conditions conditions={own} />
    </div>
  );
}

export function useDrainPlan(node: Node): Live<DrainPlan> {
  return useLive(path`/swarmlet/nodes/${node.ID}/drain`, { watched: true, every: 3 });
}

export function NodeBadge({ node }: { node: Node }) {
  const conditions = useConditions();
  const isDrained = node.Spec.Availability === "drain" && !node.Witness;
  return isDrained ? <DrainBadge node={node} /> : <Badge {...swarm.nodeState(node, conditions)} />;
}

function DrainBadge({ node }: { node: Node }) {
  const { data, error } = useDrainPlan(node);
  const isDraining = data ? data.Waiting.length > 0 : !error;
  return <Badge {...swarm.nodeState(node, useConditions(), isDraining)} />;
}

export function Replicas({ services }: { services: Service[] }) {
  const steady = services.filter((one) => !swarm.isJob(one)).map((one) => one.ServiceStatus);
  if (!steady.length) {
    const done = services.reduce((sum, one) => sum + one.ServiceStatus.CompletedTasks, 0);
    return <span class="muted">{done} completed</span>;
  }
  const running = steady.reduce((sum, one) => sum + one.RunningTasks, 0);
  const desired = steady.reduce((sum, one) => sum + one.DesiredTasks, 0);
  return (
    <span class="replicas">
      <span>
        {running}/{desired}
      </span>
      <Bar share={desired ? running / desired : 0} tone={running < desired ? "warning" : "good"} />
    </span>
  );
}

export const ServiceLink = ({ name }: { name: string }) => (
  <a href={link("services", name)}>{name}</a>
);
export const NodeLink = ({ name }: { name: string }) => <a href={link("nodes", name)}>{name}</a>;

export function ServiceTable(props: { services: Service[]; isSearchable?: boolean }) {
  const conditions = useConditions();
  return (
    <Table
      label="services"
      rows={props.services}
      rowKey={(one) => one.ID}
      isSearchable={props.isSearchable}
      columns={[
        {
          title: "Name",
          value: (one) => one.Spec.Name,
          cell: (one) => <ServiceLink name={one.Spec.Name} />,
        },
        {
          title: "State",
          value: (one) => swarm.serviceState(one, conditions).label,
          cell: (one) => <Badge {...swarm.serviceState(one, conditions)} />,
        },
        {
          title: "Tasks",
          value: (one) => one.ServiceStatus.RunningTasks,
          cell: (one) => <Replicas services={[one]} />,
        },
        { title: "Mode", value: swarm.modeOf },
        { title: "Image", value: (one) => imageName(swarm.imageOf(one.Spec)), look: "mono" },
        { title: "Ports", value: (one) => swarm.portsOf(one).join(", ") },
        {
          title: "Updated",
          rank: (one) => -Date.parse(one.UpdatedAt),
          cell: (one) => <Time at={one.UpdatedAt} />,
        },
        { title: "Reason", value: (one) => one.ServiceStatus.Reason ?? "", look: "wide" },
      ]}
    />
  );
}

export function TaskTable({ tasks }: { tasks: Live<Task[]> }) {
  const [nodes, services] = [swarm.byId(useNodes().data), swarm.byId(useServices().data)];
  const [showsEnded, setShowsEnded] = useQuery("ended");
  const rowOf = (task: Task) => {
    const node = nodes.get(task.NodeID ?? "");
    const name = swarm.taskName(task, services.get(task.ServiceID), node);
    return {
      task,
      name,
      node: node ? swarm.nodeName(node) : "",
      state: swarm.taskState(task, node),
    };
  };
  return (
    <Loaded from={tasks}>
      {(all) => {
        const current = all.filter(swarm.isCurrent);
        // A job that has run has nothing else to show.
        const shown = showsEnded || !current.length ? all : current;
        const since = (task: Task) => -Date.parse(task.Status.Timestamp);
        return (
          <Table
            label="tasks"
            rows={shown.toSorted((a, b) => since(a) - since(b)).map(rowOf)}
            rowKey={(row) => row.task.ID}
            isSearchable
            columns={[
              {
                title: "Name",
                value: (row) => row.name,
                cell: (row) => <a href={link("tasks", row.task.ID)}>{row.name}</a>,
              },
              {
                title: "State",
                value: (row) => row.state.label,
                cell: (row) => <Badge {...row.state} />,
              },
              {
                title: "Node",
                value: (row) => row.node,
                cell: (row) => row.node && <NodeLink name={row.node} />,
              },
              {
                title: "Image",
                value: (row) => imageName(row.task.Spec.ContainerSpec.Image),
                look: "mono",
              },
              {
                title: "Since",
                rank: (row) => since(row.task),
                cell: (row) => <Time at={row.task.Status.Timestamp} />,
              },
              { title: "Error", value: (row) => row.task.Status.Err ?? "", look: "wide" },
            ]}
          >
            {current.length > 0 && all.length > current.length && (
              <label class="check">
                <input
                  type="checkbox"
                  checked={!!showsEnded}
                  onChange={() => setShowsEnded(showsEnded ? "" : "1")}
                />
                Show ended tasks ({all.length - current.length})
              </label>
            )}
          </Table>
        );
      }}
    </Loaded>
  );
}

export function Differences({ differences }: { differences: Difference[] }) {
  return (
    <ul class="differences">
      {differences.map(({ Field, Old, New }) => (
        <li key={Field}>
          <span>{fieldName(Field)}</span>
          {Old && Old !== New && <del>{fieldValue(Field, Old)}</del>}
          {Old && New && <span class="muted">{Old === New ? "changed" : "→"}</span>}
          {New && Old !== New && <ins>{fieldValue(Field, New)}</ins>}
        </li>
      ))}
    </ul>
  );
}
