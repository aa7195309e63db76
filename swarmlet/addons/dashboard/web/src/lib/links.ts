/** The URLs of the views. */

import { useLocation } from "preact-iso/router";

type Section =
  | ""
  | "stacks"
  | "deploy"
  | "services"
  | "tasks"
  | "nodes"
  | "volumes"
  | "routes"
  | "alerts"
  | "history"
  | "users"
  | "account"
  | "welcome";

export const PAGES_BASE = "/ui";

export function link(section: Section, ...parts: string[]): string {
  return [PAGES_BASE, section, ...parts.map(encodeURIComponent)].join("/");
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
