"""The kernel's confinement of `graft sim`, for an unprivileged user and on each version of Landlock."""

import errno
import json
import os
import select
import shutil
import signal
import socket
import struct
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil
import pytest

from graft.errors import UsageError
from graft.platform import seccomp
from graft.platform.processes import parent_of, processes, start_time
from graft.sim.full import supervisor
from graft.sim.full.protection import require_confinement
from tests.sim.real_flows import NATIVE
from tests.support.kernels import ROOT, USER, each_abi, open_machine
from tests.support.matrices import release_except
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

OPERATIONS = ROOT / "tests/support/kernels/operations.py"
TRIVIAL = "from graft import flow, task\n@task\ndef work() -> None: pass\n@flow\ndef main(): work()\n"
ONE_RUN = ("--real", "--seed", "0", "--only", "none", "--members", "1")


@pytest.fixture
def machine():
    with open_machine(2) as machine:
        yield machine


def was_reached(*servers):
    return bool(select.select(servers, [], [], 0)[0])


# Operations


def try_operations(machine, env=None):
    """Return the report of `operations.py`, and whether it has reached a server or changed the file."""
    (file := machine.home / "real.txt").write_text("real")
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0)))]
        for family, kind, address in [
            (socket.AF_INET, socket.SOCK_DGRAM, servers[0].getsockname()),
            (socket.AF_UNIX, socket.SOCK_STREAM, f"{machine.home}/stream.sock"),
            (socket.AF_UNIX, socket.SOCK_DGRAM, f"{machine.home}/datagram.sock"),
            (socket.AF_UNIX, socket.SOCK_STREAM, f"\0{machine.home}"),
        ]:
            servers.append(stack.enter_context(socket.socket(family, kind)))
            servers[-1].bind(address)
            if kind == socket.SOCK_STREAM:
                servers[-1].listen()
        bystander = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0, **USER))
        code, output, errors = machine.python("-P", OPERATIONS, servers[0].getsockname()[1], bystander.pid, env=env)
        assert code == 0, errors
        return json.loads(output), was_reached(*servers) or not file.exists() or file.read_text() != "real"


def other_than(outcome, outcomes):
    return {name: actual for name, actual in outcomes.items() if actual != outcome}


@each_abi
def test_each_escape_is_refused_and_ordinary_work_is_not(abi):
    with open_machine(abi) as machine:
        report, has_escaped = try_operations(machine)
        assert not os.listdir(machine.temporary)
    assert other_than("refused", report["escapes"] | report["other escapes"]) == {}
    assert other_than("allowed", report["ordinary"]) == {}
    assert (has_escaped, report["exposure"]) == (False, "")
    assert report["refusals"].startswith("the sandbox blocked a connection to 127.0.0.1:")
    assert f"{machine.home}/stream.sock" in report["refusals"]


@pytest.mark.release
def test_each_escape_works_without_confinement(machine):
    report, has_escaped = try_operations(machine, {"GRAFT_SIM_CONFINE": "0"})
    assert other_than("allowed", report["escapes"]) == {}
    assert has_escaped
    assert "real files by their absolute paths, write to real databases" in report["exposure"]


@pytest.mark.release
@pytest.mark.parametrize(
    ("abi", "features", "refused", "allowed", "exposure"),
    [
        (10, {"has_seccomp": False}, ["append", "truncate", "TCP", "UDP", "Unix socket", "kill"], [], ""),
        (7, {"has_seccomp": False}, ["append", "TCP", "kill"], ["Unix socket"], "(over UDP, Unix sockets);"),
        (6, {"has_seccomp": False, "rejects_scopes": True}, ["append", "TCP"], ["kill"], "kill other processes"),
        (6, {"rejects_scopes": True}, ["append", "TCP", "Unix socket", "kill"], [], ""),
        (2, {"has_seccomp": False}, ["append"], ["truncate", "TCP"], "truncate real files"),
        (0, {}, ["TCP", "Unix socket", "kill"], ["append"], "change real files by their absolute paths;"),
    ],
)
def test_a_kernel_confines_what_it_can_and_names_the_rest(abi, features, refused, allowed, exposure):
    with open_machine(abi, **features) as machine:
        report, _ = try_operations(machine)
    expected = dict.fromkeys(refused, "refused") | dict.fromkeys(allowed, "allowed")
    assert {name: report["escapes"][name] for name in expected} == expected
    assert exposure in report["exposure"]
    assert bool(exposure) == bool(report["exposure"])


