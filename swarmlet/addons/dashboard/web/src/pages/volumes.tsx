import { ArrowRightLeft, HardDrive, Maximize2 } from "lucide-preact";
import { call, may, path } from "../api/client.ts";
import { now, useConditions, useLive, useNodes } from "../api/live.ts";
import type {
  Condition,
  ReplicatedVolume,
  Volume,
  VolumeList,
  VolumeOperation,
} from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Bar,
  Copyable,
  Empty,
  Facts,
  Field,
  Gone,
  Loaded,
  Message,
  Notes,
  Notice,
  Page,
  Section,
  Time,
  VERBATIM,
} from "../components/basics.tsx";
import { Table } from "../components/Table.tsx";
import { NodeLink, OwnConditions, ServiceLink } from "../components/tables.tsx";
import { bytes, capitalized } from "../lib/format.ts";
import { link, useQuery } from "../lib/links.ts";
import * as swarm from "../lib/swarm.ts";
import { BackUpNow, BackupList, NoSchedule, useSchedule } from "./backups.tsx";

const TONES: Record<string, swarm.Tone> = {
  healthy: "good",
  degraded: "warning",
  unavailable: "critical",
};

function stateOf({ Name, Health, InUse, Status }: Volume, conditions: Condition[]): swarm.State {
  const own: swarm.State = Health
    ? { tone: TONES[Health] ?? "neutral", label: capitalized(Health) }
    : Status.startsWith("node ")
      ? { tone: "critical", label: "Unavailable" }
      : { tone: InUse ? "good" : "neutral", label: InUse ? "In use" : "Unused" };
  return swarm.withConditions(own, conditions, "volume", Name);
}

const keyOf = (volume: Volume) => `${volume.Name} ${volume.Copies ? "" : volume.NodeID}`;
const viewOf = (volume: Volume) =>
  link("volumes", volume.Name) + (volume.Copies ? "" : path`?node=${volume.NodeID}`);

/** To measure a local volume reads all its directories, so that is done seldom. */
function useVolumes(query = "") {
  const target = `/swarmlet/nodes/volumes?${query}`;
  const listed = useLive<VolumeList>(target, { watched: true, every: 15 });
  const measured = useLive<VolumeList>(`${target}&size=1`, { every: 300 }).data;
  const sizes = new Map(measured?.Volumes.map((one) => [keyOf(one), one.Size]));
  const sized = (one: Volume) =>
    one.Copies ? one : { ...one, Size: one.Size ?? sizes.get(keyOf(one)) ?? null };
  return {
    ...listed,
    data: listed.data && { ...listed.data, Volumes: listed.data.Volumes.map(sized) },
  };
}

function usageOf({ Size, Capacity }: Volume): string {
  if (Capacity === undefined) return Size === null ? "" : bytes(Size);
  return `${Size === null ? "Unknown" : bytes(Size)} of ${bytes(Capacity)}`;
}

const LastBackup = ({ volume }: { volume: Volume }) =>
  volume.LastBackup ? <Time at={volume.LastBackup} /> : <>Never</>;

export function Volumes() {
  const [listed, conditions] = [useVolumes(), useConditions()];
  return (
    <Page title="Volumes" subtitle="Data that outlives tasks, on all nodes.">
      <OwnConditions view={[link("volumes"), link("backups")]} />
      {listed.data?.Warnings.map((text) => (
        <Notice key={text} tone="warning">
          <Message text={text} />
        </Notice>
      ))}
      <Loaded from={listed}>
        {({ Volumes }) =>
          Volumes.length ? (
            <Table
              label="volumes"
              rows={Volumes}
              rowKey={keyOf}
              isSearchable
              columns={[
                {
                  title: "Name",
                  value: (one) => one.Name,
                  cell: (one) => <a href={viewOf(one)}>{one.Name}</a>,
                },
                {
                  title: "State",
                  value: (one) => stateOf(one, conditions).label,
                  cell: (one) => <Badge {...stateOf(one, conditions)} />,
                },
                { title: "Kind", value: (one) => (one.Copies ? "Replicated" : "Local") },
                {
                  title: "Nodes",
                  value: (one) => (one.Copies ?? [one]).map((copy) => copy.Node).join(" "),
                  cell: (one) => <Holders volume={one} />,
                },
                {
                  title: "Services",
                  value: (one) => one.Services.join(" "),
                  cell: (one) => one.Services.length > 0 && <Users volume={one} />,
                },
                { title: "Used", value: usageOf, rank: (one) => one.Size ?? -1 },
                {
                  title: "Backup",
                  rank: (one) => -Date.parse(one.LastBackup ?? "1970"),
                  cell: (one) => <LastBackup volume={one} />,
                },
                {
                  title: "Remark",
                  value: (one) => one.Status.replace(/^\w+(: |$)/, ""),
                  look: "wide",
                },
              ]}
            />
          ) : (
            <Empty icon={HardDrive} title="No volumes yet">
              <p>A volume is created when a service first mounts it:</p>
              <Copyable text="swarmlet service update --mount-add source=data,target=/data web" />
            </Empty>
          )
        }
      </Loaded>
    </Page>
  );
}

