import { Layers, Pencil, Rocket, Trash2 } from "lucide-preact";
import { useLocation } from "preact-iso/router";
import { removeStack } from "../api/actions.ts";
import { may, path } from "../api/client.ts";
import { useConditions, useLive, useServices, useStacks, useTasks } from "../api/live.ts";
import type { Condition, Service, Stack } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Copyable,
  Empty,
  Gone,
  Loaded,
  Loading,
  Page,
  Section,
  Tabs,
  Time,
} from "../components/basics.tsx";
import { Logs } from "../components/Logs.tsx";
import { Table } from "../components/Table.tsx";
import { OwnConditions, Replicas, ServiceTable, TaskTable } from "../components/tables.tsx";
import { plural } from "../lib/format.ts";
import { link, useQuery } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";
import { editLink, LastFailure, Progress, Revisions, RollBack } from "./revisions.tsx";

const TABS: [string, string][] = [
  ["", "Services"],
  ["logs", "Logs"],
  ["revisions", "Revisions"],
];

export function DeployButton() {
  if (!may("admin")) return null;
  return (
    <a class="button primary" href={link("deploy")}>
      <Rocket />
      Deploy a stack
    </a>
  );
}

/** One that Docker's client has deployed has only services, and one that has failed may have none. */
interface Row {
  name: string;
  services: Service[];
  record?: Stack;
}

function stateOf({ name, services, record }: Row, conditions: Condition[]): swarm.State {
  if (record?.Revisions.at(-1)?.State === "deploying") return { tone: "busy", label: "Deploying" };
  return swarm.withConditions(swarm.stackState(services, conditions), conditions, "stack", name);
}

function updatedAt(services: Service[]): string {
  return (
    services
      .map((one) => one.UpdatedAt)
      .sort()
      .at(-1) ?? ""
  );
}

export function Stacks() {
  const records = new Map(useStacks().data?.map((one) => [one.Name, one]));
  return (
    <Page
      title="Stacks"
      subtitle="Services that were deployed together from a Compose file."
      actions={<DeployButton />}
    >
      <Loaded from={useServices()}>
        {(services) => {
          const own = Map.groupBy(services.filter(swarm.stackOf), swarm.stackOf);
          const rows = [...new Set([...own.keys(), ...records.keys()])].map((name) => ({
            name,
            services: own.get(name) ?? [],
            record: records.get(name),
          }));
          return rows.length ? (
            <StackTable rows={rows} />
          ) : (
            <Empty icon={Layers} title="No stacks yet">
              <p>An admin can deploy a Compose file here, or on a manager:</p>
              <Copyable text="swarmlet stack deploy -c compose.yaml shop" />
            </Empty>
          );
        }}
      </Loaded>
    </Page>
  );
}

function StackTable({ rows }: { rows: Row[] }) {
  const conditions = useConditions();
  return (
    <Table
      label="stacks"
      rows={rows}
      rowKey={(row) => row.name}
      isSearchable
      columns={[
        {
          title: "Name",
          value: (row) => row.name,
          cell: (row) => <a href={link("stacks", row.name)}>{row.name}</a>,
        },
        {
          title: "State",
          value: (row) => stateOf(row, conditions).label,
          cell: (row) => <Badge {...stateOf(row, conditions)} />,
        },
        { title: "Services", value: (row) => row.services.length },
        {
          title: "Tasks",
          value: (row) =>
            row.services.reduce((sum, one) => sum + one.ServiceStatus.RunningTasks, 0),
          cell: (row) => row.services.length > 0 && <Replicas services={row.services} />,
        },
        { title: "Revision", value: (row) => row.record?.Revisions.at(-1)?.Number ?? "" },
        {
          title: "Updated",
          rank: (row) => -Date.parse(updatedAt(row.services) || "1970"),
          cell: (row) => row.services.length > 0 && <Time at={updatedAt(row.services)} />,
        },
      ]}
    />
  );
}

export function StackPage({ name, tab = "" }: { name: string; tab?: string }) {
  const [all, conditions] = [useServices(), useConditions()];
  const live = useLive<Stack>(path`/swarmlet/stacks/${name}`);
  const [[deployment], [rollback]] = [useQuery("deployment"), useQuery("rollback")];
  const services = all.data?.filter((one) => swarm.stackOf(one) === name) ?? [];
  const row = { name, services, record: live.data };
  const exists = services.length > 0 || !!live.data;
  const last = live.data?.Revisions.at(-1);
  const running = last?.State === "deploying" ? last : undefined;
  const followed = deployment || rollback || `${running?.Number ?? ""}`;
  const isRollback = !deployment && (rollback || running?.Action === "rollback");
  const base = link("stacks", name);
  return (
    <Page
      title={name}
      parent={["Stacks", link("stacks")]}
      state={exists ? stateOf(row, conditions) : undefined}
      actions={exists && <Actions row={row} />}
    >
      {followed ? (
        <Progress
          key={followed}
          stack={name}
          id={followed}
          noun={isRollback ? "rollback" : undefined}
        />
      ) : (
        <>
          <OwnConditions view={[base, ...services.map((one) => link("services", one.Spec.Name))]} />
          {live.data && <LastFailure stack={live.data} />}
        </>
      )}
      {exists ? (
        <>
          <Tabs base={base} current={tab} tabs={TABS} />
          <Tab key={name} row={row} tab={tab} />
        </>
      ) : (
        !followed && (
          <Loaded from={all}>{() => (live.error ? <Gone what="stack" /> : <Loading />)}</Loaded>
        )
      )}
    </Page>
  );
}

function Tab({ row: { name, services, record }, tab }: { row: Row; tab: string }) {
  const tasks = useTasks({ label: [`${swarm.STACK}=${name}`] });
  if (tab === "revisions") return <Revisions stack={record} />;
  if (!services.length) return <p class="card note">It has no services.</p>;
  if (tab === "logs") {
    return (
      <Loaded from={tasks}>
        {(all) => <Logs target={path`/swarmlet/stacks/${name}/logs`} name={name} tasks={all} />}
      </Loaded>
    );
  }
  return (
    <>
      <ServiceTable services={services} />
      <Section title="Tasks">
        <TaskTable tasks={tasks} />
      </Section>
    </>
  );
}

function Actions({ row: { name, services, record } }: { row: Row }) {
  const { route } = useLocation();
  const remove = async () => {
    const warnings = await removeStack(name);
    route(link("stacks"));
    return warnings.length ? { warnings } : { done: `removed ${name}` };
  };
  return (
    <>
      {may("admin") && (
        <a class="button primary" href={editLink(name)}>
          <Pencil />
          Edit and deploy
        </a>
      )}
      {!!record?.RollbackTo && <RollBack stack={record} to={record.RollbackTo} label="Roll back" />}
      {may("admin") && (
        <Action
          label="Remove"
          icon={Trash2}
          title={`Remove ${name}?`}
          confirm="Remove stack"
          isDestructive
          run={remove}
        >
          <p>
            This stops and deletes its {plural(services.length, "service")}, and deletes its
            networks, secrets, configs and revisions. Its named volumes stay. It cannot be undone.
          </p>
          {record?.Follow && <p>The swarm stops following its source.</p>}
        </Action>
      )}
    </>
  );
}
