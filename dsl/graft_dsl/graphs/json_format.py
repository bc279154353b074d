"""JSON output: flat lists of nodes and edges, identified by path."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from graft_dsl.graphs.model import Graph, Subgraph


def draw_json(graph: Graph) -> str:
    rows = list(_walk(graph.picture, "", False))
    document = {
        "name": graph.name,
        "nodes": [row for is_node, row in rows if is_node],
        "edges": [row for is_node, row in rows if not is_node],
    }
    return json.dumps(document, ensure_ascii=False, indent=2) + "\n"


def _walk(subgraph: Subgraph, prefix: str, final: bool) -> Iterator[tuple[bool, dict[str, Any]]]:
    for box in subgraph.boxes:
        yield (
            True,
            {
                "path": box.path,
                "name": box.name,
                "kind": box.kind,
                "detail": box.detail,
                "mapped": box.mapped,
                "final": final,
                "parent": prefix.removesuffix("/") or None,
                "status": box.status,
                "done": box.done,
                "total": box.total,
                "line": box.line or None,
            },
        )
    paths = {box.name: box.path for box in subgraph.boxes}
    for edge in subgraph.edges:
        source, target = paths[edge.source], paths[edge.target]
        yield False, {"source": source, "target": target, "kind": edge.kind, "label": edge.label}
    for box in subgraph.boxes:
        if box.inner is not None:
            yield from _walk(box.inner, f"{box.path}/", final)
    if subgraph.finals is not None:
        yield from _walk(subgraph.finals, prefix, True)
