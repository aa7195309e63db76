/** Keeps drafts, has them planned and submitted, and follows the deployment. */

import { effect } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import { BLANK, type Draft, requestOf } from "../lib/drafts.ts";
import { SITE } from "../lib/site.ts";
import { ApiError, call, open, path, user } from "./client.ts";
import { reload, sleep } from "./live.ts";
import type { Deployment, Plan } from "./types.ts";

const RETRY = 2000;

// A draft may have secrets, so it lasts only as long as the browser's tab and the session.
effect(() => {
  if (user.value === null) sessionStorage.clear();
});

const itemOf = (stack: string) => `draft ${user.value?.Name} ${SITE} ${stack}`;

/** *stack* is "" for the draft of a new one. */
export function storedDraft(stack: string): Draft | undefined {
  const text = sessionStorage.getItem(itemOf(stack));
  return text ? { ...BLANK, ...JSON.parse(text) } : undefined;
}

export function storeDraft(stack: string, draft?: Draft): void {
  sessionStorage.removeItem(itemOf(stack));
  try {
    if (draft) sessionStorage.setItem(itemOf(stack), JSON.stringify(draft));
  } catch {
    // It is too large to keep, and can still be deployed.
  }
}

export interface Report {
  notes: string[];
  plan?: Plan;
  /** Without an ID it has ended already: a site of release 1.0.0 is deployed to by its hub. */
  submitted?: { Name: string; ID?: string };
  error?: string;
}

/** With the digest of the plan that was *confirmed*, it deploys if the plan is still that one. */
export async function submit(draft: Draft, confirmed = ""): Promise<Report> {
  const report: Report = { notes: [] };
  try {
    const body = { ...requestOf(draft), Site: SITE, Confirmed: confirmed };
    const text = await (await open("POST", "/ui/api/stack", body)).text();
    for (const line of text.split("\n").filter((one) => one.endsWith("}"))) {
      const { Note, Plan, Submitted, Deployed, Error: error } = JSON.parse(line);
      if (Note && !report.notes.includes(Note)) report.notes.push(Note);
      report.plan ??= Plan;
      report.submitted ??= Deployed ? { Name: Deployed } : Submitted;
      report.error ??= error;
    }
  } catch (thrown) {
    if (!(thrown instanceof TypeError)) report.error = (thrown as Error).message;
  }
  if (!report.plan && !report.submitted) {
    report.error ??= "the connection was lost; show the plan again to see what remains to be done";
  }
  return report;
}

/** The deployment with all its events so far. *id* may be the number of a revision. */
export function useDeployment(stack: string, id: string) {
  const [state, setState] = useState<{ data?: Deployment; error?: ApiError }>({});
  useEffect(() => {
    const stop = new AbortController();
    (async () => {
      let data: Deployment | undefined;
      while (!data?.Ended && !stop.signal.aborted) {
        try {
          const target = path`/swarmlet/stacks/${stack}/deployments/${id}?since=${data?.Cursor ?? ""}`;
          const news = await call<Deployment>("GET", target, undefined, stop.signal);
          data = { ...news, Events: [...(data?.Events ?? []), ...news.Events] };
          if (data.Ended) await reload(); // so that the page does not contradict the outcome
          setState({ data });
        } catch (error) {
          if (!(error instanceof ApiError) || stop.signal.aborted) return;
          setState({ data, error });
          if (error.status >= 400 && error.status < 500) return;
          await sleep(RETRY);
        }
      }
    })();
    return () => stop.abort();
  }, [stack, id]);
  return state;
}