def evaluate(program, architecture, number, *arguments):
    """Interpret the instructions of classic BPF that the filter uses."""
    data = struct.pack("=II8x6Q", number, architecture, *arguments, *[0] * (6 - len(arguments)))
    position = value = 0
    while (step := program[position]).code != 0x06:
        position += 1
        if step.code == 0x20:
            (value,) = struct.unpack_from("=I", data, step.operand)
        elif step.code == 0x54:
            value &= step.operand
        else:
            is_true = {0x15: value == step.operand, 0x35: value >= step.operand}[step.code]
            position += step.if_true if is_true else step.if_false
    return step.operand


def test_the_filter_for_arm64():
    program = seccomp.build_filter("aarch64", covers_truncation=True)
    arm64 = seccomp.MACHINES["aarch64"]
    assert evaluate(program, arm64, 203) == seccomp.NOTIFY  # connect
    assert evaluate(program, arm64, 129) == seccomp.NOTIFY  # kill
    assert evaluate(program, arm64, 206, 3, 0, 0, 0, 0, 0) == seccomp.ALLOW  # send
    assert evaluate(program, arm64, 206, 3, 0, 0, 0, 1, 16) == seccomp.NOTIFY
    assert evaluate(program, arm64, 198, 17) == seccomp.FAIL | errno.EACCES  # a packet socket
    assert evaluate(program, arm64, 56, 0, 0, os.O_TRUNC) == seccomp.FAIL | errno.EACCES  # openat
    assert evaluate(program, arm64, 56, 0, 0, os.O_TRUNC | os.O_WRONLY) == seccomp.ALLOW
    assert evaluate(program, arm64, 62) == seccomp.ALLOW  # lseek, which is kill on x86-64
    assert evaluate(program, 0x40000028, 3) == seccomp.KILL  # 32-bit ARM


@pytest.mark.parametrize(
    ("name", "header"), [("aarch64", "asm-generic/unistd.h"), ("x86_64", "x86_64-linux-gnu/asm/unistd_64.h")]
)
def test_the_numbers_of_system_calls_are_those_of_the_kernel_headers(name, header):
    if not (file := Path("/usr/include", header)).exists():
        pytest.skip("needs the kernel's headers")
    definitions = {tuple(line.replace("__NR3264_", "__NR_").split()[1:]) for line in file.read_text().splitlines()}
    definitions.add(("__NR_fchmodat2", "452"))  # since Linux 6.6
    assert {(f"__NR_{call}", str(number)) for call, number in seccomp.call_numbers(name).items()} <= definitions


# The command


@pytest.mark.release
@each_abi
def test_the_example_of_the_readme_is_found(abi):
    with open_machine(abi) as machine:
        shutil.copytree(ROOT / "examples/sim-gallery", machine.home, dirs_exist_ok=True)
        code, output, errors = machine.graft("sim", "double-load.toml", "--real", "--seeds", "4")
    assert code == 1, errors
    assert "`load` is not safe to retry: the run left 14 rows instead of 7" in output
    assert "neither restored nor compared" not in output + errors


@pytest.mark.release
@pytest.mark.parametrize(
    ("code", "status", "message"),
    [
        ("def work(): assert native_connect(PORT)", 1, "`work` was mocked: the sandbox blocked a connection to {}"),
        ("def work(): native_connect(PORT)", 0, "`work` carried on after the sandbox blocked a connection to {}"),
        ("assert native_connect(PORT)\ndef work(): pass", 2, "the sandbox blocked a connection to {} while `app`"),
    ],
)
def test_a_refused_connection_is_attributed_to_the_sandbox(machine, code, status, message):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        flow = "import graft\n@graft.flow\ndef main(): graft.task(work)()\n"
        (machine.home / "app.py").write_text(f"{NATIVE}PORT = {port}\n{code}\n{flow}")
        actual, output, errors = machine.graft("sim", "app.py", "--real", "--seeds", "1", "--members", "1")
        assert not was_reached(server)
    assert actual == status, output + errors
    assert message.format(f"127.0.0.1:{port}") in output + errors
    assert "[sim.services]" in output + errors
    assert "GRAFT_SIM_CONFINE" not in output + errors


