/** Changes that are more than a plain call. */

import { ApiError, call, path } from "./client.ts";
import type { Availability, Node, Service, ServiceSpec, SpecCheck } from "./types.ts";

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
      const isOvertaken = error instanceof ApiError && error.code === "out-of-sequence";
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

/** The API would take an image that nobody has, and pause the update until one is pushed. */
export async function changeImage(service: Service, image: string): Promise<string[]> {
  const change = (spec: ServiceSpec) => {
    spec.TaskTemplate.ContainerSpec.Image = image;
  };
  const Spec = structuredClone(service.Spec);
  change(Spec);
  const { Images } = await call<SpecCheck>("POST", "/swarmlet/check/service", { Spec });
  if (!Images[image]?.includes("@sha256:")) {
    throw new ApiError(404, `no node has the image ${image}, and no registry offers it`);
  }
  return updateService(service, change);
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

/** Returns why parts of it have stayed. */
export async function removeStack(name: string): Promise<string[]> {
  const { Errors } = await call<{ Errors?: string[] }>("DELETE", path`/swarmlet/stacks/${name}`);
  return Errors ?? ["this site runs an older release; remove the rest with `swarmlet stack rm`"];
}
