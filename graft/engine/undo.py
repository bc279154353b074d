"""Compensation: an unsuccessful scope undoes its steps before its `finally`.

The scope opens a child scope on its undo block (`graft.plan.undo_blocks`). Each undo runs if its subject succeeded or
is uncertain. A nested scope that succeeded is undone recursively. Race losers are undone when their scope ends, even if
it succeeds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from graft.engine import steps, uncertainty
from graft.engine.graph import is_task
from graft.engine.records import NONE, OUT, UNDO, UNDO_INPUTS, Scope, Step, value_key
from graft.engine.replay_rules import REUSED_RESULT_RULES, REWIND_RULES
from graft.engine.state import State
from graft.plan.calls import is_function
from graft.plan.computed_limits import attached_limits
from graft.statuses import FINALLY_FAILED, NOTHING_TO_UNDO, REUSED


def start(s: State, scope: Scope, *, is_restart: bool = False) -> bool:
    """Start compensating a scope whose steps have finished. Return False if there is nothing to undo."""
    assert not scope.open, f"cannot undo {scope} while it has live steps"
    graph = s.graph_of(scope)
    had_race = scope.kind == "body" and not graph.raced.isdisjoint(graph.undoable)
    if not s.may_be_undone(scope) or (scope.outcome == "succeeded" and not had_race):
        return False
    if not _ordinals_to_undo(s, scope, is_own=True):
        end(s, scope)
        return False
    s.move_scope(scope, "undo")
    if not is_restart:
        scope.deadline = 0  # compensation has no deadline
    step = steps.create(s, scope, UNDO)
    step.started_wall = s.meta.clock
    s.move(step, "join")
    _open(s, step, scope)
    return True


def end(s: State, scope: Scope) -> None:
    """Mark a scope's compensation as complete."""
    s.edit(scope)
    scope.undone = scope.outcome != "succeeded"


def start_step(s: State, step: Step) -> None:
    """Start a ready undo step, or skip it if there is nothing to undo."""
    if step.status != "ready":
        return  # cancelled by something earlier on the agenda
    scope = s.scope_of(step)
    undone = s.scopes[scope.run, scope.of]
    origin = s.steps.get((scope.run, undone.no, s.graph_of(scope).origin(scope.kind, step.ordinal)))
    if origin is None or not _needs_undo(s, undone, origin, is_own=scope.parent_ordinal == UNDO):
        steps.finish(s, step, "skipped", NOTHING_TO_UNDO)
    elif (inner := _inner(s, origin)) is not None:
        _open(s, step, inner)
    else:
        s.edit(step)
        step.limits = attached_limits(origin.limits, "undo")
        step.threads = origin.threads
        step.thread_grace_ms = origin.thread_grace_ms
        if not uncertainty.hold_undo(s, step, origin):
            steps.enqueue(s, step)


def _ordinals_to_undo(s: State, scope: Scope, *, is_own: bool) -> tuple[int, ...]:
    """Return the ordinals of the steps that need compensation. For `is_own`, see `_needs_undo`."""
    ordinals = (
        sorted(s.graph_of(scope).undoable) if scope.node == NONE else range(max(scope.created, scope.retained_bound))
    )
    children = ((i, s.steps.get((scope.run, scope.no, i))) for i in ordinals)
    return tuple(i for i, step in children if step is not None and _needs_undo(s, scope, step, is_own=is_own))


def _needs_undo(s: State, scope: Scope, step: Step, *, is_own: bool) -> bool:
    """Return whether a step needs compensation when its own scope (`is_own`) or an enclosing one ends."""
    if s.node_number(step) not in s.graph_of(scope).undoable or is_reused(s, step) or step.is_undone:
        return False
    is_due = is_own if step.neutral else not is_own or scope.outcome != "succeeded"  # neutral: it lost a race
    if not is_due:
        return False
    if _is_undone_inside(s, step):
        inner = s.scopes.get((step.run, step.child))
        if inner is None or inner.undone:  # an undone scope may have been evicted
            return False
        return s.graph_of(inner).undo is not None  # an added plan may have nothing to undo
    if s.node_of(step).expands or is_function(s.node_of(step)):
        return False  # it has added nothing, and has no undo itself
    return has_effect(step)


