"""A forked command behaves like one in a new interpreter."""

import json
import os
import signal
import subprocess

import pytest

from graft.api.exit_codes import CANCELLED
from graft.platform.processes import initial_variables, start_time
from tests.support.forking import SCRIPT, graft_command, start_forked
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
