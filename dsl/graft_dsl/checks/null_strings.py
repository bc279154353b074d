"""GR126: a value that may be null goes into a string, which would fail its step at run time.

Messages and cleanup may contain the text `null`. That includes all of a sub-flow that only `finally` calls, which is
checked before its callers. So the expression checker only notes the places, and they are reported at the end.
"""

from __future__ import annotations

from typing import Final

from graft_dsl.declarations import BlockDecl, FlowDecl, NodeDecl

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


def report_null_strings(root: FlowDecl) -> None:
    """Report the places that were noted in a flow, and in the sub-flows that it calls outside `finally`."""
    flows = [root]
    for flow in flows:
        for at, problem in flow.null_strings:
            span = (problem.start, problem.end)
            flow.report.error(problem.code, problem.message, at, span=span, suggestion=problem.suggestion)
        for block in flow.blocks():
            for node in block.nodes.values():
                if node.flow is not None and node.flow not in flows and not is_in_finally(block, node):
                    flows.append(node.flow)
