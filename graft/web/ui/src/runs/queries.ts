import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, unwrap } from "../api/client";
import { LIVE } from "../api/queries";
import type { paths } from "../api/schema";

export type RunFilter = NonNullable<paths["/api/v1/runs"]["get"]["parameters"]["query"]>;

/** Fetch the next page that has runs. A slow search returns empty pages on the way. */
async function fetchRuns(query: RunFilter, signal: AbortSignal) {
  for (;;) {
    const page = await unwrap(api.GET("/api/v1/runs", { params: { query }, signal }));
    if (page.items.length || !page.next_cursor) return page;
    query = { ...query, cursor: page.next_cursor };
  }
}

export function useRuns(filter: RunFilter) {
  // A search may scan every run, so it is repeated less often.
  const refetchInterval = LIVE.refetchInterval * (filter.where || filter.search || filter.status ? 5 : 1);
  return useQuery({
    refetchInterval,
    queryKey: ["runs", filter],
    placeholderData: keepPreviousData,
    queryFn: ({ signal }) => fetchRuns(filter, signal),
  });
}
