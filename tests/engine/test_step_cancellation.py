"""Cancelling a single step in any state or scope, and recording who requested it."""

from __future__ import annotations

from typing import Any

import pytest

from graft.engine.commands import CancelRun, PauseRun, RetryRun, UnpauseRun
from graft.engine.records import NONE
from graft.plan import Block, Node, Retry
from graft.plan.actions import FlowAction, GroupAction, SleepAction
from tests.support.engines import EngineHarness, ForEach, flow, group, task

REASON = "cancelled by ann: wrong file"
PAUSE = Retry(attempts=1, then="pause")
BACK_OFF = Retry(initial_ms=60_000, jitter=False)


def cancel(driven: EngineHarness, key: tuple[int, int, int]) -> None:
    assert driven.apply(CancelRun(*key, REASON, **driven.stamp())).refused is None


def stop(driven: EngineHarness) -> None:
    """Settle cancelled attempts as a worker would."""
    for effect in driven.cancels:
        if effect.key in driven.attempts:
            driven.settle(effect.key, "cancelled")


def bring(driven: EngineHarness, key: tuple[int, int, int], state: str) -> None:
    if state in ("waiting", "backing_off"):
        driven.settle(key, "failed")
    assert driven.engine.state.steps[key].status == state


CASES: dict[str, dict[str, Any]] = {
    "running": {},
    "queued": {"runs_on": (("slow", "*"),)},
    "backing_off": {"retry": BACK_OFF},
    "waiting": {"retry": PAUSE},
}


@pytest.mark.parametrize("state", CASES)
@pytest.mark.parametrize("scope", ["flow", "group", "sub-flow", "map"])
def test_step_can_be_cancelled_in_any_state_and_scope(state: str, scope: str) -> None:
    driven = EngineHarness()
    driven.register(labels=(("slow", "1"),), slots=(("*", 1000),))
    if state == "queued":  # drain the only eligible member
        driven.drain_member()
        driven.register("other")
    step = task("x", **CASES[state])
    key = (1, 0, 0)
    if scope == "flow":
        driven.start(flow(step, task("other")))
    elif scope == "map":
        driven.start(flow(task("x", for_each=ForEach(("list",), tolerate=1), **CASES[state]), task("other")))
        driven.items(driven.decides[0], 2)
        key = (1, 1, 1)
    else:
        inner = group("in", step) if scope == "group" else Block("flow", "in", (step,))
        action = GroupAction(1) if scope == "group" else FlowAction(1)
        driven.start(flow(Node("in", action), task("other"), blocks=(inner,)))
        if scope == "sub-flow":
            driven.decide(driven.decides[0], "params", data=b"{}")
        key = (1, 1, 0)
    bring(driven, key, state)
    cancel(driven, key)
    stop(driven)
    assert driven.last_events[key][:2] == ("cancelled", REASON)
    assert key not in driven.attempts
    if scope == "map":  # the other item continues
        assert driven.engine.state.steps[1, 1, 0].status == ("queued" if state == "queued" else "running")
    assert driven.ended == {}, "the run goes on"
    assert driven.apply(CancelRun(*key, REASON, **driven.stamp())).refused == "the step has ended or not begun"


@pytest.mark.parametrize("scope", ["group", "map", "sub-flow"])
def test_cancelling_scope_cancels_its_steps(scope: str) -> None:
    driven = EngineHarness()
    driven.register()
    if scope == "map":
        driven.start(flow(task("x", for_each=ForEach(("list",), max_parallel=2)), task("other")))
        driven.items(driven.decides[0], 5)
    else:
        steps = (task("a"), task("b", retry=PAUSE), Node("c", SleepAction(("const", 5))), task("d", needs=("a",)))
        inner = group("x", *steps) if scope == "group" else Block("flow", "x", steps, finals=(task("tidy"),))
        driven.start(
            flow(Node("x", GroupAction(1) if scope == "group" else FlowAction(1)), task("other"), blocks=(inner,))
        )
        if scope == "sub-flow":
            driven.decide(driven.decides[0], "params", data=b"{}")
        driven.decide(next(decide for decide in driven.decides if decide.key[1] == 1), "sleep", number=60_000)
        driven.settle((1, 1, 1), "failed")
    cancel(driven, (1, 0, 0))
    stop(driven)
    if scope == "sub-flow":
        assert driven.statuses()["x"] == "cancelling", "its `finally` runs"
        driven.settle((1, 1, 4))
    assert driven.last_events[1, 0, 0][:2] == ("cancelled", REASON)
    assert set(driven.attempts) == {driven.key("other")}
    driven.settle(driven.key("other"))
    assert driven.ended == {"r": "cancelled"}
    assert driven.engine.state.runs[1].reason == REASON


