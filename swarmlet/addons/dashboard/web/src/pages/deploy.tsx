/** Deploys a Compose file after showing its plan. deploy.py describes the request and its lines. */

import { effect, signal } from "@preact/signals";
import { FileUp, ListChecks, Lock, Paperclip, Rocket, X } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "preact-iso/router";
import { may, open, user } from "../api/client.ts";
import { reload } from "../api/live.ts";
import type { Change, Plan } from "../api/types.ts";
import { Action, tell, useSubmit } from "../components/Action.tsx";
import {
  Badge,
  Empty,
  Field,
  Message,
  Notice,
  Page,
  Section,
  VERBATIM,
} from "../components/basics.tsx";
import { plural } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import { SITE } from "../lib/site.ts";

const FILE_BYTES_MAX = 1 << 20;
const EXAMPLE = `services:
  web:
    image: nginx:1.27
    ports: ["8080:80"]
    deploy:
      replicas: 2`;
const VERBS = {
  create: { tone: "good", label: "Create" },
  update: { tone: "busy", label: "Update" },
  remove: { tone: "critical", label: "Remove" },
} as const;

const BLANK = {
  Name: "",
  Compose: "",
  Variables: "",
  Files: {} as Record<string, string>,
  Prune: false,
};
type Draft = typeof BLANK;

/** It outlives the view, but is not stored: it may have secrets. */
const draft = signal(BLANK);
effect(() => {
  if (!user.value) draft.value = BLANK;
});

function edit(change: Partial<Draft>): void {
  draft.value = { ...draft.value, ...change };
}

interface Report {
  /** What it is the report of. */
  of: Draft;
  notes: string[];
  changed: Change[];
  plan?: Plan;
  deployed?: string;
}

/** Tells *show* the report as it grows, and returns it. Throws if it ends in an error. */
async function submit(of: Draft, confirmed: string, show: (report: Report) => void) {
  const response = await open("POST", "/ui/api/stack", { ...of, Site: SITE, Confirmed: confirmed });
  const body = (response.body as ReadableStream).pipeThrough(new TextDecoderStream()).getReader();
  let report: Report = { of, notes: [], changed: [] };
  for (let rest = ""; !report.plan && !report.deployed;) {
    const piece = await body.read().catch(() => undefined);
    if (!piece || piece.done) {
      throw new Error(
        "the connection was lost; show the plan again to see what remains to be done",
      );
    }
    const lines = (rest + piece.value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines.filter((one) => one.endsWith("}")).map((one) => JSON.parse(one))) {
      if (line.Error) throw new Error(line.Error);
      report = {
        of,
        notes: [...new Set(report.notes.concat(line.Note ?? []))],
        changed: report.changed.concat(line.Changed ?? []),
        plan: line.Plan,
        deployed: line.Deployed,
      };
      show(report);
    }
  }
  return report;
}

export function Deploy() {
  const { query, route } = useLocation();
  const [report, setReport] = useState<Report | undefined>(undefined);
  const [isDeploying, setDeploying] = useState(false);
  const [error, setError] = useState("");
  const outcome = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (query.stack) edit({ Name: query.stack });
  }, [query.stack]);
  const { onSubmit, isBusy, failure } = useSubmit(async () => {
    setReport(undefined);
    setError("");
    await submit(draft.value, "", setReport).finally(() => outcome.current?.focus());
  });
  const deploy = async ({ of, notes: seen }: Report, plan: Plan) => {
    setDeploying(true);
    try {
      const { deployed, notes } = await submit(of, plan.Digest, setReport);
      if (!deployed) return;
      await reload();
      tell({
        done: `deployed ${deployed}`,
        warnings: notes.filter((one) => !seen.includes(one) && !one.startsWith("waiting for")),
      });
      if (location.pathname === link("deploy")) route(link("stacks", deployed));
      draft.value = BLANK;
    } catch (thrown) {
      setError((thrown as Error).message);
      setReport((last) => last && { ...last, plan: undefined });
    } finally {
      setDeploying(false);
    }
  };
  // A plan is only good for the text that it was made of.
  const current = report?.of === draft.value || isDeploying ? report : undefined;
  const plan = isDeploying ? undefined : current?.plan;
  const page = { title: "Deploy a stack", parent: ["Stacks", link("stacks")] as [string, string] };
  if (!may("admin")) {
    return (
      <Page {...page}>
        <Empty icon={Lock} title="Only admins may deploy">
          <p>A Compose file can give a container full access to its node.</p>
        </Empty>
      </Page>
    );
  }
  return (
    <Page {...page} subtitle="Nothing changes until you have seen the plan and confirmed it.">
      <div class="split">
        <form class="card stack padded" onSubmit={onSubmit}>
          <Fields onError={setError} />
          <div class="row end">
            <button
              type="submit"
              class={plan ? undefined : "primary"}
              aria-busy={isBusy}
              disabled={isDeploying}
            >
              <ListChecks />
              Show the plan
            </button>
          </div>
        </form>
        <div ref={outcome} class="stack" tabIndex={-1} aria-live="polite">
          {failure}
          {error && (
            <Notice tone="critical">
              <Message text={error} />
            </Notice>
          )}
          {current && plan && <PlanView plan={plan} onConfirm={() => deploy(current, plan)} />}
          {(isDeploying || (current && !plan && current.changed.length > 0)) && (
            <Section title={isDeploying ? "Deploying…" : "What was changed"}>
              <ChangeList changes={current?.changed ?? []} />
            </Section>
          )}
          {!!current?.notes.length && (
            <Notice tone="neutral">
              <ul class="notes">
                {current.notes.map((note) => (
                  <li key={note}>
                    <Message text={note} />
                  </li>
                ))}
              </ul>
            </Notice>
          )}
          {!plan && !isDeploying && !failure && !error && (
            <Empty icon={ListChecks} title={isBusy ? "Making the plan…" : "The plan appears here"}>
              <p>It lists what would be created, updated and removed.</p>
            </Empty>
          )}
        </div>
      </div>
    </Page>
  );
}

