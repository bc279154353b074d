"""Fault isolation between worker hosts and their member.

Behaviour shared by `HostedWorker` and `Worker` is covered by the `everywhere` tests in other files.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import signal
import sys
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from graft.errors import AbsentValue
from graft.plan import DeclaredSecret, ForEach
from graft.plan.actions import HttpAction, PythonAction, RunAction
from graft.statuses import HOST_LOST
from graft.worker.assignment import Outcome
from graft.worker.hosts.pool import HostedWorker, open_hosted_worker
from graft.worker.hosts.process import ACCEPT_SECONDS, MAX_UNSENT
from graft.worker.settings import HostSettings, WorkerSettings
from tests.support.attempts import Bench, Pending, const, for_release
from tests.support.http_server import open_server
from tests.support.processes import marked
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, never, pause, until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, LONG_SECONDS, with_limits

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="looks into /proc")

STEPS = """
import ctypes, fcntl, os, pathlib, socket, stat, subprocess, sys, time
import trio

async def pid():
    return os.getpid()

async def add(a, b):
    return a + b

def count(path):
    with open(path, "a") as file:
        file.write("x")
    return len(pathlib.Path(path).read_text())

async def size(of):
    return len(of)

def leave(code):
    ctypes.CDLL(None)._exit(code)

async def hold(seconds, touch):
    '''Hold the GIL: nothing else of the process runs, no thread either.'''
    pathlib.Path(touch).touch()
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))
    return "held"

async def hold_until_unlocked(lock, touch):
    '''Hold the GIL until the test releases its lock on a file.'''
    with open(lock) as file:
        pathlib.Path(touch).touch()
        while ctypes.PyDLL(None).flock(file.fileno(), fcntl.LOCK_EX):
            pass
    return "held"

async def nap(touch, tidied=None):
    pathlib.Path(touch).touch()
    try:
        await trio.sleep_forever()
    finally:
        if tidied is not None:
            pathlib.Path(tidied).touch()

def doze(touch, seconds):
    pathlib.Path(touch).touch()
    time.sleep(seconds)

def spin(touch):
    pathlib.Path(touch).touch()
    while True:
        pass

def environment():
    return dict(os.environ)

def environment_of(pid):
    return pathlib.Path(f"/proc/{pid}/environ").read_text()

def sockets_of(pid):
    found = []
    for name in os.listdir(f"/proc/{pid}/fd"):
        try:
            target = os.readlink(f"/proc/{pid}/fd/{name}")
        except FileNotFoundError:  # the one that lists
            continue
        if target.startswith("socket:"):
            found.append(int(name))
    return found

def garble(data):
    '''Write to every socket that is there to be written to.'''
    for fd in sockets_of("self"):
        try:
            os.write(fd, data.encode("latin-1"))
        except OSError:
            pass
    time.sleep(300)

def sockets_of_a_child():
    child = subprocess.Popen(["sleep", "300"])
    try:
        time.sleep(0.2)
        return sockets_of(child.pid)
    finally:
        child.kill()
        child.wait()

def here(ctx):
    return [ctx.item, ctx.index]
