"""The names and types available to an expression at a given key path."""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from typing import Any

from attrs import frozen

from graft.expressions.trees import NODE_FIELDS, node_text
from graft.plan.types import head, required
from graft_dsl.checks.dependencies import index_source, item_names, resolve_node
from graft_dsl.checks.expression_types import ExpressionTyper, VisibleNodes
from graft_dsl.checks.secrets import may_be_secret
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.diagnostics import DiagnosticReport
from graft_dsl.editor.key_tables import shape_at
from graft_dsl.expressions import parse_expression
from graft_dsl.grammar.shapes import Fields
from graft_dsl.grammar.triggers import event_type
from graft_dsl.reader.schedules import SCHEDULE_TYPE
from graft_dsl.toml.locations import Path

FIELD_DOCS = {
    "out": "the node's result",
    "error": "the error, or null",
    "errors": "the error of each item, or null",
    "status": "the final status",
    "attempts": "the number of attempts",
    "key": "the idempotency key, visible only to the step itself",
}


@frozen
class EditorScope:
    """The scope of an expression.

    `node` is None in `[outputs]` and in unparsable nodes. `only`, if set, replaces the flow's variables.
    """

    flow: FlowDecl
    block: BlockDecl
    node: NodeDecl | None
    key: str
    only: dict[str, Any] | None = None

    def type_of(self, text: str) -> Any:
        """Return the type of an expression, or "any" if it is unknown."""
        names = item_names(self.block, self.node, self.key) if self.node else self.only or ()
        parsed = parse_expression(text, names)
        if parsed.problems:
            return "any"
        quiet = copy(self.flow)  # discard diagnostics
        quiet.report = DiagnosticReport(self.flow.source)
        return ExpressionTyper(quiet, self.only).type_of(self.block, self.node, Expr(parsed.tree, (), self.key, parsed))

    def fields_of(self, text: str) -> Iterator[tuple[str, Any]]:
        """Yield the names and types of the fields of the expression `text`."""
        source = self.find_node(text)
        if source is not None:
            for name in NODE_FIELDS:
                if name != ("error" if source.is_mapped else "errors") and (name != "key" or source is self.node):
                    yield name, self.type_of(f"{text}.{name}")
        elif text == "secrets":
            yield from ((name, "string") for name in self.flow.secrets)
        else:
            type_ = required(self.type_of(text))
            yield from type_[1] if head(type_) == "record" and not isinstance(type_, str) else ()

    def find_node(self, text: str) -> NodeDecl | None:
        """Return the node that `text` refers to, if any."""
        for name in VisibleNodes(self.block):
            if node_text(name) == text.replace('"', "'"):
                return self.block.find(name) if self.node is None else resolve_node(self.block, self.node, name)[0]
        return None

    def nodes(self) -> Iterator[NodeDecl]:
        """Yield the visible nodes, innermost first."""
        block: BlockDecl | None = self.block
        while block is not None:
            yield from (node for node in (*block.nodes.values(), *block.finals.values()) if node is not self.node)
            block = block.parent

    def variables(self) -> Iterator[str]:
        """Yield the visible names other than nodes."""
        if self.only is not None:
            yield from self.only
            return
        yield from ("params", "run")
        if self.flow.state:
            yield "state"
        if self.flow.secrets and may_be_secret(self.key, self.node):
            yield "secrets"
        if self.node is not None:
            yield from item_names(self.block, self.node, self.key)
            if index_source(self.block, self.node, self.key) is not None:
                yield "index"


def scope_at(flow: FlowDecl, path: Path) -> EditorScope:
    """Return the scope of the value at `path`."""
    if path[:1] == ("schedules",):
        return EditorScope(flow, flow.outside, None, "schedules", {"schedule": SCHEDULE_TYPE})
    if path[:1] == ("triggers",):
        table = next((trigger.written for trigger in flow.triggers if trigger.at == path[:2]), {})
        return EditorScope(flow, flow.outside, None, "triggers", {"trigger": event_type(table)})
    block, node, rest = flow.root, None, path
    while len(rest) > 1 and rest[0] in ("nodes", "finally"):
        node = (block.nodes if rest[0] == "nodes" else block.finals).get(str(rest[1]))
        rest = rest[2:]
        if node is None or node.block is None:
            break
        if rest[:1] == ("nodes",):
            block = node.block
    if rest[:1] == ("on",) and len(rest) > 1:
        block, node, rest = flow.outside, flow.hooks.get(str(rest[1])), rest[2:]
    if node is not None and rest and rest[0] in node.attached:
        node, rest = node.attached[str(rest[0])], rest[1:]
    deep = len(rest) > 1 and isinstance(shape_at(path[: len(path) - len(rest) + 1]), Fields)
    return EditorScope(flow, block, node, ".".join(map(str, rest[: 2 if deep else 1])))
