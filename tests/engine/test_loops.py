"""Loops: a node repeats until the leader finds its condition true."""

from __future__ import annotations

from typing import Any

import pytest

from graft.engine.commands import Decided, Decision
from graft.engine.records import NONE
from graft.plan import Catch, ErrorRecord, ForEach, Node, Plan, Repeat, Retry
from graft.plan.actions import FlowAction, GroupAction
from graft.statuses import BETWEEN_ITERATIONS
from tests.support.engines import EngineHarness, flow, group, task

UNTIL = ("var", "poll.out")
GAVE_UP: dict[str, Any] = {"reason": "never", "error": ErrorRecord("failed", "it never held")}


def poll(most: int = 3, every_ms: int = 0, **options: object) -> Node:
    return task("poll", repeat=Repeat(UNTIL, most, every_ms), **options)


def start_run(plan: Plan) -> EngineHarness:
    driven = EngineHarness()
    driven.register()
    driven.start(plan)
    return driven


def answer(driven: EngineHarness, what: str) -> None:
    """Resolve the pending `until` decision."""
    (effect,) = driven.decides
    assert effect.key[2] == NONE
    driven.decide(effect, what, **(GAVE_UP if what == "again" else {}))


def a_round(driven: EngineHarness, what: str = "again") -> None:
    """Complete the current iteration and decide `until`."""
    (key,) = driven.attempts
    driven.settle(key)
    answer(driven, what)


def the_round(driven: EngineHarness) -> int:
    (key,) = driven.attempts
    return key[2]


def test_loop_runs_until_condition_holds() -> None:
    driven = start_run(flow(poll(), task("after", needs=("poll",))))
    a_round(driven)
    assert the_round(driven) == 1
    a_round(driven, "done")
    assert driven.statuses() == {"poll": "succeeded", "after": "running"}
    assert driven.statuses(scope=1) == {"0": "succeeded", "1": "succeeded"}


def test_loop_fails_if_condition_never_holds() -> None:
    driven = start_run(flow(poll(2, retry=Retry(3))))
    a_round(driven)
    a_round(driven)
    assert driven.ended == {"r": "failed"}
    assert driven.engine.state.runs[1].error == GAVE_UP["error"]


def test_interval_survives_restart_and_freezes_during_pause() -> None:
    driven = start_run(flow(poll(every_ms=30_000)))
    a_round(driven)
    assert not driven.attempts
    rest = driven.engine.state.steps[1, 1, 1]
    assert (rest.status, rest.reason) == ("waiting", BETWEEN_ITERATIONS)
    driven.timers(20_000)
    driven.restart()
    driven.pause()
    driven.timers(50_000)
    assert not driven.attempts
    driven.unpause()
    driven.timers(9_999)
    assert not driven.attempts
    driven.timers(1)
    assert the_round(driven) == 1


def test_iteration_error_fails_loop_after_retries() -> None:
    node = poll(retry=Retry(2, initial_ms=10, jitter=False), catch=(Catch(("exit.7",), "handler"),))
    driven = start_run(flow(node, task("handler")))
    a_round(driven)
    for _ in range(2):
        (key,) = driven.attempts
        assert key == (1, 1, 1)
        driven.settle(key, "failed", error=ErrorRecord("exit.7", "no"))
        driven.timers(10)
    assert driven.statuses() == {"poll": "failed", "handler": "running"}


@pytest.mark.parametrize("status", ["skipped", "timed_out", "cancelled"])
def test_iteration_status_propagates_to_loop(status: str) -> None:
    driven = start_run(flow(poll(), task("after", needs=("poll",))))
    a_round(driven)
    (key,) = driven.attempts
    driven.settle(key, status)
    assert driven.statuses()["poll"] == status


def test_a_failing_condition_fails_the_node() -> None:
    driven = start_run(flow(poll()))
    (key,) = driven.attempts
    driven.settle(key)
    driven.decide(driven.decides[0], "fail", reason="no", error=ErrorRecord("expression", "no"))
    assert driven.ended == {"r": "failed"}


