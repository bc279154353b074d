"""Graft in containers, for which namespaces stand in: a shared data directory, and being PID 1."""

import os
import shutil
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support.matrices import release_except
from tests.support.terminals import COMMAND, environment
from tests.support.waiting import until_sync

FLOW = """
graft = 1
name = "ci"
[nodes.test]
run = "grep -q good source.txt"
[[schedules]]
name = "nightly"
cron = "0 3 * * *"
"""
OWNER = 'nodes.hold.run = "touch ../owning; sleep 3600"'
REFUSAL = "source.txt differs"
WARNING = "steps run in that process's container"


@pytest.fixture(autouse=True)
def namespaces():
    if not shutil.which("unshare") or subprocess.run(["unshare", "-rmpf", "true"], check=False).returncode:
        pytest.skip("this needs user namespaces")


class Checkouts:
    """Two checkouts, `one` and `two`. A command sees its own at `work`, and all share a data directory."""

    def __init__(self, top):
        (top / "work").mkdir()
        for name in ("one", "two"):
            (top / name).mkdir()
            (top / name / "flow.toml").write_text(FLOW)
            (top / name / "source.txt").write_text("good")
        self._options = {"cwd": top, "env": environment(GRAFT_DATA=str(top / "data")), "text": True}

    def start(self, checkout, *argv, **options):
        script = f'mount --bind {checkout} work && cd work && exec "$@"'
        return subprocess.Popen(["unshare", "-rm", "sh", "-c", script, "sh", *argv], **self._options, **options)

    def run(self, checkout, *argv):
        with self.start(checkout, *argv, stderr=subprocess.PIPE) as process:
            stderr = process.communicate()[1]
        return subprocess.CompletedProcess(argv, process.returncode, stderr=stderr)


@pytest.fixture
def checkouts(tmp_path):
    return Checkouts(tmp_path)


@pytest.fixture
def in_container(tmp_path, checkouts):
    """Return `Checkouts.run`, while a command in `one` owns the data directory."""
    (tmp_path / "one" / "owner.toml").write_text(OWNER)
    with checkouts.start("one", *COMMAND, "run", "owner.toml") as owner:
        try:
            until_sync((tmp_path / "owning").exists)
            yield checkouts.run
        finally:
            owner.terminate()


STARTS = {
    "run": [*COMMAND, "run", "flow.toml"],
    "library": [sys.executable, "-c", "import graft; graft.run('flow.toml')"],
    "detach": [*COMMAND, "run", "flow.toml", "--detach"],
    "backfill": [*COMMAND, "backfill", "flow.toml", "--from", "2024-01-01", "--to", "2024-01-02"],
    "schedule": [*COMMAND, "schedule", "add", "flow.toml", "--detach"],
}


@pytest.mark.parametrize("way", release_except(STARTS, in_ci=[0]))
def test_a_start_from_another_checkout_is_refused(in_container, tmp_path, way):
    (tmp_path / "two" / "source.txt").write_text("evil")
    result = in_container("two", *STARTS[way])
    assert result.returncode != 0
    assert REFUSAL in result.stderr


@pytest.mark.release
def test_a_schedule_is_not_triggered_from_another_checkout(in_container, tmp_path):
    (tmp_path / "two" / "source.txt").write_text("evil")
    assert in_container("two", *COMMAND, "schedule", "add", "flow.toml").returncode == 0
    result = in_container("two", *COMMAND, "schedule", "trigger", "ci:nightly")
    assert result.returncode != 0
    assert REFUSAL in result.stderr


@pytest.mark.release
@pytest.mark.parametrize("operation", [("retry", "failed"), ("resume", "interrupted")], ids=lambda pair: pair[0])
def test_a_run_is_not_continued_from_another_checkout(tmp_path, checkouts, request, operation):
    (tmp_path / "two" / "source.txt").write_text("evil")
    (tmp_path / "two" / "crash.toml").write_text('nodes.a.run = "kill -9 $(cat ../pid); sleep 3600"')
    assert checkouts.run("two", *COMMAND, "run", "flow.toml", "--id", "failed").returncode == 1
    crash = ["sh", "-c", 'echo $$ > ../pid; exec "$@"', "sh", *COMMAND, "run", "crash.toml", "--id", "interrupted"]
    assert checkouts.run("two", *crash).returncode == -signal.SIGKILL
    result = request.getfixturevalue("in_container")("two", *COMMAND, *operation)
    assert result.returncode != 0
    assert REFUSAL in result.stderr


@pytest.mark.release
def test_a_replica_gets_a_warning_and_the_same_directory_none(in_container, tmp_path):
    for name in ("one", "two"):
        for unshipped in (".env", "cached.pyc", "ignored.log", f"only-{name}"):
            (tmp_path / name / unshipped).write_text(name)
        (tmp_path / name / ".graftignore").write_text("*.log")
    replica = in_container("two", *STARTS["run"])
    assert (replica.returncode, replica.stderr.count(WARNING)) == (0, 1), replica.stderr
    same = in_container("one", *STARTS["run"])
    assert (same.returncode, same.stderr.count(WARNING)) == (0, 0), same.stderr


def test_pid_1_obeys_sigterm_before_a_command_handles_it(tmp_path):
    # The sleeps are short because Python handles a signal that arrives just before one only after it.
    script = (
        "import time, graft.cli.entry as entry, graft.cli as cli\n"
        "def run(argv):\n"
        "    print(flush=True)\n"
        "    while True: time.sleep(0.01)\n"
        "entry.run = run\n"
        "cli.main()"
    )
    command = ["unshare", "-rpf", "--kill-child", sys.executable, "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as outer:
        try:
            outer.stdout.readline()
            os.kill(psutil.Process(outer.pid).children()[0].pid, signal.SIGTERM)
            until_sync(lambda: outer.poll() is not None)
        finally:
            outer.kill()
    assert outer.returncode == 128 + signal.SIGTERM