function Holders({ volume }: { volume: Volume }) {
  return (
    <span class="list">
      {(volume.Copies ?? [volume]).map(({ NodeID, Node }) => (
        <span key={NodeID}>
          <NodeLink name={Node} />
          {volume.Copies && NodeID === volume.NodeID && <small> (writer)</small>}
        </span>
      ))}
    </span>
  );
}

function Users({ volume }: { volume: Volume }) {
  return (
    <span class="list">
      {volume.Services.map((name) => (
        <ServiceLink key={name} name={name} />
      ))}
    </span>
  );
}

export function VolumePage({ name }: { name: string }) {
  const listed = useVolumes(path`filters=${JSON.stringify({ name: [name] })}`);
  const [conditions, schedule, [node]] = [useConditions(), useSchedule(), useQuery("node")];
  // Each node may have a local volume of this name. One that has moved keeps its page.
  const named = listed.data?.Volumes.filter((one) => one.Name === name) ?? [];
  const used = named.find((one) => one.Services.length) ?? named[0];
  const volume = named.find((one) => one.NodeID === node) ?? used;
  const parent: [string, string] = ["Volumes", link("volumes")];
  if (!volume) {
    return (
      <Page title={name} parent={parent}>
        <Loaded from={listed}>{() => <Gone what="volume" />}</Loaded>
      </Page>
    );
  }
  const actions = may("admin") && (
    <>
      {volume.NodeID && <Move volume={volume} />}
      {volume.Copies && <Grow volume={volume} />}
      {schedule.data && <BackUpNow schedule={schedule.data} />}
    </>
  );
  const others = named.filter((one) => one !== volume);
  const remark = volume.Status.replace(/^\w+(: |$)/, "");
  return (
    <Page title={name} parent={parent} state={stateOf(volume, conditions)} actions={actions}>
      <OwnConditions view={[link("volumes", name), ...(schedule.data ? [link("backups")] : [])]} />
      <LastOperation name={name} />
      <Facts
        facts={[
          ["Kind", volume.Copies ? "Replicated" : "Local"],
          [volume.Copies ? "Writer" : "Node", volume.Node && <NodeLink name={volume.Node} />],
          ["Used", usageOf(volume)],
          ["Services", volume.Services.length > 0 && <Users volume={volume} />],
          ["Last backup", <LastBackup key="" volume={volume} />],
          ["Remark", remark && <Message text={remark} />],
          [
            "Other volumes of this name",
            others.length > 0 && (
              <span class="list">
                {others.map((one) => (
                  <a key={one.NodeID} href={viewOf(one)}>
                    on {one.Node}
                  </a>
                ))}
              </span>
            ),
          ],
        ]}
      />
      {volume.Copies && <Copies name={name} />}
      <Section title="Backups">
        {schedule.error?.status === 404 ? (
          <NoSchedule />
        ) : (
          <Loaded from={schedule}>
            {(one) =>
              one.Excluded.includes(name) ? (
                <Notice tone="warning">The schedule leaves this volume out.</Notice>
              ) : (
                <BackupList schedule={one} />
              )
            }
          </Loaded>
        )}
      </Section>
    </Page>
  );
}

const OPERATIONS = "/swarmlet/volume-operations";
/** Milliseconds after its beginning for which the outcome of an operation is shown. */
const RECENT = 86_400_000;

