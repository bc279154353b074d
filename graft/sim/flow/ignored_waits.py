"""Advice on approvals and timers that hold nothing back, which usually means that a `needs` edge is missing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from graft.plan import Node
from graft.plan.actions import WaitAction
from graft.sim.flow.advice import Advice
from graft.sim.flow.approval_gates import may_write
from graft.sim.flow.invariants import PlannedStep


def ignored_waits(planned: Mapping[str, PlannedStep]) -> Iterator[Advice]:
    """Yield advice for each such wait that runs concurrently with a side effect.

    It is a warning only for an approval that no enclosing scope turns into a gate. A timer may be a minimum duration.
    """
    for name, step in planned.items():
        wait = step.node
        is_approval = isinstance(wait.action, WaitAction) and wait.action.what == "approval"
        if step.is_final or not (is_approval or wait.action.is_timer) or _has_dependents(planned, name):
            continue
        scopes = [name[:end] for end, character in enumerate(name) if character == "/"]
        is_gate = any(_has_dependents(planned, scope) for scope in scopes)
        if concurrent := _concurrent_writers(planned, name):
            message = f"`{concurrent[-1]}` runs without waiting for `{name}`, which no step depends on"
            fix = f'add "{wait.name}" to the `needs` of the steps that it should hold back (in Python, use `.after`)'
            yield Advice(
                "ignored_wait", concurrent[-1], message, fix, key="needs", is_warning=is_approval and not is_gate
            )


def _siblings(planned: Mapping[str, PlannedStep], name: str) -> dict[str, Node]:
    """Return the regular nodes in the block of a step, by node name."""
    prefix = name.removesuffix(planned[name].node.name)
    return {
        step.node.name: step.node
        for path, step in planned.items()
        if path == prefix + step.node.name and not step.is_final and not path.endswith(".undo")
    }


def _has_dependents(planned: Mapping[str, PlannedStep], name: str) -> bool:
    source = planned[name].node
    return bool(source.catch) or any(
        source.name in node.needs + node.after for node in _siblings(planned, name).values()
    )


def _concurrent_writers(planned: Mapping[str, PlannedStep], name: str) -> list[str]:
    """Return the siblings that do not precede a wait, and have an effect that its failure would not undo.

    Error handlers and conditional steps are left out, because they may be alternatives to the wait.
    """
    wait, nodes = planned[name].node, _siblings(planned, name)
    earlier = [wait.name]
    for current in earlier:
        sources = {*nodes[current].needs, *nodes[current].after}
        sources |= {node.name for node in nodes.values() if any(catch.to == current for catch in node.catch)}
        earlier += (sources & nodes.keys()).difference(earlier)
    excluded = {*earlier, *(catch.to for node in nodes.values() for catch in node.catch)}
    prefix = name.removesuffix(wait.name)
    return [
        prefix + node.name
        for node in nodes.values()
        if node.name not in excluded and node.when is None and node.undo is None and may_write(node)
    ]
