/** The comparison of a run with earlier runs of its flow: anomalies and the time remaining. */

import { useQuery } from "@tanstack/react-query";
import { TriangleAlert } from "lucide-react";
import { createContext, use } from "react";
import { api, type Schemas, unwrap } from "../api/client";
import { isOutage } from "../api/errors";
import { LIVE } from "../api/queries";
import { formatDuration } from "../lib/format";
import { lineage, useRunLocation } from "./location";
import { StepLink } from "./parts";
import { forRun, type Run } from "./resources";

export const AssessmentContext = createContext<Schemas["RunAssessment"] | null>(null);

/** Return a run's assessment, or null if it is unavailable. This polls, because a slow step emits no event. */
export function useAssessment(runId: string, run: Run | undefined) {
  const query = useQuery({
    queryKey: ["run-assessment", runId, run?.ended_at],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/assessment", forRun(runId))),
    enabled: !!run,
    gcTime: 0,
    ...(!run?.ended_at && LIVE),
  });
  return query.error && !isOutage(query.error) ? null : (query.data ?? null);
}

export function TimeRemaining() {
  const remainingMs = use(AssessmentContext)?.remaining_ms ?? null;
  if (remainingMs === null) return null;
  return (
    <span>{remainingMs < 1000 ? "Expected to finish soon" : `About ${formatDuration(remainingMs)} remaining`}</span>
  );
}

export function Anomalies() {
  const assessment = use(AssessmentContext);
  if (!assessment?.anomalies?.length) return null;
  return (
    <section className="run-anomalies notice" data-tone="warning" aria-label="Anomalies">
      <strong>Anomalies</strong>
      {assessment.is_partial && " (only the first steps were checked)"}
      <ul>
        {assessment.anomalies.map(({ kind, node, path, message }) => (
          <li key={`${kind} ${node}`}>{path ? <StepLink path={path}>{message}</StepLink> : message}</li>
        ))}
      </ul>
    </section>
  );
}

/** A marker for a step that has or contains an anomaly. Earlier states of the run are not assessed. */
export function AnomalyIcon({ path }: { path: string }) {
  const { at } = useRunLocation();
  const messages = use(AssessmentContext)
    ?.anomalies?.filter((anomaly) => lineage(anomaly.path).some((step) => step.path === path))
    .map(({ message }) => message);
  if (at !== undefined || !messages?.length) return null;
  return (
    <TriangleAlert role="img" aria-label="Anomaly" className="toned" data-tone="warning">
      <title>{messages.join("\n")}</title>
    </TriangleAlert>
  );
}
