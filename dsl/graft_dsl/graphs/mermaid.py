"""Mermaid flowchart output."""

from __future__ import annotations

from collections.abc import Iterator

from graft.plan.actions import ALL_ACTIONS, Outline
from graft_dsl.graphs.model import COLORS, Box, Graph, Subgraph

_SHAPES: dict[Outline, tuple[str, str]] = {
    "box": ("[", "]"),
    "pill": ("([", "])"),
    "note": ("[/", "/]"),
    "octagon": ("{{", "}}"),
}
_ARROWS = {"need": "-->", "after": "-.->", "catch": "-.->"}


def draw_mermaid(graph: Graph) -> str:
    ids: dict[str, str] = {}
    lines = ["flowchart TD", *_subgraph(graph.picture, "  ", ids)]
    used = sorted({box.status for box in _boxes(graph.picture) if box.status})
    for status in used:
        fill, line = COLORS.get(status, ("#ffffff", "#333333"))
        lines.append(f"  classDef {status} fill:{fill},stroke:{line},color:#1f2933")
    for status in used:
        members = ",".join(ids[box.path] for box in _boxes(graph.picture) if box.status == status)
        lines.append(f"  class {members} {status}")
    return "\n".join(lines) + "\n"


def _boxes(subgraph: Subgraph) -> Iterator[Box]:
    for part in (subgraph, *([subgraph.finals] if subgraph.finals else [])):
        for box in part.boxes:
            yield box
            if box.inner is not None:
                yield from _boxes(box.inner)


def _subgraph(subgraph: Subgraph, indent: str, ids: dict[str, str]) -> Iterator[str]:
    for box in subgraph.boxes:
        name = ids[box.path] = f"n{len(ids)}"
        if box.inner is None:
            opening, closing = _SHAPES[ALL_ACTIONS[box.kind].outline]
            if box.mapped and opening == "[":
                opening, closing = "[[", "]]"
            yield f"{indent}{name}{opening}{_label(box.title, box.caption)}{closing}"
        else:
            yield f"{indent}subgraph {name}[{_label(box.title, '' if box.kind == 'nodes' else box.detail)}]"
            yield from _subgraph(box.inner, indent + "  ", ids)
            yield f"{indent}end"
    names = {box.name: ids[box.path] for box in subgraph.boxes}
    for edge in subgraph.edges:
        label = f"|{_label(edge.label)}|" if edge.label else ""
        yield f"{indent}{names[edge.source]} {_ARROWS[edge.kind]}{label} {names[edge.target]}"
    if subgraph.finals is not None:
        yield f"{indent}subgraph f{len(ids)}[{_label('finally')}]"
        yield from _subgraph(subgraph.finals, indent + "  ", ids)
        yield f"{indent}end"


def _label(title: str, detail: str = "") -> str:
    """Quote a label, escaping Mermaid and HTML metacharacters as entities."""
    text = _escape(title)
    return f'"{text}<br/><small>{_escape(detail)}</small>"' if detail else f'"{text}"'


_PLAIN = frozenset(" _-.,:/+*()[]{}!?=$%@'…×")


def _escape(text: str) -> str:
    return "".join(c if c.isalnum() or c in _PLAIN else f"#{ord(c)};" for c in text if c.isprintable())
