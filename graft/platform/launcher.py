"""The launcher of the child processes that run Graft's own modules, such as daemons, engines and worker hosts.

A new interpreter spends most of its life on imports. All these children start here, so that Graft's tests can replace
the launcher by one that forks them from a process that has done the imports.

Helpers that import almost nothing, such as the process supervisor, have their own command lines.
"""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from typing import Any

from graft.platform.interpreter import python_executable


class Launcher:
    """A way to run Python with some arguments. This one starts a new interpreter."""

    def command(self, interpreter: str, arguments: Sequence[str]) -> list[str]:
        return [interpreter, *arguments]

    def start(self, interpreter: str, arguments: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        return subprocess.Popen(self.command(interpreter, arguments), **options)


current = Launcher()


def python_command(*arguments: str, interpreter: str = "") -> list[str]:
    """Return the command line of `python -P ARGUMENTS`. `-P` keeps the working directory off the import path."""
    return current.command(interpreter or python_executable(), ["-P", *arguments])


def start_python(*arguments: str, **options: Any) -> subprocess.Popen[Any]:
    """Start `python_command(*arguments)` with the options of `subprocess.Popen`."""
    return current.start(python_executable(), ["-P", *arguments], **options)
