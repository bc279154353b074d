"""Checks of `affinity`, and its translation to rules."""

from __future__ import annotations

from typing import Any

from graft.plan.actions import TASK_KINDS
from graft.plan.placement import LOCAL_EXECUTORS
from graft.plan.records import AffinityRule
from graft_dsl.checks.dependencies import resolve_node
from graft_dsl.declarations import BROKEN, BlockDecl, FlowDecl, NodeDecl
from graft_dsl.grammar.affinity import written_rules
from graft_dsl.suggest import quoted

Problem = tuple[str, str | None]  # message and suggestion
_PREFER = "move the rule into `prefer`"


def build_affinity(options: dict[str, Any]) -> tuple[AffinityRule, ...]:
    return tuple(dict.fromkeys(rule for _, rule in written_rules(options)))


def check_affinity(flow: FlowDecl, block: BlockDecl, node: NodeDecl) -> None:
    options, at = node.keys["affinity"], (*node.at, "affinity")
    rules = build_affinity(options)
    for path, rule in written_rules(options):
        if problem := _rule_problem(flow, block, node, rule, rules):
            flow.report.error("GR221", problem[0], (*at, *path), suggestion=problem[1])
    if "group" in options and not any(rule.kind == "spread" for rule in rules):
        hint = 'add `spread = "members"` or `spread = "zones"`'
        flow.report.error("GR221", "`group` has no effect without `spread`", (*at, "group"), suggestion=hint)


def _rule_problem(
    flow: FlowDecl, block: BlockDecl, node: NodeDecl, rule: AffinityRule, rules: tuple[AffinityRule, ...]
) -> Problem | None:
    if rule.is_required and any(map(_is_external, (node, *node.attached.values()))):
        return f"{quoted(node.name)} uses an external executor, which places its own jobs", _PREFER
    if rule.kind == "spread":
        return _group_problem(block, node, rule)
    name = quoted(rule.target)
    anchor, waiting = resolve_node(block, node, rule.target)
    if anchor is None:
        guess = flow.report.closest(rule.target, block.nodes.keys() - {node.name})
        return f"there is no node {name} in this scope or an enclosing one", guess and f"did you mean `{guess}`?"
    if anchor is node:
        return f"{name} cannot be placed relative to itself", "use `spread` to separate the items of a map"
    if rule.kind == "apart_from" and any(other[:2] == ("same_as", rule.target) for other in rules):
        return f"{name} is in both `same_as` and `apart_from`", "remove one of them"
    return _anchor_problem(anchor, rule) or _order_problem(anchor, waiting)


def _group_problem(block: BlockDecl, node: NodeDecl, rule: AffinityRule) -> Problem | None:
    """Detect a group with only one node, which is most likely misspelled."""
    if not rule.group or node.is_mapped or node.is_on_demand or "repeat" in node.written:
        return None
    siblings = (other for nodes in (block.nodes, block.finals) for other in nodes.values() if other is not node)
    for sibling in siblings:
        for _, other in written_rules(sibling.keys.get("affinity")):
            if (other.group, other.target) == (rule.group, rule.target):
                return None
    text = f"no other node of this scope spreads the group {quoted(rule.group)} over {rule.target}"
    return text, "use the same `group` and `spread` on each of its nodes"


def _anchor_problem(anchor: NodeDecl, rule: AffinityRule) -> Problem | None:
    name = quoted(anchor.name)
    if anchor.kind not in (*TASK_KINDS, BROKEN):
        return f"{name} does not run on a member", "name a command, a function or a request"
    if anchor.is_mapped or "repeat" in anchor.written:
        return f"{name} may run on several members", "put both nodes in a group, and map or repeat the group"
    if rule.is_required and _is_external(anchor):
        return f"{name} runs on an external executor, not on a member", _PREFER
    if rule.is_required and "cache" in anchor.keys:
        return f"{name} is cached, so its result may come from any member", f"remove its `cache`, or {_PREFER}"
    return None


def _order_problem(anchor: NodeDecl, waiting: NodeDecl) -> Problem | None:
    is_raced = anchor.name in waiting.needs and len(waiting.needs) > 1
    if (
        (anchor.final and not waiting.final)
        or (is_raced and waiting.keys.get("join") in ("any_succeeded", "any_failed"))
        or (anchor in waiting.caught and len(waiting.caught) > 1)
    ):
        text = f"{quoted(waiting.name)} can start before {quoted(anchor.name)} has finished"
        return text, "name a node that always finishes first"
    return None


def _is_external(node: NodeDecl) -> bool:
    return node.keys.get("executor", "thread") not in LOCAL_EXECUTORS
