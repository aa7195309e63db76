/** Edits a Compose file, shows its plan, and submits it. The stack's page follows the deployment. */

import { FileUp, FolderUp, ListChecks, Lock, Paperclip, Rocket, X } from "lucide-preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "preact-iso/router";
import { type ApiError, call, may, path } from "../api/client.ts";
import { type Report, storeDraft, storedDraft, submit } from "../api/deploying.ts";
import { type Live, reload, useStacks } from "../api/live.ts";
import type { Change, Plan, StackSource } from "../api/types.ts";
import { Action, tell, useSubmit } from "../components/Action.tsx";
import {
  Badge,
  Empty,
  Field,
  Loaded,
  Message,
  Notes,
  Notice,
  Page,
  Section,
  VERBATIM,
} from "../components/basics.tsx";
import { Editor } from "../components/Editor.tsx";
import {
  type Attachment,
  BLANK,
  base64Of,
  type Draft,
  draftOf,
  textOf,
  withAttachment,
} from "../lib/drafts.ts";
import { findingsIn } from "../lib/findings.ts";
import { plural } from "../lib/format.ts";
import { link, useQuery } from "../lib/links.ts";
import { useSchedule } from "./backups.tsx";

const FILE_BYTES_MAX = 1 << 20;
const ATTACHMENTS_MAX = 100;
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

/** What the form has until the user changes it, and why that is not the stack's source. */
interface Start {
  draft: Draft;
  remark?: string;
}

async function startOf(stack: string, revision: string): Promise<Start> {
  const draft = { ...BLANK, Name: stack };
  if (!stack) return { draft };
  try {
    const query = revision && path`?revision=${revision}`;
    const source = await call<StackSource>("GET", path`/swarmlet/stacks/${stack}/source` + query);
    if (source.Format === "compose") return { draft: draftOf(stack, source) };
    return { draft, remark: "it was deployed from Kubernetes manifests; use `swarmlet apply`" };
  } catch (thrown) {
    if ((thrown as ApiError).status !== 404) throw thrown;
    return { draft, remark: `the swarm does not have the file of ${stack}; open or paste it here` };
  }
}

export function Deploy() {
  const [[stack], [revision]] = [useQuery("stack"), useQuery("revision")];
  return (
    <Page
      title={stack ? `Edit ${stack}` : "Deploy a stack"}
      parent={stack ? [stack, link("stacks", stack)] : ["Stacks", link("stacks")]}
      subtitle={may("admin") && "Nothing changes until you have seen the plan and confirmed it."}
    >
      {may("admin") ? (
        <Loader key={`${stack} ${revision}`} stack={stack} revision={revision} />
      ) : (
        <Empty icon={Lock} title="Only admins may deploy">
          <p>A Compose file can give a container full access to its node.</p>
        </Empty>
      )}
    </Page>
  );
}

function Loader({ stack, revision }: { stack: string; revision: string }) {
  const [start, setStart] = useState<Live<Start>>({});
  useEffect(() => {
    startOf(stack, revision).then(
      (data) => setStart({ data }),
      (error) => setStart({ error }),
    );
  }, []);
  return <Loaded from={start}>{(data) => <Form stack={stack} start={data} />}</Loaded>;
}

