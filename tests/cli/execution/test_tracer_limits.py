"""A cached command that cannot be traced still works."""

import sys
from pathlib import Path

import pytest

from graft.platform import file_tracing

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason=file_tracing.find_obstacle())


def test_a_command_that_has_only_followed_a_link_starts_again(graft, write):
    write("debugger.py", "import ctypes; ctypes.CDLL(None).ptrace(0, 0, 0, 0)")
    Path("current.py").symlink_to("debugger.py")
    write("flow.toml", f'nodes.a = {{ run = "{sys.executable} current.py", cache = "1d" }}')
    result = graft("run", "flow.toml")
    assert result.code == 0, result.err


def test_a_command_cleans_up_before_it_starts_again(graft, write):
    write("debugger.py", "import ctypes; ctypes.CDLL(None).ptrace(0, 0, 0, 0)")
    command = f"mkdir build; trap 'rm -r build' EXIT; {sys.executable} debugger.py"
    write("flow.toml", f'nodes.a = {{ run = "{command}", cache = "1d" }}')
    result = graft("run", "flow.toml")
    assert result.code == 0, result.err
    assert "started again unobserved" in graft("logs", "last").out