def test_stale_decision_from_another_leader_is_ignored() -> None:
    """It refers to the previous iteration, and would end the loop with an unchecked result."""
    driven = start_run(flow(poll()))
    (key,) = driven.attempts
    driven.settle(key)
    (effect,) = driven.decides
    driven.decide(effect, "again", **GAVE_UP)
    (key,) = driven.attempts
    driven.settle(key)
    for what in ("again", "done", "fail"):
        late = Decision(1, NONE, what, number=1, **GAVE_UP)
        driven.apply(Decided(1, 1, (late,), **driven.stamp()))
        assert driven.engine.state.scopes[1, 1].status == "concluding"
    answer(driven, "done")
    assert driven.ended == {"r": "succeeded"}


def test_loop_can_be_cancelled_in_any_phase() -> None:
    for rounds in ("running", "waiting", "deciding"):
        driven = start_run(flow(poll(every_ms=1000)))
        if rounds != "running":
            (key,) = driven.attempts
            driven.settle(key)
        if rounds == "waiting":
            answer(driven, "again")
        driven.cancel()
        for key in sorted(driven.attempts):
            driven.settle(key, "cancelled")
        assert driven.ended == {"r": "cancelled"}, rounds


def test_total_timeout_covers_whole_loop() -> None:
    driven = start_run(flow(poll(every_ms=600, total_timeout_ms=1000)))
    a_round(driven)
    driven.timers(600)
    a_round(driven)
    driven.timers(400)
    assert driven.statuses() == {"poll": "timed_out"}


def test_map_items_repeat_independently() -> None:
    driven = start_run(flow(poll(for_each=ForEach(("list",)), when=("const", True))))
    driven.items(driven.decides[0], 2)
    assert sorted(driven.attempts) == [(1, 2, 0), (1, 3, 0)]
    driven.settle((1, 2, 0))
    answer(driven, "again")
    assert sorted(driven.attempts) == [(1, 2, 1), (1, 3, 0)]
    driven.settle((1, 2, 1))
    answer(driven, "done")
    driven.settle((1, 3, 0))
    answer(driven, "done")
    assert driven.ended == {"r": "succeeded"}
    assert driven.statuses(scope=1) == {"0": "succeeded", "1": "succeeded"}


def test_groups_and_sub_flows_are_repeated_whole() -> None:
    repeat = Repeat(UNTIL, 2)
    inner = (group("g", task("a"), task("b", needs=("a",))), flow(task("c"), outputs=("dict",)).root)
    driven = start_run(
        flow(Node("g", GroupAction(1), repeat=repeat), Node("f", FlowAction(2), repeat=repeat), blocks=inner)
    )
    done: list[tuple[int, int, int]] = []
    for _ in range(20):
        if driven.attempts:
            done.append(min(driven.attempts))
            driven.settle(done[-1])
        elif driven.decides:
            decide_next(driven)
    assert driven.ended == {"r": "succeeded"}
    assert len(done) == 6


def test_group_starts_next_iteration_after_interval() -> None:
    driven = start_run(flow(Node("g", GroupAction(1), repeat=Repeat(UNTIL, 2, 50)), blocks=(group("g", task("a")),)))
    a_round(driven)
    driven.timers(50)
    driven.restart()
    assert sorted(driven.attempts) == [(1, 3, 0)]
    assert driven.engine.state.steps[1, 1, 1].due == 0


def decide_next(driven: EngineHarness) -> None:
    """Resolve the next decision so that every loop runs twice."""
    effect = driven.decides[0]
    state = driven.engine.state
    scope = state.scopes[effect.key[:2]]
    if effect.key[2] != NONE:
        driven.decide(effect, "params", data=b"{}")
    elif scope.kind == "loop":
        driven.decide(effect, "done" if scope.created == 2 else "again")
    else:
        driven.decide(effect, "outputs", data=b"{}")


