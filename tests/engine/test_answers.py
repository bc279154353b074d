"""Approvals and signals: each answer counts once, whenever it arrives."""

from __future__ import annotations

from typing import Any

import pytest

from graft.engine import dispatch
from graft.engine.commands import RemoveRuns, SweepRun
from graft.engine.operations.answers import MAX_BUFFERED, NOT_WAITING
from graft.engine.records import run_key
from graft.plan import Catch, Node
from graft.plan.actions import GroupAction, WaitAction
from tests.support.engines import EngineHarness, ForEach, flow, group, load, task


def approval(name: str = "ok", on_timeout: Any = "fail", **options: Any) -> Node:
    return Node(name, WaitAction("approval", ("var", "x"), on_timeout=on_timeout), **options)


def signal(name: str, signal: str = "go", **options: Any) -> Node:
    return Node(name, WaitAction("signal", signal=signal), **options)


def put(driven: EngineHarness, text: str = "well?") -> None:
    """Start every pending wait."""
    for effect in list(driven.decides):
        driven.decide(effect, "wait", data=f'"{text}"'.encode(), reason=text)


def test_approval_releases_downstream_steps(driven: EngineHarness) -> None:
    driven.start(flow(approval(), task("a", needs=("ok",))))
    put(driven, "Ship it?")
    assert driven.engine.state.steps[driven.key("ok")].reason == "approval: Ship it?"
    assert driven.answer(driven.key("ok"), "1").refused is None
    driven.settle(driven.key("a"))
    assert driven.ended == {"r": "succeeded"}


def test_a_rejection_fails_the_step_and_can_be_caught(driven: EngineHarness) -> None:
    caught = approval(catch=(Catch(("rejected",), "sorry"),))
    driven.start(flow(caught, task("a", needs=("ok",)), task("sorry", after=("ok",))))
    put(driven)
    driven.answer(driven.key("ok"), "1", None, "rejected by ann: too risky")
    error = driven.engine.state.steps[driven.key("ok")].error
    assert error is not None
    assert (error.type, error.title) == ("rejected", "ok was rejected by ann: too risky")
    driven.settle(driven.key("sorry"))
    assert driven.statuses() == {"ok": "failed", "a": "skipped", "sorry": "succeeded"}


def test_early_approval_is_buffered_and_consumed_once(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), approval(needs=("a",))))
    assert driven.answer(driven.key("ok"), "1").refused is None
    assert driven.answer(driven.key("ok"), "2").refused == "the step was answered before it asked"
    driven.reload()
    driven.settle(driven.key("a"))
    put(driven)
    assert driven.ended == {"r": "succeeded"}


def test_early_signals_are_consumed_in_order(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), signal("b", needs=("a",)), signal("c", needs=("b",)), signal("d", needs=("c",))))
    driven.signal("go", "1", b"1")
    driven.signal("go", "2", b"2")
    driven.settle(driven.key("a"))
    put(driven)
    driven.reload()
    put(driven)
    put(driven)
    assert driven.statuses() == {"a": "succeeded", "b": "succeeded", "c": "succeeded", "d": "waiting"}
    assert driven.engine.state.runs[1].buffered_answers == ()


def test_signal_goes_to_first_waiting_node_after_reload(driven: EngineHarness) -> None:
    driven.start(flow(signal("a"), signal("b"), signal("c", "stop")))
    for name in ("b", "a"):
        effect = next(decide for decide in driven.decides if decide.key == driven.key(name))
        driven.decide(effect, "wait")
    driven.reload()
    driven.signal("go", "1")
    assert driven.engine.state.steps[driven.key("a")].status == "waiting"
    put(driven)
    driven.signal("go", "2")
    assert driven.statuses() == {"a": "succeeded", "b": "succeeded", "c": "waiting"}


def test_duplicate_answer_is_ignored_and_second_answer_is_rejected(driven: EngineHarness) -> None:
    driven.start(flow(approval(), signal("a")))
    put(driven)
    driven.answer(driven.key("ok"), "1")
    for _ in range(2):
        again = driven.answer(driven.key("ok"), "1", None)
        assert (again.refused, again.effects) == (None, ())
        assert driven.answer(driven.key("ok"), "2").refused == NOT_WAITING
        driven.reload()  # evicts the step from memory
    driven.signal("go", "s")
    assert driven.signal("go", "s").refused is None
    assert driven.ended == {"r": "succeeded"}
    assert driven.answer(driven.key("ok"), "1").refused is None
    assert driven.answer(driven.key("ok"), "3").refused == "the run has ended"


