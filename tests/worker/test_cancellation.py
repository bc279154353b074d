"""Cleanup of real step processes after a cancellation, a timeout or a crash of Graft."""

from __future__ import annotations

import json
import os
import signal
import sys
import time
import uuid
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.plan.actions import RunAction
from graft.platform.clocks import boottime
from graft.worker.hosts.pool import HostedWorker
from graft.worker.kinds.commands import BACKGROUND_KILLED
from graft.worker.processes.supervisor_client import SupervisedProcess, open_supervisor
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, Pending, const, everywhere, everywhere_in_ci, long_grace
from tests.support.processes import gone, marked, state
from tests.support.waiting import never, until

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="looks into /proc")

GRANDCHILDREN = "sleep 301 & (sleep 302 &) ; sh -c 'sleep 303; true' & wait"
IGNORES_SIGTERM = "trap '' TERM; touch ready; while :; do sleep 0.05; done"
DAEMON = """python3 -c '
import os, sys, time
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        os.close(1); os.close(2)
        open("ready", "w").close()
        time.sleep(304)
    os._exit(0)
' ; until [ -e ready ]; do sleep 0.01; done; """


@pytest.fixture
def marker() -> str:
    return f"marker-{uuid.uuid4().hex}"


async def start(bench: Bench, command: str, marker: str, **node: Any) -> Pending:
    return bench.start(bench.assign(RunAction(command, env=const({"MARKER": marker})), **node))


@everywhere_in_ci
@long_grace
async def test_cancel_reaches_grandchildren(bench: Bench, marker: str) -> None:
    pending = await start(bench, GRANDCHILDREN, marker)
    # A shell blocks SIGTERM while it forks, so a child that is still to start could miss it.
    await until(lambda: {"sleep 301 ", "sleep 302 ", "sleep 303 "} <= set(marked(marker).values()))
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert marked(marker) == {}


@everywhere
@pytest.mark.parametrize("grace_ms", [1000])
async def test_cancel_escalates_to_sigkill_after_the_grace_period(bench: Bench, marker: str) -> None:
    pending = await start(bench, IGNORES_SIGTERM, marker)
    await until((bench.base / "ready").exists)
    started = time.monotonic()
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert time.monotonic() - started > 0.9
    assert marked(marker) == {}


@everywhere
@long_grace
async def test_grace_period_covers_the_whole_process_group(bench: Bench, marker: str) -> None:
    """The leader exits on SIGTERM immediately, but its child needs 0.3 s to clean up."""
    child = "trap 'sleep 0.3; echo cleaned; touch cleaned; exit 0' TERM; touch ready; while :; do sleep 0.02; done"
    pending = await start(bench, f'sh -c "{child}" & wait', marker)
    await until((bench.base / "ready").exists)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert (bench.base / "cleaned").exists()
    assert "out cleaned" in bench.log()


@long_grace
async def test_stopped_process_is_resumed_to_receive_sigterm(bench: Bench, marker: str) -> None:
    pending = await start(bench, "kill -STOP $$", marker)
    await until(lambda: any(state(pid) == "T" for pid in marked(marker)))
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"


@everywhere_in_ci
async def test_timeout(bench: Bench, marker: str) -> None:
    pending = await start(bench, "sleep 300", marker, timeout_ms=200)
    outcome = await pending.wait()
    assert outcome.status == "timed_out"
    assert outcome.error is not None
    assert (outcome.error.type, outcome.error.title) == ("timeout", "timed out after 0.2 s")
    assert marked(marker) == {}


async def test_grandchild_holding_the_output_open_does_not_block_the_step(bench: Bench, marker: str) -> None:
    pending = await start(bench, "sleep 300 & echo done", marker)
    outcome = await pending.wait()
    assert json.loads(outcome.value or b"") == "done"
    assert marked(marker) == {}
    note = f"graft warning: {BACKGROUND_KILLED}"
    assert bench.log() == ["out done", note]


@everywhere
async def test_leftover_processes_are_killed_on_success(bench: Bench, marker: str) -> None:
    pending = await start(bench, "sleep 300 >/dev/null 2>&1 & true", marker)
    assert (await pending.wait()).status == "succeeded"
    assert marked(marker) == {}


@pytest.mark.parametrize("end", ["true", "sleep 300"])
async def test_daemons_are_killed_with_their_step(bench: Bench, marker: str, end: str) -> None:
    pending = await start(bench, DAEMON + end, marker)
    await until((bench.base / "ready").exists)
    if end != "true":
        pending.cancel()
    await pending.wait()
    assert await gone(marker) == {}


