import type { ComponentType } from "react";
import { Link, Navigate } from "react-router";
import { Async, CopyButton, Duration, Page, StatusBadge, Tabs, Time } from "../components";
import { changesUrl } from "../flows/Versions";
import { ErrorBoundary } from "../layout/ErrorBoundary";
import { formatCost, formatDuration } from "../lib/format";
import { flowUrl, runUrl } from "../lib/urls";
import { RunActions } from "./actions/RunActions";
import { Anomalies, AssessmentContext, TimeRemaining, useAssessment } from "./Assessment";
import { Attention } from "./Attention";
import { DetailsView } from "./DetailsView";
import { EventsView } from "./EventsView";
import { ExplainView } from "./ExplainView";
import { GraphView } from "./graph/GraphView";
import { useRunLocation, VIEWS } from "./location";
import { LogsView } from "./logs/LogsView";
import { describeCounts } from "./parts";
import type { Run } from "./resources";
import "./run.css";
import { StepPanel } from "./step/StepPanel";
import { TimelineView } from "./TimelineView";
import { useLiveRun } from "./useLiveRun";

const COMPONENTS: Record<(typeof VIEWS)[number]["id"], ComponentType<{ run: Run }>> = {
  graph: GraphView,
  timeline: TimelineView,
  logs: LogsView,
  events: EventsView,
  why: ExplainView,
  details: DetailsView,
};

function Version({ run: { name, version, current_version: current } }: { run: Run }) {
  if (current === null) return null;
  if (version === null) return <span>Not a stored version</span>;
  return (
    <span>
      <Link className="link" to={`${flowUrl(name)}/source?version=${version}`}>
        v{version}
      </Link>
      {version !== current && (
        <>
          {" ("}
          <Link className="link" to={changesUrl(name, current, version)}>
            v{current} is current
          </Link>
          )
        </>
      )}
    </span>
  );
}

function RelatedRun({ label, runId }: { label: string; runId: string | null }) {
  if (!runId) return null;
  return (
    <span>
      {label}{" "}
      <Link className="link" to={runUrl(runId)}>
        {runId}
      </Link>
    </span>
  );
}

function Summary({ run, receivedAt }: { run: Run; receivedAt: number }) {
  const isActive = run.status === "running" || run.status === "cancelling";
  return (
    <div className="run-summary row wrap">
      <Link className="link" to={flowUrl(run.name)}>
        {run.name}
      </Link>
      <Version run={run} />
      <span>
        Started <Time at={run.started_at} />
        {run.started_by && ` by ${run.started_by}`}
      </span>
      {run.ended_at && <span>Took {formatDuration(run.took_ms)}</span>}
      {isActive && (
        <span>
          Running for <Duration start={receivedAt - run.took_ms} />
        </span>
      )}
      {run.status === "running" && <TimeRemaining />}
      {run.cost > 0 && (
        <span>
          Cost {formatCost(run.cost)}
          {!run.ended_at && " so far"}
        </span>
      )}
      {run.generation > 1 && <span>Generation {run.generation}</span>}
      {run.alias && <span>Alias @{run.alias}</span>}
      <RelatedRun label="Hook of" runId={run.parent} />
      <RelatedRun label="Started from" runId={run.starter} />
      <RelatedRun label="Waiting for" runId={run.awaited_run} />
      <span className={run.tolerated ? undefined : "wide-only"}>{describeCounts(run.counts)}</span>
    </div>
  );
}

export function RunPage() {
  const { runId, view, step, go } = useRunLocation();
  const query = useLiveRun(runId);
  const run = query.data;
  const assessment = useAssessment(runId, run);
  const View = COMPONENTS[view];
  // An alias may come to name a later run, so the page and its actions continue with the id.
  if (run && runId.startsWith("@")) return <Navigate replace to={runUrl(run.run_id)} />;
  return (
    <div className="run-page">
      <AssessmentContext value={assessment}>
        <Page
          wide
          title={runId}
          badge={
            run && (
              <>
                <CopyButton text={runId} label="Copy run ID" />
                <span role="status" aria-label="Run status">
                  <StatusBadge status={run.status} />
                </span>
              </>
            )
          }
          subtitle={run && <Summary run={run} receivedAt={query.dataUpdatedAt} />}
          actions={run && <RunActions run={run} />}
        >
          <Async query={query}>
            {(loaded) => (
              <>
                <Attention run={loaded} />
                <Anomalies />
                <div className="run-workspace">
                  <div className="run-view card">
                    <Tabs label="Views of the run" tabs={VIEWS} value={view} onChange={(id) => go({ view: id })} />
                    <div className="run-pane" role="tabpanel" aria-label={VIEWS.find(({ id }) => id === view)?.label}>
                      <ErrorBoundary key={view}>
                        <View run={loaded} />
                      </ErrorBoundary>
                    </div>
                  </div>
                  {step && <StepPanel run={loaded} />}
                </div>
              </>
            )}
          </Async>
        </Page>
      </AssessmentContext>
    </div>
  );
}