function Form({ stack, start }: { stack: string; start: Start }) {
  const { route } = useLocation();
  const [draft, setDraft] = useState(() => storedDraft(stack) ?? start.draft);
  // An ordinary effect waits for the next paint, and a reload before that would lose the last input.
  useLayoutEffect(() => storeDraft(stack, draft === start.draft ? undefined : draft), [draft]);
  const [report, setReport] = useState<(Report & { of: Draft }) | undefined>(undefined);
  const outcome = useRef<HTMLDivElement>(null);
  const isFollowed = useStacks().data?.some((one) => one.Name === draft.Name && one.Follow);

  const send = async (confirmed = "") => {
    const answer = await submit(draft, confirmed);
    if (!answer.submitted) return setReport({ ...answer, of: draft });
    const { Name, ID } = answer.submitted;
    // If it fails, the stack's page leads back to this draft.
    storeDraft(stack);
    storeDraft(Name, ID ? { ...draft, Name } : undefined);
    if (!ID) await reload().then(() => tell({ done: `deployed ${Name}` }));
    route(link("stacks", Name) + (ID ? path`?deployment=${ID}` : ""));
  };
  const { onSubmit, isBusy } = useSubmit(async () => {
    setReport(undefined);
    await send();
    outcome.current?.focus({ preventScroll: true });
    outcome.current?.scrollIntoView({ block: "nearest" });
  });
  // A plan is only good for the text that it was made of.
  const plan = report?.of === draft ? report.plan : undefined;
  const isOvertaken = draft.revision > 0 && draft.revision !== start.draft.revision;
  return (
    <div class="split">
      <form class="card stack padded" onSubmit={onSubmit}>
        {start.remark && !draft.Compose && (
          <Notice tone="neutral">
            <Message text={start.remark} />
          </Notice>
        )}
        {isOvertaken && (
          <Notice tone="warning">
            Your draft began with revision {draft.revision}. Discard it to edit revision{" "}
            {start.draft.revision}.
          </Notice>
        )}
        {isFollowed && (
          <Notice tone="warning">
            This stack follows a source, whose next change replaces what you deploy here.
          </Notice>
        )}
        <Fields draft={draft} setDraft={setDraft} report={report} isNew={!stack} />
        <div class="row end">
          {draft !== start.draft && (
            <Action
              label="Discard the draft"
              title="Discard what you have typed?"
              confirm="Discard"
              isDestructive
              run={async () => {
                setDraft(start.draft);
                setReport(undefined);
                return {};
              }}
            />
          )}
          <button type="submit" class={plan ? undefined : "primary"} aria-busy={isBusy}>
            <ListChecks />
            Show the plan
          </button>
        </div>
      </form>
      <div ref={outcome} class="stack" tabIndex={-1} aria-live="polite">
        {report?.error && (
          <Notice tone="critical">
            <Message text={report.error} />
          </Notice>
        )}
        {(plan || report?.error) && <Notes tone="warning" texts={report?.notes ?? []} />}
        {plan && <PlanView plan={plan} onConfirm={() => send(plan.Digest)} />}
        {!plan && !report?.error && (
          <Empty icon={ListChecks} title={isBusy ? "Making the plan…" : "The plan appears here"}>
            <p>It lists what would be created, updated and removed.</p>
          </Empty>
        )}
      </div>
    </div>
  );
}

interface FieldsProps {
  draft: Draft;
  setDraft: (change: (old: Draft) => Draft) => void;
}

function Fields(props: FieldsProps & { report?: Report; isNew: boolean }) {
  const { draft, setDraft, report, isNew } = props;
  const edit = (change: Partial<Draft>) => setDraft((old) => ({ ...old, ...change }));
  const typed = (name: keyof Draft) => (event: { currentTarget: { value: string } }) =>
    edit({ [name]: event.currentTarget.value });
  const hasBackups = !!useSchedule().data;
  const choice = (name: "Prune" | "Atomic" | "BackupFirst" | "KeepSecrets", label: string) => (
    <label class="check">
      <input
        type="checkbox"
        checked={draft[name]}
        onChange={() => edit({ [name]: !draft[name] })}
      />
      {label}
    </label>
  );
  return (
    <>
      {isNew && (
        <Field
          label="Stack name"
          hint="A stack with this name is updated. Leave it empty to use the file’s own."
        >
          {(control) => (
            <input {...control} {...VERBATIM} value={draft.Name} onInput={typed("Name")} />
          )}
        </Field>
      )}
      <FileEditor draft={draft} setDraft={setDraft} report={report} />
      <Attachments draft={draft} setDraft={setDraft} />
      <Field
        label="Variables"
        hint="One on each line. They are added to those of an attached .env."
      >
        {(control) => (
          <textarea
            {...control}
            {...VERBATIM}
            rows={Math.min(8, 1 + draft.Variables.split("\n").length)}
            wrap="off"
            placeholder="TAG=1.27"
            value={draft.Variables}
            onInput={typed("Variables")}
          />
        )}
      </Field>
      <div class="options">
        {choice("Prune", "Remove what the file no longer has")}
        {choice("Atomic", "Roll the whole stack back if the deployment fails")}
        {hasBackups && choice("BackupFirst", "Make a backup first")}
        {!isNew && choice("KeepSecrets", "Keep the secrets that the stack has")}
      </div>
    </>
  );
}

