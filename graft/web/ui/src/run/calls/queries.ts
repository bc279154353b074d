import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../../api/client";
import { forRun, liveKey, type Run } from "../resources";

export type Call = Schemas["CallRow"];

/** The calls that a list shows: those of the sub-flow at `path`, of a loop, or that match a filter. */
export interface Selection {
  path?: string;
  search?: string;
  failed?: boolean;
  start?: number;
  end?: number;
}

/** A page of a list. Without a position, it is the latest, which follows a live run. */
export interface Position {
  before?: number;
  after?: number;
  limit?: number;
}

/** Load a page of an async run's calls. The header and the list share the request for the latest page. */
export function useCalls(run: Run, request: Selection & Position = {}) {
  return useQuery({
    queryKey: liveKey(run.run_id, "calls", request),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/calls", forRun(run.run_id, request))),
    placeholderData: (data, query) => (query?.queryKey[1] === run.run_id ? keepPreviousData(data) : undefined),
    enabled: run.is_async,
  });
}

/** Return the display status of a call. In an interrupted run, no step is running. */
export const statusOf = (run: Run, { status }: Call) =>
  run.status === "interrupted" && (status === "running" || status === "cancelling") ? "interrupted" : status;
