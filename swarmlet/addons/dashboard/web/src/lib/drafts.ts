/** What is typed into the form that deploys a stack. deploy.py describes the request made of it. */

import type { StackSource } from "../api/types.ts";

export interface Attachment {
  path: string;
  /** Base64. */
  data: string;
  /** Whether it comes from the stack's stored source, and not from the user's disk. */
  isStored?: boolean;
}

export const BLANK = {
  Name: "",
  Compose: "",
  Variables: "",
  Paths: ["compose.yaml"],
  EnvFiles: [] as string[],
  Profiles: [] as string[],
  Executable: [] as string[],
  Prune: false,
  Atomic: false,
  BackupFirst: false,
  KeepSecrets: false,
  attachments: [] as Attachment[],
  /** Whose stored source it began with; 0 for none. */
  revision: 0,
};
export type Draft = typeof BLANK;

export const base64Of = (data: Uint8Array) =>
  btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join(""));

/** Undefined if it is not text. */
export function textOf(base64: string): string | undefined {
  try {
    const data = Uint8Array.from(atob(base64), (one) => one.charCodeAt(0));
    return data.includes(0) ? undefined : new TextDecoder("utf-8", { fatal: true }).decode(data);
  } catch {
    return undefined;
  }
}

export function draftOf(Name: string, source: StackSource): Draft {
  const { Paths, EnvFiles, Profiles, Executable, Files, Revision } = source;
  const [first = ""] = Paths;
  const variables = EnvFiles.length || first.includes("/") ? "" : ".env";
  return {
    ...BLANK,
    ...{ Name, Paths, EnvFiles, Profiles, Executable, KeepSecrets: true, revision: Revision },
    Compose: textOf(Files[first] ?? "") ?? "",
    Variables: textOf(Files[variables] ?? "") ?? "",
    attachments: Object.entries(Files)
      .filter(([path]) => path !== first && path !== variables)
      .map(([path, data]) => ({ path, data, isStored: true })),
  };
}

/** A browser does not tell a file's directory, so only a stored file is replaced by its name. */
export function withAttachment(all: Attachment[], added: Attachment): Attachment[] {
  const isSame = (one: Attachment) =>
    one.isStored
      ? `/${one.path}`.endsWith(`/${added.path}`)
      : one.path === added.path && one.path.includes("/");
  const [old, ...others] = all.filter(isSame);
  if (!old || others.length) return [...all, added];
  return all.map((one) => (one === old ? { ...old, data: added.data } : one));
}

/** Throws if two attachments would become one file. */
export function requestOf({ attachments, revision: _, ...draft }: Draft): object {
  const Files: Record<string, string> = Object.create(null);
  for (const { path, data } of attachments) {
    if (path in Files) {
      throw new Error(`two attachments are called ${path}; give each its path in the Compose file`);
    }
    Files[path] = data;
  }
  return { ...draft, Files };
}