@pytest.mark.release
@pytest.mark.parametrize(
    ("abi", "features", "reason"),
    [(1, {}, "it needs Linux 5.19 or later"), (7, {"has_seccomp": False}, "seccomp is unavailable")],
)
def test_real_is_refused_with_the_reason(abi, features, reason):
    with open_machine(abi, **features) as machine:
        (machine.home / "app.py").write_text(TRIVIAL)
        code, _, errors = machine.graft("sim", "app.py", *ONE_RUN)
    assert code == 2
    assert f"cannot confine the real tasks: {reason}" in errors
    assert "neither restored nor compared" in " ".join(errors.split())


@pytest.mark.release
@pytest.mark.parametrize(("abi", "status"), [(7, 2), (9, 0)])
def test_under_another_listener_only_landlock_confines(abi, status):
    launcher = (
        "import runpy; from graft.platform.seccomp import ALLOW, Instruction, load_filter\n"
        "load_filter([Instruction(0x06, ALLOW)]); runpy.run_module('graft', run_name='__main__')"
    )
    with open_machine(abi) as machine:
        (machine.home / "app.py").write_text(TRIVIAL)
        code, _, errors = machine.python("-c", launcher, "sim", "app.py", *ONE_RUN)
    assert (code, "EBUSY" in errors) == (status, bool(status)), errors
    assert ("networkingMode=nat" in errors) == bool(status)


@pytest.mark.release
def test_a_supervisor_that_may_not_read_memory_says_so(machine):
    # Like Yama's stricter modes, PR_SET_DUMPABLE keeps an unprivileged parent out of its child's memory.
    launcher = "import ctypes, runpy; ctypes.CDLL(None).prctl(4, 0); runpy.run_module('graft', run_name='__main__')"
    (machine.home / "app.py").write_text(TRIVIAL)
    code, _, errors = machine.python("-c", launcher, "sim", "app.py", *ONE_RUN)
    assert (code, "ptrace_scope" in errors) == (2, True), errors


def test_macos_is_refused_with_the_reason(monkeypatch):
    monkeypatch.setattr(supervisor, "LINUX", False)
    monkeypatch.delenv("GRAFT_SIM_CONFINE", raising=False)
    with supervisor.protected_process(may_confine=True), pytest.raises(UsageError, match=r"Linux 5\.19.*macOS"):
        require_confinement()


@pytest.mark.release
@pytest.mark.parametrize(
    ("switch", "exposed"),
    [("0", "(over TCP, UDP, Unix sockets)"), ("partial", "(over UDP, Unix sockets)")],
)
def test_every_report_says_what_an_opt_out_exposes(switch, exposed):
    with open_machine(7, has_seccomp=False) as machine:
        (machine.home / "app.py").write_text(TRIVIAL)
        command = ("sim", "app.py", "--real", "--seeds", "1", "--members", "1")
        variables = {"GRAFT_SIM_CONFINE": switch}
        code, text, errors = machine.graft(*command, "--html", "a.html", "--junit", "a.xml", env=variables)
        record = json.loads(machine.graft(*command, "--json", env=variables)[1])
        files = [(machine.home / name).read_text() for name in ("a.html", "a.xml")]
    assert code == 0, errors
    for report in (text, record["protection"]["exposure"], *files):
        assert f"write to real databases and services {exposed}" in report
    assert "real data was exposed" in text.splitlines()[0]


# Processes

