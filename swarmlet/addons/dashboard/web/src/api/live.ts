/**
 * Keeps the documents that are on the screen up to date.
 *
 * One long poll of /swarmlet/watch says when anything has changed, and then they are read again.
 * What changes without a write, such as a node's usage, is read at intervals. A hidden tab asks
 * for nothing, also because a browser has only six connections to a host for all of its tabs.
 */

import { computed, effect, signal } from "@preact/signals";
import { useLayoutEffect } from "preact/hooks";
import { SITE } from "../lib/site.ts";
import { ApiError, call, checkSession, read, user } from "./client.ts";
import type { Condition, Node, Service, Stack, Status, Task } from "./types.ts";

const KINDS = [
  "service",
  "task",
  "node",
  "volume",
  "proxy",
  "alert",
  "user",
  "history",
  "invitation",
  "backup_schedule",
  "stack_revision",
  "followed_stack",
].concat(SITE ? [] : ["fleet", "fleet_site", "rollout"]);
const WATCH = `/swarmlet/watch?wait=10&${KINDS.map((kind) => `kind=${kind}`).join("&")}`;
/** The pause after a change, in milliseconds. It grows with the time that the answers took. */
const PAUSE_MIN = 150;
const RETRY = 2000;
/** That a browser keeps open to one host. */
const CONNECTIONS = 6;
/** Documents that are kept for views that were left, so that Back shows them at once. */
const KEPT_MAX = 40;

export interface Live<T> {
  data?: T;
  error?: ApiError;
  /** Why the data may be old. */
  doubt?: string;
}

interface Refresh {
  /** Seconds between two reads if nothing causes one. */
  every?: number;
  /** Whether a change in the swarm causes one. */
  watched?: boolean;
}

class Resource {
  readonly state = signal<Live<unknown>>({});
  readonly target: string;
  readonly refresh: Refresh;
  users = 0;
  readAt = 0;
  #text = "";
  #reading: Promise<void> | undefined;
  #isOutdated = false;
  #stop = new AbortController();

  constructor(target: string, refresh: Refresh) {
    this.target = target;
    this.refresh = refresh;
  }

  get isDue(): boolean {
    const { error, doubt } = this.state.peek();
    const isTroubled = doubt || (error && (error.status === 0 || error.status >= 500));
    const every = isTroubled ? 2 * RETRY : 1000 * (this.refresh.every ?? Infinity);
    return !this.#reading && performance.now() - this.readAt >= every;
  }

  /** A read that is under way may have missed the change, so another one follows it. */
  load(): Promise<void> {
    this.#isOutdated = true;
    this.#reading ??= (async () => {
      while (this.#isOutdated) {
        this.#isOutdated = false;
        await this.#read();
      }
      this.#reading = undefined;
    })();
    return this.#reading;
  }

  /** Gives up a read that may hang at a manager which is lost. */
  restart(): void {
    this.#stop.abort();
    this.#stop = new AbortController();
    this.load();
  }

  async #read(): Promise<void> {
    const abort = this.#stop.signal;
    const before = this.state.peek();
    try {
      const { text, warning } = await read("GET", this.target, undefined, abort);
      const doubt = warning.match(/may be old: (.*)"$/)?.[1];
      if (text !== this.#text || before.error || before.doubt !== doubt) {
        this.state.value = { data: text === this.#text ? before.data : JSON.parse(text), doubt };
        this.#text = text;
      }
    } catch (thrown) {
      if (abort.aborted) return;
      const error = thrown instanceof ApiError ? thrown : new ApiError(500, String(thrown));
      const isGone = error.status >= 400 && error.status < 500;
      if (isGone) this.#text = "";
      this.state.value = { data: isGone ? undefined : before.data, error };
    }
    this.readAt = performance.now();
  }
}

const resources = new Map<string, Resource>();
const shown = signal<Resource[]>([]);

export const isVisible = signal(!document.hidden);
document.addEventListener("visibilitychange", () => {
  isVisible.value = !document.hidden;
});

/** Set while the manager does not answer. *heardAt* is 0 if it has not since the page was opened. */
export const lost = signal<{ heardAt: number } | undefined>(undefined);

/** Why something on the screen may be old although the manager answers; else "". */
export const doubt = computed(() => {
  const states = shown.value.filter((one) => one.refresh.watched).map((one) => one.state.value);
  // Whether the connection is lost, the watch finds out.
  const reasons = states.map(
    ({ data, doubt, error }) => doubt ?? (data && !error?.isDisconnected ? error?.message : ""),
  );
  return reasons.find(Boolean) ?? "";
});

