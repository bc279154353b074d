import { useQuery } from "@tanstack/react-query";
import { useEffect, useMemo, useRef } from "react";
import { api, type Schemas, unwrap } from "../api/client";
import { hasStatus } from "../api/errors";
import { queryClient } from "../api/queries";
import { forRun, liveKey, resourceUrl, rootGraphKey } from "./resources";
import { useEventStream } from "./useEventStream";

const MIN_REFRESH_MS = 1000;
/** A stream can stall without an error, so a request checks the connection after this much silence. */
const SILENCE_MS = 20_000;

/** Return a function that refetches the run's visible queries. Calls are coalesced, and slow queries run less often. */
function createRefresher(runId: string) {
  const filter = { queryKey: liveKey(runId) };
  let stale = false;
  let running = false;
  return async () => {
    stale = true;
    if (running) return;
    running = true;
    while (stale) {
      stale = queryClient.isFetching(filter) > 0; // a request in flight may predate the change
      const start = performance.now();
      await queryClient.invalidateQueries(filter, { cancelRefetch: false });
      await new Promise((resolve) => setTimeout(resolve, Math.max(MIN_REFRESH_MS, 3 * (performance.now() - start))));
    }
    running = false;
  };
}

/** Load a run, and keep it and all queries under its `liveKey` up to date. */
export function useLiveRun(runId: string) {
  const queryKey = ["run", runId];
  const query = useQuery({
    queryKey,
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}", forRun(runId))),
    refetchInterval: SILENCE_MS,
  });
  useEventStream<Schemas["RunUpdate"]>({
    key: !query.isPending && !hasStatus(query.error, 400, 401, 403, 404) && runId,
    url: () => resourceUrl(runId, "stream", { brief: String(query.data?.is_async ?? false) }),
    event: "update",
    async onData({ run, graph }) {
      await queryClient.cancelQueries({ queryKey }); // an older response must not overwrite this update
      queryClient.setQueryData(queryKey, run);
      if (!run.is_async) queryClient.setQueryData(rootGraphKey(runId), graph);
    },
    // EventSource hides the cause. A plain request reveals an outage, an expired session or a removed run.
    onError: () => void queryClient.invalidateQueries({ queryKey }, { cancelRefetch: false }),
  });

  const refresh = useMemo(() => createRefresher(runId), [runId]);
  const revision = query.data && `${query.data.last_event} ${query.data.status}`;
  const previous = useRef(revision);
  useEffect(() => {
    if (previous.current && previous.current !== revision) void refresh();
    previous.current = revision;
  }, [revision, refresh]);
  return query;
}
