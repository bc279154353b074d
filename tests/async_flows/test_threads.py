"""The thread on which a flow's coroutine runs, and the thread-local state that it sees."""

import threading

import graft
from graft import flow, signal
from graft.worker.kinds import async_flows
from graft.worker.python.flow_thread import ThreadCall
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo
from tests.support.waiting import until

# ruff: noqa: F811

state = threading.local()


@flow
async def remembering(name: str):
    """Return the thread-local state that it finds at its start, and after each of its waits."""
    probe.values.setdefault("threads", {})[name] = threading.current_thread()
    seen = [getattr(state, "name", None)]
    state.name = name
    try:
        await signal("go")
        seen.append(getattr(state, "name", None))
        await graft.step("inline", lambda: None)
        await echo(name)
        return [*seen, getattr(state, "name", None)]
    finally:
        probe.values.setdefault("unwound", []).append((name, getattr(state, "name", None)))


async def start_waiting(site, names):
    for name in names:
        await site.start(remembering, name, name=name)
        await site.reach("go", run_id=name)


async def finish(site, names):
    for name in names:
        await site.runs.signal(name, "go", None)
    for name in names:
        assert await site.result(name) == [None, name, name]


def with_threads():
    return {name for name, thread in probe.values["threads"].items() if thread.is_alive()}


async def test_each_run_has_its_own_thread_local_state(local, eviction):
    await start_waiting(local, "abc")
    await finish(local, "abc")
    await until(lambda: not with_threads())
    assert all(name == seen for name, seen in probe.values["unwound"])


async def test_a_replay_after_a_crash_finds_no_thread_local_state(local):
    await start_waiting(local, "ab")
    await local.crash()
    await finish(local, "ab")


async def test_only_cached_coroutines_have_threads(local, monkeypatch):
    monkeypatch.setattr(async_flows, "MAX_CACHED", 2)
    await start_waiting(local, "abcd")
    await until(lambda: with_threads() == {"c", "d"})
    assert sorted(probe.values["unwound"]) == [("a", "a"), ("b", "b")]


async def test_a_run_that_has_waited_for_long_gives_up_its_thread(local, monkeypatch):
    await start_waiting(local, "ab")
    monkeypatch.setattr(async_flows, "MAX_IDLE_SECONDS", 0)
    await start_waiting(local, "c")
    await until(lambda: not with_threads())
    await finish(local, "abc")


async def test_a_lack_of_threads_evicts_the_waiting_runs(local, monkeypatch, steady_clock):
    steady_clock.skips_idle_time = False  # A thread takes real time to exit.
    start = threading.Thread.start

    def start_unless_short(thread):
        if thread.name == "graft flow" and len(with_threads()) == 2:
            raise RuntimeError("can't start new thread")
        start(thread)

    await start_waiting(local, "ab")
    monkeypatch.setattr(threading.Thread, "start", start_unless_short)
    await start_waiting(local, "c")
    await until(lambda: with_threads() == {"c"})
    await finish(local, "c")


@flow
async def slow(name: str):
    probe.values["running"].append(name)
    probe.values["gate"].wait()
    return await echo(name)


async def test_slow_functions_block_the_event_loop_only_once(local, monkeypatch):
    block = ThreadCall.block
    blocked = []

    def record_block(call, seconds):
        blocked.append(block(call, seconds))
        return blocked[-1]

    monkeypatch.setattr(ThreadCall, "block", record_block)
    gate = threading.Event()
    probe.values.update(running=[], gate=gate)
    try:
        for name in "ab":
            await local.start(slow, name, name=name)
        await until(lambda: len(probe.values["running"]) == 2)
        await start_waiting(local, "c")
        await finish(local, "c")
        assert blocked == [False]
    finally:
        gate.set()
    assert [await local.result(name) for name in "ab"] == ["a", "b"]
    await start_waiting(local, "d")
    assert len(blocked) > 1
