"""Successive `App.testing` blocks share an engine process, and nothing else."""

import asyncio
import contextvars
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import graft
from graft.errors import UnknownRun, UsageError
from graft.plan.peers import DESCENDANTS_VARIABLE
from graft.storage.lock import LOCK, read_lock_owner

app = graft.App("isolated")
calls = []
contexts = []
started = threading.Event()


@graft.task(cache={"ttl": "365d", "key": ["inputs"]})
def cached() -> None:
    calls.append("cached")


@app.task(resources={"lock": 1, "api": {"rate": "1/h"}}, uses={"lock": 1, "api": 1})
async def occupy() -> None:
    contexts.append(contextvars.copy_context())
    started.set()
    await asyncio.Event().wait()


@app.flow
async def look_up() -> float:
    await cached()
    return graft.now().timestamp()


@app.flow
async def nap(days: int) -> None:
    await graft.sleep(f"{days}d")


def engine_pid():
    return read_lock_owner(Path(app.location.data, LOCK)).pid


def start_occupying():
    started.clear()
    occupy.enqueue()
    assert started.wait(60)


def test_the_next_test_has_the_same_process_but_no_runs_aliases_cache_pools_rates_or_skipped_time():
    calls.clear()
    pids = set()
    times = []
    for days in (30, 31):
        with app.testing():
            pids.add(engine_pid())
            with pytest.raises(UnknownRun):
                graft.get_run("same")
            times.append(graft.run(look_up, id="same"))
            graft.start(nap, {"days": days}, alias="sleeper")
            app.advance("14d")
            assert look_up() >= times[-1] + 14 * 86400
            start_occupying()
    assert len(pids) == 1
    assert calls == ["cached", "cached"]
    assert times[1] - times[0] < 86400


def test_a_leftover_task_cannot_start_a_run_in_the_next_test():
    with app.testing():
        start_occupying()
    with app.testing(), pytest.raises(UsageError, match="outlived its"):
        contexts[-1].run(graft.start, look_up)


@pytest.mark.release
def test_each_engine_has_the_variables_of_its_test(monkeypatch):
    with app.testing():
        pass
    monkeypatch.setenv(DESCENDANTS_VARIABLE, "many")
    with pytest.raises(UsageError, match="positive integer"), app.testing():
        pass


@pytest.mark.release
def test_a_process_that_has_died_between_tests_is_replaced():
    with app.testing():
        pid = engine_pid()
    os.kill(pid, signal.SIGKILL)
    with app.testing():
        assert look_up() > 0
        assert engine_pid() != pid


FROZEN_CLOCK = """
from unittest import mock
from tests.apps.test_test_isolation import app, look_up

# Freezegun makes this clock jump to the frozen date, for every thread of the process.
with app.testing(), mock.patch("trio._core._run.perf_counter", lambda: 1.6e9):
    assert look_up() > 0
"""


@pytest.mark.release
def test_a_frozen_clock_does_not_stop_the_worker():
    subprocess.run([sys.executable, "-c", FROZEN_CLOCK], cwd=Path(__file__).parents[2], check=True, timeout=120)
