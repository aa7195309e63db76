import { Bell, Plus } from "lucide-preact";
import { call, may, path } from "../api/client.ts";
import { useLive, useStatus } from "../api/live.ts";
import type { Alert } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Copyable,
  Empty,
  Field,
  Loaded,
  Page,
  Section,
  Time,
  VERBATIM,
} from "../components/basics.tsx";
import { Table } from "../components/Table.tsx";
import { Conditions } from "../components/tables.tsx";
import { capitalized, duration, SECOND } from "../lib/format.ts";

const TONES = { active: "good", silenced: "neutral", failing: "critical" } as const;

export function Alerts() {
  const alerts = useLive<Alert[]>("/swarmlet/alerts", { watched: true, every: 10 });
  return (
    <Page
      title="Alerts"
      subtitle="Messages that are sent when a problem lasts, and when it has cleared."
      actions={may("admin") && <Add />}
    >
      <Section title="Current problems">
        <Loaded from={useStatus()}>
          {({ Conditions: all }) => {
            const problems = all.filter((one) => one.Severity !== "note");
            if (!problems.length) return <p class="card note">There are no problems to report.</p>;
            return (
              <div class="card">
                <Conditions conditions={problems} />
              </div>
            );
          }}
        </Loaded>
      </Section>
      <Section title="Receivers">
        <Loaded from={alerts}>
          {(rows) =>
            rows.length ? (
              <Receivers alerts={rows} />
            ) : (
              <Empty icon={Bell} title="Nobody is told about problems">
                <p>An admin can add an alert here, or on a manager:</p>
                <Copyable text="swarmlet alert add ops --to https://example.com/hook" />
              </Empty>
            )
          }
        </Loaded>
      </Section>
    </Page>
  );
}

function Receivers({ alerts }: { alerts: Alert[] }) {
  const when = (one: Alert) =>
    `${one.Severity === "critical" ? "Critical" : "Any problem"}, after ${duration(one.After / SECOND)}`;
  return (
    <Table
      label="alerts"
      rows={alerts}
      rowKey={(one) => one.Name}
      columns={[
        { title: "Name", value: (one) => one.Name },
        {
          title: "State",
          value: (one) => one.State,
          cell: (one) => <Badge tone={TONES[one.State]} label={capitalized(one.State)} />,
        },
        { title: "Sends to", value: (one) => one.Receiver, look: "mono" },
        { title: "When", value: when },
        { title: "Remark", value: (one) => one.Failure?.Error ?? "", cell: remarks, look: "wide" },
        {
          title: "Actions",
          cell: (one) => may("operator") && <Actions alert={one} />,
          look: "actions",
        },
      ]}
    />
  );
}

function remarks({ Failure, Silences, Heartbeat }: Alert) {
  if (!Failure && !Silences.length && !Heartbeat) return null;
  return (
    <>
      {Failure && <div>{Failure.Error}</div>}
      {Silences.map(({ Condition, Until }) => (
        <div key={Condition}>
          The silence {Condition && `of ${Condition}`} ends <Time at={Until} />
        </div>
      ))}
      {Heartbeat > 0 && <div>A heartbeat every {duration(Heartbeat / SECOND)}</div>}
    </>
  );
}

function Durations({ name, label, seconds }: { name: string; label: string; seconds: number[] }) {
  return (
    <Field label={label}>
      {(control) => (
        <select {...control} name={name}>
          {seconds.map((one) => (
            <option key={one} value={one}>
              {one ? duration(one) : "Never"}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

function Add() {
  const run = async ({
    Name = "",
    URL = "",
    Severity,
    After,
    Heartbeat,
  }: Record<string, string>) => {
    const times = { After: Number(After) * SECOND, Heartbeat: Number(Heartbeat) * SECOND };
    await call("POST", "/swarmlet/alerts", {
      Name: Name.trim(),
      URL: URL.trim(),
      Severity,
      ...times,
    });
    return { done: `added ${Name}; send it a test message` };
  };
  return (
    <Action
      label="Add an alert"
      icon={Plus}
      look="primary"
      title="Add an alert"
      confirm="Add"
      run={run}
    >
      <Field label="Name">
        {(control) => <input {...control} {...VERBATIM} name="Name" required />}
      </Field>
      <Field
        label="URL"
        hint="An https:// address gets JSON. Others, such as ntfy:// or mailto://, need Apprise on the managers."
      >
        {(control) => <input {...control} {...VERBATIM} name="URL" required />}
      </Field>
      <Field label="Report">
        {(control) => (
          <select {...control} name="Severity">
            <option value="warning">All problems</option>
            <option value="critical">Only critical problems</option>
          </select>
        )}
      </Field>
      <div class="columns">
        <Durations name="After" label="After they have lasted" seconds={[60, 300, 900, 3600]} />
        <Durations
          name="Heartbeat"
          label="Send a heartbeat every"
          seconds={[0, 300, 3600, 86_400]}
        />
      </div>
    </Action>
  );
}

function Actions({ alert: { Name, Receiver, Silences } }: { alert: Alert }) {
  const target = path`/swarmlet/alerts/${Name}`;
  const act =
    (method: string, suffix: string, done: string) => async (form: Record<string, string>) => {
      await call(
        method,
        target + suffix,
        form.Duration ? { Duration: Number(form.Duration) * SECOND } : undefined,
      );
      return { done };
    };
  return (
    <div class="row end">
      {may("admin") && (
        <Action
          label="Test"
          look="small"
          title={`Test ${Name}?`}
          confirm="Send"
          run={act("POST", "/test", "the test message was delivered")}
        >
          <p>
            This sends a test message to <code>{Receiver}</code>.
          </p>
        </Action>
      )}
      {Silences.length > 0 && (
        <Action
          key="end"
          label="End silence"
          look="small"
          title={`End the silence of ${Name}?`}
          run={act("DELETE", "/silence", `ended the silence of ${Name}`)}
        >
          <p>It reports all problems again.</p>
        </Action>
      )}
      {Silences.every((one) => one.Condition) && (
        <Action
          key="begin"
          label="Silence"
          look="small"
          title={`Silence ${Name}?`}
          run={act("POST", "/silence", `silenced ${Name}`)}
        >
          <p>It reports no problems during that time.</p>
          <Durations name="Duration" label="For" seconds={[3600, 4 * 3600, 86_400, 7 * 86_400]} />
        </Action>
      )}
      {may("admin") && (
        <Action
          label="Remove"
          look="small"
          title={`Remove ${Name}?`}
          confirm="Remove alert"
          isDestructive
          run={act("DELETE", "", `removed ${Name}`)}
        >
          <p>It sends no more messages, and its URL is deleted. It cannot be undone.</p>
        </Action>
      )}
    </div>
  );
}
