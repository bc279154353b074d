"""Work that concurrent calls of the library share."""

import asyncio
import os
from contextlib import AsyncExitStack

import pytest
import trio

from graft.dispatch.environment_fingerprints import FingerprintFiles
from graft.member.embedded.engine import open_embedded
from graft.sdk.waiters import EVENT_LOOP, is_small_json
from graft.worker.hosts.caller import CallerEnvironment


async def test_calls_share_only_work_that_starts_after_them():
    started = []
    results = []
    release = trio.Event()

    async def work():
        started.append(number := len(started))
        await release.wait()
        return number

    async def call():
        results.append(await EVENT_LOOP.share("key", work))

    async with trio.open_nursery() as nursery:
        for _ in range(2):
            for _ in range(3):
                nursery.start_soon(call)
            await trio.testing.wait_all_tasks_blocked()
        release.set()
    assert sorted(results) == [0, 0, 0, 1, 1, 1]


@pytest.mark.parametrize("ending", ["fails", "is cancelled"])
def test_the_others_do_their_own_work_if_the_first_call(ending):
    async def fail():
        await asyncio.sleep(0)
        raise ValueError

    async def main():
        first = asyncio.create_task(EVENT_LOOP.share("key", fail))
        second = asyncio.create_task(EVENT_LOOP.share("key", lambda: asyncio.sleep(0, "own")))
        await asyncio.sleep(0)
        if ending == "is cancelled":
            first.cancel()
        return await asyncio.gather(first, second, return_exceptions=True)

    error, result = asyncio.run(main())
    assert type(error) is (ValueError if ending == "fails" else asyncio.CancelledError)
    assert result == "own"


def test_only_small_plain_data_is_converted_in_place():
    cycle = []
    cycle.append(cycle)
    assert is_small_json({"a": [1, 2.5, None, True, {"b": "text"}]})
    assert not any(map(is_small_json, [cycle, [0] * 1000, {"a": "x" * 100_000}, {"a": (1,)}, {b"key": 1}]))


async def test_concurrent_starts_share_a_sync_that_precedes_their_commits(tmp_path, monkeypatch):
    synced = []

    def count_fingerprints(path):
        if path.name == "environments":  # Its parent is synced too, once.
            synced.append(len(os.listdir(path)))

    monkeypatch.setattr("graft.dispatch.environment_fingerprints.sync_directory", count_fingerprints)
    caller = CallerEnvironment.capture()

    async def start(run_id):
        async with engine.environments.request("start", run_id, caller):
            assert synced == [10]

    async with open_embedded(tmp_path / "data", caller=caller) as engine, trio.open_nursery() as nursery:
        for number in range(10):
            nursery.start_soon(start, f"run{number}")


async def test_only_starts_from_the_same_environment_share_a_fingerprint(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr("graft.dispatch.environment_fingerprints.sync_file", synced.append)
    first = CallerEnvironment.capture()
    monkeypatch.setenv("STAGE", "second")
    second = CallerEnvironment.capture()
    callers = {"a": first, "b": first, "c": second, "d": second}
    files = FingerprintFiles(tmp_path / "data")
    async with open_embedded(tmp_path / "data", caller=first) as engine, AsyncExitStack() as requests:
        for run_id, caller in callers.items():
            await requests.enter_async_context(engine.environments.request("start", run_id, caller))
        assert [files.read(run_id).differences(first) for run_id in callers] == [[], [], ["STAGE"], ["STAGE"]]
    assert len(synced) == 2
