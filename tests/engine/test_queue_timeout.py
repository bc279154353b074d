"""`queue_timeout`: a step that waits too long for a slot times out and counts as failed."""

from __future__ import annotations

import pytest

from graft.plan import Catch, Concurrency, DeclaredPool, Retry
from tests.support.engines import EngineHarness, ForEach, flow, task

NEVER = "b never began: no member could take it within 5s"


def waiting(*, slots: int = 1, **options: object) -> EngineHarness:
    """Start a run in which `b` waits for the slot held by `a`."""
    driven = EngineHarness(slots=(("*", slots),))
    driven.register()
    driven.start(flow(task("a"), task("b", queue_timeout_ms=5000, **options), task("c", on_failure="continue")))
    assert driven.engine.state.steps[driven.key("b")].status == "queued"
    return driven


def test_queued_step_times_out_without_starting() -> None:
    driven = waiting()
    driven.timers(4999)
    assert driven.statuses()["b"] == "queued"
    driven.timers(1)
    step = driven.engine.state.steps.get(driven.key("b"))
    assert driven.last_events[driven.key("b")] == ("timed_out", f"timeout: {NEVER}", 0)
    assert step is None or step.error is not None
    run = driven.engine.state.runs[1]
    driven.settle(driven.key("a"))
    assert driven.ended == {"r": "failed"}
    assert run.error is not None
    assert (run.error.type, run.error.title) == ("timeout", NEVER)


@pytest.mark.parametrize(
    ("options", "lack"),
    [
        ({"uses": (("db", 1),)}, "pool `db` had no room for it"),
        ({"concurrency": Concurrency(limit=1)}, "its concurrency key did not become free"),
    ],
)
def test_error_names_unavailable_resource(driven: EngineHarness, options: dict[str, object], lack: str) -> None:
    plan = flow(task("a", queue_timeout_ms=5000, **options), resources=(DeclaredPool("db", 1),))
    driven.start(plan, "first")
    driven.start(plan, "second")
    driven.timers(5000)
    assert driven.last_events[2, 0, 0][1] == f"timeout: a never began: {lack} within 5s"


def test_starting_clears_queue_timeout() -> None:
    driven = waiting()
    driven.timers(4000)
    driven.settle(driven.key("a"))
    assert driven.key("b") in driven.attempts
    driven.timers(60_000)
    driven.settle(driven.key("b"))
    driven.settle(driven.key("c"))
    assert driven.ended == {"r": "succeeded"}


def test_queue_timeout_is_not_retried() -> None:
    driven = waiting(retry=Retry(attempts=5), on_failure="continue")
    driven.timers(5000)
    assert driven.statuses()["b"] == "timed_out"


def test_queue_timeout_does_not_park_step() -> None:
    driven = waiting(retry=Retry(then="pause"), on_failure="continue")
    driven.timers(5000)
    assert driven.statuses()["b"] == "timed_out"


def test_queue_timeout_is_caught_as_timeout() -> None:
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    catch = (Catch(("timeout",), "late"),)
    driven.start(flow(task("a"), task("b", queue_timeout_ms=10, catch=catch), task("late")))
    driven.timers(10)
    driven.settle(driven.key("a"))
    driven.settle(driven.key("late"))
    assert driven.ended == {"r": "succeeded"}


def test_requeueing_resets_queue_timeout() -> None:
    """Covers requeueing after a backoff and after a member loss."""
    retry = Retry(initial_ms=100, jitter=False)
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("a", queue_timeout_ms=5000, retry=retry), task("b"), task("c")))
    driven.timers(4000)
    driven.settle(driven.key("a"), "failed")  # `b` has the slot now
    driven.timers(100)
    assert driven.engine.state.steps[driven.key("a")].due == driven.now + 5000
    driven.timers(4000)
    driven.settle(driven.key("b"))
    driven.settle(driven.key("c"))
    assert driven.key("a") in driven.attempts
    driven.down()
    assert driven.engine.state.steps[driven.key("a")].due == driven.now + 5000
    driven.timers(5000)
    assert driven.ended == {"r": "failed"}
    error = driven.engine.state.runs[1].error
    assert error is not None
    assert error.title == "attempt 2 of a never began: no member could take it within 5s"


def test_queue_timeout_applies_to_unplaceable_step() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a", queue_timeout_ms=5000, runs_on=(("gpu", "*"),))))
    assert driven.statuses() == {"a": "waiting"}
    driven.timers(3000)
    driven.register("g", labels=(("gpu", "a100"),), slots=(("*", 0),))
    driven.reload()
    driven.timers(2000)
    assert driven.ended == {"r": "failed"}


def test_member_joining_before_timeout_runs_step() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a", queue_timeout_ms=5000, runs_on=(("gpu", "*"),))))
    driven.timers(4999)
    driven.register("g", labels=(("gpu", "a100"),))
    driven.timers(60_000)
    assert driven.key("a") in driven.attempts


def test_pause_extends_queue_timeout() -> None:
    driven = waiting()
    driven.timers(4000)
    driven.pause()
    driven.timers(60_000)
    driven.reload()
    driven.unpause()
    driven.timers(999)
    assert driven.statuses()["b"] == "queued"
    driven.timers(1)
    assert driven.statuses()["b"] == "timed_out"


def test_map_items_time_out_independently() -> None:
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("m", for_each=ForEach(("list",), tolerate=1), queue_timeout_ms=1000)))
    driven.items(driven.decides[0], 3)
    driven.timers(900)
    driven.settle((1, 1, 0))
    driven.timers(100)
    assert driven.statuses(scope=1) == {"0": "succeeded", "1": "running", "2": "timed_out"}
    driven.settle((1, 1, 1))
    assert driven.ended == {"r": "succeeded"}
