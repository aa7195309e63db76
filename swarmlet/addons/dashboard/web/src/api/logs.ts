/** Reads a log from the nodes, which also search it, and follows it. */

import { useEffect, useState } from "preact/hooks";
import { advance, type Excerpt, excerptOf, withLater } from "../lib/logexcerpt.ts";
import { type LogLine, LogReader, sourceOf } from "../lib/logstream.ts";
import { ApiError, open } from "./client.ts";
import { isVisible, sleep } from "./live.ts";

/** Milliseconds between two drawings, before the next try, and before a lost node is asked again. */
const DRAW_EVERY = 120;
const RETRY = 2000;
const ASK_AGAIN = 15_000;
/** Tasks whose place fits into the head of a request. */
const PLACES_MAX = 1000;

/** The times are seconds since 1970. "" leaves the choice open. */
export interface Search {
  grep: string;
  since: string;
  until: string;
}

/** A line's time as the API takes it, to the microsecond. */
export function secondsOf(time: string): string {
  return `${Math.floor(Date.parse(time) / 1000)}.${time.slice(20, 26) || 0}`;
}

async function* pieces(target: string, query: Record<string, string>, abort?: AbortSignal) {
  // With `grep`, even an empty one, the tail counts back from `until`.
  const given = Object.entries(query).filter(
    ([name, value]) => value || (name === "grep" && query.until),
  );
  const address = `${target}?stdout=1&stderr=1&timestamps=1&details=1&${new URLSearchParams(given)}`;
  const response = await open("GET", address, undefined, abort);
  const reader = new LogReader(/multiplexed/.test(response.headers.get("Content-Type") ?? ""));
  const body = (response.body as ReadableStream<Uint8Array>).getReader();
  for (let piece = await body.read(); !piece.done; piece = await body.read()) {
    yield reader.feed(piece.value);
  }
}

/** The last *tail* lines of each task that *search* finds; with Infinity all. */
export async function readLog(target: string, search: Search, tail: number, abort?: AbortSignal) {
  const query = { ...search, tail: Number.isFinite(tail) ? String(tail) : "" };
  return excerptOf((await Array.fromAsync(pieces(target, query, abort))).flat(), tail);
}

/** After each break it reads the log's end anew, so that no gap can arise. */
export function useLog(target: string, search: Search, tail: number) {
  const asked = JSON.stringify([target, search]);
  const [state, setState] = useState<{ asked: string; excerpt?: Excerpt; error?: string }>({
    asked,
  });
  const isOn = isVisible.value;
  useEffect(() => {
    if (!isOn) return;
    const stop = new AbortController();
    let excerpt: Excerpt | undefined;
    let waiting: LogLine[] = [];
    const show = (error?: string) => stop.signal.aborted || setState({ asked, excerpt, error });

    const follow = async (first: Excerpt) => {
      const places = new Map<string, string>();
      advance(places, first.lines);
      const isComplete = !first.warnings.length;
      const ends = isComplete ? [] : [AbortSignal.timeout(ASK_AGAIN)];
      const abort = AbortSignal.any([stop.signal, ...ends]);
      // The answer ends when its one task does not run.
      for (; !abort.aborted; await sleep(RETRY)) {
        const seen = new Map(places);
        const named = [...seen].map(([name, time]) => `${name}.${secondsOf(time).split(".")[0]}`);
        const query = {
          grep: search.grep,
          since: first.horizon ? secondsOf(first.horizon) : search.since,
          follow: "1",
          places: named.slice(-PLACES_MAX).join("~"),
        };
        try {
          for await (const piece of pieces(target, query, abort)) {
            const more = piece.filter((line) => line.time > (seen.get(sourceOf(line)) ?? ""));
            advance(places, more);
            waiting = waiting.concat(more);
            if (isComplete && excerpt?.warnings.length) return;
          }
        } catch (thrown) {
          if (!abort.aborted) throw thrown;
        }
      }
    };

    (async () => {
      while (!stop.signal.aborted) {
        try {
          [excerpt, waiting] = [await readLog(target, search, tail, stop.signal), []];
          show();
          if (search.until) return;
          await follow(excerpt);
        } catch (thrown) {
          show(thrown instanceof ApiError ? thrown.message : "the connection was lost");
          await sleep(RETRY);
        }
      }
    })();
    const timer = setInterval(() => {
      if (!excerpt || !waiting.length) return;
      [excerpt, waiting] = [withLater(excerpt, waiting), []];
      show();
    }, DRAW_EVERY);
    return () => {
      stop.abort();
      clearInterval(timer);
    };
  }, [asked, isOn]);
  return state.asked === asked ? state : { asked };
}
