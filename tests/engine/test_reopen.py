"""Manual retries of finished runs: rerun order, and effects left by earlier generations."""

from __future__ import annotations

import pytest

from graft.engine.records import UNDO
from graft.plan import Block, Catch, Concurrency, ForEach, Node, Repeat
from graft.plan.actions import FlowAction, GroupAction, PythonAction
from tests.support.engines import EngineHarness, flow, group, task

BACK = Node("undo", PythonAction("shop:undo"))


@pytest.fixture
def driven() -> EngineHarness:
    made = EngineHarness()
    made.register()
    return made


def out(driven: EngineHarness) -> list[str]:
    """Return the names of nodes with running attempts."""
    state = driven.engine.state
    return sorted(state.node_of(state.steps[key]).name for key in driven.attempts)


def finish(driven: EngineHarness, *names: str, status: str = "succeeded") -> None:
    state = driven.engine.state
    for name in names:
        (key,) = [key for key in driven.attempts if state.node_of(state.steps[key]).name == name]
        driven.settle(key, status)


def uncertain(driven: EngineHarness) -> list[tuple[int, int, int]]:
    return sorted(key for key, step in driven.engine.state.steps.items() if step.status == "uncertain")


def test_once_finally_step_becomes_uncertain_only_when_reached(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), finals=(task("tell", effect="once"),)))
    finish(driven, "a", status="failed")
    finish(driven, "tell")
    driven.retry()
    assert (out(driven), uncertain(driven)) == (["a"], [])
    finish(driven, "a")
    driven.resolve(uncertain(driven)[0], had_effect=True)
    assert driven.ended == {"r": "succeeded"}


def test_a_finally_that_opens_a_scope_runs_again_at_the_end(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), blocks=(group("tidy", task("b")),), finals=(Node("tidy", GroupAction(1)),)))
    finish(driven, "a")
    finish(driven, "b", status="failed")
    assert driven.ended == {"r": "failed"}
    driven.retry()
    finish(driven, "b")
    assert driven.ended == {"r": "succeeded"}


def test_once_iterations_become_uncertain_one_at_a_time(driven: EngineHarness) -> None:
    driven.start(flow(task("poll", effect="once", repeat=Repeat(("const", True), 3))))
    for answer in ("again", "done"):
        finish(driven, "poll")
        more = {"reason": "no", "error": None}
        driven.decide(driven.decides[0], answer, **more)
    assert driven.ended == {"r": "succeeded"}
    driven.retry(1, 1, 0)
    assert uncertain(driven) == [(1, 1, 0)]
    driven.resolve((1, 1, 0), had_effect=True)
    driven.decide(driven.decides[0], "again")
    assert uncertain(driven) == [(1, 1, 1)]


def test_once_step_in_rerun_group_becomes_uncertain(driven: EngineHarness) -> None:
    driven.start(
        flow(task("a"), Node("ship", GroupAction(1), ("a",)), blocks=(group("ship", task("pay", effect="once")),))
    )
    finish(driven, "a", "pay")
    driven.retry(1, 0, 0)
    finish(driven, "a")
    assert (out(driven), len(uncertain(driven))) == ([], 1)
    driven.restart()
    driven.resolve(uncertain(driven)[0], had_effect=False)
    finish(driven, "pay")
    assert driven.ended == {"r": "succeeded"}


def test_step_from_earlier_generation_is_still_undone(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("pay", needs=("a",), undo=BACK)))
    finish(driven, "a", "pay")
    driven.retry(1, 0, 0)
    driven.restart()
    finish(driven, "a", status="failed")
    assert out(driven) == ["pay.undo"]
    finish(driven, "pay.undo")
    assert driven.ended == {"r": "failed"}


