"""Importing a flow's code in the Python environment that the flow declares."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import msgspec

from graft.errors import UsageError
from graft.platform.launcher import python_command
from graft.usercode.environments.declarations import find_declaration, is_switched_off
from graft.usercode.environments.header import Header, read_header
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.usercode.environments.selection import PythonEnvironment


def flow_environment(base: Path, file: Path | None) -> PythonEnvironment | None:
    """Return the flow's environment, built if necessary, or None if this interpreter is used. Raises UsageError."""
    if is_switched_off():
        return None
    if file is not None:
        _checked_header(file)
    if (declaration := find_declaration(base, file)) is None:
        return None
    from graft.usercode.environments.selection import select_environment

    environment = select_environment(declaration, _report)
    if environment.warning:
        _warn(environment.warning)
    return environment if environment.interpreter else None


def check_subflow_headers(files: Iterable[Path], root: Path, environment: PythonEnvironment | None) -> None:
    """Warn about each sub-flow whose header is not satisfied by the environment of the root flow."""
    for file in () if is_switched_off() else sorted({file.resolve() for file in files} - {root.resolve()}):
        if (header := _checked_header(file)) is None:
            continue
        from graft.usercode.environments.installed import Installation, Unsatisfied

        try:
            prefix = Path(environment.programs).parent if environment else None
            (Installation.of_venv(prefix) if prefix else Installation.current()).match_header(header)
        except (Unsatisfied, ValueError) as error:
            _warn(
                f"the script header of the sub-flow {os.path.relpath(file)} is not satisfied: {error}\n"
                f"  sub-flows use the environment of the root flow, so declare the same requirements for {root}"
            )


def restart_in_environment(base: Path, file: Path | None) -> None:
    """Repeat this command with the flow's interpreter, if it has one. For commands that call tasks in-process."""
    if is_command_line() and (environment := flow_environment(base, file)):
        from graft.usercode.environments.selection import ACTIVE

        variables = environment.activate(os.environb) | {ACTIVE.encode(): msgspec.json.encode(environment)}
        restart_command(environment.interpreter, variables)


def is_command_line() -> bool:
    """Return whether this process is the `graft` command, rather than a program that calls `cli.main`."""
    return os.path.basename(sys.argv[0]) == "graft"


def restart_command(interpreter: str, variables: Mapping[bytes, bytes]) -> NoReturn:
    """Replace the `graft` command by the same command in a new interpreter."""
    command = python_command("-m", "graft", *sys.argv[1:], interpreter=interpreter)
    os.execve(command[0], command, variables)


def _checked_header(file: Path) -> Header | None:
    try:
        return read_header(file)
    except UsageError as error:
        _warn(f"{error.message}\n  it is ignored; {error.hint}")
        return None


@cache  # `graft test` compiles a flow once per case
def _warn(text: str) -> None:
    _report(f"warning: {text}")


def _report(text: str) -> None:
    print(plain_text(text), file=sys.stderr, flush=True)
