/** Calls the API with the browser's session. Nothing else knows where the API is. */

import { signal } from "@preact/signals";
import { SITE } from "../lib/site.ts";
import type { Role } from "./types.ts";

/** The paths that never lead to a site: the dashboard's own, the session's and the fleet's. */
const OF_THE_HUB = /^\/(ui|swarmlet\/sessions|swarmlet\/fleet)\//;
const KEY_ITEM = "swarmlet-session-key";
/** Longer than a watch waits, and than an election takes. */
const READ_SECONDS = 18;
const WRITE_SECONDS = 120;

/** Undefined until the daemon has said whether the stored session is valid. */
export const user = signal<Session["User"] | null | undefined>(
  localStorage.getItem(KEY_ITEM) ? undefined : null,
);
/** Why the user has to sign in again. */
export const signedOutBecause = signal("");

export class ApiError extends Error {
  /** 0 if no answer came. */
  readonly status: number;

  readonly code: string;

  constructor(status: number, message: string, code = "") {
    super(message);
    this.code = code;
    this.status = status;
  }

  get isDisconnected(): boolean {
    return this.status === 0 || this.status === 502;
  }
}

/** A path whose values are escaped: path`/services/${name}`. */
export function path(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return String.raw(parts, ...values.map(encodeURIComponent));
}

function url(target: string): string {
  if (!SITE || OF_THE_HUB.test(target)) return target;
  // A site chooses the IDs in these paths, and must not reach the hub's API with an ID of "..".
  if (/^[^?]*\/\.\.(\/|\?|$)/.test(target)) throw new ApiError(400, "the site has sent a wrong ID");
  return `/swarmlet/fleet/sites/${SITE}/api${target}`;
}

/** The key unmasks the session's cookie (sessions.py). Other tabs may have replaced both. */
function key(): string {
  return localStorage.getItem(KEY_ITEM) ?? "";
}

/** Returns the answer as soon as its head is here. Throws ApiError. */
export async function open(
  method: string,
  target: string,
  body?: unknown,
  abort?: AbortSignal,
): Promise<Response> {
  const [sentKey, address] = [key(), url(target)];
  let response: Response;
  try {
    response = await fetch(address, {
      method,
      headers: { "Swarmlet-Session-Key": sentKey, "Content-Type": "application/json" },
      body: body === undefined ? null : JSON.stringify(body),
      signal: abort ?? null,
      // Else it would queue behind a request for the same URL that hangs at a lost manager.
      cache: "no-store",
    });
  } catch {
    throw lost(method);
  }
  if (response.ok) return response;
  const refusal = await response.json().catch(() => ({}));
  if (response.status === 401 && user.value !== null && sentKey === key()) {
    endSession("Your session has ended. Sign in again.");
  }
  throw new ApiError(
    response.status,
    refusal.message ?? `the answer was ${response.status}`,
    refusal.code,
  );
}

function lost(method: string): ApiError {
  const outcome = method === "GET" ? "" : "; check whether the change was made before repeating it";
  return new ApiError(0, `the manager does not answer${outcome}`);
}

/** Returns the whole answer, with the daemon's warning if it has one. Throws ApiError. */
export async function read(method: string, target: string, body?: unknown, abort?: AbortSignal) {
  const late = new AbortController();
  const seconds = method === "GET" ? READ_SECONDS : WRITE_SECONDS;
  const timer = setTimeout(() => late.abort(), 1000 * seconds);
  try {
    const response = await open(
      method,
      target,
      body,
      AbortSignal.any([late.signal, abort ?? late.signal]),
    );
    const text = await response.text().catch(() => {
      throw lost(method);
    });
    return { text, warning: response.headers.get("Warning") ?? "" };
  } finally {
    clearTimeout(timer);
  }
}

export async function call<T = undefined>(
  method: string,
  target: string,
  body?: unknown,
  abort?: AbortSignal,
): Promise<T> {
  const { text } = await read(method, target, body, abort);
  return text.trim() ? JSON.parse(text) : (undefined as T);
}

export function openSocket(target: string): WebSocket {
  const socket = new WebSocket(`wss://${location.host}${url(target)}`, ["swarmlet", key()]);
  socket.binaryType = "arraybuffer";
  return socket;
}

// The session.

interface Session {
  User: { Name: string; Role: Role; Sites: string };
  Key: string;
}

let signingOut: Promise<void> | undefined;

export async function signIn(how: "session" | "invitation", form: object): Promise<void> {
  await signingOut; // its answer removes the cookie, and takes seconds if there is no leader
  const session = await call<Session>("POST", `/ui/api/${how}`, form);
  localStorage.setItem(KEY_ITEM, session.Key);
  signedOutBecause.value = "";
  user.value = session.User;
}

/** Returns why the invitation cannot be used; "" if it can, or if no manager can tell now. */
export async function checkInvitation(Token: string): Promise<string> {
  const body = JSON.stringify({ Token, DryRun: true });
  const answer = await fetch("/swarmlet/invitations/accept", { method: "POST", body }).catch(
    () => {},
  );
  return answer?.status === 403 ? (await answer.json()).message : "";
}

/** Asks whom the stored session belongs to, and which role that user has now. */
export async function checkSession(abort?: AbortSignal): Promise<void> {
  const { User } = await call<Session>("GET", "/swarmlet/sessions/current", undefined, abort);
  if (key() && JSON.stringify(User) !== JSON.stringify(user.value)) user.value = User;
}

/** Without its key the cookie is of no use, also if no manager hears of the sign-out. */
export function signOut(): void {
  const late = AbortSignal.timeout(5000);
  signingOut = call("DELETE", "/ui/api/session", undefined, late).catch(() => {});
  endSession("");
}

export function endSession(reason: string): void {
  localStorage.removeItem(KEY_ITEM);
  signedOutBecause.value = reason;
  user.value = null;
}

const ROLES: Role[] = ["viewer", "operator", "admin"];

/** Whether the site that is shown allows its hub only to view. */
export const isViewOnly = signal(false);

/** A user who is limited to some sites sees nothing of the hub but their list. */
export const seesOnlySites = () => !SITE && !!user.value?.Sites;

/** Only for what to offer. The daemon decides what is allowed. */
export function may(role: Role): boolean {
  const own = isViewOnly.value ? "viewer" : user.value?.Role;
  return !!own && ROLES.indexOf(own) >= ROLES.indexOf(role);
}

addEventListener("storage", (event) => {
  if (event.key === KEY_ITEM) user.value = event.newValue ? undefined : null;
});
