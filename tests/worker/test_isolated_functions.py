"""Functions that run in a dedicated process (`executor = "process"`)."""

from __future__ import annotations

import os
import sys
import uuid
from typing import Any

import psutil
import pytest
import trio
import trio.testing

from graft.plan import DeclaredSecret
from graft.worker.hosts import pool
from tests.support.attempts import Bench, error, everywhere_in_ci, for_release, value
from tests.support.processes import gone, marked
from tests.support.step_functions import STEPS, start_step
from tests.support.waiting import until


@pytest.fixture
async def bench(bench: Bench) -> Bench:
    (bench.base / "steps.py").write_text(STEPS)
    return bench


@everywhere_in_ci
async def test_isolated(bench: Bench, capfd: pytest.CaptureFixture[str]) -> None:
    first = value(await bench.call("steps:pid", isolation="process"))
    assert first != os.getpid()
    assert value(await bench.call("steps:pid", isolation="process")) == first, "processes are used again"
    assert sorted(bench.log()) == sorted(["log logged", "out printed", "err to stderr", "out raw"] * 2)
    assert capfd.readouterr() == ("", "")
    assert value(await bench.call("steps:context", isolation="process", x=5))[:2] == ["r1", "step"]


@pytest.mark.parametrize(
    ("target", "arguments", "type", "title"),
    [
        ("steps:decline", {}, "python.Declined", "Declined: no funds"),
        ("steps:crash", {}, "signal.SIGSEGV", "the step's process was killed by SIGSEGV"),
        ("steps:leave_in_c", {"code": 7}, "exit.7", "the step's process exited with 7 before the function returned"),
        *for_release(
            ("steps:leave", {}, "python.SystemExit", "SystemExit: 3"),
            ("steps:plain", {}, "python.TypeError", "steps:plain requires `a`, missing from `with`"),
            ("steps:odd", {}, "output_schema", "the result.lines[1].price is an object that is not JSON serializable"),
            ("steps:big", {}, "too_large", "the result is 2000002 bytes; the limit is 1048576"),
            ("steps:quit", {"code": 7}, "python.SystemExit", "SystemExit: 7"),
        ),
    ],
)
async def test_isolated_failures(bench: Bench, target: str, arguments: dict[str, Any], type: str, title: str) -> None:
    record = error(await bench.call(target, isolation="process", **arguments))
    assert (record.type, record.title, record.node) == (type, title, "step")


async def test_isolated_secrets_are_redacted(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_SECRET", "pssst-1234")
    bench.secrets["S"] = DeclaredSecret("S", "env", "TEST_SECRET")
    record = error(await bench.call("steps:reveal", isolation="process"))
    assert record.title == "ValueError: ***"
    assert [line for line in bench.log() if "***" in line] == ["out it is ***", "err ValueError: ***"]


@pytest.mark.slow
async def test_idle_process_exits(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pool, "IDLE_PING_SECONDS", 0.05)
    monkeypatch.setattr(pool, "IDLE_SECONDS", 0.1)
    first = value(await bench.call("steps:pid", isolation="process"))
    await until(lambda: not psutil.pid_exists(first))
    assert value(await bench.call("steps:pid", isolation="process")) != first


@pytest.mark.release
async def test_cancel_kills_an_endless_loop_and_its_children(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    marker = f"marker-{uuid.uuid4().hex}"
    await bench.run("true")  # start the supervisor before setting the marker
    monkeypatch.setenv("MARKER", marker)
    pending = start_step(bench, "steps:spin", isolation="process", base=str(bench.base))
    other = start_step(bench, "steps:children", isolation="process", base=str(bench.base), seconds=321)
    await until(lambda: bench.log() == ["out spinning"] and (bench.base / "ready").exists())
    await until(lambda: any("sleep 321" in process for process in marked(marker).values()))
    pending.cancel()
    other.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert (await other.wait()).status == "cancelled"
    assert await gone(marker) == {}


DRIVER = """
import trio
from pathlib import Path
from graft.plan.actions import PythonAction
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, const

async def main():
    async with open_worker() as worker:
        bench = Bench(worker, Path.cwd())
        bench.start(bench.assign(PythonAction("steps:spin", const({"base": "."}), "process")))
        bench.start(bench.assign(PythonAction("steps:children", const({"base": ".", "seconds": 322}), "process")))
        await trio.sleep_forever()

if __name__ == "__main__":
    trio.run(main)
"""


@pytest.mark.release
async def test_sigkill_of_graft_ends_isolated_functions(bench: Bench) -> None:
    marker = f"marker-{uuid.uuid4().hex}"
    (bench.base / "driver.py").write_text(DRIVER)
    environment = os.environ | {"MARKER": marker, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    driver = await trio.lowlevel.open_process([sys.executable, "driver.py"], cwd=bench.base, env=environment)
    try:
        await until(lambda: all((bench.base / name).exists() for name in ("ready", "spinning")))
    finally:
        driver.kill()
        await driver.wait()
    assert await gone(marker) == {}
