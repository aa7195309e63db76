import { Boxes, Package, RotateCw, Scaling, Trash2, Undo2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { useLocation } from "preact-iso/router";
import { changeImage, rollBack, updateService } from "../api/actions.ts";
import { call, may, path } from "../api/client.ts";
import { useConditions, useServices, useTasks } from "../api/live.ts";
import type { Labels, Service } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Copyable,
  Empty,
  Facts,
  Field,
  Gone,
  Loaded,
  Message,
  Notice,
  Page,
  Pairs,
  Section,
  Tabs,
  Time,
  VERBATIM,
} from "../components/basics.tsx";
import { TaskGraphs } from "../components/graphs.tsx";
import { Logs } from "../components/Logs.tsx";
import {
  Differences,
  OwnConditions,
  Replicas,
  ServiceTable,
  TaskTable,
} from "../components/tables.tsx";
import { imageName, plural } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";
import { Changes } from "./history.tsx";
import { DeployButton } from "./stacks.tsx";

const TABS: [string, string][] = [
  ["", "Tasks"],
  ["logs", "Logs"],
  ["graphs", "Graphs"],
  ["settings", "Settings"],
  ["history", "History"],
];

export function Services() {
  return (
    <Page
      title="Services"
      subtitle="Containers that the swarm keeps running."
      actions={<DeployButton />}
    >
      <Loaded from={useServices()}>
        {(services) =>
          services.length ? (
            <ServiceTable services={services} isSearchable />
          ) : (
            <Empty icon={Boxes} title="No services yet">
              <p>An admin can deploy a stack here, or create a service on a manager:</p>
              <Copyable text="swarmlet service create --name web --publish 8080:80 nginx" />
            </Empty>
          )
        }
      </Loaded>
    </Page>
  );
}

export function ServicePage({ name, tab = "" }: { name: string; tab?: string }) {
  const [services, conditions] = [useServices(), useConditions()];
  const service = services.data?.find((one) => one.Spec.Name === name || one.ID === name);
  const parent: [string, string] = ["Services", link("services")];
  if (!service) {
    return (
      <Page title={name} parent={parent}>
        <Loaded from={services}>{() => <Gone what="service" />}</Loaded>
      </Page>
    );
  }
  const [base, stack] = [link("services", service.Spec.Name), swarm.stackOf(service)];
  return (
    <Page
      title={service.Spec.Name}
      parent={parent}
      state={swarm.serviceState(service, conditions)}
      actions={may("operator") && <Actions service={service} />}
    >
      <OwnConditions view={base} />
      <Facts
        facts={[
          ["Image", <code key="">{imageName(swarm.imageOf(service.Spec))}</code>],
          ["Tasks", <Replicas key="" services={[service]} />],
          ["Mode", swarm.modeOf(service)],
          ["Ports", swarm.portsOf(service).join(", ")],
          ["Stack", stack && <a href={link("stacks", stack)}>{stack}</a>],
          ["Updated", <Time key="" at={service.UpdatedAt} />],
        ]}
      />
      <Tabs base={base} current={tab} tabs={TABS} />
      <Tab key={service.ID} service={service} tab={tab} />
    </Page>
  );
}

function Tab({ service, tab }: { service: Service; tab: string }) {
  const tasks = useTasks({ service: [service.ID] });
  if (tab === "settings") return <Settings service={service} />;
  if (tab === "history") return <Changes service={service} />;
  if (tab === "graphs") return <Loaded from={tasks}>{(all) => <TaskGraphs tasks={all} />}</Loaded>;
  if (tab !== "logs") return <TaskTable tasks={tasks} />;
  return (
    <Loaded from={tasks}>
      {(all) => (
        <Logs target={path`/services/${service.ID}/logs`} name={service.Spec.Name} tasks={all} />
      )}
    </Loaded>
  );
}

function Settings({ service: { Spec } }: { service: Service }) {
  const {
    Env = [],
    Mounts = [],
    Labels = {},
    Secrets = [],
    Configs = [],
  } = Spec.TaskTemplate.ContainerSpec;
  const variables: Labels = Object.fromEntries(Env.map((one) => one.split(/=(.*)/s)));
  const below = (folder: string, name: string) => (name.startsWith("/") ? name : folder + name);
  const mounts = [
    ...Mounts.map((one) => [
      one.Target,
      [one.Type, one.Source, one.ReadOnly && "(read-only)"].filter(Boolean).join(" "),
    ]),
    ...Secrets.map(({ SecretName, File }) => [
      below("/run/secrets/", File?.Name ?? SecretName),
      `secret ${SecretName}`,
    ]),
    ...Configs.map(({ ConfigName, File }) => [
      below("/", File?.Name ?? ConfigName),
      `config ${ConfigName}`,
    ]),
  ];
  return (
    <>
      <Section
        title="Environment"
        actions={!may("admin") && <small>Only admins see the values.</small>}
      >
        <Pairs pairs={variables} none="No variables are set." />
      </Section>
      <Section title="Mounts">
        <Pairs pairs={Object.fromEntries(mounts)} none="Nothing is mounted." />
      </Section>
      <Section title="Labels">
        <Pairs pairs={{ ...Labels, ...Spec.Labels }} none="It has no labels." />
      </Section>
      <details class="card spec">
        <summary>The whole spec</summary>
        <pre>{JSON.stringify(Spec, null, 2)}</pre>
      </details>
    </>
  );
}

