import { History as HistoryIcon, Pencil, Plus, RotateCw, Trash2, Undo2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { rollBack } from "../api/actions.ts";
import { may, path } from "../api/client.ts";
import { useLive, useServices } from "../api/live.ts";
import type { Author, HistoryEntry, Service } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import { Empty, Loaded, Page, Time } from "../components/basics.tsx";
import { More, matches, PAGE_ROWS, SearchField } from "../components/Table.tsx";
import { Differences, ServiceLink } from "../components/tables.tsx";
import { fieldName, fieldValue, plural } from "../lib/format.ts";
import { useQuery } from "../lib/links.ts";
import { replacement } from "./services.tsx";

const ACTIONS = {
  create: ["created", Plus, "good"],
  update: ["updated", Pencil, "busy"],
  restart: ["restarted", RotateCw, "busy"],
  rollback: ["rolled back", Undo2, "warning"],
  remove: ["removed", Trash2, "critical"],
  join: ["joined as", Plus, "good"],
  leave: ["left as", Trash2, "warning"],
} as const;
const isRestart = ({ Action, Differences }: HistoryEntry) =>
  Action === "update" && Differences.length === 1 && Differences[0]?.Field.endsWith("ForceUpdate");

function actionOf(entry: HistoryEntry) {
  return (
    ACTIONS[isRestart(entry) ? "restart" : (entry.Action as keyof typeof ACTIONS)] ?? ACTIONS.update
  );
}

export function History() {
  return (
    <Page title="History" subtitle="Who has changed what, and when.">
      <Changes />
    </Page>
  );
}

/** What people call the objects of those tables whose names do not say it. */
const KINDS: Record<string, string> = {
  cluster: "the settings of the",
  backup_schedule: "the schedule of",
  followed_stack: "the source of stack",
  enrollment_file: "enrollment file",
  fleet_machine: "the approval of machine",
  fleet_site: "site",
  fleet_token: "site token",
  invitation: "an invitation as",
  join_token: "a join token for a",
  issuer_key: "certificate authority",
  floating_ip: "floating IP",
  proxy: "the",
  rollout: "the rollout of",
  upgrade: "the upgrade of",
};
const kindOf = ({ Kind }: HistoryEntry) => KINDS[Kind] ?? Kind.replaceAll("_", " ");

/** How the author has reached the swarm; "" for a user of this dashboard. */
export function wayOf({ Via, Detail }: Author): string {
  const ways: Record<string, string> = {
    token: `with the token ${Detail}`,
    socket: `on ${Detail}`,
    tcp: `by TCP to ${Detail}`,
    fleet: "at the hub",
    site: Detail && `with the site token ${Detail}`,
  };
  return ways[Via] ?? "";
}

function textOf(entry: HistoryEntry): string {
  const fields = entry.Differences.flatMap(({ Field, Old, New }) => [
    fieldName(Field),
    fieldValue(Field, Old),
    fieldValue(Field, New),
  ]);
  const { By, Name } = entry;
  return [By.Name, wayOf(By), actionOf(entry)[0], kindOf(entry), Name, ...fields].join(" ");
}

/** The whole history, or that of one service with a way back to each revision. */
export function Changes({ service }: { service?: Service }) {
  const history = useLive<HistoryEntry[]>(
    service ? path`/swarmlet/history?service=${service.ID}` : "/swarmlet/history",
  );
  const existing = new Set(useServices().data?.map((one) => one.ID));
  const [search] = useQuery("q");
  const [limit, setLimit] = useState(PAGE_ROWS);
  return (
    <Loaded from={history}>
      {(entries) => {
        if (!entries.length) {
          return (
            <Empty icon={HistoryIcon} title="No changes are recorded">
              <p>
                Each change appears here, whether it is made on this page or on the command line.
              </p>
            </Empty>
          );
        }
        const found = search ? entries.filter((one) => matches(textOf(one), search)) : entries;
        return (
          <div class="card">
            <div class="toolbar">
              <SearchField label="Search the history" />
            </div>
            <ol class="timeline">
              {found.slice(0, limit).map((entry) => (
                <Entry
                  key={entry.ID}
                  entry={entry}
                  isLinked={!service && existing.has(entry.ObjectID)}
                  service={entry === entries[0] ? undefined : service}
                />
              ))}
            </ol>
            {!found.length && <p class="note">No changes match “{search}”.</p>}
            <More shown={limit} of={found.length} onMore={() => setLimit(limit + PAGE_ROWS)} />
          </div>
        );
      }}
    </Loaded>
  );
}

/** With *service*, it offers to return to this revision. */
function Entry({
  entry,
  isLinked,
  service,
}: {
  entry: HistoryEntry;
  isLinked: boolean;
  service?: Service;
}) {
  const [verb, Icon, tone] = actionOf(entry);
  const [{ Name }, way] = [entry.By, wayOf(entry.By)];
  return (
    <li>
      <span class={`event ${tone}`}>
        <Icon />
      </span>
      <div>
        <p>
          <b>{Name || "An invited user"}</b> {verb} {kindOf(entry)}{" "}
          <b>{isLinked ? <ServiceLink name={entry.Name} /> : entry.Name}</b>
        </p>
        <small>
          <Time at={entry.At} />
          {way && ` · ${way}`}
          {entry.Revision && ` · revision ${entry.Revision}`}
        </small>
        {entry.Differences.length > 0 && !isRestart(entry) && (
          <Differences differences={entry.Differences} />
        )}
        {entry.Omitted > 0 && <small>and {plural(entry.Omitted, "more field")}</small>}
      </div>
      {service && entry.Restorable && entry.Revision && may("operator") && (
        <Restore service={service} revision={entry.Revision} />
      )}
    </li>
  );
}

function Restore({ service, revision }: { service: Service; revision: number }) {
  const [seen, setSeen] = useState(service);
  const what = `${service.Spec.Name} to revision ${revision}`;
  const run = async () => ({
    done: `rolling back ${what}`,
    warnings: await rollBack(seen, revision),
  });
  return (
    <Action
      label="Roll back to this"
      look="small"
      title={`Roll back ${what}?`}
      confirm="Roll back"
      onOpen={() => setSeen(service)}
      run={run}
    >
      <p>This undoes all later changes, which are listed above it.</p>
      <p>
        If they concern the containers:{" "}
        {replacement(service).replace(/^./, (first) => first.toLowerCase())}
      </p>
    </Action>
  );
}
