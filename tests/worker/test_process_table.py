"""The supervisor's view of the process table."""

from __future__ import annotations

import os
import subprocess

import pytest

from graft.platform import LINUX
from graft.worker.processes import process_table

pytestmark = pytest.mark.skipif(not LINUX, reason="looks into /proc")

# Re-executes itself $1 times, then waits.
SHELL = 'if [ "$1" = 0 ]; then echo; read line; else exec sh -c "$0" "$0" $(($1 - 1)); fi'


@pytest.mark.release
@pytest.mark.slow
def test_tag_is_readable_during_exec() -> None:
    """The environment is briefly empty during exec, which could let a daemon escape cleanup."""
    environment = {**os.environ, process_table.TAG: "outer/inner"}
    command = ["sh", "-c", SHELL, SHELL, "1000"]
    with subprocess.Popen(command, bufsize=0, env=environment, stdin=-1, stdout=-1) as program:
        assert program.stdin is not None
        assert program.stdout is not None
        os.set_blocking(program.stdout.fileno(), False)
        tags = set()
        while program.stdout.read(1) is None:
            tags.add(process_table.tag_of(program.pid))
        program.stdin.close()
    assert tags == {"outer/inner"}
