import { Lock } from "lucide-preact";
import { may, path } from "../api/client.ts";
import { useLive, useNodes, useServices, useTasks } from "../api/live.ts";
import type { Task } from "../api/types.ts";
import {
  Empty,
  Facts,
  Gone,
  Loaded,
  Message,
  Notice,
  Page,
  Tabs,
  Time,
} from "../components/basics.tsx";
import { TaskGraphs } from "../components/graphs.tsx";
import { Logs } from "../components/Logs.tsx";
import { TaskTerminal } from "../components/Terminal.tsx";
import { NodeLink, ServiceLink, TaskTable } from "../components/tables.tsx";
import { imageName } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";

export function Tasks() {
  return (
    <Page title="Tasks" subtitle="Each task is one container of a service.">
      <TaskTable tasks={useTasks()} />
    </Page>
  );
}

export function TaskPage({ id, tab = "" }: { id: string; tab?: string }) {
  const live = useLive<Task>(path`/tasks/${id}`);
  const task = live.data;
  const node = useNodes().data?.find((one) => one.ID === task?.NodeID);
  const service = useServices().data?.find((one) => one.ID === task?.ServiceID);
  const parent: [string, string] = ["Tasks", link("tasks")];
  if (!task) {
    return (
      <Page title="Task" parent={parent}>
        {live.error?.status === 404 ? (
          <Gone what="task" />
        ) : (
          <Loaded from={live}>{() => null}</Loaded>
        )}
      </Page>
    );
  }
  const name = swarm.taskName(task, service, node);
  const { State, Err, Timestamp, ContainerStatus } = task.Status;
  const addresses = task.NetworksAttachments?.flatMap((one) => one.Addresses);
  const isAlive = ["starting", "running"].includes(State);
  const hasEnded = ["complete", "failed", "shutdown"].includes(State);
  const tabs: [string, string][] = [
    ["", "Logs"],
    ["graphs", "Graphs"],
  ];
  if (may("admin")) tabs.push(["terminal", "Terminal"]);
  return (
    <Page key={id} title={name} parent={parent} state={swarm.taskState(task, node)}>
      {Err && (
        <Notice tone="warning">
          <Message text={Err} />
        </Notice>
      )}
      <Facts
        facts={[
          ["Service", service && <ServiceLink name={service.Spec.Name} />],
          ["Node", node && <NodeLink name={swarm.nodeName(node)} />],
          ["Image", <code key="">{imageName(task.Spec.ContainerSpec.Image)}</code>],
          ["Addresses", addresses?.map((one) => one.replace(/\/\d+$/, "")).join(", ")],
          ["Since", <Time key="" at={Timestamp} />],
          ["Exit code", hasEnded && ContainerStatus && String(ContainerStatus.ExitCode)],
          ["ID", <code key="">{task.ID.slice(0, 12)}</code>],
        ]}
      />
      <Tabs base={link("tasks", id)} current={tab} tabs={tabs} />
      <Tab task={task} name={name} tab={tab} />
      {may("admin") && (
        <TaskTerminal
          container={(isAlive && ContainerStatus?.ContainerID) || ""}
          isShown={tab === "terminal"}
        />
      )}
    </Page>
  );
}

function Tab({ task, name, tab }: { task: Task; name: string; tab: string }) {
  if (tab === "graphs") return <TaskGraphs tasks={[task]} />;
  if (tab !== "terminal") return <Logs target={path`/tasks/${task.ID}/logs`} name={name} />;
  if (may("admin")) return null;
  return (
    <Empty icon={Lock} title="Only admins may open a terminal">
      <p>A terminal shows the task’s secrets and can change its files.</p>
    </Empty>
  );
}