"""


@asynccontextmanager
async def hosts(tmp_path: Path, count: int = 2, **settings: Any) -> AsyncIterator[Bench]:
    base = tmp_path / "flow"
    base.mkdir(exist_ok=True)
    (base / "hosted_steps.py").write_text(STEPS)
    settings.setdefault("hang_seconds", LONG_SECONDS)
    worker = WorkerSettings(log_dir=tmp_path / "logs", stop_grace_ms=100, stop_seconds=DEFAULT_TIMEOUT_SECONDS)
    async with open_hosted_worker(HostSettings(worker, hosts=count, **settings)) as hosted:
        bench = Bench(hosted, base)
        await until(lambda: len(hosted.host_pids) == count)
        yield bench


def hosted(bench: Bench) -> HostedWorker:
    assert isinstance(bench.worker, HostedWorker)
    return bench.worker


def begin(bench: Bench, name: str, /, *, isolation: Any = "thread", run_no: int = 1, **arguments: Any) -> Pending:
    """Start the step `name`. Arguments prefixed with `node_` configure its node."""
    node = {key.removeprefix("node_"): arguments.pop(key) for key in list(arguments) if key.startswith("node_")}
    action = PythonAction(f"hosted_steps:{name}", const(arguments), isolation)
    return bench.start(bench.assign(action, run_no=run_no, **node))


async def value(pending: Pending) -> Any:
    outcome = await pending.wait()
    assert outcome.status == "succeeded", outcome
    return json.loads(outcome.value or b"")


async def begun(bench: Bench, name: str, file: str = "begun", **arguments: Any) -> Pending:
    """Start a step and wait until it is running."""
    (bench.base / file).unlink(missing_ok=True)
    pending = begin(bench, name, touch=str(bench.base / file), **arguments)
    await until((bench.base / file).exists)
    return pending


@asynccontextmanager
async def holding_the_gil(bench: Bench) -> AsyncIterator[Pending]:
    """Hang one host for the duration of the block, and check that its step then succeeds."""
    with (bench.base / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        owner = await begun(bench, "hold_until_unlocked", lock=lock.name)
        yield owner
        assert owner.outcome is None
    assert await value(owner) == "held"


def reason(outcome: Outcome) -> str:
    assert outcome.error is not None
    return outcome.error.title.removeprefix(HOST_LOST).partition(";")[0]


# Steps that break their host


@pytest.mark.release
async def test_a_killed_host_loses_its_attempts_and_only_those(tmp_path: Path) -> None:
    async with hosts(tmp_path) as bench:
        first, second = await begun(bench, "nap", "a"), await begun(bench, "nap", "b")
        before = set(hosted(bench).host_pids)
        victim = min(before)
        os.kill(victim, signal.SIGKILL)
        await until(lambda: bench.settled)
        ((assignment, outcome),) = bench.settled
        assert (outcome.status, reason(outcome)) == ("lost", "it was killed by SIGKILL")
        await until(lambda: len(hosted(bench).host_pids) == 2)
        assert victim not in hosted(bench).host_pids
        other = second if assignment is first.assignment else first
        assert other.outcome is None
        other.cancel()
        assert (await other.wait()).status == "cancelled"


@pytest.mark.release
async def test_step_that_exits_its_host_is_lost(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench:
        outcome = await begin(bench, "leave", code=3).wait()
        assert (outcome.status, reason(outcome)) == ("lost", "it exited with 3")
        assert await value(begin(bench, "add", a=1, b=2)) == 3


@pytest.mark.release
async def test_processes_of_a_dead_host_are_killed_before_its_attempts_settle(tmp_path: Path) -> None:
    marker = f"marker-{uuid.uuid4().hex}"
    async with hosts(tmp_path, 1) as bench:
        command = RunAction("(setsid sleep 341 &) ; sleep 342", env=const({"MARKER": marker}))
        pending = bench.start(bench.assign(command))
        await until(lambda: len(marked(marker)) >= 2)
        os.kill(hosted(bench).host_pids[0], signal.SIGKILL)
        assert (await pending.wait()).status == "lost"
        assert marked(marker) == {}


@pytest.mark.release
async def test_a_step_that_holds_the_gil_disturbs_neither_the_member_nor_other_hosts(tmp_path: Path) -> None:
    async with hosts(tmp_path) as bench, holding_the_gil(bench):
        (free,) = (host.pid for host in hosted(bench)._hosts if not host.attempts)
        for number in range(20):
            assert await value(begin(bench, "add", a=number, b=1)) == number + 1
            assert await value(begin(bench, "pid")) == free


async def test_hung_host_gets_no_attempts_until_it_responds(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, hang_seconds=0.1) as bench:
        (host,) = hosted(bench)._hosts
        async with holding_the_gil(bench) as owner:
            await until(lambda: not host.is_responsive(trio.current_time(), 0.1))
            later = [begin(bench, "add", a=1, b=1) for _ in range(5)]
            assert [attempt.assignment for attempt in host.attempts.values()] == [owner.assignment]
        assert [await value(item) for item in later] == [2] * 5


@pytest.mark.release
@with_limits({"hosts.process.ACCEPT_SECONDS": ACCEPT_SECONDS})
async def test_spare_host_takes_over_from_a_hung_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with hosts(tmp_path, 1, hang_seconds=0.5) as bench:
        (pid,) = hosted(bench).host_pids
        with monkeypatch.context() as patch:
            async with holding_the_gil(bench):
                patch.setattr("graft.worker.hosts.groups.REPLACE_SECONDS", 0.7)
                assert await value(begin(bench, "pid")) != pid
            await until(lambda: sum(not host.is_retiring for host in hosted(bench)._hosts) == 1)
        await until(lambda: hosted(bench).host_pids == [pid])
        assert await value(begin(bench, "pid")) == pid


@pytest.mark.release
@with_limits({"hosts.process.ACCEPT_SECONDS": ACCEPT_SECONDS})
async def test_unstarted_attempts_of_a_hung_host_run_once_elsewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with hosts(tmp_path, hang_seconds=1.0) as bench:
        files, pids = [bench.base / f"once-{number}" for number in range(5)], hosted(bench).host_pids
        async with holding_the_gil(bench):
            (hung,) = (host for host in hosted(bench)._hosts if host.attempts)
            with monkeypatch.context() as patch:  # send them to the hung host, however long it has hung by now
                patch.setattr(type(hung), "is_responsive", lambda host, *_: host is hung)
                pendings = [begin(bench, "count", path=str(file)) for file in files]
                hosted(bench)._dispatch(float("inf"))
            assert len(hung.attempts) == 1 + len(files)
            assert [await value(pending) for pending in pendings] == [1] * len(files)
        with monkeypatch.context() as patch:  # it reads the recalled attempts before this one
            patch.setattr(type(hung), "is_responsive", lambda host, *_: host is hung)
            assert await value(begin(bench, "count", path=str(bench.base / "last"))) == 1
        assert {file.read_text() for file in files} == {"x"}
        assert hosted(bench).host_pids == pids
        assert await value(begin(bench, "add", a=1, b=2)) == 3


@pytest.mark.release
@pytest.mark.parametrize("how", ["cancel", "timeout"])
async def test_a_hung_host_is_killed_for_an_attempt_that_has_to_stop(
    tmp_path: Path, how: str, clock: MockClock
) -> None:
    async with hosts(tmp_path, 1, hang_seconds=0.1) as bench:
        other = await begun(bench, "nap", "other")
        node: dict[str, Any] = {"node_timeout_ms": HOUR_MS} if how == "timeout" else {}
        stuck = await begun(bench, "hold", seconds=300, **node)
        if how == "cancel":
            stuck.cancel()
        clock.jump(2 * HOUR_SECONDS)
        outcome = await stuck.wait()
        if how == "cancel":
            assert (outcome.status, outcome.error) == ("cancelled", None)
        else:
            assert outcome.status == "timed_out"
            assert outcome.error is not None
            assert (outcome.error.type, outcome.error.title) == ("timeout", "timed out after 3600 s")
        assert (await other.wait()).status == "lost"
        assert await value(begin(bench, "add", a=1, b=2)) == 3


@pytest.mark.parametrize(
    "data",
    [
        "garbage",
        *for_release("\x00\x00\x00\x01\xc1", "\xff\xff\xff\xff", "\x00\x00\x00\x07\x91\xa5Ready"),
    ],
)
async def test_malformed_frames_affect_only_their_host(tmp_path: Path, data: str) -> None:
    async with hosts(tmp_path) as bench:
        other = await begun(bench, "nap", "other")
        outcome = await begin(bench, "garble", data=data).wait()
        assert outcome.status == "lost"
        assert reason(outcome).startswith("it sent ")
        assert other.outcome is None
        assert await value(begin(bench, "add", a=1, b=2)) == 3


@pytest.mark.release
async def test_the_socket_is_not_inherited(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench:
        listing = await bench.run("ls -l /proc/self/fd")
        assert "socket:" not in json.loads(listing.value or b"")
        assert await value(begin(bench, "sockets_of_a_child")) == []
        assert await value(begin(bench, "sockets_of_a_child", isolation="process")) == []


async def test_hosts_ignore_termination_signals(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench:
        (pid,) = hosted(bench).host_pids
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            os.kill(pid, number)
        assert await value(begin(bench, "pid")) == pid
        outcome = await bench.run("kill -TERM $$")
        assert outcome.error is not None
        assert outcome.error.type == "signal.SIGTERM", "the programs of steps do obey them"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_hosts_run_as_the_configured_user_and_group(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, user="root", group="1") as bench:
        assert json.loads((await bench.run("id -u; id -g")).value or b"") == "0\n1"
        assert bench.log() == ["out 0", "out 1"]


async def test_death_of_the_guardian(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench:
        pending = await begun(bench, "nap")
        supervisor, (host,) = bench.supervisor_pid, hosted(bench).host_pids
        assert supervisor is not None
        os.kill(supervisor, signal.SIGKILL)
        assert (await pending.wait()).status == "lost"
        assert await value(begin(bench, "add", a=1, b=2)) == 3
        assert hosted(bench).host_pids != [host]


@pytest.mark.release
@with_limits({"hosts.process.ACCEPT_SECONDS": ACCEPT_SECONDS})
@pytest.mark.parametrize("rounds", [1, *for_release(3)])
async def test_every_attempt_settles_once_under_random_faults(tmp_path: Path, rounds: int) -> None:
    """Hosts are killed, hang and exit while attempts start, are cancelled and time out."""
    rng = random.Random(4)
    events = rounds * list(Counter(leave=2, hold=2, timeout=4, cancel=4, kill=2, add=66).elements())
    rng.shuffle(events)
    async with hosts(tmp_path, 3, attempts_per_host=8, hang_seconds=0.2) as bench:
        pendings = []
        for number, event in enumerate(events):
            match event:
                case "leave":
                    pendings.append(begin(bench, "leave", code=1))
                case "hold":
                    pendings.append(begin(bench, "hold", seconds=0.6, touch=str(bench.base / "held")))
                case "timeout":
                    pendings.append(begin(bench, "nap", touch=str(bench.base / "napped"), node_timeout_ms=200))
                case "cancel":
                    pendings.append(begin(bench, "nap", touch=str(bench.base / "napped"), run_no=2))
                    pendings[-1].cancel()
                case "kill" if hosted(bench).host_pids:
                    with suppress(ProcessLookupError):  # it may have just exited
                        os.kill(rng.choice(hosted(bench).host_pids), signal.SIGKILL)
                case _:
                    pendings.append(begin(bench, "add", a=number, b=0))
            await pause(rng.choice([0, 0, 0.02]))
        outcomes = [await pending.wait() for pending in pendings]
        statuses = Counter(outcome.status for outcome in outcomes)
        assert len(bench.settled) == len(pendings)
        assert bench.worker.running() == 0
        assert statuses["succeeded"] >= 36 * rounds, "a host takes at most 8 attempts with it"
        assert statuses["lost"] >= 2 * rounds
        assert statuses["failed"] == 0
        assert all((outcome.value is not None) == (outcome.status == "succeeded") for outcome in outcomes)


# Cancel


@pytest.mark.release
async def test_cancel_of_every_kind(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench, open_server() as server:

        async def hang(*_: object) -> None:
            await trio.sleep_forever()

        server.answers["/x"] = hang
        tidied = bench.base / "tidied"
        marker = f"marker-{uuid.uuid4().hex}"
        command = RunAction("sleep 343", env=const({"MARKER": marker}))
        pendings = [
            await begun(bench, "nap", "a", tidied=str(tidied)),
            await begun(bench, "doze", "b", seconds=300),
            await begun(bench, "spin", "c", isolation="process"),
            bench.start(bench.assign(command)),
            bench.start(bench.assign(HttpAction(const(f"{server.url}/x")))),
        ]
        await until(lambda: marked(marker) and server.received)
        for pending in pendings:
            pending.cancel()
        assert [(await pending.wait()).status for pending in pendings] == ["cancelled"] * 5
        assert tidied.exists()
        assert marked(marker) == {}
        assert bench.worker.running() == 0


async def test_cancel_of_a_queued_attempt(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, attempts_per_host=1) as bench:
        running = await begun(bench, "nap")
        waiting = [begin(bench, "add", a=1, b=number) for number in range(3)]
        waiting[1].cancel()
        assert waiting[1].outcome is None, "it settles in a later turn, not inside of the call"
        assert (await waiting[1].wait()).status == "cancelled"
        running.cancel()
        assert [await value(waiting[0]), await value(waiting[2])] == [1, 3]
        assert len(bench.settled) == 4


@pytest.mark.release
async def test_attempts_per_host_are_bounded(tmp_path: Path) -> None:
    async with hosts(tmp_path, attempts_per_host=3) as bench:
        bench.worker.limit_slots(0)  # nothing finishes before both hosts are full
        pendings = [begin(bench, "add", a=0, b=number) for number in range(60)]
        await until(lambda: [len(host.attempts) for host in hosted(bench)._hosts] == [3, 3])
        bench.worker.limit_slots(None)
        seen = []
        while pendings[-1].outcome is None:
            seen.append([len(host.attempts) for host in hosted(bench)._hosts])
            await trio.lowlevel.checkpoint()
        assert max(map(max, seen)) == 3
        assert [await value(pending) for pending in pendings] == list(range(60))


async def test_unsent_data_for_a_hung_host_is_bounded(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench:
        (host,) = hosted(bench)._hosts
        bench.values["big.out"] = "x" * 1_000_000
        size = PythonAction("hosted_steps:size", ("dict", (("const", "of"), ("var", "big.out"))))
        async with holding_the_gil(bench):
            pendings = [bench.start(bench.assign(size)) for _ in range(30)]
            await never(lambda: len(host.attempts) >= 10, 0.25)
            await never(lambda: len(host._out) + host._sending >= MAX_UNSENT + 2_000_000, 0.25)
        assert [await value(pending) for pending in pendings] == [1_000_000] * 30


async def test_dispatch_yields_to_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with hosts(tmp_path, 1) as bench:
        monkeypatch.setattr("graft.worker.hosts.pool.DISPATCH_SECONDS", 0.0)
        (host,) = hosted(bench)._hosts
        pendings = [begin(bench, "add", a=number, b=0) for number in range(30)]
        assert host._count == 1, "the first goes at once"
        before = 1
        for _ in range(20):
            await trio.lowlevel.checkpoint()
            assert host._count <= before + 1, "one in a turn, for there is no time for a second"
            before = host._count
        assert [await value(pending) for pending in pendings] == list(range(30))


# Data sent to hosts


async def test_the_environment_is_scrubbed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GRAFT_SECURITY__KEY_FILE", "/etc/graft/member.key")
    monkeypatch.setenv("PASSPHRASE_OF_THE_MEMBER", "hush")
    monkeypatch.setenv("STEP_TOKEN", "for steps")
    monkeypatch.setenv("LC_TIME", "C")
    passed = {"pass_environment": ("STEP_*", "GRAFT_*"), "environment": {"COLOUR": "green"}}
    async with hosts(tmp_path, 1, **passed) as bench:
        environment = await value(begin(bench, "environment"))
        listing = json.loads((await bench.run("env")).value or b"")
    assert (environment["STEP_TOKEN"], environment["COLOUR"], environment["LC_TIME"]) == ("for steps", "green", "C")
    for names in (environment.keys(), {line.partition("=")[0] for line in listing.splitlines()}):
        assert "PASSPHRASE_OF_THE_MEMBER" not in names
        assert "GRAFT_SECURITY__KEY_FILE" not in names


async def test_secrets_are_resolved_in_the_host(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1, environment={"TEST_A": "alpha-secret"}) as bench:
        bench.secrets["A"] = DeclaredSecret("A", "env", "TEST_A")
        env = ("dict", (("const", "X"), ("var", "secrets.A")))
        outcome = await bench.do(RunAction('echo "it is $X"; echo "$X" >&2; exit 1', env=env))
        assert outcome.error is not None
        assert outcome.error.detail == "***"
        assert sorted(bench.log()) == ["err ***", "out it is ***"]


async def test_present_and_absent_values_reach_the_host(tmp_path: Path) -> None:
    def resolve(name: str) -> Any:
        if name == "b.out":
            raise AbsentValue("it was skipped, so it has no result")
        return {"a.out": {"n": 20}, "item": "x", "index": 7}[name]

    def add(b: Any) -> PythonAction:
        return PythonAction("hosted_steps:add", ("dict", (("const", "a"), total), (("const", "b"), b)))

    total, absent = ("attr", ("var", "a.out"), "n"), ("var", "b.out")
    async with hosts(tmp_path, 1) as bench:
        bench.values = type("Values", (dict,), {"__getitem__": lambda _, name: resolve(name)})()
        assert await value(bench.start(bench.assign(add(("call", "default", (absent, ("const", 1)), ()))))) == 21
        outcome = await bench.do(add(absent))
        assert outcome.error is not None
        assert outcome.error.type == "expression"
        assert "it was skipped, so it has no result" in outcome.error.title
        assert await value(begin(bench, "here", node_for_each=ForEach(("list",), "item"))) == ["x", 7]


async def test_inputs_that_cannot_be_sent_fail_the_step(tmp_path: Path) -> None:
    async with hosts(tmp_path, 1) as bench:
        bench.values["a.out"] = object()  # not a JSON value
        outcome = await bench.do(PythonAction("hosted_steps:add", ("dict", (("const", "a"), ("var", "a.out")))))
        assert outcome.status == "failed"
        assert outcome.error is not None
        assert outcome.error.type == "expression"
        bench.values["a.out"] = 1
        assert await value(begin(bench, "add", a=1, b=2)) == 3


# Shutdown


@pytest.mark.release
async def test_closing_stops_attempts_without_settling_them(tmp_path: Path) -> None:
    marker = f"marker-{uuid.uuid4().hex}"
    async with hosts(tmp_path, environment={"MARKER": marker}) as bench:
        tidied = bench.base / "tidied"
        await begun(bench, "nap", tidied=str(tidied))
        bench.start(bench.assign(RunAction("sleep 344")))
        await until(lambda: any("sleep 344" in line for line in marked(marker).values()))
    assert marked(marker) == {}
    assert bench.settled == []
    assert tidied.exists(), "the step could clean up"


async def test_host_holding_the_gil_does_not_block_shutdown(tmp_path: Path) -> None:
    worker = WorkerSettings(stop_grace_ms=100, stop_seconds=0.5)
    marker = f"marker-{uuid.uuid4().hex}"
    (tmp_path / "hosted_steps.py").write_text(STEPS)
    async with open_hosted_worker(HostSettings(worker, hosts=1, environment={"MARKER": marker})) as hosted:
        await begun(Bench(hosted, tmp_path), "hold", seconds=300)
        started = time.monotonic()
    assert time.monotonic() - started < DEFAULT_TIMEOUT_SECONDS, "the step holds it for 300 s"
    assert marked(marker) == {}


async def test_an_error_of_the_block_comes_out_as_it_is() -> None:
    with pytest.raises(ZeroDivisionError):
        async with open_hosted_worker(HostSettings(hosts=1)):
            raise ZeroDivisionError


async def test_host_startup_is_retried_with_backoff(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    settings = HostSettings(WorkerSettings(), hosts=1, environment={"PYTHONHOME": "/nowhere"})
    async with open_hosted_worker(settings) as hosted:
        bench = Bench(hosted, tmp_path)
        pending = bench.start(bench.assign(RunAction("true")))
        await until(lambda: "exited with 1" in (hosted.problem or ""))
        outcome = await pending.wait()
        assert (outcome.status, hosted.failure) == ("deferred", "it exited with 1")
        assert outcome.error.title.endswith(hosted.failure)
        await pause(1)
    assert 1 <= capfd.readouterr().err.count("PYTHONHOME = '/nowhere'") < 12
