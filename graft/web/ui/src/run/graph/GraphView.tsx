import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { ReactFlowProvider } from "@xyflow/react";
import { ChevronRight, Workflow } from "lucide-react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../../api/client";
import { Async, Badge, Empty, Notice } from "../../components";
import { lineage, useRunLocation } from "../location";
import { Ancestors } from "../parts";
import { forRun, keyAt, rootGraphKey, type Run } from "../resources";
import { Canvas } from "./Canvas";
import "./graph.css";
import { HistorySlider } from "./HistorySlider";

// Layout blocks the page, and Dagre overflows the stack on much longer chains.
const MAX_TOP_LEVEL_STEPS = 1000;
const MAX_EDGES = 3000;

function Drawing({ graph }: { graph: Schemas["RunGraph"] }) {
  const { href } = useRunLocation();
  if (!graph.nodes.length) return <Empty icon={Workflow} title="No steps to show" />;
  if (graph.nodes.filter((step) => !step.parent).length > MAX_TOP_LEVEL_STEPS || graph.edges.length > MAX_EDGES)
    return (
      <Empty
        icon={Workflow}
        title="This graph is too large to draw"
        action={
          <Link className="button" to={href({ view: "timeline" })}>
            Open the timeline
          </Link>
        }
      />
    );
  return (
    <ReactFlowProvider>
      <Canvas graph={graph} />
    </ReactFlowProvider>
  );
}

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
            <Drawing graph={graph} />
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