def test_a_second_approval_does_not_count_for_the_next_generation(driven: EngineHarness) -> None:
    driven.start(flow(approval(), task("a", needs=("ok",))))
    put(driven)
    driven.answer(driven.key("ok"), "1")
    assert driven.answer(driven.key("ok"), "2").refused == NOT_WAITING
    driven.settle(driven.key("a"), "failed")
    driven.retry(1, 0, 0)
    put(driven)
    assert driven.statuses()["ok"] == "waiting"
    assert driven.answer(driven.key("ok"), "3").refused is None


@pytest.mark.parametrize(("on_timeout", "status"), [("fail", "timed_out"), ("skip", "skipped"), ("value", "succeeded")])
def test_unanswered_approval_follows_on_timeout(driven: EngineHarness, on_timeout: str, status: str) -> None:
    driven.start(flow(approval(on_timeout=on_timeout, timeout_ms=1000)))
    put(driven)
    driven.timers(999)
    assert driven.statuses() == {"ok": "waiting"}
    driven.reload()
    driven.timers(1)
    assert driven.answer(driven.key("ok"), "1").refused is not None, "it comes too late"
    for effect in list(driven.decides):
        driven.decide(effect, "value", data=b'{"approved":false}')
    assert driven.statuses() == {"ok": status}


def test_duplicate_decision_does_not_reopen_expired_approval(driven: EngineHarness) -> None:
    driven.start(flow(approval(on_timeout="value", timeout_ms=1000)))
    question = driven.decides[0]
    put(driven)
    driven.timers(1000)
    driven.decides.append(question)
    driven.decide(question, "wait", reason="well?")
    assert driven.engine.state.steps[driven.key("ok")].status == "ready"


def test_answer_after_cancel_is_rejected(driven: EngineHarness) -> None:
    driven.start(flow(approval(), task("a")))
    put(driven)
    driven.cancel(*driven.key("ok"))
    assert driven.answer(driven.key("ok"), "1").refused == NOT_WAITING
    assert driven.statuses()["ok"] == "cancelled"


def test_paused_run_accepts_answers_and_does_not_extend_wait_timeouts(driven: EngineHarness) -> None:
    driven.start(flow(approval(), approval("late", timeout_ms=1000, on_failure="continue"), task("a", needs=("ok",))))
    put(driven)
    driven.pause()
    driven.answer(driven.key("ok"), "1")
    driven.timers(2000)
    assert driven.statuses() == {"ok": "succeeded", "late": "waiting", "a": "queued"}
    driven.unpause()
    driven.timers(0)
    assert driven.statuses() == {"ok": "succeeded", "late": "timed_out", "a": "running"}


def test_a_thousand_waits_are_answered_at_once(driven: EngineHarness) -> None:
    count = 1000
    driven.check = False  # each invariant check scans the whole state
    driven.start(flow(approval("each", for_each=ForEach(("var", "x")))))
    driven.items(driven.decides[0], count)
    put(driven)
    for number in range(count):
        assert driven.answer((1, 1, number), str(number)).refused is None
    assert driven.ended == {"r": "succeeded"}


def test_answer_buffer_is_bounded(driven: EngineHarness) -> None:
    driven.check = False
    driven.start(flow(task("a"), signal("b", needs=("a",))))
    for number in range(MAX_BUFFERED):
        assert driven.signal("go", str(number)).refused is None
    refused = driven.signal("go", "more").refused
    assert refused is not None
    assert f"{MAX_BUFFERED} answers are kept" in refused


def test_finished_group_rejects_answers(driven: EngineHarness) -> None:
    inner = group("g", task("a"), approval(needs=("a",)))
    driven.start(flow(Node("g", GroupAction(1), on_failure="continue"), task("b"), blocks=(inner,)))
    driven.settle((1, 1, 0), "failed")
    driven.drain()
    assert driven.answer((1, 1, 1), "1").refused == NOT_WAITING


def test_a_removed_run_leaves_no_answers(driven: EngineHarness) -> None:
    driven.start(flow(approval(), signal("a")))
    put(driven)
    driven.answer(driven.key("ok"), "1")
    driven.signal("go", "2")
    driven.signal("stop", "3")
    driven.drain()
    driven.apply(RemoveRuns(((1, 1),), **driven.stamp()))
    while not driven.apply(SweepRun(1, 3, **driven.stamp())).result:
        pass
    driven.drain()
    assert not [at for at in driven.stored if at[0] in ("keys", "values") and at[1].startswith(run_key(1))]


def test_failed_apply_does_not_consume_answer(driven: EngineHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    driven.start(flow(approval()))
    put(driven)
    driven.drain()
    driven.engine = load(driven.stored, len(driven.log))
    driven.engine.strict = False
    key = driven.key("ok")
    with monkeypatch.context() as patch:
        patch.setattr(dispatch, "dispatch", lambda s: 1 / 0)
        assert driven.answer(key, "1").refused == "internal"
    driven.unpause()
    assert driven.answer(key, "1").refused is None
    assert driven.ended == {"r": "succeeded"}
