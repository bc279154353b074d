"""Heartbeat timeouts and progress reports."""

from __future__ import annotations

import os
import signal
import sys
import uuid
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from graft.plan.actions import Action, ExecAction, PythonAction, RunAction
from graft.worker.assignment import Outcome
from graft.worker.heartbeat import MAX_PARTIAL, MAX_TEXT, STALL_SECONDS, HeartbeatMonitor
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, const, everywhere, everywhere_in_ci
from tests.support.processes import gone
from tests.support.waiting import never, until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, LONG_SECONDS, advance, with_limits

STEPS = """
import pathlib, threading, time
import trio

def may_continue(n):
    return pathlib.Path(__file__).with_name(f"go{n}").exists()

def beats(ctx):
    for n in range(3):
        time.sleep(0.01)
        ctx.heartbeat(f"{n + 1} of 3")
        while not may_continue(n):
            time.sleep(0.01)
    return "done"

def silent(ctx, text=None):
    if text:
        ctx.heartbeat(text)
    while not ctx.is_stopped:
        time.sleep(0.01)

async def waits(ctx):
    for n in range(3):
        await trio.sleep(0.01)
        ctx.heartbeat()
        while not may_continue(n):
            await trio.sleep(0.01)
    return "done"

async def hangs(ctx):
    ctx.heartbeat("asleep")
    await trio.sleep_forever()

def elsewhere(ctx):
    thread = threading.Thread(target=beats, args=(ctx,))
    thread.start()
    thread.join()
    return "done"

def until_file(ctx, path, text):
    ctx.heartbeat(text)
    while not pathlib.Path(path).exists():
        ctx.heartbeat(text)
        time.sleep(0.02)

def advances(ctx):
    ctx.heartbeat({"row": ctx.last_heartbeat["row"] + 1})
    raise ConnectionError

def hold_the_interpreter(ctx):
    import ctypes
    ctx.heartbeat("into C")
    ctypes.PyDLL(None).sleep(600)
"""

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="looks into /proc")


@pytest.fixture
def steps(bench: Bench) -> Bench:
    (bench.base / "beating.py").write_text(STEPS)
    return bench


def missed(outcome: Outcome, last: str = "") -> str:
    """Assert that the step missed a heartbeat, and return the error detail."""
    assert outcome.status == "timed_out"
    assert outcome.error is not None
    assert outcome.error.type == "heartbeat"
    assert outcome.error.title.startswith("no heartbeat for ")
    assert last in outcome.error.detail
    return outcome.error.detail


def repeating(command: str) -> str:
    """Return a shell loop that runs `command` in step with `outlast_the_limit`."""
    return f"for n in 0 1 2; do sleep 0.01; {command}; until [ -e go$n ]; do sleep 0.01; done; done"


async def outlast_the_limit(bench: Bench, action: Action) -> Outcome:
    """Run a step that sends three heartbeats, and let most of its limit pass after each.

    The step pauses before each heartbeat, so that their timestamps differ.
    """
    pending = bench.start(bench.assign(action, heartbeat_ms=HOUR_MS))
    seen = [[]]
    for n in range(3):
        await until(lambda: bench.worker.progress(1) not in seen)
        seen.append(bench.worker.progress(1))
        await advance(bench, 0.6 * HOUR_SECONDS)
        await never(lambda: pending.outcome, 0.1)
        (bench.base / f"go{n}").touch()
    return await pending.wait()


async def fall_silent(bench: Bench, action: Action, last: str) -> str:
    """Let the limit pass once the step has reported `last`, and return the error detail."""
    pending = bench.start(bench.assign(action, heartbeat_ms=HOUR_MS))
    await until(lambda: [progress.text for _, progress in bench.worker.progress(1)] == [last])
    await advance(bench, 2 * HOUR_SECONDS)
    return missed(await pending.wait(), f"and reported: {last}")


@everywhere
async def test_a_silent_command_is_stopped_with_all_its_processes(bench: Bench) -> None:
    mark = uuid.uuid4().hex
    outcome = await bench.do(RunAction("sleep 300 & sleep 300", const({"MARK": mark})), heartbeat_ms=300)
    assert missed(outcome) == "no heartbeat was received since the step started"
    assert await gone(mark) == {}


@everywhere
async def test_lines_written_to_the_descriptor_are_heartbeats(bench: Bench, clock: MockClock) -> None:
    command = repeating('echo "$n of 3" >&$GRAFT_HEARTBEAT_FD') + '; echo "$GRAFT_STEP"'
    outcome = await outlast_the_limit(bench, RunAction(command))
    assert (outcome.status, outcome.value) == ("succeeded", b'"step"')
    assert bench.log() == ["out step"], "what is written to the descriptor is no output"


