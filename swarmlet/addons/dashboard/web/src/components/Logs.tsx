/** The log of a stack, a service or a task: followed live, and searched by text and time. */

import { ArrowDownToLine, Download, Pause } from "lucide-preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { useNodes, useServices } from "../api/live.ts";
import { readLog, type Search, secondsOf, useLog } from "../api/logs.ts";
import type { Task } from "../api/types.ts";
import { clock, date, localTime, plural } from "../lib/format.ts";
import { useQuery } from "../lib/links.ts";
import { type Excerpt, tailBefore, withEarlier } from "../lib/logexcerpt.ts";
import { type LogLine, shortened } from "../lib/logstream.ts";
import { byId, taskName } from "../lib/swarm.ts";
import { tell } from "./Action.tsx";
import { Message, Notice } from "./basics.tsx";
import { SearchField } from "./Table.tsx";

/** Lines that are asked for at once: in all, and of one task at least and at most. */
const ASKED_LINES = 5000;
const [TAIL_MIN, TAIL_MAX] = [30, 1000];
/** Lines that are drawn at first, and that "Show earlier lines" adds. */
const [DRAWN_LINES, MORE_LINES] = [300, 1000];
/** Milliseconds without a key after which the nodes are asked. */
const TYPING = 300;
const COLOURS = 6;

interface LogsProps {
  target: string;
  /** For the file that is downloaded. */
  name: string;
  /** Whose lines it has, unless it is the log of one task. */
  tasks?: Task[];
}

function useSearch(): Search {
  const [[grep], [from], [until]] = [useQuery("q"), useQuery("from"), useQuery("until")];
  const seconds = (local: string, end = "") =>
    Date.parse(local) > 0 ? `${Date.parse(local) / 1000}${end}` : "";
  const typed = { grep, since: seconds(from), until: seconds(until, ".999999") };
  const [search, setSearch] = useState(typed);
  useEffect(() => {
    const timer = setTimeout(setSearch, TYPING, typed);
    return () => clearTimeout(timer);
  }, [grep, from, until]);
  return search;
}

/** It remembers the tasks that have been removed since. */
function useNames(tasks?: Task[]): (line: LogLine) => string {
  const names = useRef(new Map<string, string>()).current;
  const [nodes, services] = [byId(useNodes().data), byId(useServices().data)];
  for (const one of tasks ?? []) {
    names.set(one.ID, taskName(one, services.get(one.ServiceID), nodes.get(one.NodeID ?? "")));
  }
  return (line) => (tasks ? (names.get(line.task) ?? line.task.slice(0, 12)) : "");
}

