/** The small parts that all pages are made of. */

import {
  Check,
  CircleAlert,
  CircleCheck,
  Copy,
  Info,
  type LucideIcon,
  SearchX,
  TriangleAlert,
} from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useId, useState } from "preact/hooks";
import { type Live, now } from "../api/live.ts";
import type { Labels } from "../api/types.ts";
import { date, percent, relative, sentence } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import { SITE } from "../lib/site.ts";
import type { State } from "../lib/swarm.ts";

export interface Parent {
  children?: ComponentChildren;
}

export function useTitle(title: string): void {
  useEffect(() => {
    document.title = [title, SITE, "swarmlet"].filter(Boolean).join(" · ");
  }, [title]);
}

interface PageProps extends Parent {
  title: string;
  subtitle?: ComponentChildren;
  parent?: [label: string, href: string];
  state?: State;
  /** In place of *state*. */
  badge?: ComponentChildren;
  actions?: ComponentChildren;
}

export function Page({ title, subtitle, parent, state, badge, actions, children }: PageProps) {
  useTitle(title);
  return (
    <div class="page">
      <div class="page-head">
        <div class="page-title">
          {parent && (
            <nav class="crumbs" aria-label="Breadcrumb">
              <a href={parent[1]}>{parent[0]}</a>
            </nav>
          )}
          <div class="row">
            <h1>{title}</h1>
            {state ? <Badge {...state} /> : badge}
          </div>
          {subtitle && <p class="muted">{subtitle}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </div>
      {children}
    </div>
  );
}

export function Section(props: Parent & { title: string; actions?: ComponentChildren }) {
  return (
    <section class="section">
      <div class="section-head">
        <h2>{props.title}</h2>
        {props.actions}
      </div>
      {props.children}
    </section>
  );
}

export function Tabs(props: { base: string; current: string; tabs: [string, string][] }) {
  return (
    <nav class="tabs" aria-label="Views">
      {props.tabs.map(([tab, label]) => (
        <a
          key={tab}
          href={tab ? `${props.base}/${tab}` : props.base}
          aria-current={tab === props.current ? "page" : undefined}
        >
          {label}
        </a>
      ))}
    </nav>
  );
}

export function Badge({ tone, label }: State) {
  return <span class={`badge ${tone}`}>{label}</span>;
}

export const Nothing = () => <span class="muted">–</span>;

export function Time({ at }: { at: string }) {
  const moment = Date.parse(at);
  return (
    <time dateTime={at} title={date(moment)}>
      {relative(moment, now.value)}
    </time>
  );
}

/** A message of the daemon, which has commands in backticks. */
export function Message({ text }: { text: string }) {
  const parts = sentence(text).split(/`([^`]+)`/);
  return <>{parts.map((part, place) => (place % 2 ? <code key={part}>{part}</code> : part))}</>;
}

/** Text to paste elsewhere. A command for a site is one for the hub, unless it says where to run. */
export function Copyable({ text: given, what = "command" }: { text: string; what?: string }) {
  const isForSite = SITE && what === "command" && !given.includes(" # ");
  const text = isForSite ? given.replace(/^swarmlet /, `swarmlet --site ${SITE} `) : given;
  const [isCopied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(setCopied, 1500, false);
  };
  return (
    <span class="copyable">
      <code>{text}</code>
      <button type="button" class="icon" onClick={copy} aria-label={`Copy the ${what}`}>
        {isCopied ? <Check /> : <Copy />}
      </button>
    </span>
  );
}

const NOTICE_ICONS = {
  good: CircleCheck,
  neutral: Info,
  warning: TriangleAlert,
  critical: CircleAlert,
};

export function Notice({ tone, children }: Parent & { tone: keyof typeof NOTICE_ICONS }) {
  const Icon = NOTICE_ICONS[tone];
  return (
    <div class={`notice ${tone}`} role={tone === "critical" ? "alert" : "status"}>
      <Icon />
      <div>{children}</div>
    </div>
  );
}

/** A notice with the daemon's messages, if there are any. */
export function Notes(props: { tone: "neutral" | "warning"; title?: string; texts: string[] }) {
  if (!props.texts.length) return null;
  return (
    <Notice tone={props.tone}>
      {props.title && <b>{props.title}</b>}
      <ul class="notes">
        {props.texts.map((text) => (
          <li key={text}>
            <Message text={text} />
          </li>
        ))}
      </ul>
    </Notice>
  );
}

export function Empty(props: Parent & { icon: LucideIcon; title: string }) {
  return (
    <div class="card empty">
      <span class="empty-icon">
        <props.icon />
      </span>
      <h2>{props.title}</h2>
      {props.children}
    </div>
  );
}

export function Gone({ what }: { what: string }) {
  return (
    <Empty icon={SearchX} title={`There is no such ${what}`}>
      <p>It may have been removed. The history says who has removed what.</p>
      <a href={link("history")}>Show the history</a>
    </Empty>
  );
}

export function Loading() {
  return (
    <div class="card skeleton" role="status">
      <span class="hidden">Loading…</span>
      <i />
      <i />
      <i />
    </div>
  );
}

/** Shows its children once *from* has data, and until then that it is loading or why it fails. */
export function Loaded<T>(props: { from: Live<T>; children: (data: T) => ComponentChildren }) {
  const { data, error } = props.from;
  if (data !== undefined) return <>{props.children(data)}</>;
  if (!error) return <Loading />;
  const titles: Record<number, string> = { 403: "Your role may not see this", 404: "Not found" };
  return (
    <Empty icon={CircleAlert} title={titles[error.status] ?? "This cannot be loaded"}>
      <p>
        <Message text={error.message} />
      </p>
      {(error.status === 0 || error.status >= 500) && <p>The page keeps trying by itself.</p>}
    </Empty>
  );
}

/** Pairs of a name and its value. Those without a value are left out. */
export function Facts({ facts }: { facts: [string, ComponentChildren][] }) {
  return (
    <dl class="card facts">
      {facts
        .filter(([, value]) => value)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

export function Pairs({ pairs, none }: { pairs: Labels; none: string }) {
  const entries = Object.entries(pairs);
  if (!entries.length) return <p class="card note">{none}</p>;
  return (
    <dl class="card pairs">
      {entries.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Bar({ share, tone }: { share: number; tone: State["tone"] }) {
  return (
    <span class={`bar ${tone}`} aria-hidden="true">
      <i style={{ width: `${100 * Math.min(share, 1)}%` }} />
    </span>
  );
}

export function Meter({ label, share }: { label: string; share: number | undefined }) {
  const known = share ?? 0;
  return (
    <div class="meter">
      <span>{label}</span>
      <b>{share === undefined ? "–" : percent(share)}</b>
      <Bar share={known} tone={known >= 0.9 ? "warning" : "busy"} />
    </div>
  );
}

type ControlProps = { id: string; "aria-describedby": string | undefined };

/** A labelled control, which its children make with the given attributes. */
export function Field(props: {
  label: string;
  hint?: ComponentChildren;
  children: (control: ControlProps) => ComponentChildren;
}) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{props.label}</label>
      {props.children({ id, "aria-describedby": props.hint ? `${id}-hint` : undefined })}
      {props.hint && <small id={`${id}-hint`}>{props.hint}</small>}
    </div>
  );
}

/** For names, URLs and the like, which a phone must not correct. */
export const VERBATIM = { autocapitalize: "off", autocomplete: "off", spellcheck: false } as const;