/** The Compose file, or a stored file that it names. */
function FileEditor({ draft, setDraft, report }: FieldsProps & { report?: Report }) {
  const [main = ""] = draft.Paths;
  const [chosen, choose] = useState("");
  const editable = draft.attachments.filter(
    (one) => one.isStored && textOf(one.data) !== undefined,
  );
  const other = editable.find((one) => one.path === chosen);
  const file = other?.path ?? main;
  const onInput = (text: string) =>
    setDraft((old) => {
      if (!other) return { ...old, Compose: text };
      const data = base64Of(new TextEncoder().encode(text));
      const attachments = old.attachments.map((one) =>
        one.path === file ? { ...one, data } : one,
      );
      return { ...old, attachments };
    });
  return (
    <div class="field">
      <div class="section-head">
        {editable.length ? (
          <select
            aria-label="File to edit"
            value={file}
            onChange={(event) => choose(event.currentTarget.value)}
          >
            {[main, ...editable.map((one) => one.path)].map((one) => (
              <option key={one}>{one}</option>
            ))}
          </select>
        ) : (
          <b>Compose file</b>
        )}
        <small>Esc and then Tab leaves the editor.</small>
      </div>
      <Editor
        key={file}
        label={other?.path ?? "Compose file"}
        example={other ? "" : EXAMPLE}
        text={other ? (textOf(other.data) ?? "") : draft.Compose}
        findings={[
          ...findingsIn(file, [report?.error ?? ""], "critical"),
          ...findingsIn(file, report?.notes ?? [], "warning"),
        ]}
        onInput={onInput}
      />
    </div>
  );
}

function Attachments({ draft: { attachments }, setDraft }: FieldsProps) {
  const change = (how: (all: Attachment[]) => Attachment[]) =>
    setDraft((old) => ({ ...old, attachments: how(old.attachments) }));
  const chosen =
    (take: (file: File) => Promise<void>) => async (event: { currentTarget: HTMLInputElement }) => {
      const files = [...(event.currentTarget.files ?? [])];
      event.currentTarget.value = "";
      const large = files.find((one) => one.size > FILE_BYTES_MAX);
      if (large) return tell({ warnings: [`the file ${large.name} is larger than 1 MiB`] });
      if (files.length > ATTACHMENTS_MAX) {
        return tell({ warnings: [`attach at most ${ATTACHMENTS_MAX} files`] });
      }
      for (const file of files) await take(file);
    };
  const openCompose = async (file: File) => {
    const Compose = await file.text();
    setDraft((old) => ({ ...old, Compose }));
  };
  const attach = async (file: File) => {
    const data = base64Of(new Uint8Array(await file.arrayBuffer()));
    change((all) => withAttachment(all, { path: file.webkitRelativePath || file.name, data }));
  };
  return (
    <>
      <div class="row">
        <label class="button small">
          <FileUp />
          Open a file
          <input type="file" class="hidden" accept=".yaml,.yml" onChange={chosen(openCompose)} />
        </label>
        <label class="button small">
          <Paperclip />
          Attach files
          <input type="file" class="hidden" multiple onChange={chosen(attach)} />
        </label>
        <label class="button small">
          <FolderUp />
          Attach a directory
          <input
            type="file"
            class="hidden"
            {...{ webkitdirectory: true }}
            onChange={chosen(attach)}
          />
        </label>
      </div>
      {attachments.length > 0 && (
        <div class="field">
          {attachments.map((one, place) => (
            <div key={place} class="attachment">
              <input
                {...VERBATIM}
                aria-label={`Path of attachment ${place + 1}`}
                required
                value={one.path}
                onInput={({ currentTarget: { value } }) =>
                  change((all) => all.with(place, { ...one, path: value }))
                }
              />
              <button
                type="button"
                class="icon"
                aria-label={`Remove ${one.path}`}
                onClick={() => change((all) => all.toSpliced(place, 1))}
              >
                <X />
              </button>
            </div>
          ))}
          <small>Each attachment’s path, as the Compose file names it.</small>
        </div>
      )}
    </>
  );
}

function PlanView({ plan, onConfirm }: { plan: Plan; onConfirm: () => Promise<void> }) {
  if (!plan.Changes.length) {
    return (
      <Empty icon={ListChecks} title="Nothing would change">
        <p>The stack {plan.Name} already is what the file says.</p>
      </Empty>
    );
  }
  const removed = plan.Changes.filter((one) => one.Verb === "remove");
  const button = (
    <Action
      label="Deploy"
      icon={Rocket}
      look="primary"
      title={`Deploy ${plan.Name}?`}
      isDestructive={removed.length > 0}
      run={() => onConfirm().then(() => ({}))}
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
      <ul class="card plan">
        {plan.Changes.map((one) => (
          <PlanRow key={`${one.Verb} ${one.Kind} ${one.Name}`} change={one} />
        ))}
      </ul>
    </Section>
  );
}

function PlanRow({ change: { Verb, Title, Lines } }: { change: Change }) {
  const [, kind, name, remark] = Title.match(/^. (\S+) ([^:]*)(.*)$/) ?? [];
  return (
    <li>
      <Badge {...VERBS[Verb]} />
      <span>
        <span class="muted">{kind}</span> <b>{name ?? Title}</b>
        {remark}
      </span>
      {Lines.length > 0 && <pre>{Lines.join("\n")}</pre>}
    </li>
  );
}
