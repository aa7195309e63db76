import { Archive, DatabaseBackup } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { ApiError, call, may, open } from "../api/client.ts";
import { type Live, useConditions, useLive } from "../api/live.ts";
import type { Backup, BackupPart, BackupSchedule, Verification } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Copyable,
  Empty,
  Facts,
  Loaded,
  Message,
  Notice,
  Page,
  Section,
  Time,
} from "../components/basics.tsx";
import { Table } from "../components/Table.tsx";
import { OwnConditions } from "../components/tables.tsx";
import { bytes, capitalized, date, duration, SECOND } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import { type State, withConditions } from "../lib/swarm.ts";

const PATH = "/swarmlet/backup/schedule";

export const useSchedule = () => useLive<BackupSchedule>(PATH, { watched: true, every: 30 });

const stateOf = (outcome: string): State => ({
  tone: outcome === "complete" ? "good" : outcome === "partial" ? "warning" : "critical",
  label: capitalized(outcome),
});

/** Has a manager read the repository, which may take hours. */
async function request<T>(body: object, abort?: AbortSignal): Promise<T> {
  const response = await open("POST", "/swarmlet/backup/requests", body, abort);
  const answer = await response.json().catch(() => ({ Error: "the connection was lost" }));
  if (answer.Error) throw new ApiError(409, answer.Error);
  return answer;
}

/** The backups, or what one of them holds. It asks again only when *version* changes. */
function useListing<T>(ID: string, version: string): Live<T[]> {
  const [listing, setListing] = useState<Live<T[]>>({});
  useEffect(() => {
    const stop = new AbortController();
    request<{ Rows: T[] }>({ Action: "list", ID }, stop.signal).then(
      ({ Rows }) => setListing({ data: Rows }),
      (error) => stop.signal.aborted || setListing({ error }),
    );
    return () => stop.abort();
  }, [ID, version]);
  return listing;
}

export function Backups() {
  const [schedule, conditions] = [useSchedule(), useConditions()];
  const { data } = schedule;
  return (
    <Page
      title="Backups"
      subtitle="Copies of the swarm’s state and its volumes, outside the swarm."
      state={
        data?.Last
          ? withConditions(stateOf(data.Last.Outcome), conditions, "backup", "")
          : undefined
      }
      actions={data && <BackUpNow schedule={data} />}
    >
      {data && <OwnConditions view={link("backups")} />}
      {schedule.error?.status === 404 ? (
        <NoSchedule />
      ) : (
        <Loaded from={schedule}>
          {(one) => (
            <>
              <Schedule schedule={one} />
              <Section title="Backups in the repository">
                <BackupList schedule={one} />
              </Section>
            </>
          )}
        </Loaded>
      )}
    </Page>
  );
}

export function NoSchedule() {
  return (
    <Empty icon={Archive} title="No backups are scheduled">
      <p>On a manager, this shows how to save everything to a disk or a bucket:</p>
      <Copyable text="swarmlet backup schedule --help" />
    </Empty>
  );
}

function Schedule({ schedule: one }: { schedule: BackupSchedule }) {
  const when = (at: string | null) => (at ? <Time at={at} /> : "Never");
  const keeps = Object.entries(one.Keep).map(([rule, count]) => `${count} ${rule}`);
  return (
    <>
      {one.IsRequested && <Notice tone="neutral">A backup is being made.</Notice>}
      <Facts
        facts={[
          ["Last complete", when(one.CompleteAt)],
          ["Last verified", when(one.VerifiedAt)],
          ["Next", one.Paused ? "Paused" : <Time key="" at={one.NextAt} />],
          ["Every", duration(one.Every / SECOND)],
          ["Keeps", keeps.join(", ") || "All"],
          ["Repository", <code key="">{one.Repository}</code>],
          ["Made by", one.Node],
          ["Size", one.Size > 0 && bytes(one.Size)],
          ["Also saves", one.Included.join(", ")],
          ["Leaves out", one.Excluded.join(", ")],
        ]}
      />
    </>
  );
}

export function BackUpNow({ schedule }: { schedule: BackupSchedule }) {
  const run = async () => {
    await call("POST", `${PATH}/run`);
    return { done: "the backup has begun; the Backups page shows how it ends" };
  };
  if (!may("admin")) return null;
  return (
    <Action label="Back up now" icon={DatabaseBackup} title="Back up now?" run={run}>
      <p>
        This saves the swarm’s state and all its volumes to <code>{schedule.Repository}</code>.
      </p>
    </Action>
  );
}

export function BackupList({ schedule }: { schedule: BackupSchedule }) {
  if (!may("admin")) return <p class="card note">Only admins may read the repository.</p>;
  return <BackupTable version={`${schedule.Last?.StartedAt} ${schedule.Damaged}`} />;
}

function BackupTable({ version }: { version: string }) {
  return (
    <Loaded from={useListing<Backup>("", version)}>
      {(backups) => (
        <Table
          label="backups"
          rows={backups}
          rowKey={(one) => one.ID}
          sortedBy="Made"
          columns={[
            {
              title: "ID",
              value: (one) => one.ID,
              cell: (one) => <a href={link("backups", one.ID)}>{one.ID}</a>,
            },
            {
              title: "State",
              value: (one) => one.Outcome,
              cell: (one) => <Badge {...stateOf(one.Outcome)} />,
            },
            {
              title: "Made",
              value: (one) => date(1000 * one.CreatedAt),
              rank: (one) => -one.CreatedAt,
            },
            {
              title: "Actions",
              cell: (one) => <Verify id={one.ID} look="small" />,
              look: "actions",
            },
          ]}
        />
      )}
    </Loaded>
  );
}

function Verify({ id, look }: { id: string; look?: "small" }) {
  const run = async () => {
    const { Rows } = await request<Verification>({ Action: "verify", ID: id });
    const isWhole = Rows.every((one) => one.IsWhole);
    const result = (
      <>
        <Notice tone={isWhole ? "neutral" : "critical"}>
          {isWhole ? "Everything in this backup can be read." : "This backup is not complete."}
        </Notice>
        <ul class="notes">
          {Rows.map(({ Name, Result, IsWhole }) => (
            <li key={Name}>
              {!IsWhole && <Badge tone="critical" label="Lacking" />} <b>{capitalized(Name)}</b>:{" "}
              <Message text={Result} />
            </li>
          ))}
        </ul>
      </>
    );
    return { result };
  };
  return (
    <Action label="Verify" look={look} title={`Verify the backup ${id}`} run={run}>
      <p>A manager reads all of it back from the repository. Keep this page open meanwhile.</p>
    </Action>
  );
}

export function BackupPage({ id }: { id: string }) {
  const parts = useListing<BackupPart>(id, "");
  return (
    <Page
      title={id}
      parent={["Backups", link("backups")]}
      actions={parts.data && <Verify id={id} />}
    >
      <Loaded from={parts}>
        {(rows) => (
          <Table
            label="volumes and directories"
            rows={rows}
            rowKey={(one) => `${one.Name} ${one.Node}`}
            isSearchable
            columns={[
              { title: "Name", value: (one) => one.Name },
              { title: "Node", value: (one) => one.Node },
              { title: "In this backup", value: (one) => capitalized(one.Status) },
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}
