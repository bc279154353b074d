"""Compensation: an unsuccessful scope undoes its steps in reverse order."""

from __future__ import annotations

from typing import Any

import pytest

from graft.engine.records import NONE, UNDO
from graft.plan import Block, Catch, ErrorRecord, ForEach, Node, Repeat, Retry
from graft.plan.actions import FlowAction, GroupAction, PythonAction
from tests.support.engines import EngineHarness, flow, group, task


def back(**options: Any) -> Node:
    return Node("undo", PythonAction("shop:undo"), **options)


def undone(name: str, **options: Any) -> Node:
    """Return a task with an undo."""
    return task(name, undo=back(), **options)


def names(driven: EngineHarness) -> list[str]:
    """Return the node names of running attempts, with indexes for map items."""
    state = driven.engine.state
    running = []
    for key in sorted(driven.attempts):
        scope = state.scopes[key[:2]]
        name = state.node_of(state.steps[key]).name
        running.append(f"{name}[{key[2]}]" if scope.kind == "map" else name)
    return running


def out(driven: EngineHarness, name: str) -> tuple[int, int, int]:
    """Return the key of the named attempt."""
    return sorted(driven.attempts)[names(driven).index(name)]


def finish(driven: EngineHarness, *order: str) -> None:
    """Settle the named attempts in order."""
    for name in order:
        driven.settle(out(driven, name))


def test_steps_are_undone_in_reverse_order(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), undone("b", needs=("a",)), undone("c", needs=("b",)), task("d", needs=("c",))))
    finish(driven, "a", "b", "c")
    driven.settle(out(driven, "d"), "failed")
    for name in ("c.undo", "b.undo", "a.undo"):
        assert names(driven) == [name]
        finish(driven, name)
    assert driven.ended == {"r": "failed"}


def test_independent_steps_are_undone_concurrently(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), undone("b", needs=("a",)), undone("c", needs=("a",)), task("d", needs=("b", "c"))))
    finish(driven, "a", "b", "c")
    driven.settle(out(driven, "d"), "failed")
    assert names(driven) == ["c.undo", "b.undo"]
    finish(driven, "b.undo")
    assert names(driven) == ["c.undo"]
    finish(driven, "c.undo", "a.undo")
    assert driven.ended == {"r": "failed"}


def test_undo_order_is_transitive_through_nodes_without_undo(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), task("b", needs=("a",)), undone("c", needs=("b",)), task("d", needs=("c",))))
    finish(driven, "a", "b", "c")
    driven.settle(out(driven, "d"), "failed")
    finish(driven, "c.undo", "a.undo")
    assert driven.ended == {"r": "failed"}


def test_a_run_that_succeeds_undoes_nothing(driven: EngineHarness) -> None:
    driven.start(flow(undone("a")))
    finish(driven, "a")
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize(("status", "error"), [("failed", "exit.1"), ("failed", "expression"), ("skipped", "exit.99")])
def test_step_with_no_effect_is_not_undone(driven: EngineHarness, status: str, error: str) -> None:
    driven.start(flow(undone("a", on_failure="continue"), task("b")))
    driven.settle(out(driven, "a"), status, error=ErrorRecord(error, "no"))
    driven.settle(out(driven, "b"), "failed")
    assert driven.attempts == {}
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize(
    ("status", "error"),
    [("timed_out", "timeout"), ("failed", "signal.SIGKILL"), ("failed", "exit.137"), ("failed", "http.connect.lost")],
)
def test_uncertain_step_is_undone(driven: EngineHarness, status: str, error: str) -> None:
    driven.start(flow(undone("a")))
    driven.settle(out(driven, "a"), status, error=ErrorRecord(error, "no"))
    finish(driven, "a.undo")
    assert driven.ended == {"r": "failed"}


def test_step_is_undone_if_any_attempt_was_uncertain(driven: EngineHarness) -> None:
    driven.start(flow(undone("a", retry=Retry(attempts=2))))
    driven.settle(out(driven, "a"), "timed_out")
    driven.timers(60_000)
    driven.settle(out(driven, "a"), "failed")
    finish(driven, "a.undo")
    assert driven.ended == {"r": "failed"}


def test_cancel_undoes_completed_and_interrupted_steps(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), undone("b", needs=("a",)), undone("c", needs=("b",))))
    finish(driven, "a")
    driven.cancel()
    driven.settle(out(driven, "b"), "cancelled")
    finish(driven, "b.undo", "a.undo")
    assert driven.ended == {"r": "cancelled"}


def test_undoing_cannot_be_cancelled(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), task("b", needs=("a",)), timeout_ms=1000))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "failed")
    driven.cancel()
    driven.timers(2000)
    finish(driven, "a.undo")
    assert driven.ended == {"r": "failed"}


def test_undo_comes_before_finally(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), task("b", needs=("a",)), finals=(task("end"),)))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "failed")
    finish(driven, "a.undo", "end")
    assert driven.ended == {"r": "failed"}