async def test_daemon_survives_the_end_of_another_step(bench: Bench, marker: str) -> None:
    pending = await start(bench, DAEMON + "sleep 300", marker)
    await until((bench.base / "ready").exists)
    assert (await bench.run("true")).status == "succeeded"
    await never(lambda: not any("ready" in command for command in marked(marker).values()), 0.3)
    pending.cancel()
    await pending.wait()


@everywhere
async def test_cancel_before_start(bench: Bench, marker: str) -> None:
    if isinstance(bench.worker, HostedWorker):
        bench.worker.limit_slots(0)  # a host that is ready could otherwise start it before the cancellation arrives
    pending = await start(bench, "touch started", marker)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert not (bench.base / "started").exists()


@everywhere
async def test_cancel_with_a_stale_token_is_ignored(bench: Bench, marker: str) -> None:
    pending = await start(bench, "sleep 0.2", marker)
    bench.worker.cancel(pending.assignment.key, pending.assignment.token - 1)
    assert (await pending.wait()).status == "succeeded"


async def test_closing_the_worker_stops_attempts_without_settling_them(tmp_path: Path, marker: str) -> None:
    async with open_worker(WorkerSettings(log_dir=tmp_path, stop_grace_ms=300)) as worker:
        bench = Bench(worker, tmp_path)
        await start(bench, GRANDCHILDREN, marker)
        await start(bench, IGNORES_SIGTERM, marker)
        await start(bench, DAEMON + "sleep 300", marker)
        await until((tmp_path / "ready").exists)
    assert marked(marker) == {}
    assert bench.settled == []


async def test_cancelling_the_worker_from_outside_stops_everything(tmp_path: Path, marker: str) -> None:
    with trio.CancelScope() as scope:
        async with open_worker(WorkerSettings(log_dir=tmp_path, stop_grace_ms=300)) as worker:
            bench = Bench(worker, tmp_path)
            await start(bench, GRANDCHILDREN, marker)
            await until(lambda: marked(marker))
            scope.cancel()
            await trio.sleep_forever()
    assert scope.cancelled_caught
    assert marked(marker) == {}
    assert bench.settled == []


@pytest.mark.release
async def test_death_of_the_guardian(bench: Bench, marker: str) -> None:
    pending = await start(bench, DAEMON + GRANDCHILDREN, marker)
    await until(lambda: len(marked(marker)) == 6 and (bench.base / "ready").exists())
    supervisor = bench.supervisor_pid
    assert supervisor is not None
    os.kill(supervisor, signal.SIGKILL)
    outcome = await pending.wait()
    assert outcome.status == "lost"
    assert outcome.error is not None
    assert outcome.error.type == "lost_member"
    assert await gone(marker) == {}
    assert json.loads((await bench.run("echo again")).value or b"") == "again"
    assert bench.supervisor_pid != supervisor


@pytest.mark.release
@pytest.mark.parametrize("place", ["hosted"], indirect=True)
async def test_crash_of_both_supervisors(bench: Bench, marker: str) -> None:
    """Kill the supervisor of the hosts and the supervisor inside one host."""
    pending = await start(bench, DAEMON + "echo $PPID > parent; mv parent guardian; sleep 300", marker)
    await until((bench.base / "guardian").exists)
    await until((bench.base / "ready").exists)
    guardians = (bench.supervisor_pid, int((bench.base / "guardian").read_text()))
    for number in (signal.SIGSTOP, signal.SIGKILL):  # so that neither sees the other exit
        for supervisor in guardians:
            assert supervisor is not None
            os.kill(supervisor, number)
    assert (await pending.wait()).status == "lost"
    assert await gone(marker) == {}


async def test_supervisor_kills_everything_when_the_lease_expires(tmp_path: Path, marker: str) -> None:
    """A renewed or cleared lease kills nothing, and processes started after expiry survive."""
    environment = {b"PATH": os.environb[b"PATH"], b"MARKER": marker.encode()}
    null = os.open(os.devnull, os.O_RDWR)
    async with open_supervisor() as guardians:

        async def spawn(command: str) -> SupervisedProcess:
            return await guardians.spawn(["sh", "-c", command], environment, tmp_path, (null, null, null))

        async def replace_lease(deadline: float | None) -> None:
            """Send a lease that has run out and its replacement, which the supervisor then reads together."""
            os.kill(guardians.pid, signal.SIGSTOP)
            await until(lambda: state(guardians.pid) == "T")
            guardians.lease(boottime())
            guardians.lease(deadline)
            os.kill(guardians.pid, signal.SIGCONT)

        first = await spawn(DAEMON.replace("ready", str(tmp_path / "ready")) + "trap '' TERM; sleep 351 & wait; wait")
        await until((tmp_path / "ready").exists)
        await replace_lease(boottime() + 1000)
        await never(lambda: first.status is not None, 0.5)
        guardians.lease(boottime() + 0.2)
        assert await first.wait() == -signal.SIGKILL
        assert marked(marker) == {}
        await first.close()
        await replace_lease(None)
        second = await spawn("sleep 0.5; exit 7")
        assert await second.wait() == 7
        await second.close()
    os.close(null)


