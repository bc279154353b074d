"""`effect = "once"`: a step with an unknown outcome is never rerun automatically."""

from __future__ import annotations

from typing import Any

import pytest

from graft.plan import ErrorRecord, ForEach, Node, Retry
from graft.plan.actions import PythonAction
from tests.engine.test_undo import back, finish, names, out
from tests.support.engines import EngineHarness, flow, task

CHECK = Node("check", PythonAction("shop:did"))


def once(name: str, **options: Any) -> Node:
    if options.get("check"):
        options.setdefault("check_delay_ms", 0)
    return task(name, effect="once", **options)


def resolve(driven: EngineHarness, name: str, had_effect: bool, value: bytes | None = None) -> str | None:
    return driven.resolve(driven.key(name), had_effect, value).refused


def status(driven: EngineHarness, name: str) -> str:
    return driven.engine.state.steps[driven.key(name)].status


@pytest.mark.parametrize(
    ("ending", "error"),
    [
        ("timed_out", "timeout"),
        ("failed", "heartbeat"),
        ("failed", "signal.SIGKILL"),
        ("failed", "http.connect.lost"),
        ("failed", "http.502"),
        ("failed", "http.504"),
        ("failed", "output_schema"),
        ("lost", "lost_member"),
    ],
)
def test_uncertain_step_waits(driven: EngineHarness, ending: str, error: str) -> None:
    driven.start(flow(once("pay", retry=Retry(attempts=5, on=("exit",)))))
    driven.settle(out(driven, "pay"), ending, error=ErrorRecord(error, "no"))
    assert status(driven, "pay") == "uncertain"
    driven.timers(10**9)
    driven.restart()
    assert (driven.attempts, driven.ended) == ({}, {})


def test_member_loss_makes_step_uncertain(driven: EngineHarness) -> None:
    driven.start(flow(once("pay")))
    driven.restart()
    assert status(driven, "pay") == "uncertain"


def test_step_that_never_started_is_not_uncertain(driven: EngineHarness) -> None:
    driven.start(flow(once("pay")))
    driven.settle(out(driven, "pay"), "lost", error=ErrorRecord("shortage", "no files"))
    assert names(driven) == ["pay"]


def test_definite_errors_are_retried(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", retry=Retry(attempts=2, on=("exit.1",)))))
    driven.settle(out(driven, "pay"), "failed")
    driven.timers(60_000)
    finish(driven, "pay")
    assert driven.ended == {"r": "succeeded"}


def test_once_step_ignores_cluster_retry_policy(driven: EngineHarness) -> None:
    driven.configure(retry_attempts=3)
    driven.start(flow(once("pay")))
    driven.settle(out(driven, "pay"), "failed")
    assert driven.ended == {"r": "failed"}


def test_resolving_as_done_completes_step(driven: EngineHarness) -> None:
    driven.start(flow(once("pay"), task("ship", needs=("pay",))))
    driven.settle(out(driven, "pay"), "timed_out")
    assert resolve(driven, "pay", True, b'{"id":7}') is None
    finish(driven, "ship")
    assert driven.ended == {"r": "succeeded"}


def test_resolving_as_not_done_reruns_step(driven: EngineHarness) -> None:
    driven.start(flow(once("pay")))
    driven.settle(out(driven, "pay"), "timed_out")
    assert resolve(driven, "pay", False) is None
    finish(driven, "pay")
    assert driven.ended == {"r": "succeeded"}


def test_running_or_finished_step_cannot_be_resolved(driven: EngineHarness) -> None:
    driven.start(flow(once("pay"), task("ship", needs=("pay",))))
    assert resolve(driven, "pay", True) == "the step is neither in doubt nor parked"
    finish(driven, "pay")
    assert resolve(driven, "pay", True) == "the step is neither in doubt nor parked"


def test_positive_check_completes_step(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK), task("ship", needs=("pay",))))
    driven.settle(out(driven, "pay"), "timed_out")
    assert resolve(driven, "pay", True) == "the check of the step is under way: it may know whether the step happened"
    finish(driven, "check", "ship")
    assert driven.ended == {"r": "succeeded"}


