"""Importing a flow's code in the Python environment that the flow declares."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from graft.environments.declarations import find_declaration, is_switched_off
from graft.safe_text import plain_text

if TYPE_CHECKING:
    from graft.environments.selection import PythonEnvironment

_warnings: set[str] = set()  # `graft test` compiles a flow once per case


def flow_environment(base: Path, file: Path | None) -> PythonEnvironment | None:
    """Return the flow's environment, built if necessary, or None if this interpreter is used. Raises UsageError."""
    declaration = None if is_switched_off() else find_declaration(base, file)
    if declaration is None:
        return None
    from graft.environments.selection import select_environment

    environment = select_environment(declaration, _report)
    if environment.warning and environment.warning not in _warnings:
        _warnings.add(environment.warning)
        _report(f"warning: {environment.warning}")
    return environment if environment.interpreter else None


def restart_in_environment(base: Path, file: Path | None) -> None:
    """Repeat this command with the flow's interpreter, if it has one. For commands that call tasks in-process."""
    is_command_line = os.path.basename(sys.argv[0]) == "graft"  # never replace a program that calls `cli.main`
    if is_command_line and (environment := flow_environment(base, file)):
        from graft.environments.selection import ACTIVE

        variables = environment.activate(os.environb) | {ACTIVE.encode(): msgspec.json.encode(environment)}
        os.execve(environment.interpreter, [environment.interpreter, "-P", "-m", "graft", *sys.argv[1:]], variables)


def _report(text: str) -> None:
    print(plain_text(text), file=sys.stderr, flush=True)
