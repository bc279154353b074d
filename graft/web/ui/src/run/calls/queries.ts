import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, type Schemas, unwrap } from "../../api/client";
import { shownStatus } from "../../components";
import { forRun, liveKey, type Run, type Step } from "../resources";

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

/** Load the row of a step that an async flow has called, for the outcomes that only the row has. */
export function useCallOf(run: Run, step: Step | undefined): Call | undefined {
  const parts = step?.path.split("/") ?? [];
  const request = { step: parts.at(-1), path: parts.slice(0, -1).join("/") };
  const query = useQuery({
    queryKey: liveKey(run.run_id, "calls", request),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/calls", forRun(run.run_id, request))),
    enabled: !!step?.line,
  });
  return query.data?.entries?.[0]?.call ?? undefined;
}

/** Return whether a call has received a request that was rejected or invalid. Its step has succeeded all the same. */
export const isRefused = (call: Call) => call.request_status === "rejected" || call.request_status === "invalid";

/** Return the display status of a call. In an interrupted run, no step is running. */
export function statusOf(run: Run, call: Call) {
  if (isRefused(call)) return `request_${call.request_status}`;
  const isActive = call.status === "running" || call.status === "cancelling";
  return run.status === "interrupted" && isActive ? "interrupted" : shownStatus(call);
}
