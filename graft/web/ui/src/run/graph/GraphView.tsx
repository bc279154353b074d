import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ReactFlowProvider } from "@xyflow/react";
import { ChevronRight, Workflow } from "lucide-react";
import { Link } from "react-router";
import { api, unwrap } from "../../api/client";
import { Async, Badge, Empty, Notice } from "../../components";
import { lineage, useRunLocation } from "../location";
import { Ancestors } from "../parts";
import { forRun, keyAt, rootGraphKey, type Run } from "../resources";
import { Canvas } from "./Canvas";
import "./graph.css";
import { HistorySlider } from "./HistorySlider";

function ScopeGraph() {
  const { runId, scope, at } = useRunLocation();
  const query = useQuery({
    queryKey: scope || at !== undefined ? keyAt(runId, at, "graph", scope) : rootGraphKey(runId),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/graph", forRun(runId, { path: scope, at }))),
    placeholderData: keepPreviousData,
  });
  return (
    <div className="graph run-pane" aria-busy={query.isPlaceholderData}>
      <Async query={query}>
        {(graph) => (
          <>
            {graph.is_truncated && <Notice>This graph is too large to show every step.</Notice>}
            {at !== undefined && (
              <span className="graph-past">
                <Badge tone="warning">Earlier state</Badge>
              </span>
            )}
            {graph.nodes.length ? (
              <ReactFlowProvider>
                <Canvas graph={graph} />
              </ReactFlowProvider>
            ) : (
              <Empty icon={Workflow} title="No steps to show" />
            )}
          </>
        )}
      </Async>
    </div>
  );
}

export function GraphView({ run }: { run: Run }) {
  const { scope, href } = useRunLocation();
  return (
    <>
      {scope && (
        <nav className="run-toolbar run-crumbs row wrap" aria-label="Scope">
          <Link to={href({ scope: "" })}>Whole run</Link>
          <ChevronRight />
          <Ancestors
            path={scope}
            to={(path) => href({ scope: path.slice(0, Math.max(0, path.lastIndexOf("/"))), step: path })}
          />
          <strong>{lineage(scope).at(-1)?.name}</strong>
        </nav>
      )}
      <ScopeGraph key={scope} />
      <HistorySlider lastEvent={run.last_event} />
    </>
  );
}
