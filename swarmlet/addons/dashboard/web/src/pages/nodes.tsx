import { CircleArrowOutUpRight, Pause, Play, Unplug } from "lucide-preact";
import { setAvailability } from "../api/actions.ts";
import { may } from "../api/client.ts";
import { useConditions, useNodes, useTasks } from "../api/live.ts";
import type { Availability, DrainPlan, Node } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Empty,
  Facts,
  Gone,
  Loaded,
  Message,
  Notes,
  Notice,
  Page,
  Pairs,
  Section,
} from "../components/basics.tsx";
import { NodeGraphs } from "../components/graphs.tsx";
import { Table } from "../components/Table.tsx";
import {
  NodeBadge,
  NodeLink,
  OwnConditions,
  ServiceLink,
  TaskTable,
  useDrainPlan,
} from "../components/tables.tsx";
import { bytes, plural } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";

const cores = (node: Node) => node.Description.Resources.NanoCPUs / 1e9;
const memory = (node: Node) => node.Description.Resources.MemoryBytes;

export function Nodes() {
  const tasks = useTasks({ "desired-state": ["running", "ready"] }).data;
  const conditions = useConditions();
  const byNode = Map.groupBy(tasks?.filter(swarm.isCurrent) ?? [], (task) => task.NodeID);
  return (
    <Page title="Nodes" subtitle="The hosts of this swarm.">
      <Loaded from={useNodes()}>
        {(nodes) => (
          <Table
            label="nodes"
            rows={nodes}
            rowKey={(node) => node.ID}
            isSearchable
            columns={[
              {
                title: "Name",
                value: swarm.nodeName,
                cell: (node) => <NodeLink name={swarm.nodeName(node)} />,
              },
              {
                title: "State",
                value: (node) => swarm.nodeState(node, conditions).label,
                cell: (node) => <NodeBadge node={node} />,
              },
              { title: "Role", value: swarm.roleOf },
              { title: "Address", value: (node) => node.Status.Addr },
              {
                title: "Tasks",
                value: (node) => (tasks ? (byNode.get(node.ID)?.length ?? 0) : ""),
              },
              { title: "Cores", value: cores },
              { title: "Memory", value: (node) => bytes(memory(node)), rank: memory },
              {
                title: "Version",
                value: (node) => node.Description.Engine.EngineVersion,
                look: "mono",
              },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

export function NodePage({ name }: { name: string }) {
  const nodes = useNodes();
  // A host that was installed again joins under its old name.
  const named = nodes.data?.filter((one) => swarm.nodeName(one) === name || one.ID === name) ?? [];
  const node = named.find((one) => one.Status.State === "ready") ?? named[0];
  if (node) return <NodeView key={node.ID} node={node} />;
  return (
    <Page title={name} parent={["Nodes", link("nodes")]}>
      <Loaded from={nodes}>{() => <Gone what="node" />}</Loaded>
    </Page>
  );
}

function NodeView({ node }: { node: Node }) {
  const tasks = useTasks({ node: [node.ID] });
  const { Platform, Engine } = node.Description;
  const name = swarm.nodeName(node);
  return (
    <Page
      title={name}
      parent={["Nodes", link("nodes")]}
      badge={<NodeBadge node={node} />}
      actions={may("operator") && !node.Witness && <Actions node={node} />}
    >
      <OwnConditions view={link("nodes", name)} />
      {node.Spec.Availability === "drain" && node.Status.State === "ready" && (
        <DrainProgress node={node} />
      )}
      <Facts
        facts={[
          ["Role", swarm.roleOf(node)],
          ["Address", node.Status.Addr],
          ["Hardware", `${plural(cores(node), "core")}, ${bytes(memory(node))}`],
          ["Platform", `${Platform.OS}/${Platform.Architecture}`],
          ["Version", <code key="">{Engine.EngineVersion}</code>],
        ]}
      />
      {node.Status.State === "ready" ? (
        <NodeGraphs node={node} />
      ) : (
        <Empty icon={Unplug} title="No graphs while the node is away">
          <p>Each node keeps its own readings. Check its power and its network cable.</p>
        </Empty>
      )}
      <Section title="Tasks">
        <TaskTable tasks={tasks} />
      </Section>
      <Section title="Labels">
        <Pairs pairs={node.Spec.Labels} none="It has no labels." />
      </Section>
    </Page>
  );
}

function Actions({ node }: { node: Node }) {
  const [name, { Availability }] = [swarm.nodeName(node), node.Spec];
  const set = (availability: Availability, done: string) => async () => ({
    done,
    warnings: await setAvailability(node, availability),
  });
  return (
    <>
      {Availability === "active" ? (
        <Action
          key="pause"
          label="Pause"
          icon={Pause}
          title={`Pause ${name}?`}
          run={set("pause", `paused ${name}`)}
        >
          <p>Its tasks keep running, but it gets no new ones.</p>
        </Action>
      ) : (
        <Action
          key="activate"
          label="Activate"
          icon={Play}
          title={`Activate ${name}?`}
          run={set("active", `activated ${name}`)}
        >
          <p>It gets new tasks again. Those that have moved away stay where they are.</p>
        </Action>
      )}
      {Availability !== "drain" && (
        <Action
          label="Drain"
          icon={CircleArrowOutUpRight}
          title={`Drain ${name}?`}
          isDestructive
          run={set("drain", `draining ${name}`)}
        >
          <DrainEffects node={node} />
        </Action>
      )}
    </>
  );
}

function DrainEffects({ node }: { node: Node }) {
  const live = useDrainPlan(node);
  if (live.error && !live.data) {
    return <p>Its tasks move to other nodes. Whether all of them can is not known now.</p>;
  }
  return (
    <Loaded from={live}>
      {(plan) => {
        const moving = plan.Effects.filter((one) => !one.Reason);
        const count = moving.reduce((sum, one) => sum + one.Tasks, 0);
        return (
          <>
            <Stopped plan={plan} title="These will stop until the node is activated:" />
            {count > 0 && (
              <p>
                {plural(count, "task")} will restart on other nodes:{" "}
                {moving.map((one) => one.Service).join(", ")}.
              </p>
            )}
            <Notes
              tone="warning"
              title="It will not be safe to switch the host off:"
              texts={plan.Blockers}
            />
            <p>It gets no new tasks until it is activated.</p>
          </>
        );
      }}
    </Loaded>
  );
}

function DrainProgress({ node }: { node: Node }) {
  const plan = useDrainPlan(node).data;
  if (!plan) return null;
  return (
    <>
      {plan.CanPowerOff && (
        <Notice tone="good">
          <b>{swarm.nodeName(node)} can be switched off.</b>{" "}
          {plan.Warnings.map((text) => (
            <span key={text}>
              <Message text={text} />{" "}
            </span>
          ))}
        </Notice>
      )}
      <Notes tone="neutral" title="Do not switch it off yet:" texts={plan.Waiting} />
      <Notes tone="warning" title="It is not safe to switch it off:" texts={plan.Blockers} />
      <Stopped plan={plan} title="These are stopped until the node is activated:" />
    </>
  );
}

function Stopped({ plan, title }: { plan: DrainPlan; title: string }) {
  const stopped = plan.Effects.filter((one) => one.Reason);
  if (!stopped.length) return null;
  return (
    <Notice tone="warning">
      <b>{title}</b>
      <ul>
        {stopped.map(({ Service, Tasks, Reason }) => (
          <li key={Service + Reason}>
            <ServiceLink name={Service} /> ({plural(Tasks, "task")}): {Reason}
          </li>
        ))}
      </ul>
    </Notice>
  );
}
