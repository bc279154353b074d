import { useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, unwrap } from "../api/client";
import { Async, Facts, shownStatus, StatusBadge, Reason } from "../components";
import { formatTime } from "../lib/format";
import { runUrl } from "../lib/urls";
import { Artifacts } from "./Artifacts";
import { ErrorTree } from "./Errors";
import { Pager, usePaging } from "./paging";
import { Section, Values } from "./parts";
import { Result } from "./previews/Result";
import { forRun, liveKey, type Run } from "./resources";

function RunArtifacts({ runId }: { runId: string }) {
  const paging = usePaging(runId);
  const query = useQuery({
    queryKey: liveKey(runId, "artifacts", paging.cursor),
    queryFn: () =>
      unwrap(api.GET("/api/v1/runs/{run_id}/artifacts", forRun(runId, { cursor: paging.cursor, limit: 50 }))),
  });
  return (
    <Async query={query}>
      {(page) => (
        <>
          <Artifacts artifacts={page.items} />
          <Pager paging={paging} next={page.next_cursor} />
        </>
      )}
    </Async>
  );
}

export function DetailsView({ run }: { run: Run }) {
  return (
    <div className="run-content scroll" tabIndex={0}>
      <h2 className="sr-only">Details</h2>
      <div className="columns">
        <div className="stack">
          <Section title="Run">
            <Facts
              items={{
                Description: run.doc,
                Started: formatTime(run.started_at),
                Finished: run.ended_at && formatTime(run.ended_at),
                Reason: run.reason && <Reason text={run.reason} />,
                Schedule: run.schedule,
                "Scheduled for": run.scheduled_for && formatTime(run.scheduled_for),
                Generation: run.generation,
                Plan: <code title={run.plan_hash}>{run.plan_hash.slice(0, 12)}</code>,
              }}
            />
          </Section>
          <Section title="Params">
            <Values values={run.params} />
          </Section>
          {Object.keys(run.labels).length > 0 && (
            <Section title="Labels">
              <Facts items={run.labels} />
            </Section>
          )}
          {Object.keys(run.state).length > 0 && (
            <Section title="Shared state">
              <Values values={run.state} />
            </Section>
          )}
        </div>
        <div className="stack">
          {run.error && (
            <Section title="Error">
              <ErrorTree error={run.error} />
            </Section>
          )}
          <Section title="Outputs">
            {run.outputs == null ? <p className="muted">None</p> : <Result value={run.outputs} at={run.ended_at} />}
          </Section>
          <Section title="Artifacts">
            <RunArtifacts runId={run.run_id} />
          </Section>
          {run.hooks.length > 0 && (
            <Section title="Hooks">
              <ul className="run-list">
                {run.hooks.map((hook) => (
                  <li key={hook.run_id} className="row">
                    <Link className="grow truncate" to={runUrl(hook.run_id)}>
                      {hook.run_id}
                    </Link>
                    <StatusBadge status={shownStatus(hook)} />
                  </li>
                ))}
              </ul>
            </Section>
          )}
        </div>
      </div>
    </div>
  );
}
