"""Retries and cancellations that have taken effect when their session is lost, so that the caller repeats them."""

import pickle
from contextlib import suppress
from pathlib import Path

import pytest

import graft
from graft.errors import RunConflict
from graft.sdk.processes import engines
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow


@pytest.fixture
def lose_reply(flows, monkeypatch):
    """Return a function that makes the next retry or cancellation lose its reply, and wait for `is_over` to repeat."""
    submit = engines.submit

    def arrange(is_over):
        lost = []

        def submit_and_lose(location, request, deliver):
            def lose(reply):
                if reply[0] in ("result", "error"):
                    lost.append(reply)
                    reply = ("lost", None, reply[2])
                deliver(reply)

            if pickle.loads(request).method not in ("retry", "cancel", "submit"):
                return submit(location, request, deliver)
            if not lost:  # A call can also be lost for real, before its effect, if an idle engine exits.
                return submit(location, request, lose)
            until_sync(is_over)
            monkeypatch.setattr(engines, "submit", submit)  # After a later call, `is_over` need not hold.
            return submit(location, request, deliver)

        monkeypatch.setattr(engines, "submit", submit_and_lose)

    return arrange


def logging_flow(name, error=None, **options):
    @graft.task(**options)
    def work() -> None:
        with open(f"{name}.log", "a") as log:
            log.write("x")
        if error:
            raise ValueError(error)

    @graft.flow
    def logged():
        return work()

    return logged


def count_attempts(name):
    return len(Path(f"{name}.log").read_text())


@pytest.mark.parametrize(
    ("name", "first_error", "later_error", "step"),
    [("repaired", "bad", None, None), ("still-bad", "bad", "bad", None), ("rerun", None, None, "work")],
)
def test_a_finished_run_is_retried_once(lose_reply, name, first_error, later_error, step):
    with suppress(graft.RunFailed):
        graft.run(logging_flow(name, first_error), id=name)
    run = graft.get_run(name, logging_flow(name, later_error))
    lose_reply(lambda: run.status() in ("succeeded", "failed"))
    run.retry(step)
    with suppress(graft.RunFailed):
        run.result()
    assert run.status() == ("failed" if later_error else "succeeded")
    assert count_attempts(name) == 2


@pytest.mark.release
def test_a_parked_step_is_retried_once(lose_reply):
    flow = logging_flow("parked", "bad", retry=graft.Retry(attempts=1, then="pause"))
    run = graft.start(flow)
    until_sync(lambda: run.status() == "waiting")
    lose_reply(lambda: count_attempts("parked") > 1 and run.status() == "waiting")
    run.retry()
    until_sync(lambda: run.status() == "waiting")
    assert count_attempts("parked") == 2
    run.cancel()


@graft.task
def note_attempt() -> None:
    with open("async.log", "a") as log:
        log.write("x")


@graft.flow(on_error="park")
async def parking():
    await note_attempt()
    raise ValueError("bad")


def test_a_parked_async_flow_is_retried_once(lose_reply):
    run = graft.start(parking)
    until_sync(lambda: run.status() == "waiting")
    lose_reply(lambda: count_attempts("async") > 1 and run.status() == "waiting")
    run.retry("note_attempt")
    until_sync(lambda: run.status() == "waiting")
    assert count_attempts("async") == 2
    run.cancel()


@pytest.mark.release
def test_a_cancellation_is_not_its_own_conflict(lose_reply, flows):
    run = graft.start(flows.reviewed)
    lose_reply(lambda: run.status() == "cancelled")
    run.cancel()
    assert run.status() == "cancelled"


@pytest.mark.parametrize("method", ["retry", "cancel"])
def test_a_refusal_is_repeated(lose_reply, method):
    run = graft.start(logging_flow(f"refused-{method}"))
    run.result()
    lose_reply(lambda: True)
    with pytest.raises(RunConflict, match=r"succeeded|has ended"):
        getattr(run, method)()
