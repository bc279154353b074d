import { Link, Navigate } from "react-router";
import { AppLink } from "../apps/links";
import { Async, CopyButton, Duration, Page, shownStatus, StatusBadge, Tabs, Time } from "../components";
import { changesUrl } from "../flows/Versions";
import { ErrorBoundary } from "../layout/ErrorBoundary";
import { formatCost, formatDuration } from "../lib/format";
import { flowUrl, runUrl } from "../lib/urls";
import { DismissalNotice } from "../overview/Dismissal";
import { TenantLink } from "../runs/cells";
import { RunActions } from "./actions/RunActions";
import { Anomalies, AssessmentContext, TimeRemaining, useAssessment } from "./Assessment";
import { Attention } from "./Attention";
import { CallCounts, Present } from "./calls/Present";
import { PublishedState } from "./exchanges/PublishedState";
import { useRunLocation, ViewIdsContext } from "./location";
import { describeCounts } from "./parts";
import type { Run } from "./resources";
import "./run.css";
import { StepPanel } from "./step/StepPanel";
import { useLiveRun } from "./useLiveRun";
import { type View, viewsOf } from "./views";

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
      {run.app ? <AppLink app={run.app} release={run.release} needsWorker={!run.ended_at} /> : <Version run={run} />}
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
      {run.up_to.length > 0 && <span>Up to {run.up_to.join(", ")}</span>}
      {run.generation > 1 && <span>Generation {run.generation}</span>}
      {run.alias && <span>Alias @{run.alias}</span>}
      {run.tenant && (
        <span>
          Tenant <TenantLink tenant={run.tenant} />
        </span>
      )}
      <RelatedRun label="Hook of" runId={run.parent} />
      <RelatedRun label="Started from" runId={run.starter} />
      <RelatedRun label="Waiting for" runId={run.awaited_run} />
      {run.is_async ? (
        <CallCounts run={run} />
      ) : (
        <span className={run.tolerated ? undefined : "wide-only"}>{describeCounts(run.counts)}</span>
      )}
    </div>
  );
}

function Workspace({ run, views }: { run: Run; views: View[] }) {
  const { view, step, go } = useRunLocation();
  const { label, component: Content } = views.find(({ id }) => id === view)!;
  return (
    <div className="run-workspace">
      <div className="run-view card">
        <Tabs label="Views of the run" tabs={views} value={view} onChange={(id) => go({ view: id })} />
        <div className="run-pane" role="tabpanel" aria-label={label}>
          <ErrorBoundary key={view}>
            <Content run={run} />
          </ErrorBoundary>
        </div>
      </div>
      {step && <StepPanel run={run} />}
    </div>
  );
}

export function RunPage() {
  const { runId } = useRunLocation();
  const query = useLiveRun(runId);
  const run = query.data;
  const assessment = useAssessment(runId, run);
  const views = run ? viewsOf(run) : [];
  // An alias may come to name a later run, so the page and its actions continue with the id.
  if (run && runId.startsWith("@")) return <Navigate replace to={runUrl(run.run_id)} />;
  return (
    <div className="run-page">
      <AssessmentContext value={assessment}>
        <ViewIdsContext value={views.map(({ id }) => id)}>
          <Page
            wide
            title={runId}
            badge={
              run && (
                <>
                  <CopyButton text={runId} label="Copy run ID" />
                  <span role="status" aria-label="Run status">
                    <StatusBadge status={shownStatus(run)} />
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
                  {loaded.is_async && <Present run={loaded} />}
                  <Attention run={loaded} />
                  <DismissalNotice dismissed={loaded.dismissed} />
                  <Anomalies />
                  {loaded.is_async && <PublishedState run={loaded} />}
                  <Workspace run={loaded} views={views} />
                </>
              )}
            </Async>
          </Page>
        </ViewIdsContext>
      </AssessmentContext>
    </div>
  );
}
