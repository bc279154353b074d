"""A slow consumer of command output does not block the run."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
import termios
from collections.abc import Sequence
from pathlib import Path

import pytest

from graft.cli.render.nonblocking import NonblockingTerminal
from graft.cli.render.step_output import OutputQueue
from tests.support.terminals import environment
from tests.support.waiting import until_sync

FLOW = """
graft = 1

[nodes.many]
value    = "${ item }"
for_each = "${ range(500) }"

[nodes.last]
run   = "touch done"
needs = ["many"]
"""


PRINTING = """
graft = 1

[nodes.print]
run = "touch began; until test -e go; do sleep 0.05; done; seq 100000"

[nodes.wait]
run   = "sleep 1"
needs = ["print"]

[nodes.last]
run   = "touch done"
needs = ["wait"]
"""


def test_run_continues_while_stdout_is_unread(tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_text(FLOW)
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "--json"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE) as child:
        until_sync((tmp_path / "done").exists)
        assert child.stdout is not None
        lines = child.stdout.read().splitlines()
    assert child.returncode == 0
    assert sum(map(len, lines)) > 1 << 16, "a pipe has room for all of it"
    assert b'"type":"result"' in lines[-1]


@pytest.mark.slow
def test_run_continues_while_terminal_is_stopped(tmp_path: Path) -> None:
    """Ctrl-S suspends terminal output."""
    (tmp_path / "flow.toml").write_text(PRINTING)
    terminal, end = pty.openpty()
    command = [sys.executable, "-m", "graft", "run", "flow.toml"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=end, env=environment()) as child:
        os.close(end)
        try:
            until_sync((tmp_path / "began").exists)
            os.write(terminal, b"\x13")
            (tmp_path / "go").touch()
            until_sync((tmp_path / "done").exists)
        finally:
            child.kill()
            os.close(terminal)


def test_a_write_to_a_stopped_terminal_is_kept_for_later() -> None:
    terminal, end = pty.openpty()
    with os.fdopen(terminal, "rb", 0) as reader, os.fdopen(end, "w") as stream, NonblockingTerminal(stream) as output:
        termios.tcflow(end, termios.TCOOFF)
        output.write("kept")
        assert not output.drain(0)
        termios.tcflow(end, termios.TCOON)
        assert output.drain()
        assert reader.read(4) == b"kept"


def test_partial_flushes_preserve_line_order() -> None:
    source, target = os.pipe()
    lines = [f"{n} " + "x" * 500 for n in range(1000)]
    with os.fdopen(source) as reader, os.fdopen(target, "w") as stream:

        def write(texts: Sequence[str]) -> None:
            print(*texts, sep="\n", file=stream, flush=True)

        outlet = OutputQueue(stream, write)
        for line in lines:
            outlet.add(line)
        outlet.flush_nowait()  # the data exceeds the pipe's capacity
        received = [reader.readline().rstrip("\n") for _ in range(50)]
        while len(received) < len(lines):
            outlet.flush_nowait()
            received.append(reader.readline().rstrip("\n"))
        assert received == lines