async function base64Of(file: File): Promise<string> {
  const data = new Uint8Array(await file.arrayBuffer());
  return btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join(""));
}

function Fields({ onError }: { onError: (text: string) => void }) {
  const { Name, Compose, Variables, Files, Prune } = draft.value;
  const typed = (name: keyof Draft) => (event: { currentTarget: { value: string } }) =>
    edit({ [name]: event.currentTarget.value });
  const chosen =
    (take: (file: File) => Promise<void>) => async (event: { currentTarget: HTMLInputElement }) => {
      const files = [...(event.currentTarget.files ?? [])];
      event.currentTarget.value = "";
      for (const file of files) {
        if (file.size > FILE_BYTES_MAX) onError(`the file ${file.name} is larger than 1 MiB`);
        else await take(file);
      }
    };
  const attach = async (file: File) => {
    const data = await base64Of(file);
    edit({ Files: { ...draft.value.Files, [file.name]: data } });
  };
  const detach = (name: string) =>
    edit({ Files: Object.fromEntries(Object.entries(Files).filter(([one]) => one !== name)) });
  return (
    <>
      <Field
        label="Stack name"
        hint="A stack with this name is updated. Leave it empty to use the file’s own."
      >
        {(control) => <input {...control} {...VERBATIM} value={Name} onInput={typed("Name")} />}
      </Field>
      <Field label="Compose file">
        {(control) => (
          <textarea
            {...control}
            {...VERBATIM}
            rows={14}
            wrap="off"
            required
            placeholder={EXAMPLE}
            value={Compose}
            onInput={typed("Compose")}
          />
        )}
      </Field>
      <div class="row">
        <label class="button small">
          <FileUp />
          Open a file
          <input
            type="file"
            class="hidden"
            accept=".yaml,.yml"
            onChange={chosen(async (file) => edit({ Compose: await file.text() }))}
          />
        </label>
        <label class="button small">
          <Paperclip />
          Attach configs or secrets
          <input type="file" class="hidden" multiple onChange={chosen(attach)} />
        </label>
        {Object.keys(Files).map((name) => (
          <button
            key={name}
            type="button"
            class="chip"
            aria-label={`Remove ${name}`}
            onClick={() => detach(name)}
          >
            <span>{name}</span>
            <X />
          </button>
        ))}
      </div>
      <Field label="Variables" hint="Optional. One on each line, as in a .env file.">
        {(control) => (
          <textarea
            {...control}
            {...VERBATIM}
            rows={2}
            wrap="off"
            placeholder="TAG=1.27"
            value={Variables}
            onInput={typed("Variables")}
          />
        )}
      </Field>
      <label class="check">
        <input type="checkbox" checked={Prune} onChange={() => edit({ Prune: !Prune })} />
        Remove what the file no longer has
      </label>
    </>
  );
}

function PlanView({ plan, onConfirm }: { plan: Plan; onConfirm: () => void }) {
  if (!plan.Changes.length) {
    return (
      <Empty icon={ListChecks} title="Nothing would change">
        <p>The stack {plan.Name} already is what the file says.</p>
      </Empty>
    );
  }
  const removed = plan.Changes.filter((one) => one.Verb === "remove");
  const run = async () => {
    onConfirm();
    return {};
  };
  const button = (
    <Action
      label="Deploy"
      icon={Rocket}
      look="primary"
      title={`Deploy ${plan.Name}?`}
      isDestructive={removed.length > 0}
      run={run}
    >
      <p>
        This makes the {plural(plan.Changes.length, "change")} of the plan. Tasks of updated
        services may be replaced.
      </p>
      {removed.length > 0 && (
        <Notice tone="warning">
          It removes {removed.map((one) => `${one.Kind} ${one.Name}`).join(", ")}.
        </Notice>
      )}
    </Action>
  );
  return (
    <Section title={`Plan for ${plan.Name}`} actions={button}>
      <ChangeList changes={plan.Changes} />
    </Section>
  );
}

function ChangeList({ changes }: { changes: Change[] }) {
  if (!changes.length) return <p class="card note">Checking the plan once more…</p>;
  return (
    <ul class="card plan">
      {changes.map(({ Verb, Kind, Name, Lines }) => (
        <li key={`${Kind} ${Name}`}>
          <Badge {...VERBS[Verb]} />
          <span>
            <span class="muted">{Kind}</span> <b>{Name}</b>
          </span>
          {Lines.length > 0 && <pre>{Lines.join("\n")}</pre>}
        </li>
      ))}
    </ul>
  );
}
