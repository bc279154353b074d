"""Find-references and rename for nodes, across table headers, `targets`, `needs`, `catch` and expressions."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Literal

from attrs import define, frozen

from graft.expressions.trees import node_text, walk
from graft_dsl.checks.dependencies import resolve_node
from graft_dsl.compiler import FlowAnalysis
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.diagnostics import Diagnostic
from graft_dsl.grammar.affinity import written_anchors
from graft_dsl.toml.locations import Path as KeyPath
from graft_dsl.toml.syntax import Header, Pair, scan, string_offsets

Form = Literal["key", "text", "expression"]


@frozen
class Mention:
    """A span that names a node.

    In an expression it covers the whole variable, and `rest` is the part after the name. `is_literal` means that it is
    in a single-quoted TOML string.
    """

    start: int
    end: int
    form: Form
    rest: str = ""
    is_literal: bool = False

    def renamed(self, name: str) -> str:
        """Return the replacement text for renaming the node to `name`."""
        match self.form:
            case "key":
                return name
            case "text":
                return json.dumps(name)
            case "expression":
                text = node_text(name)
                return (text.replace("'", '"') if self.is_literal else text) + self.rest


@define(eq=False)
class MentionIndex:
    """An index of the node mentions in a document."""

    inspected: FlowAnalysis
    _mentions: list[tuple[Mention, NodeDecl]] | None = None

    @property
    def mentions(self) -> list[tuple[Mention, NodeDecl]]:
        """All mentions, in source order."""
        if self._mentions is None:
            flow = self.inspected.flow
            static = () if flow is None else (*_keys(self.inspected, flow), *_texts(self.inspected, flow))
            variables = () if flow is None else _variables(self.inspected, flow)
            self._mentions = sorted({*static, *variables}, key=lambda pair: pair[0].start)
        return self._mentions

    def mentions_of(self, node: NodeDecl) -> list[Mention]:
        return [mention for mention, named in self.mentions if named is node]

    def at(self, offset: int) -> tuple[Mention, NodeDecl] | None:
        return next((pair for pair in self.mentions if pair[0].start <= offset <= pair[0].end), None)


def is_taken(flow: FlowDecl, node: NodeDecl, name: str) -> bool:
    """Return whether renaming `node` to `name` would collide with or shadow another node."""
    for block in flow.blocks():
        scope: BlockDecl | None = block
        seen: list[NodeDecl | None] = []
        while scope is not None:
            seen += (scope.find(node.name), scope.find(name))
            scope = scope.parent
        if any(other is node for other in seen) and any(other not in (None, node) for other in seen[1::2]):
            return True
    return False


def rename_node(names: MentionIndex, node: NodeDecl, name: str) -> tuple[str, Diagnostic | None]:
    """Return the source after the rename, and the first error that it would introduce.

    References through a group's result or from `[sim]` are not tracked, so they surface as errors.
    """
    text, analysis = names.inspected.source.text, names.inspected
    for mention in reversed(names.mentions_of(node)):
        text = text[: mention.start] + mention.renamed(name) + text[mention.end :]
    after = analysis.with_text(text)
    known = {diagnostic.message for diagnostic in analysis.diagnostics}
    new = (
        diagnostic
        for diagnostic in after.diagnostics
        if diagnostic.severity == "error" and diagnostic.message not in known
    )
    return text, next(new, None) if after.errors > analysis.errors else None


def _keys(analysis: FlowAnalysis, flow: FlowDecl) -> Iterator[tuple[Mention, NodeDecl]]:
    nodes = {tuple(node.at): node for node in flow.nodes()}
    table: KeyPath = ()
    for item in scan(analysis.source.text):
        if isinstance(item, Header):
            table = ()
            for key in item.keys:
                table = (*table, key.name)
                if table in nodes:
                    yield Mention(key.start, key.end, "key"), nodes[table]
        elif isinstance(item, Pair):
            yield from _keys_of_pair(item, table, nodes)


def _keys_of_pair(pair: Pair, table: KeyPath, nodes: dict[KeyPath, NodeDecl]) -> Iterator[tuple[Mention, NodeDecl]]:
    for key in pair.keys:
        table = (*table, key.name)
        if table in nodes:
            yield Mention(key.start, key.end, "key"), nodes[table]
    if table[-1] in ("nodes", "finally") or table in nodes:
        for item in pair.value.items:
            if isinstance(item, Pair):
                yield from _keys_of_pair(item, table, nodes)


def _texts(analysis: FlowAnalysis, flow: FlowDecl) -> Iterator[tuple[Mention, NodeDecl]]:
    """Yield the mentions in `targets`, `needs` and `catch`."""
    values = analysis.source.index.values
    for index, name in enumerate(flow.targets):
        if name in flow.root.nodes and ("targets", index) in values:
            yield Mention(*values["targets", index], "text"), flow.root.nodes[name]
    for block in flow.blocks():
        for node in (*block.nodes.values(), *block.finals.values()):
            for at, name in _named(node):
                target = resolve_node(block, node, name)[0] if isinstance(name, str) else None
                if target is not None and at in values:
                    yield Mention(*values[at], "text"), target


def _named(node: NodeDecl) -> Iterator[tuple[KeyPath, Any]]:
    yield from (((*node.at, *path), name) for path, name in written_anchors(node.written.get("affinity")))
    needs, catches = node.written.get("needs"), node.written.get("catch")
    for number, name in enumerate(needs if isinstance(needs, list) else ()):
        yield (*node.at, "needs", number), name
    for index, catch in enumerate(catches if isinstance(catches, list) else ()):
        if isinstance(catch, dict) and "to" in catch:
            yield (*node.at, "catch", index, "to"), catch["to"]


def _variables(analysis: FlowAnalysis, flow: FlowDecl) -> Iterator[tuple[Mention, NodeDecl]]:
    for block, node, leaf in leaves(flow):
        for tree in walk(leaf.parsed.tree):
            if tree[0] != "var" or "." not in tree[1]:
                continue
            name, _, rest = tree[1].partition(".")
            source = block.find(name) if node is None else resolve_node(block, node, name)[0]
            span = None if source is None else text_span(analysis, leaf, leaf.parsed.span(tree))
            if source is not None and span is not None:
                quote = analysis.source.text[analysis.source.index.values[leaf.at][0]]
                yield Mention(*span, "expression", f".{rest}", is_literal=quote == "'"), source


def leaves(flow: FlowDecl) -> Iterator[tuple[BlockDecl, NodeDecl | None, Expr]]:
    """Yield every template of a flow with its block and node."""
    for block in flow.blocks():
        for node in (*block.nodes.values(), *block.finals.values()):
            for owner in (node, *node.attachments()):
                yield from ((block, owner, leaf) for leaf in owner.leaves)
    yield from ((flow.root, None, leaf) for leaf in flow.output_leaves)


def text_span(analysis: FlowAnalysis, leaf: Expr, span: tuple[int, int]) -> tuple[int, int] | None:
    """Map a span within an expression to the document, or return None if the key was inherited."""
    value_span = analysis.source.index.values.get(leaf.at)
    if value_span is None:
        return None
    start, end = value_span
    raw = analysis.source.text[start:end]
    if raw[:1] not in ("'", '"'):
        return None
    positions = string_offsets(raw)
    return start + positions[min(span[0], len(positions) - 1)], start + positions[min(span[1], len(positions) - 1)]
