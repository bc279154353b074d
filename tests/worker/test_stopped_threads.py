"""A thread that outlasts the grace period of its stopped step gets `SystemExit`."""

import threading

import pytest

from graft.worker.python.step_threads import StepThreads
from tests.support.step_functions import start_step
from tests.support.waiting import until

STEPS = """
import asyncio, pathlib, time

def blocking(directory):
    directory = pathlib.Path(directory)
    try:
        (directory / "began").touch()
        while not (directory / "go").exists():
            time.sleep(0.01)
        (directory / "late").touch()
    finally:
        (directory / "ended").touch()

async def in_thread(directory):
    await asyncio.to_thread(blocking, directory)
"""


@pytest.mark.parametrize("grace_ms", [50])
@pytest.mark.parametrize("function", ["blocking", "in_thread"])
async def test_a_thread_does_not_continue_after_its_attempt(bench, function):
    (bench.base / "steps.py").write_text(STEPS)
    pending = start_step(bench, f"steps:{function}", directory=str(bench.base))
    await until((bench.base / "began").exists)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    (bench.base / "go").touch()
    await until((bench.base / "ended").exists)
    assert not (bench.base / "late").exists()


def test_stopping_spares_a_thread_whose_function_has_returned():
    threads = StepThreads()
    assert threads.call(threading.get_ident) == threading.get_ident()
    assert not threads.stop()  # It would raise in this thread.
    with pytest.raises(SystemExit):
        threads.call(pytest.fail)