export function Logs({ target, name, tasks }: LogsProps) {
  const search = useSearch();
  const share = Math.ceil(ASKED_LINES / (tasks?.length || 1));
  const tail = Math.min(Math.max(share, TAIL_MIN), TAIL_MAX);
  const live = useLog(target, search, tail);
  const nameOf = useNames(tasks);
  const [view, setView] = useState<{ asked: string; paused: Excerpt; limit: number } | undefined>(
    undefined,
  );
  const { paused, limit } = view?.asked === live.asked ? view : { paused: undefined, limit: 0 };
  const pause = (at?: Excerpt, lines = DRAWN_LINES) =>
    setView(at && { asked: live.asked, paused: at, limit: lines });
  const excerpt = paused ?? live.excerpt;
  const lines = excerpt?.lines ?? [];
  const drawn = lines.slice(-(limit || DRAWN_LINES));
  const hasEarlier = drawn.length < lines.length || !!excerpt?.horizon;

  const box = useRef<HTMLDivElement>(null);
  const end = useRef(0);
  /** From the top of the view to the end of the log, while earlier lines are being added. */
  const anchor = useRef(0);
  useLayoutEffect(() => {
    if (!box.current || (paused && !anchor.current)) return;
    box.current.scrollTop = box.current.scrollHeight - anchor.current;
    [end.current, anchor.current] = [box.current.scrollTop, 0];
  });
  // Reading earlier lines pauses, or they would move away.
  const onScroll = ({ currentTarget }: { currentTarget: HTMLElement }) => {
    const below = currentTarget.scrollHeight - currentTarget.scrollTop - currentTarget.clientHeight;
    if (!paused && below > 24 && currentTarget.scrollTop < end.current) pause(excerpt);
  };

  const [busy, setBusy] = useState("");
  const job = (what: string, work: () => Promise<void>) => async () => {
    if (busy) return;
    setBusy(what);
    await work().catch((thrown: Error) => tell({ warnings: [thrown.message] }));
    setBusy("");
  };
  const showEarlier = job("earlier", async () => {
    if (!excerpt) return;
    let more = excerpt;
    if (drawn.length === lines.length) {
      const before = { ...search, until: secondsOf(excerpt.horizon) };
      more = withEarlier(excerpt, await readLog(target, before, tailBefore(excerpt, tail)));
    }
    if (box.current) anchor.current = box.current.scrollHeight - box.current.scrollTop;
    pause(more, drawn.length + MORE_LINES);
  });
  const download = job("download", async () => {
    const all = await readLog(target, search, Infinity);
    const text = [
      ...all.warnings.map((one) => `warning: ${one}\n`),
      ...all.lines.map((one) => `${one.time} ${nameOf(one)} ${one.text}\n`),
    ];
    const href = URL.createObjectURL(new Blob(text, { type: "text/plain" }));
    Object.assign(document.createElement("a"), { href, download: `${name}.log` }).click();
    URL.revokeObjectURL(href);
  });

  return (
    <>
      {live.error && (
        <Notice tone="warning">
          <b>The log is not being followed.</b> <Message text={live.error} /> The page keeps trying.
        </Notice>
      )}
      {excerpt?.warnings.map((text) => (
        <Notice key={text} tone="warning">
          <b>Lines are missing.</b> <Message text={text} />
        </Notice>
      ))}
      <div class="card logs">
        <div class="toolbar">
          <SearchField label="Search the log" />
          <TimeField name="from" label="From" />
          <TimeField name="until" label="Until" />
          {!search.until && (
            <button type="button" class="small" onClick={() => pause(paused ? undefined : excerpt)}>
              {paused ? <ArrowDownToLine /> : <Pause />}
              {paused ? "Follow" : "Pause"}
            </button>
          )}
          <button
            type="button"
            class="icon"
            title="Download all lines that match"
            aria-busy={busy === "download"}
            onClick={download}
          >
            <Download />
          </button>
        </div>
        <div
          ref={box}
          class="log"
          role="log"
          aria-label="Log"
          aria-live="off"
          // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it
          tabIndex={0}
          onScroll={onScroll}
        >
          {hasEarlier && (
            <button
              type="button"
              class="small"
              aria-busy={busy === "earlier"}
              onClick={showEarlier}
            >
              Show earlier lines
            </button>
          )}
          {!hasEarlier && lines.length > 0 && !search.since && (
            <p class="note">The nodes keep no earlier {search.grep ? "match" : "line"}.</p>
          )}
          {drawn.map((line) => (
            <Row key={line} line={line} source={nameOf(line)} grep={search.grep} />
          ))}
          {!lines.length && <p class="note">{whyEmpty(excerpt, search)}</p>}
        </div>
        <p class="more muted small" role="status" aria-live="off">
          {excerpt && `${hasEarlier ? "The last " : ""}${plural(drawn.length, "line")}`}
          {paused && !search.until && ", paused"}
        </p>
      </div>
    </>
  );
}

function TimeField({ name, label }: { name: string; label: string }) {
  const [value, set] = useQuery(name);
  return (
    <label class="check">
      {label}
      <input
        type="datetime-local"
        step={1}
        value={value}
        onChange={(event) => set(event.currentTarget.value)}
      />
    </label>
  );
}

function whyEmpty(excerpt: Excerpt | undefined, { grep, since, until }: Search): string {
  if (!excerpt) return grep ? "Searching…" : "Loading…";
  const which = excerpt.warnings.length ? "that can be read now" : "that the nodes keep";
  if (grep) return `No line ${which} has “${grep}”${since || until ? " in that time" : ""}.`;
  if (since || until) return `No line ${which} is from that time.`;
  return excerpt.warnings.length
    ? "No line can be read now."
    : "Nothing was written yet. New lines appear here.";
}

function Row({ line, source, grep }: { line: LogLine; source: string; grep: string }) {
  // The same element again is not compared with the last one, and most lines stay.
  return useMemo(() => {
    const moment = Date.parse(line.time);
    const colour = [...source].reduce((sum, one) => sum + one.charCodeAt(0), 0) % COLOURS;
    const text = shortened(line.text, grep);
    const pattern = new RegExp(`(${grep.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i");
    const isToday = new Date(moment).toDateString() === new Date().toDateString();
    const time = <time title={date(moment)}>{isToday ? clock(moment) : date(moment)}</time>;
    return (
      <div class={line.isError ? "line stderr" : "line"}>
        {grep && moment ? (
          <a
            href={`${location.pathname}?until=${localTime(moment + 2000)}`}
            aria-label={`Show all lines around ${date(moment)}`}
          >
            {time}
          </a>
        ) : (
          time
        )}
        {source && <span class={`source-${colour}`}>{source}</span>}
        <samp>
          {(grep ? text.split(pattern) : [text]).map((part, place) =>
            place % 2 ? <mark key={place}>{part}</mark> : part,
          )}
        </samp>
      </div>
    );
  }, [line, source, grep]);
}