def test_successful_group_is_undone_by_enclosing_scope(driven: EngineHarness) -> None:
    inner = group("g", undone("x"), undone("y", needs=("x",)))
    driven.start(flow(Node("g", GroupAction(1)), undone("b", needs=("g",)), task("c", needs=("b",)), blocks=(inner,)))
    finish(driven, "x", "y", "b")
    driven.drain()
    driven.settle(out(driven, "c"), "failed")
    finish(driven, "b.undo", "y.undo", "x.undo")
    assert driven.ended == {"r": "failed"}


def test_group_is_not_undone_twice(driven: EngineHarness) -> None:
    inner = group("g", undone("x"), task("y", needs=("x",)))
    node = Node("g", GroupAction(1), on_failure="continue")
    driven.start(flow(undone("a"), node, task("c", needs=("a",)), blocks=(inner,)))
    finish(driven, "a", "x")
    driven.settle(out(driven, "y"), "failed")
    finish(driven, "x.undo")
    driven.settle(out(driven, "c"), "failed")
    finish(driven, "a.undo")
    assert driven.ended == {"r": "failed"}


def test_sub_flow_undo_replaces_inner_undos(driven: EngineHarness) -> None:
    inner = Block("flow", "sub", (undone("x"),))
    driven.start(flow(Node("s", FlowAction(1), undo=back()), task("c", needs=("s",)), blocks=(inner,)))
    driven.decide(driven.decides[0], "params", data=b"{}")
    finish(driven, "x")
    driven.settle(out(driven, "c"), "failed")
    finish(driven, "s.undo")
    assert driven.ended == {"r": "failed"}


def test_items_are_undone_concurrently_within_max_parallel(driven: EngineHarness) -> None:
    for_each = ForEach(("list",), max_parallel=2, tolerate=1)
    driven.start(flow(undone("a", for_each=for_each), task("b", needs=("a",))))
    driven.items(driven.decides[0], 4)
    driven.settle(out(driven, "a[0]"))
    driven.settle(out(driven, "a[1]"), "failed")
    finish(driven, "a[2]", "a[3]")
    driven.settle(out(driven, "b"), "failed")
    assert names(driven) == ["a.undo[0]", "a.undo[2]"]
    finish(driven, "a.undo[0]", "a.undo[2]", "a.undo[3]")
    assert driven.ended == {"r": "failed"}


def test_partially_completed_map_is_undone(driven: EngineHarness) -> None:
    driven.start(flow(undone("a", for_each=ForEach(("list",), max_parallel=2))))
    driven.items(driven.decides[0], 9)
    driven.settle(out(driven, "a[0]"))
    driven.settle(out(driven, "a[1]"), "failed")
    driven.settle(out(driven, "a[2]"), "cancelled")
    assert names(driven) == ["a.undo[0]", "a.undo[2]"], "one was done, one may have been, and six never began"
    finish(driven, "a.undo[0]", "a.undo[2]")
    assert driven.ended == {"r": "failed"}


def test_items_that_are_groups_are_undone_in_their_own_order(driven: EngineHarness) -> None:
    inner = group("g", undone("x"), undone("y", needs=("x",)))
    node = Node("g", GroupAction(1), for_each=ForEach(("list",)))
    driven.start(flow(node, task("c", needs=("g",)), blocks=(inner,)))
    driven.items(driven.decides[0], 2)
    finish(driven, "x", "x", "y", "y")
    driven.settle(out(driven, "c"), "failed")
    assert names(driven) == ["y.undo", "y.undo"]
    finish(driven, "y.undo", "x.undo", "y.undo", "x.undo")
    assert driven.ended == {"r": "failed"}


def test_an_undo_that_gives_up_waits_for_a_person(driven: EngineHarness) -> None:
    driven.start(flow(task("a", undo=back(retry=Retry(attempts=2))), task("b", needs=("a",)), finals=(task("end"),)))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "failed")
    driven.settle(out(driven, "a.undo"), "failed")
    driven.timers(60_000)
    driven.settle(out(driven, "a.undo"), "failed")
    assert driven.attempts == {}
    assert driven.ended == {}
    driven.restart()
    driven.retry()
    finish(driven, "a.undo", "end")
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize("had_effect", [True, False])
def test_failed_undo_can_be_resolved_manually(driven: EngineHarness, had_effect: bool) -> None:
    driven.start(flow(undone("a"), task("b", needs=("a",))))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "failed")
    key = out(driven, "a.undo")
    driven.settle(key, "failed")
    assert driven.resolve(key, had_effect).refused is None
    if not had_effect:
        finish(driven, "a.undo")
    assert driven.ended == {"r": "failed"}


def test_the_losers_of_a_race_are_undone_at_the_end_of_their_scope(driven: EngineHarness) -> None:
    race = task("c", needs=("a", "b"), join="any_succeeded")
    driven.start(flow(undone("a"), undone("b"), race))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "succeeded")  # before the cancel reached it
    finish(driven, "c", "b.undo")
    assert driven.ended == {"r": "succeeded"}


def test_all_racers_are_undone_when_the_scope_fails(driven: EngineHarness) -> None:
    race = task("c", needs=("a", "b"), join="any_succeeded")
    driven.start(flow(undone("a"), undone("b"), race))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "cancelled")
    driven.settle(out(driven, "c"), "failed")
    assert names(driven) == ["b.undo", "a.undo"]


