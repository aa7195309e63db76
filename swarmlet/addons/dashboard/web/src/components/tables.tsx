/** The lists that several pages have: conditions, services, tasks and changes. */

import { CircleAlert, Info, TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { type Live, useNodes, useServices } from "../api/live.ts";
import type { Condition, Difference, Service, Task } from "../api/types.ts";
import { capitalized, imageName } from "../lib/format.ts";
import { link, siteLink, useQuery } from "../lib/links.ts";
import { SITE } from "../lib/site.ts";
import * as swarm from "../lib/swarm.ts";
import { Badge, Bar, Copyable, Loaded, Message, Time } from "./basics.tsx";
import { More, Table } from "./Table.tsx";

const SEVERITY_ICONS = { note: Info, warning: TriangleAlert, critical: CircleAlert };
const FIRST_CONDITIONS = 8;

/** The view that tells more about a condition, if there is one. */
export function viewOf({ Kind, Subject }: Condition): string | undefined {
  if (/^(node|manager)-/.test(Kind) && Subject) return link("nodes", Subject);
  if (/^(service|job|update|port)-/.test(Kind) && Subject) return link("services", Subject);
  if (!SITE && Kind === "rollout-halted") return link("fleet", Subject);
  if (!SITE && Kind === "site-unwell") return siteLink(Subject);
  if (!SITE && Kind === "site-silent") return link("fleet");
  if (Kind.startsWith("volume-")) return link("volumes");
  return /^(certificate|floating)/.test(Kind) ? link("routes") : undefined;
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
          value: (one) => swarm.serviceState(one).label,
          cell: (one) => <Badge {...swarm.serviceState(one)} />,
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
          value: (one) => -Date.parse(one.UpdatedAt),
          cell: (one) => <Time at={one.UpdatedAt} />,
        },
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
                value: (row) => since(row.task),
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

/** Beginnings of a field's path that say nothing, and the long end of a digest. */
const PREFIXES = /^(TaskTemplate\.|ContainerSpec\.|Mode\.Replicated\.|Swarmlet\.)+/;
const shortened = (value: string) => value.replace(/@sha256:(\w{8})\w+/, "@$1");

export function Differences({ differences }: { differences: Difference[] }) {
  return (
    <ul class="differences">
      {differences.map(({ Field, Old, New }) => (
        <li key={Field}>
          <span>{Field.replace(PREFIXES, "")}</span>
          {Old && <del>{shortened(Old)}</del>}
          {Old && New && <span class="muted">→</span>}
          {New && <ins>{shortened(New)}</ins>}
        </li>
      ))}
    </ul>
  );
}
