"""A forked command behaves like one in a new interpreter."""

import json
import os
import signal
import subprocess
import sys

import pytest

from graft.api.exit_codes import CANCELLED
from graft.platform.launcher import python_command
from graft.platform.processes import initial_variables, start_time
from tests.support.forking import SCRIPT, client, forked, graft_command, start_forked
from tests.support.waiting import until_sync

PROBE = """
import os, sys
from graft import flow, task

@task
def probe() -> dict:
    os.umask(umask := os.umask(0))
    return {
        "state": [os.getcwd(), umask, os.environ["COLOUR"], "HOME" in os.environ, sys.argv, sys.path],
        "stdout": [sys.__stdout__.encoding, sys.__stdout__.errors, sys.__stdout__.write_through],
        "patched": "trio_asyncio" in sys.modules,
    }

@flow
def main():
    return {"probe": probe()}
"""
WAIT = 'graft = 1\nname = "wait"\n[nodes.wait]\nrun = "touch started; sleep 600"\n'


@pytest.mark.release
@pytest.mark.parametrize("variables", [{}, {"PYTHONUNBUFFERED": "1", "PYTHONPATH": "extra"}])
def test_a_task_sees_the_same_process_state(tmp_path, variables):
    (tmp_path / "probe.py").write_text(PROBE)
    options = {"cwd": tmp_path, "env": {"COLOUR": "grün", "LANG": "C.UTF-8"} | variables, "umask": 0o027}
    forked, new = (
        json.loads(subprocess.check_output([*command, "run", "probe.py", "-q"], **options))
        for command in (graft_command(), [SCRIPT])
    )
    assert forked["probe"]["state"][:4] == [str(tmp_path), 0o027, "grün", False]
    assert forked == new


@pytest.mark.parametrize(("number", "code"), [(signal.SIGKILL, -signal.SIGKILL), (signal.SIGINT, CANCELLED)])
def test_the_process_id_is_that_of_the_command(tmp_path, number, code):
    (tmp_path / "flow.toml").write_text(WAIT)
    with start_forked([SCRIPT, "run", "flow.toml"], cwd=tmp_path, env={"PATH": os.defpath, "COLOUR": "red"}) as process:
        until_sync((tmp_path / "started").exists)
        variables = initial_variables(process.pid)
        process.send_signal(number)
    assert variables[b"COLOUR"] == b"red"
    assert process.returncode == code
    assert not start_time(process.pid)


def test_killing_the_client_kills_the_command(tmp_path):
    (tmp_path / "flow.toml").write_text(WAIT)
    with start_forked([SCRIPT, "run", "flow.toml"], cwd=tmp_path) as process:
        until_sync((tmp_path / "started").exists)
        process._client.kill()
    until_sync(lambda: not start_time(process.pid))


REPORT = """
import json, os, sys
descriptors = sorted(number for number in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{number}"))
state = [sys.argv, sys.path, __name__, descriptors, sys.stdout.write_through, sys.dont_write_bytecode, hash("graft")]
print(json.dumps(["graft.cli" in sys.modules, state]))
"""


def report_of(command, directory, variables=(), **options):
    """Return whether a Python process was a fork, and its state."""
    (directory / "report.py").write_text(REPORT)
    env = {"LANG": "C.UTF-8", "PYTHONHASHSEED": "1", **dict(variables)}
    return json.loads(subprocess.check_output(command, cwd=directory, env=env, **options))


needs_forks = pytest.mark.skipif(forked([sys.executable]) == [sys.executable], reason="forking is turned off")


@needs_forks
@pytest.mark.parametrize(
    "arguments", [["report.py"], ["-m", "report"], ["-c", REPORT], ["-u", "-P", "-B", "-c", REPORT]]
)
def test_a_fork_of_python_has_the_state_of_a_new_interpreter(tmp_path, arguments):
    command = [sys.executable, *arguments, "-x", "1"]
    with open(os.devnull) as file:
        is_fork, state = report_of(forked(command), tmp_path, pass_fds=[file.fileno()])
        assert report_of(command, tmp_path, pass_fds=[file.fileno()]) == [False, state]
    assert is_fork


@needs_forks
@pytest.mark.parametrize(
    ("flags", "variables", "file"),
    [
        (["-O"], {}, "other.py"),
        ([], {"PYTHONHASHSEED": "77"}, "other.py"),
        ([], {"PYTHONWARNINGS": "error"}, "other.py"),
        ([], {}, "trio.py"),
        ([], {"PYTHONPATH": "."}, "sitecustomize.py"),
    ],
)
def test_a_process_that_would_differ_is_not_forked(tmp_path, flags, variables, file):
    (tmp_path / file).touch()
    assert not report_of(forked([sys.executable, *flags, "report.py"]), tmp_path, variables)[0]


@needs_forks
def test_a_process_does_not_escape_its_confinement_by_a_fork(tmp_path):
    confine = "import ctypes, os, sys; ctypes.CDLL(None).prctl(38, 1, 0, 0, 0); os.execv(sys.argv[1], sys.argv[1:])"
    if b"NoNewPrivs:\t1" in client.identity():
        pytest.skip("this process cannot gain privileges either")
    assert not report_of([sys.executable, "-c", confine, *forked([sys.executable, "report.py"])], tmp_path)[0]


@pytest.mark.parametrize(
    "is_fork", [pytest.param(True, marks=needs_forks), pytest.param(False, marks=pytest.mark.unforked)]
)
def test_the_marker_decides_whether_the_launcher_forks(tmp_path, is_fork):
    assert report_of(python_command("report.py"), tmp_path)[0] == is_fork
