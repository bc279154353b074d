"""GR126: a value that may be null goes into a string, which would fail its step at run time.

Messages, cleanup and the outputs of a run may contain the text `null`. So may all of a sub-flow that only `finally`
calls, which is checked before its callers. So the expression checker only notes the places, to be reported at the end.

The run-time check backs this one, so it refuses only where null can plainly arrive. Any condition on the way that
mentions the value silences it, whatever that condition proves.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from graft.expressions.result_reads import variable_uses
from graft.expressions.trees import Tree, free_vars, walk
from graft_dsl.checks.dependencies import item_names
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl

ALLOWS_NULL: Final = frozenset({"stdin", "notify", "ask", "fail"})
"""The keys that become the fields in `Action.allows_null`."""


def allows_null(block: BlockDecl | None, node: NodeDecl | None, key: str) -> bool:
    """Return whether the strings under `key` of a node may contain null."""
    if node is None:
        return False
    is_undo = node.of is not None and (node.name == "undo" or node.of is not node.step)
    return is_undo or is_in_finally(block, node.step) or key.partition(".")[0] in ALLOWS_NULL


def is_in_finally(block: BlockDecl | None, node: NodeDecl) -> bool:
    if node.final:
        return True
    while block is not None and block.owner is not None:
        if block.owner.final:
            return True
        block = block.parent
    return False


def is_guarded(value: Tree, expr: Expr, block: BlockDecl | None, node: NodeDecl | None) -> bool:
    """Return whether a condition or a filter may keep null out of `value`, which is a part of `expr`."""
    if block is None:
        return False
    earlier = _nodes_before(block, node)
    conditions = [other.keys["when"].tree for other in earlier if "when" in other.keys]
    conditions += (tree[1] for tree in walk(expr.tree) if tree[0] == "if")
    tested = [path for condition in conditions for path in _paths(condition)]
    if any(path[: len(test)] == test[: len(path)] for path in _paths(value) for test in tested):
        return True

    sources = [expr] if any(tree[0] == "local" for tree in walk(value)) else []
    items = {} if node is None else item_names(block, node, expr.key)
    for name in items.keys() & free_vars(value):
        if "for_each" in items[name].keys:
            sources.append(items[name].keys["for_each"])
            sources += (other.keys["value"] for other in earlier if "value" in other.keys)
    return any(_has_filter(source.tree) for source in sources)


def _nodes_before(block: BlockDecl, node: NodeDecl | None) -> list[NodeDecl]:
    """Return a node, the groups around it, and all that those depend on. Outputs (None) follow the whole block."""
    stack = list(block.nodes.values()) if node is None else [node.step]
    nodes: dict[NodeDecl, None] = {}
    outer: BlockDecl | None = block
    while outer is not None and outer.owner is not None:
        stack.append(outer.owner)
        outer = outer.parent
    while stack:
        current = stack.pop()
        if current not in nodes:
            nodes[current] = None
            stack += current.needed
    return list(nodes)


def _paths(tree: Tree) -> Iterator[tuple[Any, ...]]:
    """Yield each variable that an expression reads, followed by the keys that it selects."""
    for name in free_vars(tree):
        for keys, _ in variable_uses(tree, name, False):
            yield (name, *keys)


def _has_filter(tree: Tree) -> bool:
    comprehensions = (part for part in walk(tree) if part[0] in ("listcomp", "dictcomp"))
    return any(conditions for part in comprehensions for _, _, conditions in part[-1])


def report_null_strings(root: FlowDecl) -> None:
    """Report the places that were noted in a flow, and in the sub-flows that it calls unguarded, outside `finally`."""
    flows = [root]
    for flow in flows:
        for expr, problem in flow.null_strings:
            if flow is root and expr in flow.output_leaves:
                continue
            span = (problem.start, problem.end)
            flow.report.error(problem.code, problem.message, expr.at, span=span, suggestion=problem.suggestion)
        for block in flow.blocks():
            for node in block.nodes.values():
                if node.flow is None or node.flow in flows or is_in_finally(block, node):
                    continue
                arguments = (leaf for leaf in node.leaves if leaf.key.startswith("with"))
                if not any(is_guarded(argument.tree, argument, block, node) for argument in arguments):
                    flows.append(node.flow)
