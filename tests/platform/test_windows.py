"""On a simulated Windows, flows can be defined, and whatever needs POSIX points to WSL."""

import subprocess
import sys

import pytest

from graft.platform.windows import UNSUPPORTED

pytestmark = pytest.mark.slow

# The dependencies are imported first, because their own Windows code cannot run here.
WINDOWS = """
import asyncio, os, signal, sys, sysconfig, zoneinfo
import click, trio

sysconfig.get_config_vars()
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pty", "pwd", "resource", "termios", "tty"]))
del os.environb, os.fork, os.getuid, os.killpg, os.register_at_fork, os.O_NOFOLLOW, signal.SIGHUP, signal.SIGKILL
sys.platform = "win32"
"""
LIBRARY = """
import graft, graft.testing
from graft import flow, task

@task
def work(): ...

@flow
async def job(): await work()

for statement in sys.argv[1:]:
    try:
        exec(statement)
    except ImportError as error:
        print(error, error.__suppress_context__)
"""
COMMANDS = """
from graft.cli import main

for line in sys.argv[1:]:
    print("exit", main(line.split()))
"""


def on_windows(directory, program, *arguments):
    command = [sys.executable, "-c", WINDOWS + program, *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


def test_the_library_points_to_wsl(tmp_path):
    statements = [
        "graft.run(job)",
        "job()",
        "from graft import get_run",
        "graft.Client",
        "from graft.client import Client",
        "graft.Cluster",
        "from graft.testing import play",
        "graft.testing.simulate",
    ]
    process = on_windows(tmp_path, LIBRARY, *statements)
    assert (process.stdout, process.stderr) == (f"{UNSUPPORTED} True\n" * len(statements), "")


def test_commands_point_to_wsl_and_help_works(tmp_path):
    (tmp_path / "flow.toml").write_text('nodes.a.run = "true"')
    refused = ["run flow.toml", "check flow.toml", "runs", "sim flow.toml"]
    process = on_windows(tmp_path, COMMANDS, "--help", "--version", *refused)
    assert process.stdout.startswith("Usage: graft")
    codes = [line for line in process.stdout.splitlines() if line.startswith("exit ")]
    assert codes == ["exit 0"] * 2 + ["exit 2"] * len(refused)
    assert process.stderr == f"error: {UNSUPPORTED}\n" * len(refused)
    assert [file.name for file in tmp_path.iterdir()] == ["flow.toml"]
