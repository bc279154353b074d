"""Runs that the library starts and addresses by alias."""

import asyncio
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import graft
from graft.errors import ErrorCode, RunConflict, UnknownRun, UsageError
from graft.sdk.arguments import resolve_location
from graft.sdk.calls import session_at
from graft.sdk.waiters import BLOCKING, complete
from graft.storage.lock import read_lock_owner
from tests.support.matrices import release_except
from tests.support.waiting import until_sync

everywhere = pytest.mark.parametrize(
    "addressed", release_except(["directory", "server", "app"], in_ci={0}), indirect=True
)


def is_interrupted(run):
    """Return whether a run is interrupted, which its status does not show while it waits for a signal."""
    return complete(
        session_at(resolve_location(None, None, None), BLOCKING, is_app=False).summary(run.id)
    ).is_interrupted


def exists(alias):
    try:
        graft.get_run(alias=alias)
    except UnknownRun:
        return False
    return True


@pytest.mark.parametrize(
    ("error", "match", "function"),
    [
        (UsageError, "mutually exclusive", lambda: graft.start("a.toml", id="a", alias="b")),
        (UsageError, "mutually exclusive", lambda: graft.get_run("a", alias="b")),
        (UsageError, "not a valid alias", lambda: graft.run("a.toml", alias="")),
        (UsageError, "not a valid alias", lambda: graft.get_run(alias="@a")),
        (TypeError, "`id` or the `alias`", lambda: graft.signal_with_start("a.toml", "go")),
        (TypeError, "`id` or the `alias`", graft.get_run),
    ],
)
def test_a_run_needs_one_valid_name(error, match, function):
    with pytest.raises(error, match=match):
        function()


@pytest.mark.slow
@everywhere
def test_an_alias_names_successive_runs_of_which_one_is_unfinished(addressed):
    keys = [graft.run(addressed.heartbeat, alias="heartbeat") for _ in range(2)]
    assert keys[0] != keys[1]

    first = graft.start(addressed.deploy, {"machine": "a", "version": 2}, alias="a")
    assert graft.start(addressed.deploy, {"machine": "a"}, alias="a").id == first.id
    with pytest.raises(RunConflict, match=r"(?s)different params.*get_run\(alias='a'\)"):
        graft.start(addressed.deploy, {"machine": "b"}, alias="a")
    with pytest.raises(RunConflict, match="the flow deploy"):
        graft.start(addressed.heartbeat, alias="a")
    with pytest.raises(RunConflict, match=f"{first.id} belongs to the flow deploy"):
        graft.get_run(alias="a", flow=addressed.heartbeat)
    found = graft.get_run(alias="a")

    def send(signal_id):
        return graft.signal_with_start(
            addressed.deploy, "go", signal_id, alias="a", params={"machine": "a"}, signal_id=signal_id
        )

    assert send("one").result() == [2, "one"]
    second = send("two")
    assert second.result() == [1, "two"]
    assert send("one").id == found.id == first.id
    assert graft.get_run(alias="a").id == second.id != first.id
    assert not exists("b")


@pytest.mark.release
def test_an_edited_flow_joins_and_resumes_an_interrupted_run(addressed):
    target = "addressed_flows.py:deploy"
    first = graft.start(target, {"machine": "a"}, alias="a")
    first.state()
    graft.shutdown()
    assert is_interrupted(first)

    file = Path("addressed_flows.py")
    file.write_text(file.read_text().replace("version: int = 1", "version: int = 3, zone: str = 'north'"))
    assert graft.start(target, {"machine": "a"}, alias="a").id == first.id
    assert not is_interrupted(first)
    first.signal("go", "old")
    assert first.result() == [1, "old"]
    assert graft.signal_with_start(target, "go", "new", alias="a", params={"machine": "a"}).result() == [3, "new"]


@pytest.mark.release
def test_neither_cancellation_nor_ctrl_c_cancels_a_run_with_an_alias(addressed):
    async def cancel_call():
        waiting = asyncio.create_task(graft.arun(addressed.deploy, {"machine": "a"}, alias="a"))
        while not await asyncio.to_thread(exists, "a"):
            assert not waiting.done()
        waiting.cancel()
        await asyncio.wait([waiting])

    asyncio.run(cancel_call())

    def interrupt():
        until_sync(lambda: exists("b"))
        os.kill(os.getpid(), signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt) as interruption:
        graft.run(addressed.deploy, {"machine": "b"}, alias="b")
    thread.join()
    assert "get_run(alias='b')" in interruption.value.__notes__[0]
    for alias in "ab":
        run = graft.get_run(alias=alias)
        run.signal("go", alias)
        assert run.result() == [1, alias]