function LastOperation({ name }: { name: string }) {
  const last = useLive<VolumeOperation[]>(OPERATIONS, { watched: true, every: 2 })
    .data?.filter((one) => one.Volume === name)
    .toSorted((a, b) => a.CreatedAt.localeCompare(b.CreatedAt))
    .at(-1);
  if (!last) return null;
  const { ID, State, Copied, Size } = last;
  if (State !== "running" && State !== "cancelling") {
    if (now.value - Date.parse(last.CreatedAt) > RECENT) return null;
    const title = State === "failed" ? "Its last move or conversion has failed:" : undefined;
    return (
      <Notes tone="warning" title={title} texts={[last.Error, ...last.Warnings].filter(Boolean)} />
    );
  }
  const cancel = async () => {
    await call("POST", OPERATIONS + path`/${ID}/cancel`);
    return { done: `cancelling the move of ${name}` };
  };
  return (
    <section class="card stack padded" aria-label="Progress">
      <div class="section-head">
        <h2>{State === "running" ? "Its files are being moved" : "The move is being cancelled"}</h2>
        {State === "running" && may("admin") && (
          <Action
            label="Cancel the move"
            look="small"
            title={`Cancel the move of ${name}?`}
            run={cancel}
          >
            <p>Its tasks start again where they were.</p>
          </Action>
        )}
      </div>
      <p>
        {Size ? (
          `${bytes(Copied)} of ${bytes(Size)}`
        ) : (
          <Message text={last.Notes.at(-1) ?? "it begins"} />
        )}
      </p>
      <Bar share={Size ? Copied / Size : 0} tone="busy" />
    </section>
  );
}

const replicated = (name: string) => path`/swarmlet/replicated-volumes/${name}`;

function Copies({ name }: { name: string }) {
  const toneOf = (state: string): swarm.Tone =>
    state === "in sync" ? "good" : state.startsWith("catching up") ? "busy" : "critical";
  const share = (percent: number | null) =>
    percent !== null && (
      <span class="replicas">
        <span>{percent}%</span>
        <Bar share={percent / 100} tone={percent >= 90 ? "warning" : "busy"} />
      </span>
    );
  return (
    <Section title="Copies">
      <Loaded from={useLive<ReplicatedVolume>(replicated(name), { watched: true, every: 3 })}>
        {({ Status }) => (
          <>
            <Table
              label="copies"
              rows={Status.Copies}
              rowKey={(one) => one.NodeID}
              columns={[
                {
                  title: "Node",
                  value: (one) => one.Node,
                  cell: (one) => <NodeLink name={one.Node} />,
                },
                {
                  title: "State",
                  value: (one) => one.State,
                  cell: (one) => <Badge tone={toneOf(one.State)} label={capitalized(one.State)} />,
                },
                {
                  title: "Role",
                  value: (one) => (one.NodeID === Status.NodeID ? "Writer" : "Replica"),
                },
                { title: "Damaged blocks", value: (one) => one.DamagedBlocks },
              ]}
            />
            {Status.SpacePercent !== null && (
              <Facts
                facts={[
                  ["Space used", share(Status.SpacePercent)],
                  ["Inodes used", share(Status.InodePercent)],
                ]}
              />
            )}
          </>
        )}
      </Loaded>
    </Section>
  );
}

function Move({ volume }: { volume: Volume }) {
  const others = useNodes().data?.filter((one) => one.ID !== volume.NodeID && !one.Witness) ?? [];
  const run = async ({ Node = "" }) => {
    const move = { Action: "move", Volume: volume.Name, From: volume.NodeID, Node };
    if (volume.Copies) await call("POST", replicated(volume.Name) + path`/move?node=${Node}`);
    else await call("POST", OPERATIONS, move);
    return { done: `moving ${volume.Name}` };
  };
  if (!others.length) return null;
  return (
    <Action label="Move" icon={ArrowRightLeft} title={`Move ${volume.Name}`} run={run}>
      <Field label="To the node">
        {(control) => (
          <select {...control} name="Node">
            {others.map((one) => (
              <option key={one.ID} value={one.ID}>
                {swarm.nodeName(one)}
              </option>
            ))}
          </select>
        )}
      </Field>
      <p>
        {volume.Copies
          ? "Once that node has a copy in sync, the tasks that use the volume restart there."
          : "The tasks that use the volume stop while its files are copied, and then start there."}
      </p>
    </Action>
  );
}

function Grow({ volume: { Name, Capacity = 0 } }: { volume: Volume }) {
  const run = async ({ Size = "" }) => {
    const target = `${replicated(Name)}/update${path`?size=${Size.trim()}`}`;
    const { Status, Warnings } = await call<ReplicatedVolume>("POST", target);
    return Warnings ? { warnings: Warnings } : { done: `${Name} has ${bytes(Status.Size)} now` };
  };
  return (
    <Action label="Grow" icon={Maximize2} title={`Grow ${Name}`} run={run}>
      <Field label="New size" hint={`Such as 500m or 20g. It has ${bytes(Capacity)} now.`}>
        {(control) => <input {...control} {...VERBATIM} name="Size" required />}
      </Field>
      <p>Its tasks keep running. A volume cannot be made smaller again.</p>
    </Action>
  );
}
