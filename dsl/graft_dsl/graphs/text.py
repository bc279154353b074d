"""Terminal output: a tree of scopes, with nodes in topological order."""

from __future__ import annotations

from collections.abc import Iterator

from graft.plan.actions import KIND_NAMES
from graft.statuses import STATUSES
from graft_dsl.graphs.model import UNDONE, Box, Graph, Subgraph

SYMBOLS: dict[str, str] = {status: facts.symbol for status, facts in STATUSES.items()} | {UNDONE: "↩"}
MAX_SOURCES = 6


def draw_text(graph: Graph) -> str:
    """Draw the tree. `←` marks dependencies, `⇠` ordering-only edges and `⚡` catches."""
    rows = list(_rows(graph.picture, ""))
    head = max((len(tree) for tree, *_ in rows), default=0)
    kinds = max((len(kind) for _, kind, *_ in rows), default=0)
    lines = [graph.name]
    for tree, kind, edges, detail in rows:
        columns = [f"{tree:<{head}}", f"{kind:<{kinds}}", edges, f"({detail})" if detail else ""]
        lines.append("  ".join(column for column in columns if column).rstrip())
    return "\n".join(lines) + "\n"


def _rows(subgraph: Subgraph, indent: str) -> Iterator[tuple[str, str, str, str]]:
    incoming = _incoming(subgraph)
    count = len(subgraph.boxes) + (subgraph.finals is not None)
    for number, box in enumerate(subgraph.boxes, 1):
        last = number == count
        kind = KIND_NAMES.get(box.kind, box.kind)
        yield f"{indent}{'└─' if last else '├─'} {_title(box)}", kind, incoming.get(box.name, ""), box.note
        if box.inner is not None:
            yield from _rows(box.inner, indent + ("   " if last else "│  "))
        elif box.folded:
            yield f"{indent}{'   ' if last else '│  '}└─ …", "", "", ""
    if subgraph.finals is not None:
        yield f"{indent}└─ finally", "", "", ""
        yield from _rows(subgraph.finals, indent + "   ")


def _title(box: Box) -> str:
    return box.title if box.status is None else f"{SYMBOLS.get(box.status, ' ')} {box.title}"


def _incoming(subgraph: Subgraph) -> dict[str, str]:
    sources: dict[str, dict[str, list[str]]] = {}
    for edge in subgraph.edges:
        sources.setdefault(edge.target, {}).setdefault(edge.kind, []).append(edge.source)
    marks = {"need": "←", "after": "⇠", "catch": "⚡"}
    return {
        target: "  ".join(f"{marks[kind]} {_abbreviate(names)}" for kind, names in kinds.items())
        for target, kinds in sources.items()
    }


def _abbreviate(names: list[str]) -> str:
    more = len(names) - MAX_SOURCES
    return ", ".join(names[:MAX_SOURCES]) + (f" and {more} more" if more > 0 else "")
