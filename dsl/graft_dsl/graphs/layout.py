"""Top-down layered graph layout (Sugiyama, Tagawa and Toda 1981), applied to inner blocks first.

Rows are assigned by longest path and ordered by barycenter sweeps to reduce crossings. Horizontal positions minimize
the squared distance to neighbors while keeping that order. This is isotonic regression, solved in linear time by
pooling adjacent violators.

Wide rows are wrapped. Edges that span rows get a waypoint in each, up to MAX_WAYPOINTS.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import pairwise

from attrs import define, field

from graft_dsl.graphs.model import Box, Edge, Subgraph

GAP_X = 26.0
GAP_Y = 44.0
PAD = 18.0
HEADER = 30.0
WAYPOINT_WIDTH = 12.0
MAX_ROW_WIDTH = 1500.0
MAX_WAYPOINTS = 20_000
SWEEPS = 6

Point = tuple[float, float]
Measure = Callable[[Box], tuple[float, float]]


@define(eq=False)
class Vertex:
    """A positioned box, or an edge waypoint if `box` is None. (`x`, `y`) is its top center."""

    box: Box | None
    width: float
    height: float
    x: float = 0.0
    y: float = 0.0
    above: list[Vertex] = field(factory=list)
    below: list[Vertex] = field(factory=list)
    inner: Drawing | None = None
    row: int = 0
    rank: float = 0.0


@define(eq=False)
class Arrow:
    """A routed edge: its source, waypoints and target."""

    edge: Edge
    vertices: list[Vertex]


@define(eq=False)
class Drawing:
    """A laid-out block, with coordinates relative to its top left corner."""

    vertices: list[Vertex]
    arrows: list[Arrow]
    width: float
    height: float
    finals: Drawing | None = None
    finals_y: float = 0.0


def lay_out(subgraph: Subgraph, measure: Measure) -> Drawing:
    """Lay out a subgraph recursively. `measure` returns the width and height of a leaf box."""
    vertices = {box.name: _make_vertex(box, measure) for box in subgraph.boxes}
    rows = _rows(subgraph, vertices)
    arrows = _arrows(subgraph, vertices, rows)
    _order(rows)
    _positions(rows)
    y = 0.0
    for row in rows:
        height = max((vertex.height for vertex in row), default=0.0)
        for vertex in row:
            vertex.y = y + (height - vertex.height) / 2 if vertex.box is not None else y
            if vertex.box is None:
                vertex.height = height
        y += height + GAP_Y
    width = max((vertex.x + vertex.width / 2 for row in rows for vertex in row), default=0.0)
    drawing = Drawing(list(vertices.values()), arrows, width, max(0.0, y - GAP_Y))
    if subgraph.finals is not None:
        drawing.finals = lay_out(subgraph.finals, measure)
        drawing.finals_y = drawing.height + GAP_Y if vertices else 0.0
        drawing.height = drawing.finals_y + HEADER + drawing.finals.height + PAD
        drawing.width = max(drawing.width, drawing.finals.width + 2 * PAD)
    return drawing


def _make_vertex(box: Box, measure: Measure) -> Vertex:
    width, height = measure(box)
    if box.inner is None:
        return Vertex(box, width, height)
    inner = lay_out(box.inner, measure)
    return Vertex(box, max(inner.width + 2 * PAD, width), inner.height + HEADER + PAD, inner=inner)


def _rows(subgraph: Subgraph, vertices: dict[str, Vertex]) -> list[list[Vertex]]:
    """Assign rows by longest path, wrapping wide ones."""
    incoming: dict[str, list[str]] = {}
    for edge in subgraph.edges:
        incoming.setdefault(edge.target, []).append(edge.source)
    depth: dict[str, int] = {}
    layers: dict[int, list[Vertex]] = {}
    for box in subgraph.boxes:  # in topological order
        depth[box.name] = max((depth[source] + 1 for source in incoming.get(box.name, ())), default=0)
        layers.setdefault(depth[box.name], []).append(vertices[box.name])
    rows: list[list[Vertex]] = []
    for layer in (layers[number] for number in sorted(layers)):
        rows += _wrap_row(layer)
    for number, row in enumerate(rows):
        for vertex in row:
            vertex.row = number
    return rows


def _wrap_row(layer: list[Vertex]) -> list[list[Vertex]]:
    total = sum(vertex.width + GAP_X for vertex in layer)
    count = max(1, round(total / MAX_ROW_WIDTH + 0.4))
    size = -(-len(layer) // count)
    return [layer[start : start + size] for start in range(0, len(layer), size)]


def _arrows(subgraph: Subgraph, vertices: dict[str, Vertex], rows: list[list[Vertex]]) -> list[Arrow]:
    spans = sum(vertices[edge.target].row - vertices[edge.source].row - 1 for edge in subgraph.edges)
    arrows = []
    for edge in subgraph.edges:
        source, target = vertices[edge.source], vertices[edge.target]
        route = [source]
        if spans <= MAX_WAYPOINTS:
            for row in range(source.row + 1, target.row):
                point = Vertex(None, WAYPOINT_WIDTH, 0.0, row=row)
                rows[row].append(point)
                route.append(point)
        route.append(target)
        for upper, lower in pairwise(route):
            upper.below.append(lower)
            lower.above.append(upper)
        arrows.append(Arrow(edge, route))
    return arrows


def _order(rows: list[list[Vertex]]) -> None:
    for sweep in range(SWEEPS):
        downward = sweep % 2 == 0
        for row in rows if downward else reversed(rows):
            for number, vertex in enumerate(row):
                neighbors = vertex.above if downward else vertex.below
                vertex.rank = (
                    sum(neighbor.rank for neighbor in neighbors) / len(neighbors) if neighbors else float(number)
                )
            row.sort(key=lambda vertex: vertex.rank)
            for number, vertex in enumerate(row):
                vertex.rank = float(number)


def _positions(rows: list[list[Vertex]]) -> None:
    """Set each vertex's `x` near the mean of its neighbors, with the left edge of the drawing at 0."""
    for row in rows:
        _position_row(row, [0.0] * len(row))
    # A sweep aligns each row only with the one that it has just left, so the direction alternates.
    for sweep in range(SWEEPS):
        downward = sweep % 2 == 0
        for row in rows if downward else reversed(rows):
            targets = []
            for vertex in row:
                neighbors = vertex.above if downward else vertex.below
                targets.append(sum(neighbor.x for neighbor in neighbors) / len(neighbors) if neighbors else vertex.x)
            _position_row(row, targets)
    left = min((vertex.x - vertex.width / 2 for row in rows for vertex in row), default=0.0)
    for row in rows:
        for vertex in row:
            vertex.x -= left


def _position_row(row: list[Vertex], targets: Iterable[float]) -> None:
    """Move the vertices of a row as close to their targets as possible, without reordering or overlap."""
    offsets = []
    offset = 0.0
    for number, vertex in enumerate(row):
        if number:
            offset += (row[number - 1].width + vertex.width) / 2 + GAP_X
        offsets.append(offset)
    pools: list[list[float]] = []  # (weighted sum of targets, weight, count)
    for vertex, target, offset in zip(row, targets, offsets, strict=True):
        weight = 1.0 if vertex.box is not None else 3.0
        pools.append([(target - offset) * weight, weight, 1])
        while len(pools) > 1 and pools[-2][0] / pools[-2][1] >= pools[-1][0] / pools[-1][1]:
            last = pools.pop()
            pools[-1] = [a + b for a, b in zip(pools[-1], last, strict=True)]
    number = 0
    for total, weight, count in pools:
        for _ in range(int(count)):
            row[number].x = total / weight + offsets[number]
            number += 1
