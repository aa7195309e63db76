/** A stack's deployments: the one that is under way, and the earlier ones with their outcomes. */

import { CircleAlert, History, Rocket, Undo2 } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { useLocation } from "preact-iso/router";
import { call, may, path } from "../api/client.ts";
import { storeDraft, useDeployment } from "../api/deploying.ts";
import type { Deployment, FailedTask, Stack, StackRevision } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import { Badge, Empty, Message, Notes, Notice, Time } from "../components/basics.tsx";
import { capitalized, imageName } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import type { Tone } from "../lib/swarm.ts";
import { wayOf } from "./history.tsx";

const TONES: Record<string, Tone> = { deployed: "good", deploying: "busy", failed: "critical" };
const DONE: Record<string, string> = { create: "Created", update: "Updated", remove: "Removed" };

export const editLink = (stack: string) => link("deploy") + path`?stack=${stack}`;

/** Follows a deployment to its end, and then the rollback that its failure has begun. */
export function Progress({
  stack,
  id,
  noun = "deployment",
}: {
  stack: string;
  id: string;
  noun?: string;
}) {
  const { data, error } = useDeployment(stack, id);
  const isDeployed = data?.State === "deployed";
  useEffect(() => {
    if (isDeployed && !/^\d+$/.test(id)) storeDraft(stack);
  }, [isDeployed]);
  if (error?.status === 404) {
    return (
      <Notice tone="warning">The swarm no longer knows this {noun}. See the revisions.</Notice>
    );
  }
  const notes = [...new Set(data?.Events.flatMap((one) => one.Note ?? []))];
  if (!data?.Ended) {
    const cancel = async () => {
      await call("POST", path`/swarmlet/stacks/${stack}/deployments/${id}/cancel`);
      return {};
    };
    return (
      <section class="card stack padded" aria-label="Progress">
        <div class="section-head">
          <h2>The {noun} is under way</h2>
          {may("admin") && noun === "deployment" && (
            <Action
              label="Interrupt"
              look="small"
              title="Interrupt the deployment?"
              isDestructive
              run={cancel}
            >
              <p>What has been changed stays, unless you chose to roll back on a failure.</p>
            </Action>
          )}
        </div>
        <Steps events={data?.Events ?? []} />
        <Notes tone="neutral" texts={error ? [...notes, error.message] : notes} />
      </section>
    );
  }
  if (isDeployed) {
    return (
      <>
        <Notice tone="good">
          <b>The {noun} has succeeded.</b>{" "}
          {data.Revision > 0 && `The stack is at revision ${data.Revision}.`}
        </Notice>
        <Notes tone="neutral" texts={notes} />
      </>
    );
  }
  return (
    <>
      <Notice tone="critical">
        <b>
          The {noun} {data.State === "failed" ? "has failed" : "was interrupted"}.
        </b>{" "}
        {data.Message && <Message text={data.Message} />} {!data.Changed && "Nothing was changed. "}
        {may("admin") && <a href={editLink(stack)}>Edit the file</a>}
      </Notice>
      <FailedTasks tasks={data.FailedTasks} />
      {data.Rollback > 0 && <Progress stack={stack} id={`${data.Rollback}`} noun="rollback" />}
    </>
  );
}

function Steps({ events }: { events: Deployment["Events"] }) {
  // The latest event of an object replaces its earlier ones.
  const steps = new Map<string, string>();
  for (const { Change, Service, Lines = [] } of events) {
    if (Change) steps.set(`${Change.Kind} ${Change.Name}`, DONE[Change.Verb] ?? Change.Verb);
    if (Service) {
      // Without the bars that are drawn for a terminal.
      const texts = Lines.map(({ Key, Text }) => `${Key}: ${Text.replace(/\s*\[[=> ]+\]/, "")}`);
      steps.set(`service ${Service}`, texts.join("\n"));
    }
  }
  if (!steps.size) return <p class="muted">The leader is checking the plan once more…</p>;
  return (
    <dl class="pairs steps">
      {[...steps].map(([name, text]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{text}</dd>
        </div>
      ))}
    </dl>
  );
}

function FailedTasks({ tasks = [] }: { tasks?: FailedTask[] }) {
  return (
    <>
      {tasks.map((one, place) => (
        <details key={place} class="card spec" open={place === 0}>
          <summary>
            {one.Name} {one.Node && `on ${one.Node}`}: {one.Error || `exit code ${one.ExitCode}`}
          </summary>
          <pre>{one.Log.join("\n") || "It wrote nothing."}</pre>
        </details>
      ))}
    </>
  );
}

