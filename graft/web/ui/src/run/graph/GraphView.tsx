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
// The calls of an async flow form one long chain, which is laid out again after every call.
const MAX_ASYNC_STEPS = 150;

const isTooLarge = (run: Run, { nodes, edges }: Schemas["RunGraph"]) =>
  (run.is_async && nodes.filter((step) => step.line).length > MAX_ASYNC_STEPS) ||
  nodes.filter((step) => !step.parent).length > MAX_TOP_LEVEL_STEPS ||
  edges.length > MAX_EDGES;

function Drawing({ run, graph }: { run: Run; graph: Schemas["RunGraph"] }) {
  const { href } = useRunLocation();
  if (!graph.nodes.length) return <Empty icon={Workflow} title="No steps to show" />;
  if (isTooLarge(run, graph))
    return (
      <Empty
        icon={Workflow}
        title="This graph is too large to draw"
        action={
          <Link className="button" to={href({ view: run.is_async ? "steps" : "timeline" })}>
            {run.is_async ? "Open the list of steps" : "Open the timeline"}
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

function ScopeGraph({ run }: { run: Run }) {
  const { runId, scope, at } = useRunLocation();
  const query = useQuery({
    queryKey: run.is_async || scope || at !== undefined ? keyAt(runId, at, "graph", scope) : rootGraphKey(runId),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/graph", forRun(runId, { path: scope, at }))),
    placeholderData: keepPreviousData,
  });
  return (
    <div className="graph run-pane" aria-busy={query.isPlaceholderData}>
      <Async query={query}>
        {(graph) => (
          <>
            {graph.is_truncated && !isTooLarge(run, graph) && (
              <Notice>This graph is too large to show every step.</Notice>
            )}
            {at !== undefined && (
              <span className="graph-past">
                <Badge tone="warning">Earlier state</Badge>
              </span>
            )}
            <Drawing run={run} graph={graph} />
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
      <ScopeGraph key={scope} run={run} />
      <HistorySlider lastEvent={run.last_event} />
    </>
  );
}