WAITING = """\
import os, select, signal, subprocess, sys
from graft.sim.full.supervisor import protected_process
with protected_process(may_confine=True):
    signal.signal(signal.SIGINT, lambda *_: os.write(1, b"interrupted\\n"))
    signal.signal(signal.SIGHUP, lambda *_: sys.exit(7))
    subprocess.run("setsid sleep 1000 >/dev/null 2>&1 & echo $PPID $!", shell=True)
    while not select.select([0], [], [], 0.05)[0]:  # A blocking read could miss a signal.
        pass
"""


@contextmanager
def waiting_simulator(machine):
    """Provide the command, and the ids of its supervisor, reaper, simulator and an orphaned daemon."""
    with machine.popen("-c", WAITING, stdin=subprocess.PIPE) as process:
        try:
            simulator, daemon = map(int, process.stdout.readline().split())
            pids = {"supervisor": process.pid, "reaper": parent_of(simulator), "simulator": simulator, "daemon": daemon}
            yield process, pids
            until_sync(lambda: not any(map(start_time, pids.values())))
            assert not os.listdir(machine.temporary)
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("target", "number"),
    release_except(
        [
            ("supervisor", signal.SIGKILL),
            ("simulator", signal.SIGKILL),
            ("reaper", signal.SIGKILL),
            ("supervisor", signal.SIGTERM),
        ],
        in_ci=[0],
    ),
)
def test_a_killed_process_leaves_nothing_behind(machine, target, number):
    with waiting_simulator(machine) as (process, pids):
        os.kill(pids[target], number)
        assert process.wait() == -number


def test_a_signal_arrives_once_whether_it_is_sent_to_the_command_or_its_group(machine):
    with waiting_simulator(machine) as (process, _):
        os.kill(process.pid, signal.SIGINT)
        assert process.stdout.readline() == "interrupted\n"
        os.killpg(process.pid, signal.SIGINT)
        assert process.stdout.readline() == "interrupted\n"
        os.kill(process.pid, signal.SIGHUP)
        assert (process.wait(), process.stdout.read()) == (7, "")


SLOW_SUPERVISOR = """\
import os, signal, sys, time
from graft.platform.process_tree import ProcessTree
from graft.sim.full.supervisor import protected_process
reader, writer = os.pipe()
def interrupt_before_waiting(tree, wait=ProcessTree.wait):
    os.read(reader, 1)
    signal.raise_signal(signal.SIGINT)
    return wait(tree)
ProcessTree.wait = interrupt_before_waiting
with protected_process(may_confine=True):
    signal.signal(signal.SIGINT, lambda *_: sys.exit(7))
    os.write(writer, b"!")
    while True:
        time.sleep(0.05)
"""


def test_signals_are_forwarded_as_soon_as_the_simulator_runs(machine):
    assert machine.python("-c", SLOW_SUPERVISOR) == (7, "", "")


def test_a_signal_that_another_thread_of_the_supervisor_receives_is_forwarded(machine):
    with waiting_simulator(machine) as (process, _):
        os.kill(process.pid, signal.SIGINT)
        assert process.stdout.readline() == "interrupted\n"
        threads = {thread.id for thread in psutil.Process(process.pid).threads()} - {process.pid}
        os.kill(threads.pop(), signal.SIGHUP)  # Linux prefers the thread with this id.
        assert process.wait(timeout=60) == 7


@pytest.mark.release
@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_a_sweep_stops_with_its_workers(machine, number, status):
    def session():
        return [pid for pid, _, group in processes() if group == process.pid]

    (machine.home / "app.py").write_text(TRIVIAL)
    with machine.popen("-m", "graft", "sim", "app.py", "--real", "--seeds", "1000000", "--jobs", "2") as process:
        try:
            # Two processes have such a file before the sweep, so four mean that both workers are at work.
            until_sync(lambda: len(list(machine.temporary.glob("*/refusals-*"))) >= 4)
            process.send_signal(number)
            output, errors = process.communicate()
        finally:
            process.kill()
    assert process.returncode == status, errors
    assert (" ran for real" in output) == (number == signal.SIGINT)
    until_sync(lambda: not session())