/** What an update does to the tasks that run. */
export function replacement(service: Service): string {
  if (swarm.isJob(service)) return "The job runs again.";
  const { Parallelism = 1, Order } = service.Spec.UpdateConfig ?? {};
  const count = service.ServiceStatus.DesiredTasks;
  if (count === 0) return "It has no tasks to replace now.";
  const isAtOnce = Parallelism === 0 || Parallelism >= count;
  const how =
    count === 1
      ? "Its task is replaced"
      : `Its ${count} tasks are replaced ${isAtOnce ? "all at once" : `${Parallelism} at a time`}`;
  const outage = isAtOnce && Order !== "start-first" ? ", so the service is down for a moment" : "";
  return `${how}${outage}. Files outside of volumes are lost.`;
}

function Actions({ service }: { service: Service }) {
  const { route } = useLocation();
  const name = service.Spec.Name;
  const restart = async () => ({
    done: `restarting ${name}`,
    warnings: await updateService(service, (spec) => {
      spec.TaskTemplate.ForceUpdate += 1;
    }),
  });
  const remove = async () => {
    await call("DELETE", path`/services/${service.ID}`);
    route(link("services"));
    return { done: `removed ${name}` };
  };
  return (
    <>
      {service.Spec.Mode.Replicated && <Scale service={service} />}
      <Action
        label={swarm.isJob(service) ? "Run again" : "Restart"}
        icon={RotateCw}
        title={`Restart ${name}?`}
        run={restart}
      >
        <p>{replacement(service)}</p>
      </Action>
      {may("admin") && <ChangeImage service={service} />}
      {service.PreviousSpec && <RollBack service={service} />}
      {may("admin") && (
        <Action
          label="Remove"
          icon={Trash2}
          title={`Remove ${name}?`}
          confirm="Remove service"
          isDestructive
          run={remove}
        >
          <p>
            This stops its {plural(service.ServiceStatus.RunningTasks, "running task")} and deletes
            the service with its logs. Its named volumes stay. It cannot be undone.
          </p>
        </Action>
      )}
    </>
  );
}

function Scale({ service }: { service: Service }) {
  const [name, current] = [service.Spec.Name, service.Spec.Mode.Replicated?.Replicas ?? 0];
  const [typed, setTyped] = useState("");
  const wanted = typed === "" ? current : Number(typed);
  const run = async () => ({
    done: `scaling ${name} to ${plural(wanted, "replica")}`,
    warnings: await updateService(service, (spec) => {
      spec.Mode = { Replicated: { Replicas: wanted } };
    }),
  });
  const count = plural(Math.abs(wanted - current), "task");
  const effect =
    wanted === current
      ? `It has ${plural(current, "replica")} now.`
      : `This ${wanted > current ? "starts" : "stops"} ${count}.`;
  return (
    <Action
      label="Scale"
      icon={Scaling}
      title={`Scale ${name}`}
      isDestructive={wanted === 0}
      onOpen={() => setTyped(String(current))}
      run={run}
    >
      <Field label="Replicas" hint={effect}>
        {(control) => (
          <input
            {...control}
            type="number"
            min={0}
            step={1}
            required
            value={typed}
            onInput={(event) => setTyped(event.currentTarget.value)}
          />
        )}
      </Field>
      {wanted === 0 && current > 0 && (
        <Notice tone="warning">
          With no replicas, the service is down until it is scaled up again.
        </Notice>
      )}
      {service.Spec.Swarmlet?.Autoscale && (
        <Notice tone="neutral">
          This service scales by itself, so the number may change again.
        </Notice>
      )}
    </Action>
  );
}

function ChangeImage({ service }: { service: Service }) {
  const [name, stack] = [service.Spec.Name, swarm.stackOf(service)];
  const run = async ({ image = "" }) => ({
    done: `updating ${name} to ${image.trim()}`,
    warnings: await changeImage(service, image.trim()),
  });
  return (
    <Action
      label="Change image"
      icon={Package}
      title={`Change the image of ${name}`}
      confirm="Update"
      run={run}
    >
      <Field label="Image" hint="Keep the tag to get its newest image.">
        {(control) => (
          <input
            {...control}
            {...VERBATIM}
            name="image"
            required
            defaultValue={imageName(swarm.imageOf(service.Spec))}
          />
        )}
      </Field>
      <p>{replacement(service)}</p>
      {stack && (
        <Notice tone="neutral">
          <Message
            text={`change the Compose file of ${stack} too, or its next deployment undoes this`}
          />
        </Notice>
      )}
    </Action>
  );
}

function RollBack({ service }: { service: Service }) {
  // What the user confirms must not change while the dialog is open.
  const [seen, setSeen] = useState(service);
  const name = service.Spec.Name;
  const differences = swarm.differences(seen.Spec, seen.PreviousSpec ?? {});
  const replaces = differences.some((one) => one.Field.startsWith("TaskTemplate."));
  const run = async () => ({
    done: `rolling back ${name}`,
    warnings: await rollBack(seen, "previous"),
  });
  return (
    <Action
      label="Roll back"
      icon={Undo2}
      title={`Roll back ${name}?`}
      onOpen={() => setSeen(service)}
      run={run}
    >
      <p>
        This undoes its last change
        {differences.length ? ":" : ", which is in values that your role does not see."}
      </p>
      {differences.length > 0 && <Differences differences={differences} />}
      {(replaces || !differences.length) && <p>{replacement(seen)}</p>}
    </Action>
  );
}