/** Tells of a deployment that has failed, for as long as only its rollback came after it. */
export function LastFailure({ stack: { Name, Revisions } }: { stack: Stack }) {
  const [last, before] = Revisions.toReversed();
  const isUndone = last?.Action === "rollback" && last.State === "deployed";
  if (!isUndone || before?.State !== "failed") return null;
  return (
    <Notice tone="neutral">
      Revision {before.Number} has failed, and the stack was rolled back to revision {last.Restores}
      . <a href={link("stacks", Name, "revisions")}>See why</a>
    </Notice>
  );
}

export function Revisions({ stack }: { stack?: Stack }) {
  if (!stack?.Revisions.length) {
    return (
      <Empty icon={History} title="No revisions are recorded">
        <p>Each deployment by this page or by swarmlet’s command line records one.</p>
      </Empty>
    );
  }
  return (
    <ol class="card timeline">
      {stack.Revisions.toReversed().map((one) => (
        <Revision key={one.Number} stack={stack} revision={one} />
      ))}
    </ol>
  );
}

function Revision({ stack, revision }: { stack: Stack; revision: StackRevision }) {
  const { State, Action, By, Source, Changes, Message: message } = revision;
  const tone = TONES[State] ?? "warning";
  const Icon = tone === "critical" ? CircleAlert : Action === "rollback" ? Undo2 : Rocket;
  const what = { rollback: `Rollback to revision ${revision.Restores}`, found: "As it was found" };
  const facts = [
    By.Name && `by ${By.Name} ${wayOf(By)}`,
    Source && `from ${Source}`,
    revision.Backup && `after the backup ${revision.Backup}`,
  ];
  const isCurrent = revision === stack.Revisions.at(-1);
  return (
    <li>
      <span class={`event ${tone}`}>
        <Icon />
      </span>
      <div class="entry">
        <p class="row">
          <b>Revision {revision.Number}</b> {what[Action as keyof typeof what]}
          <Badge tone={tone} label={capitalized(State)} />
        </p>
        <small>
          <Time at={revision.At} />
          {facts.filter(Boolean).map((one) => ` · ${one}`)}
        </small>
        {message && (
          <p>
            <Message text={message} />
          </p>
        )}
        {Changes.length > 0 && <pre>{Changes.join("\n")}</pre>}
        <Notes tone="warning" texts={revision.Warnings ?? []} />
        <FailedTasks tasks={revision.FailedTasks} />
      </div>
      <div class="row end">
        {may("admin") && revision.HasSource && (
          <a class="button small" href={`${editLink(stack.Name)}&revision=${revision.Number}`}>
            Open its file
          </a>
        )}
        {!isCurrent && State === "deployed" && revision.Restorable && (
          <RollBack stack={stack} to={revision.Number} label="Roll back to this" look="small" />
        )}
      </div>
    </li>
  );
}

export function RollBack(props: { stack: Stack; to: number; label: string; look?: "small" }) {
  const { route } = useLocation();
  // What the user confirms must not change while the dialog is open.
  const [{ stack, to }, setSeen] = useState(props);
  const { Name, Revisions, Follow } = stack;
  const run = async () => {
    const query = path`?to=${to}&withdraw=${Revisions.at(-1)?.Number ?? 0}`;
    const made = await call<{ Number: number }>(
      "POST",
      path`/swarmlet/stacks/${Name}/rollback` + query,
    );
    route(`${link("stacks", Name)}?rollback=${made.Number}`);
    return {};
  };
  if (!may("operator")) return null;
  const images = Revisions.find((one) => one.Number === to)?.Images ?? [];
  const undone = Revisions.filter((one) => one.Number > to).flatMap((one) => one.Changes);
  return (
    <Action
      label={props.label}
      look={props.look}
      icon={props.look ? undefined : Undo2}
      title={`Roll ${Name} back to revision ${to}?`}
      confirm="Roll back"
      onOpen={() => setSeen(props)}
      run={run}
    >
      <p>
        Its services return to that revision’s settings and images (
        {[...new Set(images.map(imageName))].join(", ")}). The data in its volumes stays as it is.
      </p>
      {undone.length > 0 && (
        <>
          <p>These changes came since:</p>
          <pre>{[...new Set(undone)].join("\n")}</pre>
        </>
      )}
      {Follow && <p>It keeps following its source, and deploys that source’s next change.</p>}
    </Action>
  );
}