def test_step_resolved_as_not_done_is_not_undone(driven: EngineHarness) -> None:
    driven.start(flow(task("pay", effect="once", undo=BACK)))
    finish(driven, "pay", status="timed_out")
    driven.resolve((1, 0, 0), had_effect=False)
    finish(driven, "pay", status="failed")
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize("name", ["undo", "pay.undo", "check"])
def test_retry_cannot_target_undo_or_check(driven: EngineHarness, name: str) -> None:
    driven.start(flow(task("pay", effect="once", undo=BACK, check=Node("check", PythonAction("shop:look"))), task("b")))
    finish(driven, "pay", status="timed_out")
    finish(driven, "check")
    finish(driven, "b", status="failed")
    finish(driven, "pay.undo")
    key = {"undo": (1, 0, UNDO), "pay.undo": (1, 2, 0), "check": (1, 1, 0)}[name]
    assert driven.retry(*key).refused == "that step belongs to another one, which it undoes or checks: name that"
    assert driven.ended == {"r": "failed"}


def failed_items(driven: EngineHarness, **more: object) -> None:
    """Run a map of two sub-flows, and fail both."""
    node = Node("ship", FlowAction(1), for_each=ForEach(("list",), tolerate=1), **more)  # type: ignore[arg-type]
    driven.start(flow(node, blocks=(Block("flow", "ship", (task("label"),)),)))
    driven.items(driven.decides[0], 2)
    while driven.decides or driven.attempts:
        if driven.decides:
            driven.decide(driven.decides[0], "params", data=b"{}")
        else:
            finish(driven, "label", status="failed")
    assert driven.ended == {"r": "failed"}


def test_retried_items_respect_max_parallel(driven: EngineHarness) -> None:
    node = Node("ship", FlowAction(1), for_each=ForEach(("list",), max_parallel=1, tolerate=1))
    driven.start(flow(node, blocks=(Block("flow", "ship", (task("label"),)),)))
    driven.items(driven.decides[0], 2)
    for _ in range(2):
        driven.decide(driven.decides[0], "params", data=b"{}")
        finish(driven, "label", status="failed")
    driven.retry()
    assert out(driven) == ["label"]


def test_retried_items_respect_concurrency_key(driven: EngineHarness) -> None:
    failed_items(driven, concurrency=Concurrency())
    driven.retry()
    assert out(driven) == ["label"]


def test_catch_handler_waits_for_its_dependencies(driven: EngineHarness) -> None:
    pay = task("pay", catch=(Catch(("*",), "declined"),))
    driven.start(flow(pay, task("log"), task("declined", after=("log", "pay"))))
    finish(driven, "pay", status="failed")
    assert out(driven) == ["log"]
    driven.restart()
    finish(driven, "log", "declined")
    assert driven.ended == {"r": "succeeded"}


def test_acquiring_key_clears_loop_queue_timeout(driven: EngineHarness) -> None:
    loop = task("poll", repeat=Repeat(("const", True), 2), concurrency=Concurrency(), queue_timeout_ms=100)
    driven.start(flow(loop))
    driven.start(flow(loop), "s")
    finish(driven, "poll")
    driven.decide(driven.decides[0], "done")
    driven.timers(50)
    assert out(driven) == ["poll"]
    driven.timers(60)
    assert driven.ended == {"r": "succeeded"}


def test_sub_flow_is_undone_if_only_its_finally_failed(driven: EngineHarness) -> None:
    """Its body completed, so the sub-flow's own undo applies."""
    inner = Block("flow", "ship", (task("label"),), (task("tidy"),))
    driven.start(flow(Node("ship", FlowAction(1), undo=BACK), blocks=(inner,)))
    driven.decide(driven.decides[0], "params", data=b"{}")
    finish(driven, "label")
    finish(driven, "tidy", status="failed")
    assert out(driven) == ["ship.undo"]
    finish(driven, "ship.undo")
    assert driven.ended == {"r": "failed"}


def test_a_loop_that_skipped_itself_can_be_cancelled_while_it_is_undone(driven: EngineHarness) -> None:
    driven.start(flow(task("poll", undo=BACK, repeat=Repeat(("const", True), 3))))
    finish(driven, "poll")
    driven.decide(driven.decides[0], "again")
    finish(driven, "poll", status="skipped")
    driven.cancel()
    finish(driven, "poll.undo")
    assert driven.ended == {"r": "cancelled"}
