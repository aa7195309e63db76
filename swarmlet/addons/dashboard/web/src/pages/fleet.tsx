import { Network, Pause, Play, Undo2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { call, may, path } from "../api/client.ts";
import { useLive } from "../api/live.ts";
import type { Rollout, RolloutSite, Site, SiteProgress } from "../api/types.ts";
import { Action } from "../components/Action.tsx";
import {
  Badge,
  Bar,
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
import { useSite } from "../components/Shell.tsx";
import { Table } from "../components/Table.tsx";
import { capitalized, duration, imageName, plural, SECOND } from "../lib/format.ts";
import { link, siteLink } from "../lib/links.ts";
import { type State, WORST_FIRST } from "../lib/swarm.ts";

/** The sites' reports are only in the hub's memory, so no watch tells of their changes. */
const REPORTS = { watched: true, every: 3 };
/** In the order of the list. */
const VERDICTS = {
  critical: "critical",
  silent: "warning",
  warning: "warning",
  well: "good",
} as const;
const TONES: Record<string, State["tone"]> = {
  halted: "critical",
  failed: "critical",
  "rollback failed": "critical",
  "no earlier revision": "warning",
  "rolling back": "busy",
  unhealthy: "critical",
  paused: "warning",
  offline: "warning",
  drifted: "warning",
  outdated: "warning",
  "too old": "warning",
  current: "good",
  rolling: "busy",
  deploying: "busy",
  soaking: "busy",
  complete: "good",
  deployed: "good",
};

const stateOf = (word: string): State => ({
  tone: TONES[word] ?? "neutral",
  label: capitalized(word),
});
const labelsOf = (labels: Site["Labels"]) =>
  Object.entries(labels)
    .map((pair) => pair.join("="))
    .join(", ");
const revisionOf = (one: Rollout) => one.Release || `Revision ${one.Revision}`;

export function Fleet() {
  const sites = useLive<Site[]>("/swarmlet/fleet/sites", REPORTS);
  const rollouts = useLive<Rollout[]>("/swarmlet/fleet/stacks", REPORTS).data;
  return (
    <Page title="Fleet" subtitle={sites.data ? summaryOf(sites.data) : undefined}>
      {rollouts && rollouts.length > 0 && (
        <Section title="Rollouts">
          <Rollouts rollouts={rollouts} />
        </Section>
      )}
      <Loaded from={sites}>
        {(all) =>
          all.length ? (
            <Section title="Sites">
              <Sites sites={all} />
            </Section>
          ) : (
            <Empty icon={Network} title="No site has joined yet">
              <p>On a manager of this hub, this prints the command with which a site joins:</p>
              <Copyable text="swarmlet fleet token" />
            </Empty>
          )
        }
      </Loaded>
    </Page>
  );
}

function summaryOf(sites: Site[]): string {
  const count = (verdict: string) => sites.filter((one) => one.Verdict === verdict).length;
  const parts = [
    count("critical") && `${count("critical")} critical`,
    count("silent") && `${count("silent")} silent`,
    count("warning") && `${count("warning")} with a warning`,
    count("well") && `${count("well")} well`,
  ];
  return sites.length ? `${plural(sites.length, "site")}: ${parts.filter(Boolean).join(", ")}` : "";
}

function problemOf({ Verdict, Conditions }: Site): string {
  const problems = Verdict === "silent" ? [] : Conditions.filter((one) => one.Severity !== "note");
  const more = problems.length > 1 ? `, and ${problems.length - 1} more` : "";
  return problems[0] ? capitalized(problems[0].Summary) + more : "";
}

const unlessDeployed = (one: SiteProgress | null) =>
  one && one.State !== "deployed" ? ` (${one.State})` : "";

function Sites({ sites }: { sites: Site[] }) {
  const stacksOf = (site: Site) =>
    Object.entries(site.Stacks)
      .map(([name, one]) => `${name}\u00a0${one.Revision}${unlessDeployed(one)}`)
      .join(", ");
  const remarkOf = (site: Site) =>
    site.Verdict === "silent" && site.LastSeen ? (
      <span>
        Last seen <Time at={site.LastSeen} />
      </span>
    ) : (
      problemOf(site)
    );
  return (
    <Table
      label="sites"
      rows={sites}
      rowKey={(one) => one.Name}
      isSearchable
      sortedBy="Verdict"
      columns={[
        {
          title: "Name",
          value: (one) => one.Name,
          cell: (one) => <a href={siteLink(one.Name)}>{one.Name}</a>,
        },
        {
          title: "Verdict",
          value: (one) => one.Verdict,
          rank: (one) => Object.keys(VERDICTS).indexOf(one.Verdict),
          cell: (one) => <Badge tone={VERDICTS[one.Verdict]} label={capitalized(one.Verdict)} />,
        },
        { title: "Nodes", value: (one) => (one.Nodes ? `${one.ReadyNodes}/${one.Nodes}` : "") },
        { title: "Stacks", value: stacksOf },
        { title: "Version", value: (one) => one.Version + unlessDeployed(one.Upgrade) },
        {
          title: "Last backup",
          rank: (one) => -Date.parse(one.LastBackup ?? "1970"),
          cell: (one) => one.LastBackup && <Time at={one.LastBackup} />,
        },
        {
          title: "Settings",
          value: (one) => [one.SettingsState, ...one.Missing.map((what) => `no ${what}`)].join(" "),
          cell: (one) =>
            (one.SettingsState || one.Missing.length > 0) && <SiteSettings site={one} />,
        },
        { title: "Labels", value: (one) => labelsOf(one.Labels) },
        { title: "Problem", value: problemOf, cell: remarkOf, look: "wide" },
      ]}
    />
  );
}

function SiteSettings({ site: { SettingsState, Missing } }: { site: Site }) {
  return (
    <span class="row">
      {SettingsState && <Badge {...stateOf(SettingsState)} />}
      {Missing.map((what) => (
        <Badge key={what} tone="warning" label={`No ${what}`} />
      ))}
    </span>
  );
}

/** The hub keeps them, so they are there also while the site is silent. */
export function Incidents() {
  const incidents = useSite()?.Incidents;
  if (!incidents?.length) return null;
  return (
    <Section title="Incidents of the last 30 days">
      <Table
        label="incidents"
        rows={incidents}
        rowKey={(one) => `${one.ID} ${one.BeganAt}`}
        sortedBy="Began"
        columns={[
          { title: "Problem", value: (one) => capitalized(one.Summary) },
          {
            title: "Severity",
            value: (one) => one.Severity,
            cell: ({ Severity }) => (
              <Badge
                tone={Severity === "note" ? "neutral" : Severity}
                label={capitalized(Severity)}
              />
            ),
          },
          {
            title: "Began",
            rank: (one) => -Date.parse(one.BeganAt),
            cell: (one) => <Time at={one.BeganAt} />,
          },
          {
            title: "Lasted",
            value: ({ BeganAt, EndedAt }) =>
              EndedAt ? duration((Date.parse(EndedAt) - Date.parse(BeganAt)) / 1000) : "It goes on",
          },
        ]}
      />
    </Section>
  );
}

function Progress({ rollout: { Sites, Phase } }: { rollout: Rollout }) {
  const done = Sites.filter((one) => one.State === "deployed").length;
  return (
    <span class="replicas">
      <span>
        {done}/{Sites.length}
      </span>
      <Bar share={done / (Sites.length || 1)} tone={stateOf(Phase).tone} />
    </span>
  );
}

function Rollouts({ rollouts }: { rollouts: Rollout[] }) {
  return (
    <Table
      label="rollouts"
      rows={rollouts}
      rowKey={(one) => one.Name}
      columns={[
        {
          title: "Name",
          value: (one) => one.Name,
          cell: (one) => <a href={link("fleet", one.Name)}>{one.Name}</a>,
        },
        {
          title: "Phase",
          value: (one) => one.Phase,
          cell: (one) => <Badge {...stateOf(one.Phase)} />,
        },
        { title: "Rolls out", value: revisionOf },
        { title: "Wave", value: (one) => `${one.Wave} of ${one.Waves.length}` },
        {
          title: "Sites done",
          value: (one) => one.Sites.length,
          cell: (one) => <Progress rollout={one} />,
        },
        { title: "Remark", value: (one) => one.Message, look: "wide" },
      ]}
    />
  );
}

export function RolloutPage({ name }: { name: string }) {
  const rollout = useLive<Rollout>(path`/swarmlet/fleet/stacks/${name}`, REPORTS);
  return (
    <Page
      title={name}
      parent={["Fleet", link("fleet")]}
      state={rollout.data && stateOf(rollout.data.Phase)}
      actions={may("admin") && rollout.data && <Steering rollout={rollout.data} />}
    >
      <Loaded from={rollout}>
        {(one) => (
          <>
            {one.Message && (
              <Notice tone="critical">
                <Message
                  text={one.Phase === "halted" ? `it has halted at ${one.Message}` : one.Message}
                />
              </Notice>
            )}
            <Facts
              facts={[
                ["Rolls out", revisionOf(one)],
                ["Begun", <Time key="begun" at={one.CreatedAt} />],
                ["To", labelsOf(one.Selector) || "All sites"],
                ["Wave", `${one.Wave} of ${one.Waves.length} (${one.Waves.join(", ")})`],
                ["Soak time", duration(one.Soak / SECOND)],
                ["Images", !one.Release && Object.values(one.Images).map(imageName).join(", ")],
              ]}
            />
            <Section title="Sites">
              <RolloutSites rollout={one} />
            </Section>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function steer(name: string, action: string, done: string, body?: object) {
  return async () => {
    await call("POST", `${path`/swarmlet/fleet/stacks/${name}`}/${action}`, body);
    return { done };
  };
}

function Steering({ rollout }: { rollout: Rollout }) {
  const { Name, Phase, Release, CanRollBack } = rollout;
  // The hub refuses if another revision has been deployed since the dialog was opened.
  const [seen, setSeen] = useState(rollout);
  return (
    <>
      {Phase === "rolling" && (
        <Action
          label="Pause"
          icon={Pause}
          title={`Pause the rollout of ${Name}?`}
          run={steer(Name, "pause", `paused the rollout of ${Name}`)}
        >
          <p>No further wave begins. Sites that have begun go on.</p>
        </Action>
      )}
      {(Phase === "paused" || Phase === "halted") && (
        <Action
          label="Resume"
          icon={Play}
          look="primary"
          title={`Resume the rollout of ${Name}?`}
          run={steer(Name, "resume", `resumed the rollout of ${Name}`)}
        >
          <p>Sites that have failed try again, and then the next waves follow.</p>
        </Action>
      )}
      {CanRollBack && (
        <Action
          label="Roll back"
          icon={Undo2}
          title={`Withdraw ${revisionOf(seen).toLowerCase()} of ${Name}?`}
          isDestructive
          onOpen={() => setSeen(rollout)}
          run={steer(Name, `rollback?revision=${seen.Revision}`, `rolling ${Name} back`)}
        >
          <p>
            All sites return at once to the {Release ? "version" : "revision"} before, without
            waves.{" "}
            {Release ? "A site whose upgrade is finalized cannot." : "Volumes stay as they are."}
          </p>
        </Action>
      )}
    </>
  );
}

function RolloutSites({ rollout: { Name, Phase, Release, Sites } }: { rollout: Rollout }) {
  const maySkip = (site: RolloutSite) =>
    may("admin") &&
    ["rolling", "paused", "halted"].includes(Phase) &&
    ["failed", "deploying"].includes(site.State);
  const skip = (site: string) => (
    <Action
      label="Skip"
      look="small"
      title={`Go on without ${site}?`}
      confirm="Skip and resume"
      run={steer(Name, "resume", `skipped ${site}`, { Skip: [site] })}
    >
      <p>The site keeps what it had before, and the rollout continues with the others.</p>
    </Action>
  );
  return (
    <Table
      label="sites"
      rows={Sites}
      rowKey={(one) => one.Name}
      isSearchable
      sortedBy="State"
      columns={[
        {
          title: "Name",
          value: (one) => one.Name,
          cell: (one) => <a href={siteLink(one.Name)}>{one.Name}</a>,
        },
        {
          title: "State",
          value: (one) => one.State,
          rank: (one) => WORST_FIRST.indexOf(stateOf(one.State).tone),
          cell: (one) => <Badge {...stateOf(one.State)} />,
        },
        Release
          ? { title: "Version", value: (one) => one.Version }
          : { title: "Revision", value: (one) => one.Revision ?? "" },
        {
          title: "Remark",
          value: (one) => one.Message,
          cell: (one) =>
            (one.Message || one.Evidence) && (
              <>
                {one.Message}
                {one.Evidence && <pre>{one.Evidence}</pre>}
              </>
            ),
          look: "wide",
        },
        { title: "Actions", cell: (one) => maySkip(one) && skip(one.Name), look: "actions" },
      ]}
    />
  );
}
