import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import type { paths } from "../api/schema";
import { countPage } from "./retry/matching";

export type RunFilter = NonNullable<paths["/api/v1/runs"]["get"]["parameters"]["query"]>;

const HOUR_MS = 3_600_000;
const MAX_PAGE_SIZE = 1000;

/** The recent periods, by their name in the URL. */
export const RANGES = new Map([
  ["1h", { label: "Last hour", ms: HOUR_MS }],
  ["24h", { label: "Last 24 hours", ms: 24 * HOUR_MS }],
  ["7d", { label: "Last 7 days", ms: 7 * 24 * HOUR_MS }],
  ["30d", { label: "Last 30 days", ms: 30 * 24 * HOUR_MS }],
]);

/** Return the filter for a choice of status. In the API, a parked run also has one of the other statuses. */
export function statusFilter(status: string | null): RunFilter {
  if (!status) return {};
  if (status === "unfinished") return { live: true };
  if (status === "parked") return { parked: true };
  return { status: status as RunFilter["status"], parked: false };
}

/** Fetch the next page that has runs. A slow search returns empty pages on the way. */
async function fetchRuns(query: RunFilter, signal: AbortSignal) {
  for (;;) {
    const page = await unwrap(api.GET("/api/v1/runs", { params: { query }, signal }));
    if (page.items.length || !page.next_cursor) return page;
    query = { ...query, cursor: page.next_cursor };
  }
}

/** Fetch the ids of all the unfinished runs that match a filter. */
export async function fetchUnfinishedIds(filter: RunFilter, signal: AbortSignal) {
  const ids: string[] = [];
  let cursor: string | undefined;
  do {
    const page = await fetchRuns({ ...filter, live: true, limit: MAX_PAGE_SIZE, cursor }, signal);
    ids.push(...page.items.map((run) => run.run_id));
    cursor = page.next_cursor ?? undefined;
  } while (cursor);
  return ids;
}

/** Return the earliest start time that a filter allows. `range` names a period that ends now. */
export function startOfRange(filter: RunFilter, range: string) {
  const period = RANGES.get(range)?.ms;
  return filter.since ?? (period && Date.now() - period);
}

/** Return the error types of the latest failing runs. It reads one page, and does not poll. */
export function useErrorTypes(name?: string) {
  const { data } = useQuery({
    staleTime: 60_000,
    queryKey: ["error-types", name],
    queryFn: ({ signal }) => countPage({ name }, signal),
  });
  return data?.groups.map((group) => group.error_type) ?? [];
}

/** Return the tenants of the latest runs. It does not poll. */
export function useLatestTenants(enabled: boolean) {
  const { data } = useQuery({
    enabled,
    staleTime: 60_000,
    queryKey: ["tenants"],
    queryFn: ({ signal }) => fetchRuns({ limit: 200 }, signal),
  });
  return data?.items.map((run) => run.tenant).filter(Boolean) ?? [];
}

/** List runs. `range` names a period that ends at the time of each request. */
export function useRuns(filter: RunFilter, range = "") {
  const period = RANGES.get(range)?.ms;
  // A search may scan every run, so it is repeated less often.
  const isSearch =
    filter.where ||
    filter.search ||
    filter.status ||
    filter.parked ||
    filter.queue ||
    filter.tenant ||
    filter.error_type ||
    filter.since ||
    filter.until ||
    filter.sort ||
    period;
  const refetchInterval = LIVE.refetchInterval * (isSearch ? 5 : 1);
  return useQuery({
    refetchInterval,
    queryKey: ["runs", filter, period],
    placeholderData: keepPreviousData,
    queryFn: ({ signal }) => fetchRuns({ ...filter, since: startOfRange(filter, range) }, signal),
  });
}
