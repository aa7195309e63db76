/** The URLs of the views. */

import { useLocation } from "preact-iso/router";
import { SITE } from "./site.ts";

type Section =
  | ""
  | "fleet"
  | "machines"
  | "stacks"
  | "deploy"
  | "services"
  | "tasks"
  | "nodes"
  | "volumes"
  | "backups"
  | "routes"
  | "alerts"
  | "history"
  | "users"
  | "account"
  | "welcome";

/** Sections that belong to the swarm that serves the page, also while it shows a site. */
const OF_THE_HUB: Section[] = ["fleet", "machines", "users", "account", "welcome"];

export const siteLink = (name: string) => `/ui/sites/${encodeURIComponent(name)}/`;

/** The links that are followed without loading the page again. */
export const SCOPE = SITE ? siteLink(SITE) : /^\/ui\/(?!sites\/)/;

export function link(section: Section, ...parts: string[]): string {
  const base = SITE && !OF_THE_HUB.includes(section) ? siteLink(SITE) : "/ui/";
  return base + [section, ...parts.map(encodeURIComponent)].join("/");
}

/** The section that *path* is in. */
export function sectionOf(path: string): string {
  const [section = ""] = path.replace(/^\/ui(\/sites\/[^/]+)?\/?/, "").split("/");
  return section === "deploy" ? "stacks" : section;
}

/** A value in the URL's query, so that a reload and Back keep it. */
export function useQuery(name: string): [string, (value: string) => void] {
  const { path, query, route } = useLocation();
  const set = (value: string) => {
    const pairs = Object.entries({ ...query, [name]: value }).filter(([, one]) => one);
    route(pairs.length ? `${path}?${new URLSearchParams(pairs)}` : path, true);
  };
  return [query[name] ?? "", set];
}
