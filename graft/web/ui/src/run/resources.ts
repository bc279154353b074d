import type { Schemas } from "../api/client";
import { PREFIX, withNamespace } from "../lib/urls";

export type Run = Schemas["RunDetail"];
export type Step = Schemas["StepNode"];

export const hasItems = (step: Step) => step.shape === "map" || step.shape === "loop";

/** Return the options of a request under `/runs/{run_id}`. */
export const forRun = <const Query = undefined>(runId: string, query?: Query) => ({
  params: { path: { run_id: runId }, query: query as Query },
});

/** Return the URL of one of a run's downloads or streams. */
export const resourceUrl = (runId: string, resource: string, query: Record<string, string> = {}) =>
  `${PREFIX}/api/v1/runs/${encodeURIComponent(runId)}/${resource}?${new URLSearchParams(withNamespace(query))}`;

/** Return the key of a query that is refetched whenever the run changes. */
export const liveKey = (runId: string, ...parts: unknown[]) => ["run-live", runId, ...parts];

/** Return the key of a query about the run as of an event, or about its present state. */
export const keyAt = (runId: string, at: number | undefined, ...parts: unknown[]) =>
  at === undefined ? liveKey(runId, ...parts) : ["run-past", runId, at, ...parts];

/** Return the key of the current top-level graph of a DAG run, which its stream updates. */
export const rootGraphKey = (runId: string) => ["run", runId, "graph"];
