"""Control over the time limits of a worker, so that no test has to beat one.

A worker stops waiting for a killed process, an exit status or a silent host after a few seconds, which a busy machine
can exceed. Tests therefore run with these limits lifted, and `with_limits` restores the one that a test is about.

Timeouts and heartbeats must often expire only after a step has reached some point. Such a test takes the `clock`
fixture, sets a limit of an hour, waits for that point, and then calls `advance`.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from graft.plan.actions import PythonAction
from graft.worker.worker import Worker
from tests.support.attempts import Bench, const, value
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

LONG_SECONDS = 4 * DEFAULT_TIMEOUT_SECONDS  # a test that waits for such a limit fails first
HOUR_SECONDS = 3600
HOUR_MS = 1000 * HOUR_SECONDS

WORKER_LIMITS = {
    "graft.worker.heartbeat.STALL_SECONDS": 24 * HOUR_SECONDS,  # so that `advance` does not look like a stall
    "graft.worker.kinds.commands.CLOSE_SECONDS": LONG_SECONDS,
    "graft.worker.processes.shortage.IDLE_SECONDS": LONG_SECONDS,
    "graft.worker.processes.step_processes.KILLED_SECONDS": LONG_SECONDS,
    "graft.worker.python.watchdogs.BLOCKED_SECONDS": LONG_SECONDS,
}
"""Limits that are lifted both in the test's process and in the host of a `bench`."""

MEMBER_LIMITS = {
    "graft.platform.processes.EXEC_SECONDS": DEFAULT_TIMEOUT_SECONDS,
    "graft.worker.hosts.isolation.KILL_SECONDS": LONG_SECONDS,
    "graft.worker.hosts.groups.REPLACE_SECONDS": LONG_SECONDS,
    "graft.worker.hosts.pool.STOP_SLACK_SECONDS": LONG_SECONDS,
    "graft.worker.hosts.process.ACCEPT_SECONDS": LONG_SECONDS,
    "graft.worker.hosts.process.CLOSE_SECONDS": LONG_SECONDS,
    "graft.worker.hosts.process.LEFTOVER_SECONDS": LONG_SECONDS,
    "graft.worker.hosts.process.STATUS_SECONDS": LONG_SECONDS,
    "graft.worker.kinds.functions.TERMINATE_SECONDS": LONG_SECONDS,
    "graft.worker.processes.supervisor.SHUTDOWN_SECONDS": LONG_SECONDS,
}
"""Limits that are lifted only in the test's process."""

JUMP = "import trio\nasync def jump(seconds):\n    trio.lowlevel.current_clock().jump(seconds)\n"


def with_limits(limits: dict[str, float]) -> pytest.MarkDecorator:
    """Set constants for one test. Their names are relative to `graft.worker`."""
    qualified = {f"graft.worker.{name}": seconds for name, seconds in limits.items()}
    return pytest.mark.parametrize("limits", [qualified], ids=["limits"])


def host_arguments(limits: dict[str, float], has_clock: bool) -> tuple[str, ...]:
    """Return Python's arguments for a host with these limits and, optionally, a clock that `advance` can move."""
    script = Path(__file__).with_name("patched_host.py")
    return "-u", str(script), json.dumps([WORKER_LIMITS | limits, has_clock])


async def advance(bench: Bench, seconds: float) -> None:
    """Move forward the clock of the process that runs the attempts. The test must take the `clock` fixture."""
    if isinstance(bench.worker, Worker):
        await wait_all_tasks_blocked()
        trio.lowlevel.current_clock().jump(seconds)
    else:
        (bench.base / "clock_step.py").write_text(JUMP)
        action = PythonAction("clock_step:jump", const({"seconds": seconds}))
        value(await bench.start(bench.assign(action, run_no=0, path="clock")).wait())
