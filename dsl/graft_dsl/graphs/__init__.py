"""Rendering of plans as text, Mermaid, Graphviz, SVG or JSON."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from graft.plan import Plan
from graft_dsl.graphs.dot import draw_dot
from graft_dsl.graphs.json_format import draw_json
from graft_dsl.graphs.mermaid import draw_mermaid
from graft_dsl.graphs.model import Called, Graph, graph_of
from graft_dsl.graphs.svg import draw_svg
from graft_dsl.graphs.text import draw_text

__all__ = ["FORMATS", "Graph", "graph_of", "render_graph"]

FORMATS: dict[str, Callable[[Graph], str]] = {
    "text": draw_text,
    "mermaid": draw_mermaid,
    "dot": draw_dot,
    "svg": draw_svg,
    "json": draw_json,
}


def render_graph(
    plan: Plan,
    format: str,
    statuses: Mapping[str, str] | None = None,
    totals: Mapping[str, int] | None = None,
    calls: Mapping[str, Called] | None = None,
) -> str:
    """Render a plan as a graph. Each map is drawn as a single node with a progress count.

    Args:
        plan: The plan to draw.
        format: "text", "mermaid", "dot", "svg" or "json".
        statuses: A run's step statuses by path, such as `pick[3]/pack`, used to color the nodes.
        totals: The size of each map by path, including items that have not started.
        calls: The calls of each async flow in the run, by the path of the flow's node.

    Raises:
        KeyError: If `format` is unknown.
    """
    return FORMATS[format](graph_of(plan, statuses, totals, calls))