# Manual retries


def test_a_retry_goes_on_at_the_round_that_failed() -> None:
    driven = start_run(flow(task("before"), poll(5, needs=("before",))))
    driven.settle((1, 0, 0))
    a_round(driven)
    a_round(driven)
    driven.settle((1, 1, 2), "failed")
    assert driven.ended == {"r": "failed"}
    assert driven.retry().refused is None
    assert sorted(driven.attempts) == [(1, 1, 2)]
    a_round(driven, "done")
    assert driven.ended == {"r": "succeeded"}


def test_retry_of_exhausted_loop_renews_iteration_limit() -> None:
    driven = start_run(flow(poll(2, every_ms=500)))
    a_round(driven)
    driven.timers(500)
    a_round(driven)
    driven.retry()
    assert the_round(driven) == 2  # immediately: the condition is known to be false
    a_round(driven)
    driven.timers(500)
    a_round(driven)
    assert count_finished_rounds(driven) == 4
    assert driven.engine.state.live_runs() == []


def count_finished_rounds(driven: EngineHarness) -> int:
    return len(driven.statuses(scope=1))


def test_retry_evaluates_pending_condition() -> None:
    """The iteration that succeeded just before the cancellation may have been the last."""
    driven = start_run(flow(poll()))
    (key,) = driven.attempts
    driven.settle(key)
    driven.cancel()
    driven.decides.clear()
    driven.retry()
    assert not driven.attempts
    answer(driven, "done")
    assert driven.ended == {"r": "succeeded"}


def test_retry_from_iteration_discards_later_iterations() -> None:
    driven = start_run(flow(poll(5)))
    for what in ("again", "again", "done"):
        a_round(driven, what)
    driven.retry(scope=1, ordinal=1)
    assert sorted(driven.attempts) == [(1, 1, 1)]
    assert driven.statuses(scope=1) == {"0": "succeeded", "1": "running"}


def test_retry_inside_iteration_keeps_earlier_steps() -> None:
    plan = flow(
        Node("g", GroupAction(1), repeat=Repeat(UNTIL, 5)), blocks=(group("g", task("a"), task("b", needs=("a",))),)
    )
    driven = start_run(plan)
    for what in ("again", "done"):
        for _ in range(2):
            driven.settle(min(driven.attempts))
        answer(driven, what)
    driven.retry(scope=2, ordinal=1)  # g[0]/b
    assert sorted(driven.attempts) == [(1, 2, 1)]
    assert driven.statuses(scope=1) == {"0": "running"}


def test_retry_restarts_skipped_loop() -> None:
    driven = start_run(flow(poll(), task("bad")))
    driven.settle((1, 1, 0), "skipped")
    driven.settle((1, 0, 1), "failed")
    driven.retry()
    assert (1, 2, 0) in driven.attempts


@pytest.mark.slow
def test_a_loop_does_not_grow_in_memory() -> None:
    driven = EngineHarness(check=False)
    driven.register()
    driven.start(flow(poll(2000, every_ms=5)))
    sizes = set()
    for _ in range(200):
        a_round(driven)
        driven.timers(5)
        driven.drain()
        state = driven.engine.state
        sizes.add((len(state.steps), len(state.scopes), len(state.keys_of_run[1]), len(state.timers)))
    assert sizes == {(2, 2, 4, 1)} or sizes == {(2, 2, 4, 0)}


def test_each_iteration_gets_full_queue_timeout() -> None:
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(poll(every_ms=100, queue_timeout_ms=500)))
    a_round(driven)
    driven.start(flow(task("other")), "other")  # takes the slot
    driven.timers(100)
    driven.timers(499)
    assert driven.statuses(scope=1) == {"0": "succeeded", "1": "queued"}
    driven.timers(1)
    assert driven.statuses()["poll"] == "timed_out"