@everywhere_in_ci
async def test_error_reports_the_last_heartbeat(bench: Bench, clock: MockClock) -> None:
    action = RunAction('echo "40%" >&$GRAFT_HEARTBEAT_FD; sleep 300')
    assert (await fall_silent(bench, action, "40%")).startswith("the last heartbeat was at 20")


@everywhere
async def test_output_counts_as_a_heartbeat(bench: Bench, clock: MockClock) -> None:
    outcome = await outlast_the_limit(bench, RunAction(repeating("echo $n >&2")))
    assert outcome.status == "succeeded"


async def test_a_program_gets_the_descriptor_only_with_a_heartbeat(bench: Bench) -> None:
    show = 'ls /proc/self/fd | tr "\\n" " "; echo "${GRAFT_HEARTBEAT_FD:-none}"'
    without = await bench.do(RunAction(show))
    assert without.value == b'"0 1 2 3 none"', "the third is the directory that `ls` reads"
    beating = await bench.do(RunAction(show), heartbeat_ms=HOUR_MS)
    assert beating.value == b'"0 1 2 3 4 3"'
    again = await bench.do(RunAction(show))
    assert again.value == without.value


async def test_process_holding_the_descriptor_does_not_block_the_step(bench: Bench) -> None:
    """Its output is redirected, so it would not block a step without `heartbeat` either."""
    outcome = await bench.do(RunAction("echo done; exec > /dev/null 2>&1; sleep 300 &"), heartbeat_ms=HOUR_MS)
    assert outcome.value == b'"done"'


async def test_exec_gets_the_heartbeat_descriptor(bench: Bench, clock: MockClock) -> None:
    code = "import os; os.write(int(os.environ['GRAFT_HEARTBEAT_FD']), b'half'); os.write(3, b' way\\n' * 3); input()"
    action = ExecAction(const([sys.executable, "-c", code + "\nimport time; time.sleep(300)"]), stdin=const("\n"))
    await fall_silent(bench, action, "way")


@everywhere
@pytest.mark.parametrize(
    ("function", "isolation"),
    [("beats", "thread"), ("beats", "process"), ("elsewhere", "thread"), ("waits", "thread")],
)
async def test_function_that_sends_heartbeats_keeps_running(
    steps: Bench, clock: MockClock, function: str, isolation: str
) -> None:
    action = PythonAction(f"beating:{function}", const({}), isolation)  # type: ignore[arg-type]
    outcome = await outlast_the_limit(steps, action)
    assert (outcome.status, outcome.value) == ("succeeded", b'"done"')


@everywhere
@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_a_function_that_falls_silent_is_stopped(steps: Bench, clock: MockClock, isolation: str) -> None:
    action = PythonAction("beating:silent", const({"text": "item 7"}), isolation)  # type: ignore[arg-type]
    await fall_silent(steps, action, "item 7")


@with_limits({"hosts.isolation.HEARTBEAT_SLACK_SECONDS": LONG_SECONDS})
async def test_isolated_process_detects_its_own_missed_heartbeat(steps: Bench) -> None:
    missed(await steps.do(PythonAction("beating:silent", isolation="process"), heartbeat_ms=50))


@everywhere
async def test_a_coroutine_that_falls_silent_is_stopped(steps: Bench) -> None:
    missed(await steps.do(PythonAction("beating:hangs"), heartbeat_ms=300), "and reported: asleep")


@everywhere
async def test_isolated_function_holding_the_gil_is_killed(steps: Bench) -> None:
    """Only the parent process can detect the missed heartbeat."""
    action = PythonAction("beating:hold_the_interpreter", isolation="process")
    missed(await steps.do(action, heartbeat_ms=500))


@pytest.mark.parametrize("place", ["hosted"], indirect=True)
@with_limits({"hosts.pool.STOP_SLACK_SECONDS": 0.1})
async def test_hung_host_is_killed_after_a_missed_heartbeat(steps: Bench) -> None:
    outcome = await steps.do(PythonAction("beating:hold_the_interpreter"), heartbeat_ms=500)
    missed(outcome)


@everywhere_in_ci
async def test_progress_is_available_while_the_step_runs(steps: Bench) -> None:
    file = steps.base / "go"
    action = PythonAction("beating:until_file", const({"path": str(file), "text": "half\nway"}))
    pending = steps.start(steps.assign(action, heartbeat_ms=HOUR_MS, run_no=7))
    await until(lambda: bool(steps.worker.progress(7)))
    ((key, progress),) = steps.worker.progress(7)
    assert (key, progress.text) == ((7, 0, 0), "half\\nway")
    assert steps.worker.progress(8) == []
    file.touch()
    assert (await pending.wait()).status == "succeeded"
    assert steps.worker.progress(7) == []