def lost_by_a_group(driven: EngineHarness) -> None:
    """Let `a` win a race against group `g`, then fail the run."""
    racers = task("a"), Node("g", GroupAction(1))
    driven.start(flow(*racers, task("c", needs=("a", "g"), join="any_succeeded"), blocks=(group("g", undone("x")),)))
    finish(driven, "a")
    driven.settle(out(driven, "x"), "cancelled")
    finish(driven, "x.undo")
    driven.settle(out(driven, "c"), "failed")
    assert driven.ended == {"r": "failed"}


def test_a_group_that_lost_a_race_is_not_undone_when_it_wins_after_a_retry(driven: EngineHarness) -> None:
    lost_by_a_group(driven)
    driven.retry(*driven.key("a"))
    finish(driven, "x")
    driven.settle(out(driven, "a"), "cancelled")
    finish(driven, "c")
    assert (names(driven), driven.ended) == ([], {"r": "succeeded"})


def test_a_group_that_lost_a_race_fails_the_run_when_it_fails_after_a_retry(driven: EngineHarness) -> None:
    lost_by_a_group(driven)
    driven.retry(*driven.key("a"))
    driven.settle(out(driven, "x"), "failed")
    assert driven.statuses()["a"] == "cancelling"


def test_a_retry_starts_nothing_in_a_group_that_has_lost_to_a_kept_step(driven: EngineHarness) -> None:
    lost_by_a_group(driven)
    driven.retry()
    assert names(driven) == ["c"]
    finish(driven, "c")
    assert driven.ended == {"r": "succeeded"}


def test_crash_repeats_only_in_flight_undo(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), undone("b", needs=("a",)), task("c", needs=("b",))))
    finish(driven, "a", "b")
    driven.settle(out(driven, "c"), "failed")
    finish(driven, "b.undo")
    driven.restart()
    assert names(driven) == ["a.undo"]
    finish(driven, "a.undo")
    assert driven.ended == {"r": "failed"}


def test_retry_reruns_undone_steps_and_their_successors(driven: EngineHarness) -> None:
    other = task("other")
    driven.start(flow(other, undone("a"), task("b", needs=("a",)), task("c", needs=("b",))))
    finish(driven, "other", "a", "b")
    driven.settle(out(driven, "c"), "failed")
    finish(driven, "a.undo")
    driven.drain()
    driven.retry()
    finish(driven, "a", "b", "c")
    assert driven.ended == {"r": "succeeded"}


def test_a_retry_runs_only_what_was_undone_in_a_group(driven: EngineHarness) -> None:
    inner = group("g", task("w"), undone("x"), task("y", needs=("x",)))
    driven.start(flow(Node("g", GroupAction(1)), task("c", needs=("g",)), blocks=(inner,)))
    finish(driven, "w", "x", "y")
    driven.settle(out(driven, "c"), "failed")
    finish(driven, "x.undo")
    driven.drain()
    driven.retry()
    finish(driven, "x", "y", "c")
    assert driven.ended == {"r": "succeeded"}
    driven.retry(1, 0, 1)
    driven.settle(out(driven, "c"), "failed")  # each generation is undone separately
    finish(driven, "x.undo")


def test_a_flow_that_catches_its_failure_and_ends_failed_is_undone(driven: EngineHarness) -> None:
    pay = undone("pay", needs=("a",), catch=(Catch(("http.402",), "declined"),))
    driven.start(flow(undone("a"), pay, task("declined", ends="failed")))
    finish(driven, "a")
    driven.settle(out(driven, "pay"), "failed", error=ErrorRecord("http.402", "no"))
    finish(driven, "declined", "a.undo")
    assert driven.ended == {"r": "failed"}


def test_nothing_is_left_in_memory(driven: EngineHarness) -> None:
    driven.start(flow(undone("a"), task("b", needs=("a",))))
    finish(driven, "a")
    driven.settle(out(driven, "b"), "failed")
    finish(driven, "a.undo")
    driven.drain()
    state = driven.engine.state
    assert (state.steps, state.scopes, state.runs) == ({}, {}, {})


def test_undo_step_has_distinct_ordinal() -> None:
    assert UNDO != NONE


def test_an_item_that_has_undone_itself_is_not_undone_again(driven: EngineHarness) -> None:
    """This must hold after its steps are evicted, which happens at different times on different members."""
    inner = Block("flow", "f", (undone("a"),), finals=(task("z"),))
    every = Node("every", FlowAction(1), for_each=ForEach(("var", "x")), repeat=Repeat(("var", "y"), 1))
    driven.start(flow(every, blocks=(inner,)))
    driven.items(driven.decides[0], 2)
    for _ in range(2):
        driven.decide(driven.decides[0], "params", data=b"{}")
    first, second = sorted(driven.attempts)
    driven.settle(first)
    driven.settle((first[0], first[1], 1), "failed")
    finish(driven, "a.undo")
    driven.drain()
    driven.settle(second, "failed")
    driven.settle((second[0], second[1], 1))
    assert not driven.attempts, "the first item is undone twice"
    assert driven.ended == {"r": "failed"}