/** The document at *target*, kept up to date while the component is mounted. */
export function useLive<T>(target: string, refresh: Refresh = { watched: true }): Live<T> {
  const resource = resources.get(target) ?? new Resource(target, refresh);
  resources.set(target, resource);
  // Before the browser paints, which would hold the request back for a tenth of a second.
  useLayoutEffect(() => {
    if (resource.users++ === 0) resource.load();
    list();
    return () => {
      resource.users--;
      list();
    };
  }, [resource]);
  return resource.state.value as Live<T>;
}

function list(): void {
  const all = [...resources.values()];
  shown.value = all.filter((one) => one.users > 0);
  const left = all.filter((one) => one.users === 0 && one.readAt > 0);
  for (const one of left.slice(0, -KEPT_MAX)) resources.delete(one.target);
}

/** Reads again what a change may concern. */
export async function reload(): Promise<void> {
  const watched = shown.peek().filter((one) => one.refresh.watched);
  await Promise.all(watched.map((one) => one.load()));
}

/** For when another manager may have taken the address or the leadership. */
export function restartReads(): void {
  for (const one of shown.peek()) one.restart();
}

/** After a failover the browser still has connections to the lost manager, and each fails once. */
async function isReachable(): Promise<boolean> {
  const late = AbortSignal.timeout(2 * RETRY);
  for (let tries = 0; tries <= CONNECTIONS && !late.aborted; tries++) {
    try {
      await checkSession(late);
      return true;
    } catch {}
  }
  return false;
}

export function sleep(milliseconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

let heardAt = 0;

async function watch(abort: AbortSignal): Promise<void> {
  let cursor = "";
  let failures = 0;
  while (!abort.aborted) {
    try {
      const target = `${WATCH}&since=${encodeURIComponent(cursor)}`;
      const { Cursor } = await call<{ Cursor: string }>("GET", target, undefined, abort);
      [heardAt, lost.value, failures] = [Date.now(), undefined, 0];
      if (Cursor === cursor) continue;
      checkSession().catch(() => {}); // the user's role may be what has changed
      cursor = Cursor;
      const began = performance.now();
      await Promise.race([reload(), sleep(RETRY)]);
      await sleep(Math.max(PAUSE_MIN, performance.now() - began));
    } catch (error) {
      if (abort.aborted) return;
      cursor = "";
      if (error instanceof ApiError && error.isDisconnected) {
        if (error.status === 0 && ++failures === 1 && (await isReachable())) {
          restartReads();
          continue;
        }
        lost.value ??= { heardAt };
      } else {
        // There is no leader to watch, but the manager still tells what it knows.
        [heardAt, lost.value, failures] = [Date.now(), undefined, 0];
        reload();
      }
      await sleep(RETRY);
    }
  }
}

/** The time in milliseconds, for texts such as "5 min ago". */
export const now = signal(Date.now());
const identity = computed(() => user.value && `${user.value.Name} ${user.value.Role}`);

// What one user or role was shown is not for the next.
effect(() => {
  if (!identity.value) resources.clear();
});

effect(() => {
  if (!identity.value || !isVisible.value) return;
  const stop = new AbortController();
  watch(stop.signal);
  now.value = Date.now();
  const timers = [
    setInterval(() => {
      for (const one of shown.peek()) if (one.isDue) one.load();
    }, 1000),
    setInterval(() => {
      now.value = Date.now();
    }, 10_000),
    // The user's role is the hub's, whose changes a site's watch does not tell of.
    setInterval(() => SITE && checkSession().catch(() => {}), RETRY),
  ];
  return () => {
    stop.abort();
    timers.forEach(clearInterval);
  };
});

export const useStatus = () => useLive<Status>("/swarmlet/status", { watched: true, every: 15 });
export const useConditions = (): Condition[] => useStatus().data?.Conditions ?? [];
export const useNodes = () => useLive<Node[]>("/nodes");
export const useStacks = () => useLive<Stack[]>("/swarmlet/stacks");
export const useServices = () => useLive<Service[]>("/services?status=1");

/** *filters* are the API's, such as {service: [id]}. */
export function useTasks(filters: Record<string, string[]> = {}): Live<Task[]> {
  return useLive(`/tasks?brief=1&filters=${encodeURIComponent(JSON.stringify(filters))}`);
}
