/** What is around every view: the navigation, the account, and the state of the connection. */

import {
  Archive,
  ArrowLeft,
  Bell,
  Box,
  Boxes,
  CircleUser,
  Gauge,
  HardDrive,
  History,
  Layers,
  LogOut,
  type LucideIcon,
  Menu,
  Moon,
  Network,
  PackageOpen,
  Server,
  Signpost,
  Sun,
  Users,
  X,
} from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "preact-iso/router";
import { isViewOnly, may, seesOnlySites, signOut, user } from "../api/client.ts";
import { doubt, lost, restartReads, useLive, useStatus } from "../api/live.ts";
import type { Site } from "../api/types.ts";
import { capitalized, clock, date } from "../lib/format.ts";
import { link, sectionOf } from "../lib/links.ts";
import { SITE } from "../lib/site.ts";
import { isDark, theme } from "../lib/theme.ts";
import { Toasts } from "./Action.tsx";
import { Message, Notice, type Parent } from "./basics.tsx";

type Item = [label: string, href: string, icon: LucideIcon];

const GROUPS: [string, Item[]][] = [
  [
    "",
    [
      ["Overview", link(""), Gauge],
      ["Fleet", link("fleet"), Network],
      ["Machines", link("machines"), PackageOpen],
    ],
  ],
  [
    "Workloads",
    [
      ["Stacks", link("stacks"), Layers],
      ["Services", link("services"), Boxes],
      ["Tasks", link("tasks"), Box],
    ],
  ],
  [
    "Site",
    [
      ["Nodes", link("nodes"), Server],
      ["Volumes", link("volumes"), HardDrive],
      ["Backups", link("backups"), Archive],
      ["Routes", link("routes"), Signpost],
    ],
  ],
  [
    "Operations",
    [
      ["Alerts", link("alerts"), Bell],
      ["History", link("history"), History],
      ["Users", link("users"), Users],
    ],
  ],
];

const ONLY_SITES: typeof GROUPS = [["", [["Fleet", link(""), Network]]]];

function asset(rel: string): string {
  return document.querySelector<HTMLLinkElement>(`link[rel=${rel}]`)?.href ?? "";
}

export const LICENSES = asset("license");

export function Brand() {
  return (
    <span class="brand">
      <img src={asset("icon")} alt="" width="28" height="28" />
      swarmlet
    </span>
  );
}

