"""Scope errors at every depth: the leaves that a catch must match, and failure counts."""

from __future__ import annotations

from typing import Any, Literal

import pytest
from hypothesis import strategies as st

from graft.engine.records import Step
from graft.engine.scopes import FINALLY_MS
from graft.plan import Block, Catch, ErrorRecord, ForEach, Node, Plan
from graft.plan.actions import GroupAction
from tests.support.engines import EngineHarness, flow, group, load, task
from tests.support.matrices import sampled

DECLINED, BROKEN = ErrorRecord("http.402", "no money"), ErrorRecord("exit.1", "no")


def caught(*types: str) -> dict[str, Any]:
    return {"catch": (Catch(types, "handler"),)}


def start_run(plan: Plan, rules: int = 3) -> EngineHarness:
    driven = EngineHarness()
    driven.register(rules=rules)
    driven.start(plan)
    return driven


def stored_steps(driven: EngineHarness, scope: int) -> list[Step]:
    """Return the stored steps of a scope."""
    driven.drain()
    state = load(driven.stored, len(driven.log), final=True).state
    return [step for step in state.steps_of_run(1) if step.scope == scope]


def test_catch_must_match_every_error_of_a_large_map() -> None:
    """Regression: only the first 16 errors were checked, so an unmatched failure was caught."""
    for last, status in ((BROKEN, "failed"), (DECLINED, "running")):
        driven = start_run(
            flow(task("m", for_each=ForEach(("list",), tolerate=19), **caught("http.402")), task("handler"))
        )
        driven.items(driven.decides[0], 20)
        for key in sorted(driven.attempts):
            driven.settle(key, "failed", error=last if key[2] == 19 else DECLINED)
        assert driven.engine.state.runs[1].status == status


def test_caught_failure_is_excluded_from_group_error() -> None:
    inner = group("g", task("a", catch=(Catch(("http.402",), "b"),)), task("b"), task("c", needs=("b",)))
    driven = start_run(flow(Node("g", GroupAction(1), **caught("exit.1")), task("handler"), blocks=(inner,)))
    driven.settle((1, 1, 0), "failed", error=DECLINED)
    driven.settle((1, 1, 1))
    driven.settle((1, 1, 2), "failed", error=BROKEN)
    assert driven.statuses() == {"g": "failed", "handler": "running"}
    assert stored_steps(driven, 0)[0].error == BROKEN


def test_continued_failure_is_excluded_from_run_error() -> None:
    """Regression: it was included if the scope was already failing."""
    driven = start_run(flow(task("a", on_failure="continue"), task("b")))
    driven.settle((1, 0, 1), "failed", error=BROKEN)
    driven.settle((1, 0, 0), "failed", error=DECLINED)
    run = driven.engine.state.runs[1]
    assert (run.status, run.error) == ("failed", BROKEN)


def test_caught_failure_is_excluded_from_finally_error() -> None:
    inner = group("g", task("a", catch=(Catch(("http.402",), "b"),)), task("b"), finals=(task("end"),))
    driven = start_run(flow(Node("g", GroupAction(1), **caught("exit.1")), task("handler"), blocks=(inner,)))
    driven.settle((1, 1, 0), "failed", error=DECLINED)
    driven.settle((1, 1, 1))
    driven.settle((1, 1, 2), "failed", error=BROKEN)
    assert driven.statuses() == {"g": "failed", "handler": "running"}


def test_failure_whose_handler_ends_the_scope_becomes_its_error() -> None:
    handlers = (task("b"), task("d", ends="failed"))
    inner = group("g", task("a", catch=(Catch(("*",), "b"),)), task("c", catch=(Catch(("*",), "d"),)), *handlers)
    driven = start_run(flow(Node("g", GroupAction(1), **caught("exit.1")), task("handler"), blocks=(inner,)))
    driven.settle((1, 1, 0), "failed", error=DECLINED)
    driven.settle((1, 1, 1), "failed", error=BROKEN)
    driven.settle((1, 1, 2))
    driven.settle((1, 1, 3))
    assert driven.statuses() == {"g": "failed", "handler": "running"}


def test_map_timeout_excludes_tolerated_failures() -> None:
    for_each = ForEach(("list",), tolerate=2)
    plan = flow(task("m", for_each=for_each, total_timeout_ms=100, **caught("timeout")), task("handler"))
    for late in (False, True):
        driven = start_run(plan)
        driven.items(driven.decides[0], 3)
        driven.settle((1, 1, 0), "failed", error=BROKEN)
        driven.timers(100)
        driven.settle((1, 1, 1), "cancelled")
        driven.settle((1, 1, 2), "failed" if late else "cancelled", error=BROKEN if late else None)
        (m, *_) = stored_steps(driven, 0)
        assert m.error is not None
        assert [leaf.type for leaf in m.error.leaves()] == ["timeout", "exit.1"][: 1 + late]
        assert m.contained == (not late)


def test_cancelled_group_does_not_propagate_caught_failure() -> None:
    """Regression: it counted as a failure of the enclosing scope."""
    inner = group("g", task("a", catch=(Catch(("http.402",), "b"),)), task("b"))
    driven = start_run(flow(Node("g", GroupAction(1)), task("other"), blocks=(inner,)))
    driven.settle((1, 1, 0), "failed", error=DECLINED)
    driven.settle((1, 0, 1), "failed", error=BROKEN)
    driven.settle((1, 1, 1), "cancelled")
    assert driven.engine.state.runs[1].error == BROKEN


