import { PackageOpen } from "lucide-preact";
import { useState } from "preact/hooks";
import { call, may, path } from "../api/client.ts";
import { useLive } from "../api/live.ts";
import type { Machine } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Copyable,
  Empty,
  Field,
  Loaded,
  Message,
  Page,
  VERBATIM,
} from "../components/basics.tsx";
import { Table } from "../components/Table.tsx";
import { capitalized } from "../lib/format.ts";

/** In the order of the list. */
const TONES = {
  failed: "critical",
  waiting: "warning",
  approved: "busy",
  offline: "neutral",
  done: "good",
} as const;
const CHOICES = {
  worker: "A worker of a site",
  manager: "A manager of a site",
  witness: "A witness of a site",
  replace: "The replacement for a dead node",
  new: "A new site",
  restore: "A lost site, from its backup",
};
type Choice = keyof typeof CHOICES;

const remarkOf = (one: Machine) => one.Error || one.Step || one.Becomes;

export function Machines() {
  // Waiting machines are only in the hub's memory, so no watch tells of them.
  const machines = useLive<Machine[]>("/swarmlet/fleet/machines", { watched: true, every: 2 });
  return (
    <Page title="Machines" subtitle="Blank machines that have dialled this hub.">
      <Loaded from={machines}>
        {(all) =>
          all.length ? (
            <List machines={all} />
          ) : (
            <Empty icon={PackageOpen} title="No machine is waiting">
              <p>A machine appears here when it boots with this file in its image:</p>
              <Copyable text="swarmlet fleet provision -o enroll.toml" />
            </Empty>
          )
        }
      </Loaded>
    </Page>
  );
}

function List({ machines }: { machines: Machine[] }) {
  return (
    <Table
      label="machines"
      rows={machines}
      rowKey={(one) => one.ID}
      isSearchable
      sortedBy="State"
      columns={[
        { title: "Code", value: (one) => one.Code },
        {
          title: "State",
          value: (one) => one.State,
          rank: (one) => Object.keys(TONES).indexOf(one.State),
          cell: (one) => <Badge tone={TONES[one.State]} label={capitalized(one.State)} />,
        },
        {
          title: "Site",
          value: (one) => one.Site || (one.Suggested && `Probably ${one.Suggested}`),
        },
        { title: "Serial", value: (one) => one.Serial },
        { title: "Hardware", value: (one) => [one.Architecture, ...one.Disks].join(", ") },
        { title: "Network", value: (one) => [one.LAN, ...one.MACs].join(", ") },
        {
          title: "Remark",
          value: remarkOf,
          cell: (one) => remarkOf(one) && <Message text={remarkOf(one)} />,
          look: "wide",
        },
        {
          title: "Actions",
          cell: (one) =>
            may("admin") &&
            one.State !== "done" &&
            (one.State === "waiting" ? <Approve machine={one} /> : <Withdraw machine={one} />),
          look: "actions",
        },
      ]}
    />
  );
}

function labelsIn(text: string): Record<string, string> {
  const pairs = text.split(/[\s,]+/).filter(Boolean);
  return Object.fromEntries(pairs.map((pair) => /^([^=]*)=?(.*)$/.exec(pair)?.slice(1) ?? []));
}

function Approve({ machine: { ID, Code, Suggested } }: { machine: Machine }) {
  const [choice, setChoice] = useState<Choice>("worker");
  const run = async ({ Site = "", Node = "", Name = "", Labels = "" }: Record<string, string>) => {
    const site = Site.trim();
    const named = { Name: Name.trim(), Labels: labelsIn(Labels) };
    const bodies: Partial<Record<Choice, object>> = {
      replace: { Into: site, Replace: Node.trim() },
      new: { NewSite: site, ...named },
      restore: { Restore: site },
    };
    const body = bodies[choice] ?? { Into: site, Role: choice, ...named };
    const target = path`/swarmlet/fleet/machines/${ID}/approve`;
    const { Warnings } = await call<{ Warnings: string[] }>("POST", target, body);
    return { done: `approved ${Code}`, warnings: Warnings };
  };
  return (
    <Action label="Approve" look="small" title={`Approve machine ${Code}`} run={run}>
      <p>
        Approve it only if the console of the machine that you mean shows {Code} (ID{" "}
        {ID.slice(0, 12)}). It gets the secrets of its site.
      </p>
      <Field label="It becomes">
        {(control) => (
          <select
            {...control}
            value={choice}
            onChange={(event) => setChoice(event.currentTarget.value as Choice)}
          >
            {Object.entries(CHOICES).map(([value, text]) => (
              <option key={value} value={value}>
                {text}
              </option>
            ))}
          </select>
        )}
      </Field>
      <Field label="Site">
        {(control) => (
          <input {...control} {...VERBATIM} name="Site" defaultValue={Suggested} required />
        )}
      </Field>
      {choice === "replace" && (
        <Field label="Dead node" hint="It is removed. The machine takes its name, role and labels.">
          {(control) => <input {...control} {...VERBATIM} name="Node" pattern=".*\S.*" required />}
        </Field>
      )}
      {choice !== "replace" && choice !== "restore" && (
        <>
          <Field label="Name of the node" hint="By default its host name, made unique.">
            {(control) => <input {...control} {...VERBATIM} name="Name" />}
          </Field>
          <Field label="Labels" hint={`Of the ${choice === "new" ? "site" : "node"}: a=b, c=d`}>
            {(control) => <input {...control} {...VERBATIM} name="Labels" />}
          </Field>
        </>
      )}
    </Action>
  );
}

function Withdraw({ machine: { ID, Code } }: { machine: Machine }) {
  const run = async () => {
    await call("DELETE", path`/swarmlet/fleet/machines/${ID}`);
    return { done: `withdrew the approval of ${Code}` };
  };
  return (
    <Action
      label="Withdraw"
      look="small"
      title={`Withdraw the approval of ${Code}?`}
      isDestructive
      run={run}
    >
      <p>It gets nothing more from the hub. If it has become a node already, it stays one.</p>
    </Action>
  );
}
