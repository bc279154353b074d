"""The `-q`, `-v` and `--logs` options.

`--logs all` streams step output, and is the default on a terminal. `--logs failed` prints the log tails of failed steps
at the end, and is the default elsewhere and in CI. `--json` includes log lines only with an explicit `all`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from typing import Any, cast

import click
import msgspec

from graft.cli.options.location import add_options
from graft.cli.render.terminal import is_terminal, note
from graft.errors import UsageError

ALL, FAILED, NONE = "all", "failed", "none"


class Verbosity(msgspec.Struct, frozen=True):
    """Output settings. `in_groups` wraps step output in collapsible GitHub Actions groups."""

    logs: str = FAILED
    quiet: bool = False
    verbose: bool = False
    in_groups: bool = False

    def announce(self, lines: Iterable[str]) -> None:
        """Print what a command is about to do, unless quiet."""
        for line in () if self.quiet else lines:
            note(line)


def verbosity_options[F: Callable[..., Any]](command: F) -> F:
    """Add `-q`, `-v` and `--logs`, passed as `verbosity`. A flow's parameters take priority over `--quiet`."""

    @wraps(command)
    def wrapper(*args: Any, quiet: bool, verbose: bool, logs: str | None, **kwargs: Any) -> Any:
        if quiet and verbose:
            raise UsageError("-q and -v are mutually exclusive")
        requested = ALL if verbose and logs is None else logs
        as_json = bool(kwargs.get("as_json"))
        chosen = choose_log_mode(
            requested, os.environ, on_terminal=is_terminal(sys.stderr), quiet=quiet, as_json=as_json
        )
        return command(*args, verbosity=Verbosity(chosen, quiet, verbose, in_groups(os.environ)), **kwargs)

    return cast("F", add_options(wrapper, *_OPTIONS))


_OPTIONS = (
    click.option(
        "--logs",
        type=click.Choice([FAILED, ALL, NONE]),
        help="Step output to show: the tail of failed steps, all or none (default: all on a terminal).",
    ),
    click.option("-q", "--quiet", is_flag=True, help="Show only the final status and the outputs."),
    click.option("-v", "verbose", is_flag=True, help="Show all step output and every status change."),
)


def choose_log_mode(
    requested: str | None,
    environment: Mapping[str, str],
    *,
    on_terminal: bool,
    quiet: bool = False,
    as_json: bool = False,
) -> str:
    if requested is not None:
        return requested
    return ALL if on_terminal and not quiet and not as_json and not is_ci(environment) else FAILED


def is_ci(environment: Mapping[str, str]) -> bool:
    return environment.get("CI", "").lower() not in ("", "0", "false")


def in_groups(environment: Mapping[str, str]) -> bool:
    return environment.get("GITHUB_ACTIONS") == "true"