def test_old_rules_include_caught_failures() -> None:
    inner = group("g", task("a", catch=(Catch(("http.402",), "b"),)), task("b"), task("c", needs=("b",)))
    driven = start_run(flow(Node("g", GroupAction(1), **caught("exit.1")), task("handler"), blocks=(inner,)), rules=2)
    driven.settle((1, 1, 0), "failed", error=DECLINED)
    driven.settle((1, 1, 1))
    driven.settle((1, 1, 2), "failed", error=BROKEN)
    assert driven.ended == {"r": "failed"}


# Model test: a map of groups, each containing a mapped task


@pytest.mark.slow
@sampled(
    150,
    items=st.lists(st.lists(st.sampled_from([None, DECLINED, BROKEN]), max_size=20), min_size=1, max_size=5),
    tolerate=st.tuples(st.integers(0, 3), st.integers(0, 18)),
    patterns=st.sampled_from([("exit.1",), ("http.402",), ("exit.1", "http"), ("*",)]),
    data=st.data(),
)
def test_nested_map_failures_match_model(
    items: list[list[ErrorRecord | None]], tolerate: tuple[int, int], patterns: tuple[str, ...], data: st.DataObject
) -> None:
    """In any order, the map fails beyond its tolerance, counts its failures, and is caught only if all match.

    `items` holds the outcome of each attempt.
    """
    inner = Block("group", "g", (task("work", for_each=ForEach(("list",), tolerate=tolerate[1])),))
    node = Node("g", GroupAction(1), for_each=ForEach(("list",), tolerate=tolerate[0]), **caught(*patterns))
    driven = start_run(flow(node, task("handler"), blocks=(inner,)))
    driven.items(driven.decides[0], len(items))
    positions: dict[int, int] = {}  # scope of an inner map -> number of its group
    for effect in list(driven.decides):
        scope = driven.engine.state.scopes[effect.key[:2]]
        driven.items(effect, len(items[scope.parent_ordinal]))
        positions[driven.engine.state.steps[effect.key].child] = scope.parent_ordinal
    while mine := sorted(key for key in driven.attempts if key[1] in positions):
        key = data.draw(st.sampled_from(mine))
        error = items[positions[key[1]]][key[2]]
        driven.settle(key, "failed" if error else "succeeded", error=error)
    failed = [sum(element is not None for element in item) > tolerate[1] for item in items]
    outer = stored_steps(driven, 0)[0]
    assert outer.status == ("failed" if sum(failed) > tolerate[0] else "succeeded")
    if outer.error is None:
        return
    errors = [step.error for step in stored_steps(driven, outer.child) if step.error is not None]
    assert outer.error.title == f"{len(errors)} of {len(items)} items failed"
    types = {leaf.type for error in errors for leaf in error.leaves()}
    assert {leaf.type for leaf in outer.error.leaves()} == types
    known = {"exit.1": {"exit.1"}, "http.402": {"http.402"}, "http": {"http.402"}, "*": types}
    assert outer.contained == (types <= set().union(*(known[pattern] for pattern in patterns)))


@pytest.mark.parametrize("tolerate", [0, 1])
def test_failure_count_includes_late_failures(tolerate: int) -> None:
    """Regression: counting stopped once the map started failing."""
    driven = start_run(flow(task("m", for_each=ForEach(("list",), tolerate=tolerate))))
    driven.items(driven.decides[0], 4)
    for ordinal in range(3):
        driven.settle((1, 1, ordinal), "failed", error=BROKEN)
    driven.settle((1, 1, 3), "cancelled")
    assert driven.engine.state.runs[1].error == ErrorRecord("group", "3 of 4 items failed", cause=(BROKEN,) * 3)


def test_failed_apply_restores_scope_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*args: object) -> None:
        raise ValueError

    driven = start_run(flow(task("m", for_each=ForEach(("list",), tolerate=1))))
    driven.items(driven.decides[0], 2)
    driven.settle((1, 1, 0), "failed", error=BROKEN)
    driven.engine.strict = False
    monkeypatch.setattr("graft.engine.scopes.fail", broken)
    assert driven.cancel(1, 0, 0).refused == "internal"
    assert driven.engine.state.scopes[1, 1].errors == (BROKEN,)


def test_failure_in_finally_can_be_contained(driven: EngineHarness) -> None:
    tidy = task("tidy", catch=(Catch(("*",), "tell"),))
    driven.start(flow(task("a"), finals=(tidy, task("tell", after=("tidy",)), task("count", on_failure="continue"))))
    driven.settle(driven.key("a"))
    driven.settle(driven.key("count"), "failed")
    driven.settle(driven.key("tidy"), "failed")
    driven.settle(driven.key("tell"))
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize(("on", "ends"), [("exit.1", None), ("*", "failed")])
def test_uncontained_failure_in_finally_fails_the_run(
    driven: EngineHarness, on: str, ends: Literal["failed"] | None
) -> None:
    tidy = task("tidy", catch=(Catch((on,), "tell"),))
    driven.start(flow(task("a"), finals=(tidy, task("tell", after=("tidy",), ends=ends))))
    driven.settle(driven.key("a"))
    driven.settle(driven.key("tidy"), "failed", error=ErrorRecord("exit.2", "it failed"))
    if ends:
        driven.settle(driven.key("tell"))
    assert driven.ended == {"r": "failed"}
    assert driven.engine.state.runs[1].error == ErrorRecord("exit.2", "it failed")


def test_successor_of_timed_out_finally_step_also_has_a_deadline(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), finals=(task("hangs"), task("after", needs=("hangs",), join="all_done"))))
    driven.settle(driven.key("a"))
    for name in ("hangs", "after"):
        driven.timers(FINALLY_MS)
        driven.settle(driven.key(name), "cancelled")
    assert driven.ended == {"r": "failed"}