async def test_secrets_are_redacted_in_progress_and_errors(steps: Bench, clock: MockClock) -> None:
    assignment = steps.assign(PythonAction("beating:silent", const({"text": "for hunter22"})), heartbeat_ms=HOUR_MS)

    pending = steps.start(replace(assignment, hidden=frozenset({"hunter22"})))
    await until(lambda: bool(steps.worker.progress(1)))
    assert steps.worker.progress(1)[0][1].text == "for ***"
    await advance(steps, 2 * HOUR_SECONDS)
    assert "hunter22" not in missed(await pending.wait(), "for ***")


async def test_heartbeat_is_a_noop_unless_configured(steps: Bench) -> None:
    for n in range(3):
        (steps.base / f"go{n}").touch()
    outcome = await steps.call("beating:beats")
    assert outcome.value == b'"done"'


@with_limits({"heartbeat.STALL_SECONDS": STALL_SECONDS})
async def test_blocked_event_loop_does_not_cause_a_heartbeat_timeout(bench: Bench, clock: MockClock) -> None:
    """When the loop resumes after longer than the timeout, it has not read the latest heartbeats yet."""
    pending = bench.start(
        bench.assign(RunAction("echo on; until [ -e go ]; do sleep 0.01; done"), heartbeat_ms=HOUR_MS)
    )
    await until(lambda: bench.worker.progress(1))
    await advance(bench, 2 * HOUR_SECONDS)
    await never(lambda: pending.outcome is not None, 0.3)
    (bench.base / "go").touch()
    assert (await pending.wait()).status == "succeeded"


async def test_cancel_is_not_reported_as_a_missed_heartbeat(bench: Bench) -> None:
    pending = bench.start(bench.assign(RunAction("touch begun; sleep 300"), heartbeat_ms=HOUR_MS))
    await until((bench.base / "begun").exists)
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"


async def test_partial_lines_are_buffered_and_bounded() -> None:
    async with trio.open_nursery() as nursery:
        pulse = HeartbeatMonitor(60.0, nursery)
        pulse.feed(b"10")
        assert pulse.progress is not None
        assert pulse.progress.text == ""
        pulse.feed(b"%\n20%\n\n3")
        assert pulse.progress.text == "20%"
        pulse.feed(b"x" * 1_000_000)
        assert len(pulse._partial_line) == MAX_PARTIAL
        pulse.feed(b"\n")
        assert pulse.progress.text == "x" * MAX_TEXT


async def test_progress_reports_are_coalesced() -> None:
    reports: list[str] = []
    async with trio.open_nursery() as nursery:
        pulse = HeartbeatMonitor(60.0, nursery, lambda progress: reports.append(progress.text))
        for n in range(1000):
            pulse.beat(str(n))
        await until(lambda: bool(reports))
        assert reports == ["999"]
        pulse.beat("last")
        await until(lambda: reports[-1] == "last")
        pulse.close()
        pulse.beat("too late")
    assert reports == ["999", "last"]


async def test_supervisor_crash_loses_a_heartbeating_attempt(tmp_path: Path) -> None:
    """The heartbeat descriptor is closed without notice, which must not cause a hang."""
    async with open_worker(WorkerSettings(log_dir=tmp_path)) as worker:
        bench = Bench(worker, tmp_path)
        loop = "touch begun; while echo on >&$GRAFT_HEARTBEAT_FD; do sleep 0.01; done"
        pending = bench.start(bench.assign(RunAction(loop), heartbeat_ms=HOUR_MS))
        await until((tmp_path / "begun").exists)
        assert bench.supervisor_pid is not None
        os.kill(bench.supervisor_pid, signal.SIGKILL)
        assert (await pending.wait()).status == "lost"


# The value for the next attempt


@everywhere
@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_a_failed_attempt_reads_and_leaves_a_value(steps: Bench, isolation: str) -> None:
    assignment = steps.assign(PythonAction("beating:advances", const({}), isolation), heartbeat_ms=HOUR_MS)
    outcome = await steps.start(replace(assignment, last_heartbeat=b'{"row":7}')).wait()
    assert (outcome.status, outcome.heartbeat) == ("failed", b'{"row":8}')


@everywhere
async def test_a_killed_process_leaves_its_last_reported_value(steps: Bench, clock: MockClock) -> None:
    action = PythonAction("beating:silent", const({"text": "row 7"}), "process")
    pending = steps.start(steps.assign(action, heartbeat_ms=HOUR_MS))
    await until(lambda: [progress.text for _, progress in steps.worker.progress(1)] == ["row 7"])
    await advance(steps, 2 * HOUR_SECONDS)
    outcome = await pending.wait()
    assert (outcome.status, outcome.heartbeat) == ("timed_out", b'"row 7"')
