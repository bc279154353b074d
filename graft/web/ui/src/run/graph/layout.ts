/**
 * Graph layout. Edges never leave a scope, so each scope is laid out separately and becomes one box in its parent.
 * The input has no statuses, so nothing moves when a step changes state.
 */

import { graphlib, layout } from "@dagrejs/dagre";
import type { Schemas } from "../../api/client";

type Edge = Schemas["GraphEdge"];
type Direction = "LR" | "TB";
type Point = { x: number; y: number };
export type Size = { width: number; height: number };
export type Box = Point & Size & { path: string; isOpen: boolean };

export interface Structure {
  nodes: readonly { path: string; parent: string }[];
  edges: readonly Edge[];
}

export interface Layout extends Size {
  direction: Direction;
  /** Parents come before their children. */
  boxes: Box[];
  routes: (Edge & { points: Point[] })[];
}

const STEP: Size = { width: 184, height: 56 };
const RANK_GAP: Record<Direction, number> = { LR: 46, TB: 30 };
const ARROW_LENGTH = 5;
const SCOPE_HEADER = 38;
const SCOPE_PADDING = 14;
const MAX_NODES_TO_COMPARE = 100;

/** Return the point at which edges enter (0) or leave (1) a box. */
const port = ({ x, y, width, height }: Box, side: 0 | 1, direction: Direction): Point =>
  direction === "LR" ? { x: x + side * width, y: y + height / 2 } : { x: x + width / 2, y: y + side * height };

function embed(outer: Layout, inner: Layout, box: Box) {
  const move = <T extends Point>(point: T): T => ({
    ...point,
    x: point.x + box.x + SCOPE_PADDING,
    y: point.y + box.y + SCOPE_HEADER,
  });
  outer.boxes.push(...inner.boxes.map(move));
  outer.routes.push(...inner.routes.map((route) => ({ ...route, points: route.points.map(move) })));
}

function layOutScope(structure: Structure, scope: string, direction: Direction): Layout | undefined {
  const children = structure.nodes.filter(({ parent }) => parent === scope);
  if (!children.length) return undefined;
  const nested = children.map(({ path }) => layOutScope(structure, path, direction));
  // Dagre stores nodes in plain objects, so a step named `constructor` cannot be its own key.
  const keys = new Map(children.map(({ path }, index) => [path, String(index)]));
  const edges = structure.edges.filter(({ source, target }) => keys.has(source) && keys.has(target));
  const graph = new graphlib.Graph().setGraph({
    rankdir: direction,
    nodesep: 20,
    edgesep: 12,
    ranksep: RANK_GAP[direction],
  });
  nested.forEach((inner, index) =>
    graph.setNode(
      String(index),
      inner
        ? { width: inner.width + 2 * SCOPE_PADDING, height: inner.height + SCOPE_HEADER + SCOPE_PADDING }
        : { ...STEP },
    ),
  );
  for (const { source, target } of edges) graph.setEdge(keys.get(source)!, keys.get(target)!, {});
  layout(graph);

  const boxes = children.map(({ path }, index): Box => {
    const { x, y, width, height } = graph.node(String(index));
    return { path, x: x - width / 2, y: y - height / 2, width, height, isOpen: !!nested[index] };
  });
  const routes = edges.map((edge) => {
    const [source, target] = [keys.get(edge.source)!, keys.get(edge.target)!];
    const bends: Point[] = graph.edge(source, target).points.slice(1, -1);
    return { ...edge, points: [port(boxes[+source]!, 1, direction), ...bends, port(boxes[+target]!, 0, direction)] };
  });
  const result: Layout = {
    direction,
    width: graph.graph().width,
    height: graph.graph().height,
    boxes: [...boxes],
    routes,
  };
  nested.forEach((inner, index) => inner && embed(result, inner, boxes[index]!));
  return result;
}

/** At a smaller zoom, the names of steps are under 10 pixels high. */
export const MIN_READABLE_ZOOM = 0.8;

export const scaleToFit = (content: Size, canvas: Size) =>
  Math.min(1, canvas.width / content.width, canvas.height / content.height);

const edgeLength = ({ routes }: Layout) =>
  routes.reduce(
    (total, { points }) => total + Math.hypot(points.at(-1)!.x - points[0]!.x, points.at(-1)!.y - points[0]!.y),
    0,
  );

/** Lay out a non-empty graph in the direction that fits `canvas` better. */
export function layOut(structure: Structure, canvas: Size): Layout {
  const across = layOutScope(structure, "", "LR")!;
  if (structure.nodes.length > MAX_NODES_TO_COMPARE) return across;
  const down = layOutScope(structure, "", "TB")!;
  const best = scaleToFit(down, canvas) > scaleToFit(across, canvas) ? down : across;
  // Whether Dagre removes a crossing depends on the order of the edges.
  const reordered = layOutScope({ ...structure, edges: structure.edges.toReversed() }, "", best.direction)!;
  return edgeLength(reordered) <= edgeLength(best) ? reordered : best;
}

/** Return an SVG path that bends only in the gaps between ranks, where there are no boxes. */
export function svgPath(points: Point[], direction: Direction): string {
  const [along, across] = direction === "LR" ? (["x", "y"] as const) : (["y", "x"] as const);
  const at = (main: number, cross: number) => (direction === "LR" ? `${main},${cross}` : `${cross},${main}`);
  let path = `M${points[0]!.x},${points[0]!.y}`;
  // Dagre's points alternate between ranks and gaps.
  for (let index = 1; index < points.length - 1; index += 2) {
    const [from, gap, to] = [points[index - 1]![across], points[index]![along], points[index + 1]![across]];
    const reach = RANK_GAP[direction] / 2;
    path += `L${at(gap - reach, from)}C${at(gap, from)} ${at(gap - reach / 2, to)} ${at(gap + reach - ARROW_LENGTH, to)}`;
  }
  return `${path}L${points.at(-1)!.x},${points.at(-1)!.y}`;
}
