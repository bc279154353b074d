"""Detection of `async` steps that block the event loop."""

from __future__ import annotations

import re
import threading
import time
from types import SimpleNamespace

from graft.plan.actions import PythonAction
from graft.worker.python import watchdogs
from graft.worker.python.watchdogs import BLOCKED_SECONDS, LoopWatchdog
from tests.support.attempts import Bench, const, everywhere
from tests.support.waiting import until

# The real limit applies only while the step is on line 8, so that a stall of the machine is not reported elsewhere.
# It calls `posix.access`, because the cache may have wrapped `os.access`, and the sample could land in that frame.
STEPS = f"""
import posix, time, trio
from graft.worker.python import watchdogs

async def blocks(log):
    lifted = watchdogs.BLOCKED_SECONDS
    try:
        while not posix.access(log, posix.F_OK): watchdogs.BLOCKED_SECONDS = {BLOCKED_SECONDS}; time.sleep(0.01)
    finally:
        watchdogs.BLOCKED_SECONDS = lifted

async def blocks_in_a_task(log):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(blocks, log)

async def waits(log):
    await trio.sleep(2)
"""


@everywhere
async def test_a_step_that_blocks_the_loop_is_named_in_its_log(bench: Bench) -> None:
    (bench.base / "steps.py").write_text(STEPS)
    pending = []
    for name in ("waits", "blocks", "blocks_in_a_task"):
        action = PythonAction(f"steps:{name}", const({"log": str(bench.logs.file("r1", name))}))
        pending.append(bench.start(bench.assign(action, path=name)))
    for attempt in pending:
        assert (await attempt.wait()).status == "succeeded"
    for name in ("blocks", "blocks_in_a_task"):
        (line,) = bench.log(name)
        assert re.match(r"graft the step has blocked .* for [1-9]\d*\.\d s at steps\.py:8; ", line), line
    assert bench.log("waits") == []


async def test_a_watchdog_that_is_closed_between_two_polls_ends_its_thread(monkeypatch):
    sleepers = set()
    closed = threading.Event()

    def sleep(seconds):
        sleepers.add(threading.current_thread())
        closed.wait()

    monkeypatch.setattr(watchdogs, "time", SimpleNamespace(monotonic=time.monotonic, sleep=sleep))
    earlier = set(threading.enumerate())
    watchdog = LoopWatchdog(lambda *stall: None)
    watchdog.enter()
    (thread,) = await until(lambda: sleepers - earlier)
    watchdog.exit()
    watchdog.close()
    closed.set()
    await until(lambda: not thread.is_alive())
