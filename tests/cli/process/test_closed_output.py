"""A reader that exits early, as in `graft … | head`, does not change a command's exit code."""

import errno
import io
import os
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from graft.cli import main
from graft.cli.render.errors import report
from graft.cli.render.terminal import out, stop_when_output_closes, tolerate_closed_pipes

FLOW = "[nodes.a]\nvalue = 1\n"


@contextmanager
def closed(name, *, is_buffered=False):
    """Replace a standard stream by a pipe without a reader."""
    reader, writer = os.pipe()
    os.close(reader)
    with (
        io.TextIOWrapper(open(writer, "wb", -1 if is_buffered else 0), write_through=not is_buffered) as stream,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(sys, name, stream)
        yield


@pytest.mark.parametrize("is_buffered", [True, False])
@pytest.mark.parametrize(
    ("name", "command", "code"),
    [
        ("stdout", "sim broken.toml --seed 0", 1),
        ("stdout", "sim broken.toml --seed 0 --json", 1),
        ("stdout", "check invalid.toml --json", 2),
        ("stdout", "fmt --diff --check untidy.toml", 1),
        ("stdout", "sim --help", 0),
        ("stderr", "check invalid.toml", 2),
        ("stderr", "no-such-command", 2),
    ],
)
def test_the_exit_code_survives(name, command, code, is_buffered):
    Path("broken.toml").write_text(f"{FLOW}[[sim.invariant]]\nat_end = 'false'\n")
    Path("invalid.toml").write_text(f"{FLOW}needs = ['b']\n")
    Path("untidy.toml").write_text(FLOW.replace(" = ", "="))
    with closed(name, is_buffered=is_buffered):
        assert main(command.split()) == code


def test_reports_are_still_written():
    Path("flow.toml").write_text(FLOW)
    with closed("stdout"):
        assert main(["sim", "flow.toml", "--seed", "0", "--junit", "sim.xml"]) == 0
    assert Path("sim.xml").exists()


def test_a_simulated_task_may_print():
    Path("noisy.py").write_text("def talk() -> None: print('hello')")
    Path("flow.toml").write_text("[nodes.a]\npython = 'noisy:talk'\n[sim.mock.a]\nreal = true")
    with closed("stdout"):
        assert main(["sim", "flow.toml", "--seed", "0", "--only", "none"]) == 0


def test_a_listing_stops_successfully():
    with closed("stdout"), pytest.raises(BrokenPipeError) as raised, tolerate_closed_pipes():  # noqa: PT012
        stop_when_output_closes()
        out("line")
    assert report(ExceptionGroup("", [raised.value])) == 0


def test_another_broken_pipe_is_a_failure():
    assert report(BrokenPipeError(errno.EPIPE, "Broken pipe")) == 1
