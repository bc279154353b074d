"""Hover information and go-to-definition."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from attrs import frozen

from graft.expressions.functions import FUNCTIONS
from graft.expressions.trees import walk
from graft.plan.types import render_type
from graft_dsl.compiler import FlowAnalysis
from graft_dsl.declarations import NodeDecl
from graft_dsl.editor.key_tables import KeyRow, rows_at
from graft_dsl.editor.references import MentionIndex, leaves, text_span
from graft_dsl.editor.scopes import EditorScope
from graft_dsl.grammar.shapes import describe_shape
from graft_dsl.toml.locations import Path

Span = tuple[int, int]


@frozen
class Hover:
    """Markdown documentation for a span."""

    start: int
    end: int
    markdown: str


def hover(names: MentionIndex, offset: int) -> Hover | None:
    """Describe the expression, node or key at `offset`."""
    analysis = names.inspected
    result = _hover_expression(analysis, offset)
    if result is not None:
        return result
    mention = names.at(offset)
    if mention is not None:
        return Hover(mention[0].start, mention[0].end, _describe_node(mention[1]))
    key = next(iter(_containing(analysis.source.index.keys.items(), offset)), None)
    if key is None:
        return None
    path, span = key
    present = [str(other[-1]) for other in analysis.source.index.keys if other[:-1] == path[:-1] and other]
    row = rows_at(path[:-1], present).get(str(path[-1]))
    return None if row is None else Hover(*span, _describe_key(row))


def definition(names: MentionIndex, offset: int) -> Path | None:
    """Return the key path that defines the node, param, secret, pool or template at `offset`."""
    analysis, mention = names.inspected, names.at(offset)
    if mention is not None:
        return tuple(mention[1].at)
    for path, span in _containing(analysis.source.index.values.items(), offset):
        if path[-1:] == ("use",):
            return ("templates", analysis.source.text[span[0] + 1 : span[1] - 1])
        if path[-2:-1] == ("uses",):
            return ("resources", str(path[-1]))
    for _, _, tree in _parts(analysis, offset):
        if tree[0] == "attr" and tree[1] == ("var", "params"):
            return ("params", tree[2])
        if tree[0] == "var" and tree[1].startswith("secrets."):
            return ("secrets", tree[1].removeprefix("secrets."))
    return None


def _hover_expression(analysis: FlowAnalysis, offset: int) -> Hover | None:
    """Describe the smallest subexpression at `offset`."""
    for (start, end), scope, tree in _parts(analysis, offset):
        text = analysis.source.text[start:end]
        if tree[0] == "call" and tree[1] in FUNCTIONS:
            function = FUNCTIONS[tree[1]]
            return Hover(start, end, f"```python\n{function.signature}\n```\n{function.doc}")
        if tree[0] in ("var", "attr", "index"):
            return Hover(start, end, f"`{text}`: `{render_type(scope.type_of(text))}`")
    return None


def _parts(analysis: FlowAnalysis, offset: int) -> Iterator[tuple[Span, EditorScope, Any]]:
    """Yield the subexpressions that contain `offset`, smallest first."""
    flow = analysis.flow
    if flow is None:
        return
    for block, node, leaf in leaves(flow):
        whole = analysis.source.index.values.get(leaf.at)
        if whole is None or not whole[0] <= offset <= whole[1]:
            continue
        scope = EditorScope(flow, block, node, leaf.key)
        parts = [(text_span(analysis, leaf, leaf.parsed.span(tree)), tree) for tree in walk(leaf.parsed.tree)]
        enclosing = [(span, tree) for span, tree in parts if span is not None and span[0] <= offset <= span[1]]
        for span, tree in sorted(enclosing, key=lambda entry: entry[0][1] - entry[0][0]):
            yield span, scope, tree
        return


def _containing(spans: Any, offset: int) -> list[tuple[Path, Span]]:
    matches = [(path, span) for path, span in spans if path and span[0] <= offset <= span[1]]
    return sorted(matches, key=lambda entry: entry[1][1] - entry[1][0])


def _describe_node(node: NodeDecl) -> str:
    returns = "" if node.out is None else f", returns `{render_type(node.out)}`"
    doc = node.written.get("doc")
    return f"**{node.name}**: `{node.kind}`{returns}" + (f"\n\n{doc}" if isinstance(doc, str) else "")


def _describe_key(row: KeyRow) -> str:
    lines = [f"**{row.name}**: {row.doc}", f"Accepts {describe_shape(row.shape)}."]
    if row.example:
        lines.append(f"```toml\n{row.example}\n```")
    return "\n\n".join(lines)
