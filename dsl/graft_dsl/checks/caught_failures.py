"""GR218: a node that follows a `catch` target would also run when nothing has failed.

The handler is then skipped, and the default join ignores that if another dependency has succeeded. That is what a merge
of the two paths needs, so a node with a dependency on the success path is valid. Only explicit `needs` on the handler's
path count: a node that merely reads a result there already has to state what to do without it, with `default()`.
"""

from __future__ import annotations

from graft.plan.joins import DEFAULT_JOIN
from graft_dsl.checks.joins import Outcome, may_start
from graft_dsl.declarations import BlockDecl, Expr, FlowDecl, NodeDecl
from graft_dsl.suggest import quoted


def report_caught_failures(flow: FlowDecl, block: BlockDecl) -> None:
    """Report the nodes of a sorted block. Sets of nodes with a `catch` are bit masks, since a flow may be large."""
    dormant: dict[str, int] = {}  # the nodes that are skipped if nothing fails, and the failures that they follow
    follows: dict[str, int] = {}  # the other nodes, and the nodes with a `catch` on whose success path they are
    for node in block.order:
        failures = successes = 0
        for source in (*node.needs, *(catcher.name for catcher in node.caught)):
            failures |= dormant.get(source, 0)
        for source in node.needs:
            successes |= follows.get(source, 0)
        for catcher in node.caught:
            failures |= 1 << catcher.index
        if node.caught or not _starts_if_nothing_fails(node, dormant):
            dormant[node.name] = failures
            continue

        skipped = [name for name in node.keys.get("needs", ()) if dormant.get(name)]
        is_merge = failures & successes
        if skipped and not is_merge and "join" not in node.keys and not _tests_path(node, failures, dormant, follows):
            _report(flow, node, skipped[0], block.order[dormant[skipped[0]].bit_length() - 1])
        for source in node.after:
            successes |= follows.get(source, 0)
        follows[node.name] = successes | ("catch" in node.keys) << node.index


def _starts_if_nothing_fails(node: NodeDecl, dormant: dict[str, int]) -> bool:
    outcomes = [frozenset[Outcome]({"skipped" if name in dormant else "ok"}) for name in node.needs]
    return may_start(node.keys.get("join", DEFAULT_JOIN), outcomes)


def _tests_path(node: NodeDecl, failures: int, dormant: dict[str, int], follows: dict[str, int]) -> bool:
    """Return whether the node's `when` reads a node on either path of those failures."""
    when = node.keys.get("when")
    refs = when.parsed.refs if isinstance(when, Expr) and when.parsed else ()
    names = (ref.partition(".")[0] for ref in refs)
    return any(failures & (dormant.get(name, 0) | follows.get(name, 0)) for name in names)


def _report(flow: FlowDecl, node: NodeDecl, skipped: str, catcher: NodeDecl) -> None:
    flow.report.error(
        "GR218",
        f"{quoted(node.name)} would also run when {quoted(catcher.name)} succeeds: its dependency {quoted(skipped)} is "
        "then skipped, which does not block it",
        (*node.at, "needs"),
        suggestion='set `join = "all_succeeded"` to run it only after the failure, '
        'or `join = "none_failed"` to run it either way',
        notes=[("the catch is here", (*catcher.at, "catch"), "key", None)],
    )