@pytest.mark.release
@pytest.mark.parametrize("addressed", ["directory", "server", "app"], indirect=True)
def test_a_signal_for_a_closed_run_starts_the_next_one(addressed):
    def send(item):
        return graft.signal_with_start(addressed.collect, "item", item, alias="a", params={"size": 1, "is_held": True})

    first = send(1)
    assert first.state(after=0) == {"is_closed": True}
    with pytest.raises(RunConflict) as conflict:
        first.signal("item", 0)
    assert conflict.value.code == ErrorCode.SIGNAL_CLOSED
    is_local = "GRAFT_SERVER" not in os.environ and not hasattr(addressed, "app")
    if is_local:
        graft.shutdown()
        assert is_interrupted(first)

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send, 2)
        try:
            if is_local:
                until_sync(lambda: not is_interrupted(first))
        finally:  # Otherwise the pool would wait forever.
            first.signal("go")
        second = sending.result()
    second.signal("go")
    assert (first.result(), second.result()) == ([1], [2])


@pytest.mark.release
@everywhere
def test_every_request_gets_a_reply_although_each_run_reads_one(addressed):
    async def main():
        ask = partial(graft.arequest_with_start, addressed.double, "double", alias="a")
        return await asyncio.gather(*map(ask, range(12)))

    assert asyncio.run(main()) == [number * 2 for number in range(12)]


@pytest.mark.release
@pytest.mark.parametrize("addressed", ["directory"], indirect=True)
def test_a_caller_resumes_the_run_to_which_its_request_has_passed(addressed):
    first = graft.start(addressed.double, {"is_held": True}, alias="a")
    for number in (1, 2):
        with pytest.raises(TimeoutError):
            graft.request_with_start(addressed.double, "double", number, alias="a", request_id=str(number), timeout=0)
    first.signal("go")
    until_sync(lambda: graft.get_run(alias="a").id != first.id)
    second = graft.get_run(alias="a")
    graft.shutdown()
    assert is_interrupted(second)
    with pytest.raises(TimeoutError):
        first.request("double", 2, id="2", timeout=0)
    assert not is_interrupted(second)
    second.signal("go")
    assert first.request("double", 2, id="2") == 4


def test_a_signal_to_an_alias_does_not_block_the_loop_of_an_app():
    app = graft.App("blocked")

    @app.flow
    async def idle() -> None:
        pass

    async def main():
        async with app.testing():
            with pytest.raises(UsageError, match="would block the event loop"):
                graft.signal_with_start(idle, "item", alias="a")

    asyncio.run(main())


@pytest.mark.release
@pytest.mark.parametrize(
    ("addressed", "count", "crash_at"),
    [
        ("directory", 200, None),
        pytest.param("directory", 200, 100, marks=pytest.mark.release),
        pytest.param("server", 200, None, marks=pytest.mark.release),
        pytest.param("app", 200, None, marks=pytest.mark.release),
        pytest.param("directory", 10_000, None, marks=pytest.mark.release),
    ],
    indirect=["addressed"],
)
def test_a_collector_that_closes_and_drains_loses_no_signal_of_a_busy_sender(addressed, count, crash_at):
    senders = 8
    runs = {}
    accepted = {}

    async def send(items):
        for item in items:
            if item == crash_at:
                os.kill(read_lock_owner(Path(".graft/lock")).pid, signal.SIGKILL)
            run = await graft.asignal_with_start(addressed.collect, "item", item, alias="all", params={"size": 20})
            runs[run.id] = run
            accepted.setdefault(run.id, []).append(item)

    async def main():
        await asyncio.gather(*(send(range(first, count, senders)) for first in range(senders)))
        await send([-1])
        return {run_id: await run.result() for run_id, run in runs.items()}

    started = time.monotonic()
    batches = asyncio.run(main())
    print(f"{count} signals reached {len(batches)} runs in {time.monotonic() - started:.1f} s")
    assert len(batches) > 1
    assert sorted(item for batch in batches.values() for item in batch) == list(range(-1, count))
    for run_id, batch in batches.items():
        assert sorted(batch) == sorted(accepted[run_id])
