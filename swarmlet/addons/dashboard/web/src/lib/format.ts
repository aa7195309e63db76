/** Numbers, times and the daemon's messages as people read them. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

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