def test_negative_check_reruns_step(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK)))
    for _ in range(2):
        driven.settle(out(driven, "pay"), "timed_out")
        driven.settle(out(driven, "check"), "skipped")
    finish(driven, "pay")
    assert driven.ended == {"r": "succeeded"}


def test_repeated_negative_checks_park_step(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK, retry=Retry(max_lost=2, on=("exit",)))))
    for _ in range(3):
        driven.settle(out(driven, "pay"), "timed_out")
        driven.settle(out(driven, "check"), "skipped")
    assert status(driven, "pay") == "waiting"
    driven.retry()
    finish(driven, "pay")


def test_inconclusive_check_needs_manual_resolution(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK)))
    driven.settle(out(driven, "pay"), "timed_out")
    driven.settle(out(driven, "check"), "failed")
    assert driven.engine.state.steps[driven.key("pay")].reason == (
        "its check cannot tell whether it happened: exit.1: it broke"
    )
    driven.restart()
    assert resolve(driven, "pay", True) is None
    assert driven.ended == {"r": "succeeded"}


def test_check_resumes_after_crash(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK)))
    driven.settle(out(driven, "pay"), "timed_out")
    driven.restart()
    finish(driven, "check")
    assert driven.ended == {"r": "succeeded"}


def test_cancel_propagates_to_check(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK, undo=back())))
    driven.settle(out(driven, "pay"), "timed_out")
    driven.cancel()
    driven.settle(out(driven, "check"), "cancelled")
    finish(driven, "pay.undo")
    assert driven.ended == {"r": "cancelled"}


def test_uncertain_time_is_excluded_from_total_timeout(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", total_timeout_ms=1000)))
    driven.settle(out(driven, "pay"), "timed_out")
    driven.timers(5000)
    resolve(driven, "pay", False)
    driven.timers(500)
    finish(driven, "pay")
    assert driven.ended == {"r": "succeeded"}


def test_items_become_uncertain_independently(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK, for_each=ForEach(("list",)))))
    driven.items(driven.decides[0], 2)
    driven.settle(out(driven, "pay[0]"), "timed_out")
    finish(driven, "check", "pay[1]")
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize("had_effect", [True, False])
def test_retry_requires_resolution_before_rerunning_once_step(driven: EngineHarness, had_effect: bool) -> None:
    driven.start(flow(task("a"), once("pay", needs=("a",)), task("b", needs=("pay",))))
    finish(driven, "a", "pay", "b")
    driven.retry(1, 0, 0)
    finish(driven, "a")  # until then, the step might still be skipped
    assert status(driven, "pay") == "uncertain"
    assert resolve(driven, "pay", had_effect) is None
    finish(driven, *([] if had_effect else ["pay"]), "b")
    assert driven.ended == {"r": "succeeded"}


def test_retry_of_cancelled_run_checks_first(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", check=CHECK)))
    driven.cancel()
    driven.settle(out(driven, "pay"), "cancelled")
    driven.retry()
    finish(driven, "check")
    assert driven.ended == {"r": "succeeded"}


def test_undone_step_reruns_without_resolution(driven: EngineHarness) -> None:
    driven.start(flow(once("pay", undo=back()), task("b", needs=("pay",))))
    finish(driven, "pay")
    driven.settle(out(driven, "b"), "failed")
    finish(driven, "pay.undo")
    driven.retry()
    finish(driven, "pay", "b")
    assert driven.ended == {"r": "succeeded"}


def test_repeatedly_interrupted_step_reports_cause(driven: EngineHarness) -> None:
    killed = ErrorRecord("signal.SIGKILL", "the command was killed")
    driven.start(flow(once("pay", check=CHECK, retry=Retry(max_lost=1, on=("exit",)))))
    for _ in range(2):
        driven.settle(out(driven, "pay"), "failed", error=killed)
        driven.settle(out(driven, "check"), value=b"false")
    step = driven.engine.state.steps[driven.key("pay")]
    assert (step.status, step.error) == ("waiting", killed)
    assert step.reason == "gave up: 2 attempts were cut off before it happened"
