import { Layers, Rocket, Trash2 } from "lucide-preact";
import { useLocation } from "preact-iso/router";
import { removeStack } from "../api/actions.ts";
import { may } from "../api/client.ts";
import { useServices, useTasks } from "../api/live.ts";
import type { Service } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import { Badge, Copyable, Empty, Loaded, Page, Section, Time } from "../components/basics.tsx";
import { Table } from "../components/Table.tsx";
import { Replicas, ServiceTable, TaskTable } from "../components/tables.tsx";
import { plural } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";
import { Gone } from "./services.tsx";

export function DeployButton({ stack }: { stack?: string }) {
  if (!may("admin")) return null;
  return (
    <a
      class="button primary"
      href={link("deploy") + (stack ? `?stack=${encodeURIComponent(stack)}` : "")}
    >
      <Rocket />
      {stack ? "Deploy again" : "Deploy a stack"}
    </a>
  );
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
  return (
    <Page
      title="Stacks"
      subtitle="Services that were deployed together from a Compose file."
      actions={<DeployButton />}
    >
      <Loaded from={useServices()}>
        {(services) => {
          const stacks = [...Map.groupBy(services.filter(swarm.stackOf), swarm.stackOf)];
          return stacks.length ? (
            <StackTable stacks={stacks} />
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

function StackTable({ stacks }: { stacks: [string, Service[]][] }) {
  return (
    <Table
      label="stacks"
      rows={stacks}
      rowKey={([name]) => name}
      isSearchable
      columns={[
        {
          title: "Name",
          value: ([name]) => name,
          cell: ([name]) => <a href={link("stacks", name)}>{name}</a>,
        },
        {
          title: "State",
          value: ([, own]) => swarm.stackState(own).label,
          cell: ([, own]) => <Badge {...swarm.stackState(own)} />,
        },
        { title: "Services", value: ([, own]) => own.length },
        {
          title: "Tasks",
          value: ([, own]) => own.reduce((sum, one) => sum + one.ServiceStatus.RunningTasks, 0),
          cell: ([, own]) => <Replicas services={own} />,
        },
        {
          title: "Updated",
          value: ([, own]) => -Date.parse(updatedAt(own)),
          cell: ([, own]) => <Time at={updatedAt(own)} />,
        },
      ]}
    />
  );
}

export function StackPage({ name }: { name: string }) {
  const { route } = useLocation();
  const services = useServices();
  const own = services.data?.filter((one) => swarm.stackOf(one) === name) ?? [];
  const remove = async () => {
    const warnings = await removeStack(name);
    route(link("stacks"));
    return { done: `removed ${name}`, warnings };
  };
  const actions = (
    <>
      <DeployButton stack={name} />
      <Action
        label="Remove"
        icon={Trash2}
        title={`Remove ${name}?`}
        confirm="Remove stack"
        isDestructive
        run={remove}
      >
        <p>
          This stops and deletes its {plural(own.length, "service")}, and deletes its networks,
          secrets and configs. Its named volumes stay. It cannot be undone.
        </p>
      </Action>
    </>
  );
  return (
    <Page
      title={name}
      parent={["Stacks", link("stacks")]}
      state={own.length ? swarm.stackState(own) : undefined}
      actions={may("admin") && own.length > 0 && actions}
    >
      <Loaded from={services}>
        {() => (own.length ? <Contents name={name} services={own} /> : <Gone what="stack" />)}
      </Loaded>
    </Page>
  );
}

function Contents({ name, services }: { name: string; services: Service[] }) {
  return (
    <>
      <Section title="Services">
        <ServiceTable services={services} />
      </Section>
      <Section title="Tasks">
        <TaskTable tasks={useTasks({ label: [`${swarm.STACK}=${name}`] })} />
      </Section>
    </>
  );
}
