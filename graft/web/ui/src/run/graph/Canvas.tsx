import { Background, BaseEdge, type Edge, type EdgeProps, MarkerType, ReactFlow } from "@xyflow/react";
import "@xyflow/react/dist/base.css";
import { Maximize, Minus, Plus } from "lucide-react";
import { type FocusEvent, useMemo, useState } from "react";
import type { Schemas } from "../../api/client";
import { Button, toneOf } from "../../components";
import { useKeys } from "../../lib/keyboard";
import { lineage, useRunLocation } from "../location";
import type { Step } from "../resources";
import { type Layout, layOut, MIN_READABLE_ZOOM, scaleToFit, svgPath } from "./layout";
import { StepBox, type StepBoxNode } from "./StepBox";
import { useCamera } from "./useCamera";

type Graph = Schemas["RunGraph"];
type RouteEdge = Edge<{ path: string }>;

const ZOOM_STEP = 1.3;
/** In larger graphs, scopes start collapsed and only the steps in view are rendered. */
const LARGE_GRAPH = 150;
const NODE_TYPES = { step: StepBox };
const EDGE_TYPES = {
  route: ({ data, markerEnd }: EdgeProps<RouteEdge>) => (
    <BaseEdge path={data!.path} markerEnd={markerEnd} interactionWidth={0} />
  ),
};

/** The window stands in for the canvas, so that opening the step panel does not turn the graph. */
const canvasSize = () => ({ width: innerWidth * 0.8, height: innerHeight * 0.68 });

/** Lay out the steps in open scopes. The result is reused until the structure changes. */
function useLayout(graph: Graph, isOpen: (path: string) => boolean): Layout {
  const nodes = graph.nodes
    .filter(({ parent }) => !parent || isOpen(parent))
    .map(({ path, parent }) => ({ path, parent }));
  const structure = JSON.stringify({ nodes, edges: graph.edges });
  return useMemo(() => layOut(JSON.parse(structure), canvasSize()), [structure]);
}

function enclosingScopes(steps: Map<string, Step>, path: string): string[] {
  const parent = steps.get(path)?.parent;
  return parent ? [parent, ...enclosingScopes(steps, parent)] : [];
}

/**
 * Return a test for the scopes that are open unless the user collapses them: all of them if the graph is readable that
 * way, and otherwise those around the selected step and around the first one that failed or is waiting.
 */
function useOpenByDefault(graph: Graph, steps: Map<string, Step>, selected: string) {
  const isLarge = graph.nodes.length > LARGE_GRAPH;
  const [initial] = useState(() => {
    const withTone = (tone: string) =>
      graph.nodes.find((step) => step.shape !== "scope" && step.parent && toneOf(step.status) === tone);
    return {
      fits: !isLarge && scaleToFit(layOut(graph, canvasSize()), canvasSize()) >= MIN_READABLE_ZOOM,
      focus: (withTone("danger") ?? withTone("warning"))?.path ?? "",
    };
  });
  const around = [initial.focus, selected].flatMap((path) => enclosingScopes(steps, path));
  return (path: string) => !isLarge && (initial.fits || around.includes(path));
}

/** Return the box to show first: the selected step, or else one that failed, is waiting or is running. */
function focusOf({ boxes }: Layout, steps: Map<string, Step>, selected: string) {
  const paths = lineage(selected).map(({ path }) => path);
  const withTone = (tone: string) => boxes.find((box) => !box.isOpen && toneOf(steps.get(box.path)!.status) === tone);
  return (
    boxes.findLast((box) => paths.includes(box.path)) ??
    withTone("danger") ??
    withTone("warning") ??
    withTone("active") ??
    boxes[0]
  );
}

function toEdges({ routes, direction }: Layout, selected: string): RouteEdge[] {
  return routes.map(({ source, target, kind, points }) => {
    const isAdjacent = selected === source || selected === target;
    return {
      id: `${source} ${kind} ${target}`,
      type: "route",
      source,
      target,
      className: `edge-${kind}${isAdjacent ? " adjacent" : ""}`,
      markerEnd: { type: MarkerType.ArrowClosed, color: isAdjacent ? "var(--accent)" : "var(--edge)" },
      data: { path: svgPath(points, direction) },
    };
  });
}

export function Canvas({ graph }: { graph: Graph }) {
  const { step: selected } = useRunLocation();
  const [opened, setOpened] = useState(new Map<string, boolean>());
  const steps = new Map(graph.nodes.map((step) => [step.path, step]));
  const isOpenByDefault = useOpenByDefault(graph, steps, selected);
  const layout = useLayout(graph, (path) => opened.get(path) ?? isOpenByDefault(path));
  const scopes = new Set(graph.nodes.map((step) => step.parent));
  const edges = useMemo(() => toEdges(layout, selected), [layout, selected]);
  const nodes = layout.boxes.map(({ path, x, y, width, height, isOpen }): StepBoxNode => {
    const onToggle = scopes.has(path) ? () => setOpened(new Map(opened).set(path, !isOpen)) : undefined;
    return {
      id: path,
      type: "step",
      position: { x, y },
      width,
      height,
      measured: { width, height },
      data: { step: steps.get(path)!, isOpen, onToggle },
    };
  });

  const camera = useCamera(layout, focusOf(layout, steps, selected));
  const controls = [
    { key: "+", label: "Zoom in", icon: Plus, action: () => camera.zoomBy(ZOOM_STEP) },
    { key: "-", label: "Zoom out", icon: Minus, action: () => camera.zoomBy(1 / ZOOM_STEP) },
    { key: "0", label: "Fit to view", icon: Maximize, action: camera.fit },
  ];
  useKeys((event) => controls.find(({ key }) => key === event.key)?.action());

  function revealFocused({ target }: FocusEvent) {
    const path = target.closest<HTMLElement>(".react-flow__node")?.dataset.id;
    const box = layout.boxes.find((candidate) => candidate.path === path);
    if (box && target.matches(":focus-visible")) camera.reveal(box);
  }

  return (
    <div className="graph-canvas" onFocus={revealFocused}>
      <ReactFlow
        aria-label="Steps and their dependencies"
        nodes={nodes}
        edges={edges}
        nodeTypes={NODE_TYPES}
        edgeTypes={EDGE_TYPES}
        minZoom={0.02}
        nodesDraggable={false}
        nodesConnectable={false}
        nodesFocusable={false}
        edgesFocusable={false}
        elementsSelectable={false}
        deleteKeyCode={null}
        panActivationKeyCode={null}
        zoomOnDoubleClick={false}
        onlyRenderVisibleElements={nodes.length > LARGE_GRAPH}
        onMove={(event) => event && camera.takeControl()}
      >
        <Background gap={20} color="var(--border-strong)" />
      </ReactFlow>
      <div className="graph-controls card row">
        {controls.map(({ key, label, icon, action }) => (
          <Button
            key={key}
            small
            variant="ghost"
            icon={icon}
            aria-label={label}
            title={`${label} (${key})`}
            onClick={action}
          />
        ))}
      </div>
    </div>
  );
}
