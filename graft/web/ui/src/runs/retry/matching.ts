/** The requests that count and retry all the runs that match a filter, a page at a time. */

import { useMutation, useQuery } from "@tanstack/react-query";
import { useEffect, useRef, useState } from "react";
import { api, type Schemas, unwrap } from "../../api/client";
import type { paths } from "../../api/schema";
import { toast } from "../../components";
import { formatCount, plural } from "../../lib/format";
import { ONCE } from "../../run/actions/RetryPreview";

type Route = paths["/api/v1/bulk/retry-matching"];

export type RetryFilter = Omit<NonNullable<Route["get"]["parameters"]["query"]>, "cursor">;
export type RetryRequest = Route["post"]["requestBody"]["content"]["application/json"];
export type FailureGroup = Route["get"]["responses"][200]["content"]["application/json"]["groups"][number];

export interface Matches {
  count: number;
  /** The largest group is first. */
  groups: FailureGroup[];
  /** Runs that fail from this time on were not counted, and are not retried. */
  endedBefore: number;
  changedVariables: string[];
}

export const countPage = (filter: RetryFilter, signal: AbortSignal, cursor?: string) =>
  unwrap(api.GET("/api/v1/bulk/retry-matching", { params: { query: { ...filter, cursor } }, signal }));

async function countMatches(filter: RetryFilter, signal: AbortSignal): Promise<Matches> {
  const groups = new Map<string, FailureGroup>();
  const variables = new Set<string>();
  let count = 0;
  let endedBefore = 0;
  let cursor: string | undefined;
  do {
    const page = await countPage(filter, signal, cursor);
    count += page.count;
    endedBefore = Math.max(endedBefore, page.ended_before);
    for (const name of page.changed_variables) variables.add(name);
    for (const group of page.groups) {
      const key = JSON.stringify([group.name, group.status, group.error_type]);
      groups.set(key, { ...group, count: group.count + (groups.get(key)?.count ?? 0) });
    }
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
  const largestFirst = [...groups.values()].toSorted((one, other) => other.count - one.count);
  return { count, groups: largestFirst, endedBefore, changedVariables: [...variables].toSorted() };
}

/** Count the runs once, so that the user confirms exactly those that are shown. */
export const useMatches = (filter: RetryFilter) =>
  useQuery({ ...ONCE, queryKey: ["retry-matches", filter], queryFn: ({ signal }) => countMatches(filter, signal) });

/** What the responses so far have reported. */
export interface Progress {
  request: RetryRequest;
  /** The number of runs that the user confirmed. */
  total: number;
  retried: number;
  failed: Schemas["BulkFailure"][];
  skipped: string[];
  leftToStarter: string[];
  /** The cursor of the next request, or null after the last. */
  cursor: string | null;
}

export const countHandled = ({ retried, failed, skipped, leftToStarter }: Progress) =>
  retried + failed.length + skipped.length + leftToStarter.length;

export const startProgress = (request: RetryRequest, total: number): Progress => ({
  request,
  total,
  retried: 0,
  failed: [],
  skipped: [],
  leftToStarter: [],
  cursor: "",
});

/** Return the progress of a second pass, which finds only the runs that the first did not retry. */
export const repeatProgress = ({ request, total, retried }: Progress): Progress => ({
  ...startProgress(request, total),
  retried,
});

/** Return the runs that need a choice for their stale steps. */
export const staleRunIds = ({ failed }: Progress) =>
  failed.filter(({ error }) => error.code === "stale_steps").map(({ run_id }) => run_id);

/** Return the progress after another request for some of the runs that had failed. */
export function withResult(before: Progress, { succeeded, failed }: Schemas["BulkResult"]): Progress {
  const ids = new Set([...succeeded, ...failed.map(({ run_id }) => run_id)]);
  const others = before.failed.filter(({ run_id }) => !ids.has(run_id));
  return { ...before, retried: before.retried + succeeded.length, failed: [...others, ...failed] };
}

/** Retry the next page. It needs no idempotency key, since `ended_before` spares the runs that have been retried. */
async function retryPage(before: Progress): Promise<Progress> {
  const body = { ...before.request, cursor: before.cursor ?? "" };
  const page = await unwrap(api.POST("/api/v1/bulk/retry-matching", { body }));
  return {
    ...before,
    retried: before.retried + page.succeeded.length,
    failed: [...before.failed, ...page.failed],
    skipped: [...before.skipped, ...page.skipped],
    leftToStarter: [...before.leftToStarter, ...page.left_to_starter],
    cursor: page.next_cursor,
  };
}

/** Retry the runs page by page, until the end, an error, `stop` or the removal of the component. */
export function useRetryMatching() {
  const [progress, setProgress] = useState<Progress>();
  const isStopping = useRef(false);
  const isMounted = useRef(false);
  useEffect(() => {
    isMounted.current = true;
    return () => {
      isMounted.current = false;
    };
  }, []);

  async function retryPages(current: Progress) {
    isStopping.current = false;
    setProgress(current);
    try {
      while (current.cursor !== null && !isStopping.current && isMounted.current) {
        current = await retryPage(current);
        setProgress(current);
      }
    } finally {
      if (!isMounted.current)
        toast(
          `Stopped after retrying ${formatCount(current.retried)} of ${plural(current.total, "run")}`,
          current.retried < current.total ? "warning" : "success",
        );
    }
  }

  const { mutate: run, isPending: isRunning, error } = useMutation({ mutationFn: retryPages });
  function stop() {
    isStopping.current = true;
  }
  return { progress, run, stop, isRunning, error };
}