export function Shell({ children }: Parent) {
  const { path, wasPush } = useLocation() as ReturnType<typeof useLocation> & { wasPush: boolean };
  const [isMenuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const status = useStatus().data;
  const answeredBy = status && `${status.Node} ${status.Source}`;
  // Each list is to tell the same as the verdict.
  const answeredBefore = useRef(answeredBy);
  useEffect(() => {
    if (answeredBefore.current && answeredBy !== answeredBefore.current) restartReads();
    answeredBefore.current = answeredBy;
  }, [answeredBy]);
  const shownPath = useRef(path);
  useEffect(() => {
    setMenuOpen(false);
    // As after loading a page, a screen reader goes on at the new content.
    if (path !== shownPath.current) main.current?.focus({ preventScroll: !wasPush });
    shownPath.current = path;
  }, [path, wasPush]);
  return (
    <div class="shell">
      <header class={isMenuOpen ? "sidebar open" : "sidebar"}>
        <button type="button" class="skip" onClick={() => main.current?.focus()}>
          Skip to the content
        </button>
        <div class="sidebar-top">
          <a href={link("")} aria-label="swarmlet, overview">
            <Brand />
          </a>
          <Connection />
          <button
            type="button"
            class="icon menu"
            aria-expanded={isMenuOpen}
            onClick={() => setMenuOpen(!isMenuOpen)}
          >
            {isMenuOpen ? <X /> : <Menu />}
            <span class="hidden">Menu</span>
            {!isMenuOpen && <ProblemCount />}
          </button>
        </div>
        {SITE && <ShownSite />}
        <Navigation path={path} onChoose={() => setMenuOpen(false)} />
        <Account />
      </header>
      <main ref={main} tabIndex={-1} class={lost.value ? "offline" : undefined}>
        <Banner />
        {children}
      </main>
      <Toasts />
    </div>
  );
}

export const useSite = () => useLive<Site>(`/swarmlet/fleet/sites/${SITE}`, { every: 10 }).data;

function LastSeen() {
  const site = useSite();
  if (site?.Verdict !== "silent" || !site.LastSeen) return null;
  return <>The hub last heard of it on {date(Date.parse(site.LastSeen))}. </>;
}

function ProblemCount() {
  const status = useStatus().data;
  const problems = status?.Conditions.filter((one) => one.Severity !== "note").length ?? 0;
  if (!problems) return null;
  return (
    <span class={`count ${status?.Verdict}`}>
      {problems}
      <span class="hidden"> {problems === 1 ? "problem" : "problems"}</span>
    </span>
  );
}

/** It stays in sight, also on a phone: each action on the page is one on that site. */
function ShownSite() {
  const site = useSite();
  useEffect(() => {
    isViewOnly.value = site?.ViewOnly ?? false;
  }, [site]);
  return (
    <a class="shown-site" href={link("fleet")} title="Back to the fleet">
      <ArrowLeft />
      <span>
        <small>{site?.ViewOnly ? "Site, view only" : "Site"}</small> <b>{SITE}</b>
      </span>
    </a>
  );
}

function Navigation({ path, onChoose }: { path: string; onChoose: () => void }) {
  const status = useStatus().data;
  const hidden = [
    (SITE || !may("admin")) && link("users"),
    ...(SITE || !status?.Overview?.IsHub ? [link("fleet"), link("machines")] : []),
  ];
  return (
    <nav aria-label="Main">
      {(seesOnlySites() ? ONLY_SITES : GROUPS).map(([title, items]) => (
        <div key={title}>
          {title && <p>{title}</p>}
          {items
            .filter(([, href]) => !hidden.includes(href))
            .map(([label, href, Icon]) => (
              <a
                key={href}
                href={href}
                aria-current={sectionOf(href) === sectionOf(path) ? "page" : undefined}
                onClick={onChoose}
              >
                <Icon />
                {label}
                {href === link("") && <ProblemCount />}
              </a>
            ))}
        </div>
      ))}
    </nav>
  );
}

function Account() {
  const other = isDark.value ? "light" : "dark";
  const switchTheme = () => {
    theme.value = other;
  };
  return (
    <div class="account">
      <a href={link("account")}>
        <CircleUser />
        <span>
          <b>{user.value?.Name}</b>
          <small>{capitalized(user.value?.Role ?? "")}</small>
        </span>
      </a>
      <button type="button" class="icon" title={`Use the ${other} theme`} onClick={switchTheme}>
        {isDark.value ? <Sun /> : <Moon />}
      </button>
      <button type="button" class="icon" title="Sign out" onClick={signOut}>
        <LogOut />
      </button>
    </div>
  );
}

/** Why what is on the screen may be old although the manager answers; else "". */
function useDoubt(): string {
  const status = useStatus().data;
  return status?.Source === "local"
    ? `there is no leader, so this is what ${status.Node} knew last, and nothing can be changed`
    : doubt.value;
}

function Connection() {
  const isOld = useDoubt();
  if (lost.value) return <span class="pulse critical">Offline</span>;
  return isOld ? <span class="pulse warning">Stale</span> : <span class="pulse good">Live</span>;
}

function Banner() {
  const reason = useDoubt();
  if (!lost.value && !reason) return null;
  return (
    <div class="banner">
      {lost.value ? (
        <Notice tone="critical">
          <b>The connection{SITE && ` to ${SITE}`} is lost.</b>{" "}
          {lost.value.heardAt > 0 && `This is how things stood at ${clock(lost.value.heardAt)}. `}
          {SITE && <LastSeen />}The page keeps trying; if that takes long,{" "}
          {SITE ? (
            <a href={link("fleet")}>look at the fleet</a>
          ) : (
            "reload it or open another manager’s address"
          )}
          .
        </Notice>
      ) : (
        <Notice tone="warning">
          <b>This data may be old.</b> <Message text={reason} />
        </Notice>
      )}
    </div>
  );
}
