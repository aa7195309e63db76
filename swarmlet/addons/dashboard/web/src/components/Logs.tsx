/** The log of a service or a task: followed live, and searched in the browser. */

import { ArrowDownToLine, Download, Pause } from "lucide-preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { ApiError, open } from "../api/client.ts";
import { isVisible, sleep } from "../api/live.ts";
import { clock, date, plural } from "../lib/format.ts";
import { useQuery } from "../lib/links.ts";
import { type LogLine, LogReader } from "../lib/logstream.ts";
import { Message, Notice } from "./basics.tsx";
import { SearchField } from "./Table.tsx";

/** Lines that are kept and searched, that are asked for at first, and that are drawn at first. */
const KEPT_LINES = 10_000;
const FIRST_LINES = 5000;
const DRAWN_LINES = 300;
/** Milliseconds between two drawings, and before the next try. */
const DRAW_EVERY = 120;
const RETRY = 2000;
const COLOURS = 6;

type Line = LogLine & { key: number };

function useLog(target: string, tail: number) {
  const [lines, setLines] = useState<Line[] | undefined>(undefined);
  const [error, setError] = useState("");
  // Where to go on: the time of each task's newest line.
  const place = useRef({ newest: new Map<string, string>(), count: 0, tail });
  const isOn = isVisible.value;
  useEffect(() => {
    if (!isOn) return;
    const stop = new AbortController();
    const { newest, tail } = place.current;
    let waiting: Line[] = [];
    const draw = () => {
      const more = waiting;
      waiting = [];
      if (more.length) setLines((old = []) => [...old, ...more].slice(-KEPT_LINES));
    };
    const follow = async () => {
      const seen = new Map(newest);
      const last = [...seen.values()].sort().at(-1);
      // Somewhat earlier, since the nodes' clocks differ. What was seen is skipped.
      const since = last ? `&since=${Math.floor(Date.parse(last) / 1000) - 5}` : "";
      const query = `follow=1&stdout=1&stderr=1&timestamps=1&details=1&tail=${tail}${since}`;
      const response = await open("GET", `${target}?${query}`, undefined, stop.signal);
      const reader = new LogReader(/multiplexed/.test(response.headers.get("Content-Type") ?? ""));
      const body = (response.body as ReadableStream<Uint8Array>).getReader();
      setError("");
      setTimeout(setLines, 4 * DRAW_EVERY, (old: Line[] = []) => old);
      for (let piece = await body.read(); !piece.done; piece = await body.read()) {
        for (const line of reader.feed(piece.value)) {
          if (line.time <= (seen.get(line.task) ?? "")) continue;
          newest.set(line.task, line.time);
          waiting.push({ ...line, key: place.current.count++ });
        }
        if (waiting.length > 2 * KEPT_LINES) waiting = waiting.slice(-KEPT_LINES);
      }
    };
    (async () => {
      while (!stop.signal.aborted) {
        await follow().catch((thrown) => {
          const reason = thrown instanceof ApiError ? thrown.message : "the connection was lost";
          if (!stop.signal.aborted) setError(reason);
        });
        await sleep(RETRY);
      }
    })();
    const timer = setInterval(draw, DRAW_EVERY);
    return () => {
      stop.abort();
      clearInterval(timer);
      draw();
    };
  }, [target, isOn]);
  return { lines, error };
}

interface LogsProps {
  target: string;
  /** For the file that is downloaded. */
  name: string;
  /** The names of the tasks by their ids, if it is the log of a service. */
  tasks?: Map<string, string>;
}

export function Logs({ target, name, tasks }: LogsProps) {
  const live = useLog(target, Math.ceil(FIRST_LINES / (tasks?.size || 1)));
  const [search] = useQuery("q");
  const [paused, setPaused] = useState<Line[] | undefined>(undefined);
  const [limit, setLimit] = useState(DRAWN_LINES);
  const box = useRef<HTMLDivElement>(null);
  const names = useRef(new Map<string, string>()).current;
  for (const [id, one] of tasks ?? []) names.set(id, one);
  const sourceOf = (line: Line) => (tasks ? (names.get(line.task) ?? line.task.slice(0, 12)) : "");

  const lines = paused ?? live.lines;
  const pattern = useMemo(() => search && new RegExp(`(${escaped(search)})`, "i"), [search]);
  const all = lines ?? [];
  const found = pattern ? all.filter((one) => pattern.test(`${sourceOf(one)} ${one.text}`)) : all;

  const end = useRef(0);
  useLayoutEffect(() => {
    if (paused || !box.current) return;
    box.current.scrollTop = box.current.scrollHeight;
    end.current = box.current.scrollTop;
  });
  // Reading earlier lines pauses, or they would move away.
  const onScroll = ({ currentTarget }: { currentTarget: HTMLElement }) => {
    const below = currentTarget.scrollHeight - currentTarget.scrollTop - currentTarget.clientHeight;
    if (!paused && below > 24 && currentTarget.scrollTop < end.current) setPaused(all);
  };
  const download = () => {
    const text = found.map((one) => `${one.time} ${sourceOf(one)} ${one.text}\n`);
    const href = URL.createObjectURL(new Blob(text, { type: "text/plain" }));
    Object.assign(document.createElement("a"), { href, download: `${name}.log` }).click();
    URL.revokeObjectURL(href);
  };

  return (
    <>
      {live.error && (
        <Notice tone="warning">
          <b>The log is not being followed.</b> <Message text={live.error} /> The page keeps trying.
        </Notice>
      )}
      <div class="card logs">
        <div class="toolbar">
          <SearchField label="Search the log" />
          <span class="muted small grow">
            {search && `${found.length.toLocaleString("en")} of `}
            {plural(all.length, "line")}
            {paused && ", paused"}
          </span>
          <button type="button" class="small" onClick={() => setPaused(paused ? undefined : all)}>
            {paused ? <ArrowDownToLine /> : <Pause />}
            {paused ? "Follow" : "Pause"}
          </button>
          <button type="button" class="icon" title="Download these lines" onClick={download}>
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
          {found.length > limit && (
            <button type="button" class="small" onClick={() => setLimit(limit + 1000)}>
              Show earlier lines
            </button>
          )}
          {found.slice(-limit).map((line) => (
            <Row key={line.key} line={line} source={sourceOf(line)} pattern={pattern} />
          ))}
          {!found.length && <p class="note">{whyEmpty(lines, search)}</p>}
        </div>
      </div>
    </>
  );
}

function whyEmpty(lines: Line[] | undefined, search: string): string {
  if (!lines) return "Loading…";
  return search ? `No line has “${search}”.` : "Nothing was written yet. New lines appear here.";
}

function escaped(text: string): string {
  return text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
}

function Row({ line, source, pattern }: { line: Line; source: string; pattern: RegExp | "" }) {
  // The same element again is not compared with the last one, and most lines stay.
  return useMemo(() => {
    const moment = Date.parse(line.time);
    const colour = [...source].reduce((sum, one) => sum + one.charCodeAt(0), 0) % COLOURS;
    const parts = pattern ? line.text.split(pattern) : [line.text];
    return (
      <div class={line.isError ? "line stderr" : "line"}>
        <time title={date(moment)}>{clock(moment)}</time>
        {source && <span class={`source-${colour}`}>{source}</span>}
        <samp>
          {parts.map((part, place) => (place % 2 ? <mark key={place}>{part}</mark> : part))}
        </samp>
      </div>
    );
  }, [line, source, pattern]);
}