DRIVER = """
import sys, trio
from pathlib import Path
from graft.plan.actions import RunAction
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, const

async def main():
    async with open_worker(WorkerSettings(log_dir=Path("logs"))) as worker:
        bench = Bench(worker, Path.cwd())
        for command in sys.argv[1:]:
            bench.start(bench.assign(RunAction(command)))
        await trio.sleep_forever()

trio.run(main)
"""


async def drive(tmp_path: Path, marker: str, *commands: str, script: str = DRIVER) -> trio.Process:
    """Start a worker in a subprocess that the test can kill."""
    environment = os.environ | {"MARKER": marker, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    return await trio.lowlevel.open_process([sys.executable, "-c", script, *commands], cwd=tmp_path, env=environment)


async def test_sigkill_of_graft_leaves_nothing(tmp_path: Path, marker: str) -> None:
    hidden = f"env -i PATH=$PATH setsid -f sh -c 'sleep 307; : {marker}' >/dev/null 2>&1; sleep 308"
    driver = await drive(tmp_path, marker, GRANDCHILDREN, IGNORES_SIGTERM, DAEMON + "sleep 305", hidden)
    try:
        commands = ("sleep 307", "sleep 301", "sleep 302", "sleep 303", "sleep 0.05", "sleep 305", "time.sleep(304)")
        await until(lambda: all(any(command in line for line in marked(marker).values()) for command in commands))
    finally:
        driver.kill()
        await driver.wait()
    assert await gone(marker) == {}


FORKING_DRIVER = DRIVER.replace(
    "        await trio.sleep_forever()",
    """
        import os, time
        if os.fork() == 0:
            time.sleep(600)
            os._exit(0)
        await trio.sleep_forever()
""",
)


async def test_fork_of_graft_does_not_delay_supervisor_cleanup(tmp_path: Path, marker: str) -> None:
    """A fork made by step code holds the supervisor's socket open after Graft dies."""
    driver = await drive(tmp_path, marker, "sleep 306", script=FORKING_DRIVER)
    try:
        await until(lambda: any("sleep 306" in line for line in marked(marker).values()))
    finally:
        driver.kill()
        await driver.wait()
    try:
        await until(lambda: not any("sleep 306" in line for line in marked(marker).values()))
    finally:
        for pid in marked(marker):
            os.kill(pid, signal.SIGKILL)


async def test_terminal_signals_do_not_reach_the_steps(tmp_path: Path, marker: str) -> None:
    """Ctrl-C goes to the foreground group, which must exclude the supervisor and the steps."""
    async with open_worker(WorkerSettings(log_dir=tmp_path)) as worker:
        bench = Bench(worker, tmp_path)
        pending = await start(bench, "ps -o pid=,pgid=,sid= -p $$,$PPID", marker)
        outcome = await pending.wait()
    assert outcome.status == "succeeded"
    rows = [list(map(int, line.split())) for line in json.loads(outcome.value or b"").splitlines()]
    assert all(group == session != os.getpgid(0) for _, group, session in rows)
    assert len({group for _, group, _ in rows}) == 2


async def test_supervisor_resets_signal_dispositions(tmp_path: Path) -> None:
    """Ignored signals are inherited; for example, shells ignore SIGQUIT in background jobs."""
    numbers = (signal.SIGQUIT, signal.SIGHUP, signal.SIGTTOU, signal.SIGUSR2)
    before = {number: signal.signal(number, signal.SIG_IGN) for number in numbers}
    try:
        async with open_worker(WorkerSettings(log_dir=tmp_path / "logs")) as worker:
            outcome = await Bench(worker, tmp_path).run("grep -E 'Sig(Blk|Ign)' /proc/self/status")
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    for line in json.loads(outcome.value or b"").splitlines():
        assert int(line.split()[1], 16) & ~(3 << 31) == 0, line  # glibc reserves 32 and 33
