import { useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, unwrap } from "../../api/client";
import { hasStatus } from "../../api/errors";
import { LIVE } from "../../api/queries";
import { Async, Empty, Notice, shownStatus, StatusBadge, Table, Time } from "../../components";
import { formatDuration } from "../../lib/format";
import { runUrl } from "../../lib/urls";
import { Pager, usePaging } from "../paging";
import { forRun, type Run } from "../resources";

/** The runs that a run has started, latest first. They change without an event in the starter, so this polls. */
export function StartedRunsView({ run: { run_id: runId } }: { run: Run }) {
  const paging = usePaging(runId);
  const query = useQuery({
    ...LIVE,
    queryKey: ["run-started", runId, paging.cursor],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/started", forRun(runId, { cursor: paging.cursor }))),
  });
  if (hasStatus(query.error, 400))
    return <Empty title="This member cannot list started runs">{query.error?.message}</Empty>;
  return (
    <Async query={query}>
      {(page) => (
        <>
          {page.has_restarted && (
            <Notice>
              The flow has restarted. Of the runs that it started before then, only unfinished ones are listed.
            </Notice>
          )}
          <Table
            label="Started runs"
            rows={page.items}
            rowKey={(run) => run.run_id}
            empty={<Empty title="No started runs">Runs that this run’s flow starts appear here.</Empty>}
            columns={[
              {
                title: "Run",
                cell: (run) => (
                  <Link className="link" to={runUrl(run.run_id)}>
                    {run.run_id}
                  </Link>
                ),
              },
              { title: "Status", cell: (run) => <StatusBadge status={shownStatus(run)} /> },
              { title: "Flow", className: "wide-only", cell: (run) => run.name },
              { title: "Started", className: "end muted", cell: (run) => <Time at={run.started_at} /> },
              { title: "Duration", className: "end numeric wide-only", cell: (run) => formatDuration(run.took_ms) },
            ]}
          />
          <Pager paging={paging} next={page.next_cursor} />
        </>
      )}
    </Async>
  );
}
