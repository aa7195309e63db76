/**
 * The part of a log that a page holds. It has every line from its horizon on, so a page can always
 * say exactly what it leaves out.
 */

import { type LogLine, sourceOf } from "./logstream.ts";

export const KEPT_LINES = 10_000;
/** What the manager writes among the lines when a log cannot be read (multiplexing.py). */
const WARNING = /^(?:\S+ \| )?warning: ((?:waiting for )?the log on .*|only the newest .*)$/;

export interface Excerpt {
  lines: LogLine[];
  /** The time before which lines are left out; "" if none is. */
  horizon: string;
  /** Why lines of some tasks are missing. */
  warnings: string[];
}

function split(answer: LogLine[]): [lines: LogLine[], warnings: string[]] {
  const warnings = answer.flatMap((line) => line.text.match(WARNING)?.[1] ?? []);
  return [answer.filter((line) => !WARNING.test(line.text)), [...new Set(warnings)]];
}

/**
 * *answer* has the last *tail* lines of each task. The busiest task's begin latest, and what the
 * others wrote before that would look like all that happened then.
 */
export function excerptOf(answer: LogLine[], tail: number): Excerpt {
  const [all, warnings] = split(answer);
  const cut = [...Map.groupBy(all, sourceOf).values()].filter((own) => own.length >= tail);
  const horizon = cut.reduce((latest, [first]) => later(latest, first?.time ?? ""), "");
  return { lines: all.filter((line) => line.time >= horizon), horizon, warnings };
}

const later = (a: string, b: string) => (a > b ? a : b);

/** The tail that brings *more* lines before the horizon. Thousands may have its very time. */
export function tailBefore({ lines, horizon }: Excerpt, more: number): number {
  const microsecond = horizon.slice(0, -4);
  return more + lines.filter((line) => line.time.startsWith(microsecond)).length;
}

/** *earlier* was asked for until the horizon of *shown*. */
export function withEarlier(shown: Excerpt, earlier: Excerpt): Excerpt {
  return {
    lines: [
      ...earlier.lines.filter((line) => line.time <= shown.horizon),
      ...shown.lines.filter((line) => line.time > shown.horizon),
    ],
    horizon: earlier.horizon,
    warnings: [...new Set([...shown.warnings, ...earlier.warnings])],
  };
}

export function withLater(shown: Excerpt, answer: LogLine[]): Excerpt {
  const [more, warnings] = split(answer);
  const all = [...shown.lines, ...more];
  const lines = all.slice(-KEPT_LINES);
  const horizon = lines.length < all.length ? (lines[0]?.time ?? "") : shown.horizon;
  return { lines, horizon, warnings: shown.warnings.length ? shown.warnings : warnings };
}

/** The time of the newest line of each task, after those of *lines*. */
export function advance(places: Map<string, string>, lines: LogLine[]): void {
  for (const line of split(lines)[0]) {
    places.set(sourceOf(line), later(line.time, places.get(sourceOf(line)) ?? ""));
  }
}
