/** Numbers, times and the daemon's messages as people read them. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/** The API gives durations in nanoseconds. */
export const SECOND = 1e9;

export function bytes(count: number): string {
  const power = Math.max(0, Math.min(Math.floor(Math.log2(count || 1) / 10), UNITS.length - 1));
  const value = count / 1024 ** power;
  return `${Number(value.toFixed(value < 100 && power > 0 ? 1 : 0))} ${UNITS[power]}`;
}

export const rate = (count: number) => `${bytes(count)}/s`;
export const percent = (share: number) => `${Number((100 * share).toFixed(share < 0.1 ? 1 : 0))}%`;

export function plural(count: number, noun: string): string {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

export function duration(seconds: number): string {
  if (seconds < 60) return `${Math.round(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86_400) return plural(Math.floor(seconds / 3600), "hour");
  return plural(Math.floor(seconds / 86_400), "day");
}

/** Both in milliseconds. */
export function relative(moment: number, now: number): string {
  const seconds = (now - moment) / 1000;
  if (Math.abs(seconds) < 60) return "just now";
  return seconds > 0 ? `${duration(seconds)} ago` : `in ${duration(-seconds)}`;
}

const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const DATE = new Intl.DateTimeFormat(undefined, {
  dateStyle: "medium",
  timeStyle: "medium",
  hourCycle: "h23",
});

export const clock = (moment: number) => (Number.isNaN(moment) ? "" : CLOCK.format(moment));
export const date = (moment: number) => (Number.isNaN(moment) ? "" : DATE.format(moment));

/** As the value of a field for a date and time. */
export function localTime(moment: number): string {
  const offset = 60_000 * new Date(moment).getTimezoneOffset();
  return new Date(moment - offset).toISOString().slice(0, 19);
}

export function capitalized(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** The daemon writes clauses that follow a colon. One that begins with a name keeps its case. */
export function sentence(text: string): string {
  const whole = /^[a-z]+[ ,]/.test(text) ? capitalized(text) : text;
  return /[.!?]$/.test(whole) || whole.includes("\n") ? whole : `${whole}.`;
}

/** Without the digest to which the swarm has pinned it. */
export function imageName(image: string): string {
  return image.replace(/@sha256:.*/, "");
}

export const compareText = new Intl.Collator("en", { numeric: true }).compare;

/** Beginnings of a field's path that say nothing. */
const PREFIXES = /^(TaskTemplate\.|ContainerSpec\.|Mode\.Replicated\.|Swarmlet\.)+/;
/** Below these, users choose the names. */
const NAMED = /^(.*?\b(?:Labels|Env|Variables|Tokens|Grants|Options|SilencedUntil))\.(.*)$/s;

/** "UpdateConfig.FailureAction" becomes "Update config › failure action". */
export function fieldName(path: string): string {
  const short = path.replace(PREFIXES, "");
  const [, own = short, name] = short.match(NAMED) ?? [];
  const words = own
    .split(".")
    .map((part) =>
      /^\d+$/.test(part)
        ? `${Number(part) + 1}`
        : part
            .replace(/([a-z])([A-Z])/g, "$1 $2")
            .replace(/\b[A-Z](?=[a-z])/g, (first) => first.toLowerCase()),
    );
  return capitalized([...words, ...(name ? [name] : [])].join(" › "));
}

export function fieldValue(path: string, value: string): string {
  const number = /^\d+(\.\d+)?$/.test(value) && !NAMED.test(path) ? Number(value) : undefined;
  if (/^\d{4}-\d\d-\d\dT[\d:.]+Z$/.test(value)) return date(Date.parse(value));
  if (number === undefined) return value.replace(/@sha256:(\w{8})\w+/, "@$1");
  if (/(Bytes|^Size)$/.test(path))
    return exactly(number, [2 ** 30, "GiB"], [2 ** 20, "MiB"], [1, "B"]);
  if (path.endsWith("NanoCPUs")) return plural(number / 1e9, "core");
  const isTime = /(Delay|Monitor|Period|Interval|Timeout|Window|After|Expiry)$/.test(path);
  const seconds = path === "Every" ? number : isTime ? number / SECOND : undefined;
  return seconds === undefined ? value : exactly(seconds, [3600, "h"], [60, "min"], [1, "s"]);
}

/** In the largest unit that divides it, so that two values that differ do not look the same. */
function exactly(value: number, ...units: [number, string][]): string {
  const [size = 1, unit] = units.find(([one]) => value && value % one === 0) ?? units.at(-1) ?? [];
  return `${value / size} ${unit}`;
}
