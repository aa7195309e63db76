import { CircleArrowOutUpRight, Pause, Play, Unplug } from "lucide-preact";
import { setAvailability } from "../api/actions.ts";
import { may } from "../api/client.ts";
import { useLive, useNodes, useTasks } from "../api/live.ts";
import type { Availability, Node, Task, Volume } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Empty,
  Facts,
  Loaded,
  Notice,
  Page,
  Pairs,
  Section,
} from "../components/basics.tsx";
import { NodeGraphs } from "../components/graphs.tsx";
import { Table } from "../components/Table.tsx";
import { NodeLink, TaskTable } from "../components/tables.tsx";
import { bytes, plural } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";
import { Gone, OwnConditions } from "./services.tsx";

const cores = (node: Node) => node.Description.Resources.NanoCPUs / 1e9;
const memory = (node: Node) => node.Description.Resources.MemoryBytes;

export function Nodes() {
  const tasks = useTasks({ "desired-state": ["running", "ready"] }).data;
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
                value: (node) => swarm.nodeState(node).label,
                cell: (node) => <Badge {...swarm.nodeState(node)} />,
              },
              { title: "Role", value: swarm.roleOf },
              { title: "Address", value: (node) => node.Status.Addr },
              {
                title: "Tasks",
                value: (node) => (tasks ? (byNode.get(node.ID)?.length ?? 0) : ""),
              },
              { title: "Cores", value: cores },
              { title: "Memory", value: memory, cell: (node) => bytes(memory(node)) },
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
      state={swarm.nodeState(node)}
      actions={may("operator") && !node.Witness && <Actions node={node} tasks={tasks.data ?? []} />}
    >
      <OwnConditions view={link("nodes", name)} />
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

function Actions({ node, tasks }: { node: Node; tasks: Task[] }) {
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
          <DrainEffects node={node} count={tasks.filter(swarm.isCurrent).length} />
        </Action>
      )}
    </>
  );
}

function DrainEffects({ node, count }: { node: Node; count: number }) {
  const volumes = useLive<{ Volumes: Volume[] }>("/swarmlet/nodes/volumes", {}).data?.Volumes;
  const local = volumes?.filter((one) => one.NodeID === node.ID && !one.Copies) ?? [];
  const bound = [...new Set(local.flatMap((one) => one.Services))];
  const isLast = !useNodes().data?.some(
    (one) => one.ID !== node.ID && swarm.nodeState(one).tone === "good" && !one.Witness,
  );
  return (
    <>
      <p>
        This stops its {plural(count, "task")}, and starts those that can move on other nodes. It
        gets no new tasks until it is activated.
      </p>
      {isLast && (
        <Notice tone="warning">No other node is active, so all services will be down.</Notice>
      )}
      {!isLast && bound.length > 0 && (
        <Notice tone="warning">
          Tasks that have their data on this node stay down until it is activated. These services
          have volumes here: {bound.join(", ")}.
        </Notice>
      )}
    </>
  );
}