def test_cancelling_nested_step_does_not_affect_other_items() -> None:
    """`pick[1]/pack`: an item of a map of groups."""
    driven = EngineHarness()
    driven.register()
    pick = Node("pick", GroupAction(1), for_each=ForEach(("list",), tolerate=1))
    driven.start(flow(pick, blocks=(group("pick", task("pack"), task("send", needs=("pack",))),)))
    driven.items(driven.decides[0], 3)
    packs = sorted(driven.attempts)
    assert len(packs) == 3
    cancel(driven, packs[1])
    stop(driven)
    assert driven.statuses(scope=1) == {"0": "running", "1": "cancelled", "2": "running"}
    for key in (packs[0], packs[2]):
        driven.settle(key)
        driven.settle((*key[:2], 1))
    assert driven.ended == {"r": "succeeded"}


def paused(driven: EngineHarness, reason: str = "by ann: deploy") -> None:
    assert driven.apply(PauseRun(1, "person", 0, reason, **driven.stamp())).refused is None


def test_manual_pause_survives_step_cancellation() -> None:
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("a"), task("b"), task("c", on_failure="continue")))
    paused(driven)
    assert driven.last_events[1, 0, NONE] == ("paused", "by ann: deploy", 1)
    cancel(driven, driven.key("b"))
    driven.reload()
    assert driven.engine.state.runs[1].paused == "person"
    driven.settle(driven.key("a"))
    assert driven.attempts == {}, "nothing new starts"
    assert driven.apply(UnpauseRun(1, -1, "by bob", **driven.stamp())).refused is None
    assert driven.last_events[1, 0, NONE] == ("resumed", "by bob", 1)
    assert set(driven.attempts) == {driven.key("c")}


def test_cancelling_run_clears_manual_pause() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a"), finals=(task("tidy"),)))
    paused(driven)
    cancel(driven, (1, NONE, NONE))
    stop(driven)
    driven.settle(driven.key("tidy"))
    run = driven.engine.state.runs[1]
    assert (run.status, run.reason, run.pause_note) == ("cancelled", REASON, "")


def test_history_records_who_retried() -> None:
    reason = "retried by ann: fixed it"
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a"), task("b", retry=PAUSE)))
    driven.settle(driven.key("b"), "failed")
    driven.apply(RetryRun(1, NONE, NONE, 0, reason, **driven.stamp()))
    driven.settle(driven.key("b"), "failed")
    cancel(driven, (1, NONE, NONE))
    stop(driven)
    driven.apply(RetryRun(1, NONE, NONE, 0, reason, **driven.stamp()))
    assert driven.last_events[1, 0, NONE] == ("running", reason, 2)
    assert driven.engine.state.runs[1].reason == reason


@pytest.mark.parametrize("first", ["cancel", "completion"])
def test_cancel_races_with_completion(first: str, driven: EngineHarness) -> None:
    """In either log order, the step is recorded and undone once, and its successor does not complete."""
    pay, ship = (1, 0, 0), (1, 0, 1)
    driven.start(flow(task("pay", undo=task("back")), task("ship", needs=("pay",)), finals=(task("end"),)))
    events = [lambda: driven.cancel(), lambda: driven.settle(pay)]
    for happens in events if first == "cancel" else reversed(events):
        happens()
    assert driven.last_events[pay][0] == "succeeded"
    assert (ship in driven.attempts) == (first == "completion")
    stop(driven)
    assert ship not in driven.last_events or driven.last_events[ship][0] == "cancelled"
    ran = []
    while driven.attempts:
        (key,) = driven.attempts
        ran.append(driven.engine.state.node_of(driven.engine.state.steps[key]).name)
        driven.settle(key)
    assert ran == ["pay.undo", "end"]
    assert driven.ended == {"r": "cancelled"}


def test_steps_are_evicted_with_their_scope() -> None:
    """This includes a step whose outcome is still needed by a pending join."""
    driven = EngineHarness()
    driven.register()
    inner = group("g", task("a"), task("c"), task("b", needs=("a", "c")))
    driven.start(flow(Node("g", GroupAction(1)), task("other"), blocks=(inner,)))
    driven.settle((1, 1, 0), "succeeded")
    cancel(driven, (1, 0, 0))
    driven.drain()
    stop(driven)
    driven.drain()
    assert (1, 1) not in driven.engine.state.scopes
    assert [key for key in driven.engine.state.steps if key[1] == 1] == []
