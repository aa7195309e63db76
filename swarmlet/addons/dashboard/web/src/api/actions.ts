/** Changes that take more than one call. */

import { STACK } from "../lib/swarm.ts";
import { ApiError, call, path } from "./client.ts";
import type { Availability, Node, Service, ServiceSpec } from "./types.ts";

const TRIES = 4;

/** Reads an object, changes its spec and writes it back. Returns the daemon's warnings. */
async function update<T extends Service | Node>(
  target: string,
  change: (spec: T["Spec"]) => void,
): Promise<string[]> {
  for (let tries = 1; ; tries++) {
    const { Spec, Version } = await call<T>("GET", target);
    change(Spec);
    try {
      return await write(`${target}/update?version=${Version.Index}`, Spec);
    } catch (error) {
      const isOvertaken = error instanceof ApiError && error.message.includes("out of sequence");
      if (!isOvertaken || tries === TRIES) throw error;
    }
  }
}

async function write(target: string, spec: object): Promise<string[]> {
  return (await call<{ Warnings?: string[] } | undefined>("POST", target, spec))?.Warnings ?? [];
}

export function updateService(service: Service, change: (spec: ServiceSpec) => void) {
  return update<Service>(path`/services/${service.ID}`, change);
}

/** It is refused if the spec has changed since *seen*, since it would then undo another change. */
export async function rollBack(seen: Service, to: number | "previous"): Promise<string[]> {
  const { ID, Spec, Version } = await call<Service>("GET", path`/services/${seen.ID}`);
  if (JSON.stringify(Spec) !== JSON.stringify(seen.Spec)) {
    throw new ApiError(409, "the service has just been changed; close this and look again");
  }
  return write(path`/services/${ID}/update?version=${Version.Index}&rollback=${to}`, Spec);
}

export function setAvailability(node: Node, availability: Availability) {
  return update<Node>(path`/nodes/${node.ID}`, (spec) => {
    spec.Availability = availability;
  });
}

/** In the order of `stack rm`. What another stack uses stays, and is reported. */
export async function removeStack(name: string): Promise<string[]> {
  const filters = JSON.stringify({ label: [`${STACK}=${name}`] });
  const kept: string[] = [];
  for (const kind of ["services", "secrets", "configs", "networks"]) {
    const rows = await call<{ ID?: string; Id: string }[]>(
      "GET",
      path`/${kind}?filters=${filters}`,
    );
    for (const row of rows) {
      await call("DELETE", path`/${kind}/${row.ID ?? row.Id}`).catch((error: ApiError) => {
        if (error.status === 0 || error.status >= 500 || kind === "services") throw error;
        if (error.status !== 404) kept.push(error.message);
      });
    }
  }
  return kept;
}