def is_reused(s: State, step: Step) -> bool:
    """Return whether the step's result was copied from another run. Only that run may undo its effect."""
    return step.reason == REUSED and s.meta.rules >= REUSED_RESULT_RULES


def is_under_undo(s: State, step: Step) -> bool:
    """Return whether the `undo` of an enclosing sub-flow would revert the step's effect. It cannot be cached then."""
    if s.node_of(step).effect == "pure":
        return False
    parent = s.parent_of(s.scope_of(step))
    while parent is not None and s.node_of(parent).undo is None:
        parent = s.parent_of(s.scope_of(parent))
    return parent is not None


def has_effect(step: Step) -> bool:
    """Return whether a step had, or may have had, its effect. That includes a flow where only `finally` failed."""
    return step.status == "succeeded" or step.may_have_effect or step.reason == FINALLY_FAILED


def _inner(s: State, step: Step) -> Scope | None:
    """Return the child scope to undo step by step, or None if the node has its own undo."""
    return s.scopes.get((step.run, step.child)) if _is_undone_inside(s, step) else None


def _is_undone_inside(s: State, step: Step) -> bool:
    """Return whether a step has a child scope that is undone step by step."""
    if step.child == NONE:
        return False
    node = s.node_of(step)
    return node.layer(s.level_of(step)) is not None or node.expands or not (is_task(node) or node.undo is not None)


def _open(s: State, step: Step, undone: Scope) -> None:
    """Open the scope in which `step` undoes the scope `undone`."""
    block = s.graph_of(undone).undo
    assert block is not None, f"{undone} has nothing to undo"
    s.move(step, "open")
    scope = steps.open_scope(s, step, block, like=undone)
    scope.of = undone.no
    if undone.node != NONE:
        scope.kind, scope.node = "map", s.graph_of(scope).origins.index(undone.node)
        todo = _ordinals_to_undo(s, undone, is_own=step.ordinal == UNDO)
        scope.todo = todo[::-1] if undone.kind == "loop" else todo
        scope.total = scope.created = scope.remaining = scope.tolerate = len(scope.todo)
        scope.slots = 1 if undone.kind == "loop" else undone.slots  # iterations are undone sequentially
    s.agenda.append((steps.FILL, scope))


# Manual retry


def save_inputs(s: State, run: int, snapshot: bytes) -> None:
    """Store the inputs that undos need after the next generation has replaced them."""
    if snapshot:
        s.write("values", value_key(run, 0, NONE, UNDO_INPUTS), snapshot)


def undone_in(s: State, candidates: Iterable[Step]) -> dict[int, set[int]]:
    """Return the ordinals, by scope, that the given steps have undone, and those of them that were undone earlier."""
    undone: dict[int, set[int]] = {}
    for step in candidates:
        scope = s.scope_of(step)
        if step.is_undone:
            undone.setdefault(step.scope, set()).add(step.ordinal)
        elif scope.of != NONE and step.status == "succeeded" and step.child == NONE:
            undone.setdefault(scope.of, set()).add(s.graph_of(scope).origin(scope.kind, step.ordinal))
    return undone


def delete_undo_scopes(s: State, scopes: Sequence[Scope], candidates: Sequence[Step]) -> dict[int, set[int]]:
    """Delete the undo scopes and steps before a rerun, and return the ordinals that they undid, by scope."""
    undone = undone_in(s, candidates)
    for step in candidates:
        if s.scope_of(step).of != NONE or step.ordinal == UNDO:
            if step.out:
                s.write("values", value_key(*steps.key_of(step), OUT), None)
            s.delete(step)
        elif s.meta.rules >= REWIND_RULES and step.ordinal in undone.get(step.scope, ()):
            s.edit(step)
            step.is_undone = True
    for scope in scopes:
        if scope.of != NONE:
            s.children.pop((scope.run, scope.no), None)
            s.drop_scope(scope)
        elif scope.undone:
            s.edit(scope)
            scope.undone = False
    return undone
