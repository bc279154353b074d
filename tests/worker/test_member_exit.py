"""Cleanup of worker hosts and their processes when a member exits or its lease expires."""

from __future__ import annotations

import os
import signal
import sys
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from graft.platform.clocks import boottime
from tests.support.processes import gone, marked, state
from tests.support.waiting import never, until
from tests.worker.test_host_pool import STEPS, begin, begun, hosted, hosts, value

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="looks into /proc")


DRIVER = """
import os, signal, sys, trio
from pathlib import Path
from graft.plan.actions import PythonAction, RunAction
from graft.worker.hosts.pool import open_hosted_worker
from graft.worker.settings import HostSettings, WorkerSettings
from graft.platform.clocks import boottime
from tests.support.attempts import Bench, const
from tests.support.waiting import until

async def main():
    marker = sys.argv[1]
    settings = WorkerSettings(log_dir=Path("logs"))
    async with open_hosted_worker(HostSettings(settings, environment={"MARKER": marker})) as worker:
        bench = Bench(worker, Path.cwd())
        pendings = [bench.start(bench.assign(action)) for action in (
            PythonAction("hosted_steps:spin", const({"touch": "spinning"}), "process"),
            RunAction("trap '' TERM; (setsid sleep 345 &) ; touch running; sleep 346; sleep 347"),
        )]
        await until(lambda: Path("running").exists() and Path("spinning").exists())
        held = PythonAction("hosted_steps:hold", const({"seconds": 300, "touch": "holding"}))
        pendings.append(bench.start(bench.assign(held)))
        await until(Path("holding").exists)
        Path("all").touch()
        await until(Path("expire").exists)
        worker.lease(boottime() + 0.2)
        os.kill(os.getpid(), signal.SIGSTOP)
        for pending in pendings:
            await pending.wait(600)
        Path("outcomes").write_text(" ".join(pending.outcome.status for pending in pendings))

if __name__ == "__main__":
    trio.run(main)
"""


@asynccontextmanager
async def driver(tmp_path: Path, marker: str) -> AsyncIterator[trio.Process]:
    """Start a member process with a GIL-holding step, a spinning isolated step and a daemonizing command."""
    (tmp_path / "hosted_steps.py").write_text(STEPS)
    (tmp_path / "driver.py").write_text(DRIVER)
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    command = [sys.executable, "driver.py", marker]
    process = await trio.lowlevel.open_process(command, cwd=tmp_path, env=environment)
    try:
        yield process
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()
            await until(lambda: not of_hosts(marker))


def of_hosts(marker: str) -> dict[int, str]:
    return {pid: line for pid, line in marked(marker).items() if "driver.py" not in line}


async def test_sigkill_of_the_member_ends_everything(tmp_path: Path) -> None:
    marker = f"marker-{uuid.uuid4().hex}"
    async with driver(tmp_path, marker) as process:
        await until((tmp_path / "all").exists)
        assert any("sleep 345" in line for line in of_hosts(marker).values())
        process.kill()
        await process.wait()
        assert await gone(marker) == {}


@pytest.mark.release
async def test_a_stopped_member_loses_everything_when_its_lease_ends(tmp_path: Path) -> None:
    """With the member under SIGSTOP and a host holding the GIL, only the supervisor can enforce the lease."""
    marker = f"marker-{uuid.uuid4().hex}"
    async with driver(tmp_path, marker) as process:
        await until((tmp_path / "all").exists)
        assert len(of_hosts(marker)) >= 5
        (tmp_path / "expire").touch()
        await until(lambda: state(process.pid) == "T")
        await until(lambda: not of_hosts(marker))
        process.send_signal(signal.SIGCONT)
        outcomes = tmp_path / "outcomes"
        await until(lambda: outcomes.exists() and outcomes.read_text())
        assert outcomes.read_text() == "lost lost lost"


async def test_attempts_run_only_while_the_lease_is_valid(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, lease_grace_ms=600_000) as bench:
        pids = hosted(bench).host_pids
        hosted(bench).lease(boottime() + 600)
        pending = await begun(bench, "nap", tidied=str(bench.base / "tidied"))
        hosted(bench).lease(boottime() + 1200)
        assert await value(begin(bench, "add", a=1, b=2)) == 3
        hosted(bench).lease(boottime() + 0.3)
        outcome = await pending.wait()
        assert outcome.status == "lost"
        assert (bench.base / "tidied").exists(), "there was time to clean up"
        late = await begin(bench, "add", a=1, b=2).wait()
        assert late.status == "lost"
        hosted(bench).lease(None)
        assert await value(begin(bench, "add", a=1, b=2)) == 3
        assert hosted(bench).host_pids == pids, "the lease came back before the guardian's deadline"


async def test_hosts_restart_when_the_lease_is_renewed(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, lease_grace_ms=100) as bench:
        (pid,) = hosted(bench).host_pids
        hosted(bench).lease(boottime())
        await until(lambda: not hosted(bench).host_pids)
        await never(lambda: hosted(bench).host_pids, 0.5)  # no hosts are needed without a lease
        hosted(bench).lease(boottime() + 600)
        assert await value(begin(bench, "pid")) != pid
