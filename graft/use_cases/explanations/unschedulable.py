"""Detection of steps that no member can run, for lack of labels, machine resources or a second member."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from attrs import evolve

from graft.plan.quantities import render_amounts
from graft.reasons import parse_reason

if TYPE_CHECKING:
    from graft.api.membership import MemberCapacity
    from graft.api.runs import StepView
    from graft.plan import Node, Plan

ANY = "*"


def is_unplaceable(step: StepView) -> bool:
    return step.status == "waiting" and parse_reason(step.reason).kind == "unplaceable"


def unschedulable_nodes(plan: Plan, members: Sequence[MemberCapacity]) -> dict[str, str]:
    """Map each unschedulable node to a description of its requirements."""
    requirements = {}
    for block in plan.blocks:
        for node in (*block.nodes, *block.finals):
            if node.executor:  # the engine provides the resources
                node = evolve(node, resources=())
            if not any(_can_run(member, node) for member in members):
                required = (label_text(node.runs_on), render_amounts(node.resources))
                requirements[node.name] = " and ".join(filter(None, required))
            elif len(members) == 1 and any(rule.is_required and rule.kind == "apart_from" for rule in node.affinity):
                requirements[node.name] = "a peer, which `apart_from` requires unless it is in `prefer`"
    return {name: required for name, required in requirements.items() if required}


def _can_run(member: MemberCapacity, node: Node) -> bool:
    labels, machine = member.labels, member.resources
    return all(name in labels and value in (ANY, labels[name]) for name, value in node.runs_on) and all(
        amount <= machine.get(name, 0) for name, amount in node.resources
    )


def label_text(required: tuple[tuple[str, str], ...]) -> str:
    return " and ".join(name if value == ANY else f"{name}={value}" for name, value in required)
