import { useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, unwrap } from "../api/client";
import { Notice } from "../components";
import { runUrl } from "../lib/urls";
import { useCalls } from "./calls/queries";
import { forRun, type Run } from "./resources";

/** The events of another run are not in this run's stream. */
const POLL_MS = 10_000;
const MAX_DEPTH = 5;

function describeProblem(run: Run) {
  if (run.is_parked) return "is parked";
  if (run.operations.includes("retry")) return "has a step that is out of retries";
  if (run.operations.includes("unpause")) return "is paused";
  return undefined;
}

/** Report an awaited run that is blocked, or follow its own wait. `waiters` lead from the page's run to this one. */
function AwaitedRun({ runId, waiters }: { runId: string; waiters: readonly string[] }) {
  const { data: run } = useQuery({
    queryKey: ["awaited-run", runId],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}", forRun(runId))),
    refetchInterval: POLL_MS,
    gcTime: 0,
  });
  if (!run || run.ended_at || waiters.includes(runId)) return null;
  const problem = describeProblem(run);
  if (!problem) {
    if (!run.awaited_run || waiters.length >= MAX_DEPTH) return null;
    return <AwaitedRun runId={run.awaited_run} waiters={[...waiters, runId]} />;
  }
  return (
    <Notice tone="warning">
      This run waits{waiters.length > 1 && `, through ${waiters.slice(1).join(" and ")},`} for{" "}
      <Link className="link" to={runUrl(runId)}>
        {runId}
      </Link>
      , which {problem}. Open that run to see why, and how to continue it.
    </Notice>
  );
}

/** A notice for each run that this one waits for, and that cannot continue by itself. */
export function BlockedChildren({ run }: { run: Run }) {
  const waits = useCalls(run).data?.current?.filter((call) => call.status === "waiting") ?? [];
  const runIds = new Set([run.awaited_run, ...waits.map((call) => call.other_run)]);
  return [...runIds].map((runId) => runId && <AwaitedRun key={runId} runId={runId} waiters={[run.run_id]} />);
}
