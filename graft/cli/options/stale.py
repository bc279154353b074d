"""The `--stale` option, which reads from one member instead of requiring a quorum."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from graft.cli.render.terminal import Paint, note
from graft.errors import NoQuorum, UsageError

if TYPE_CHECKING:
    from graft.client import Client
    from graft.use_cases.connections.location import Location


stale_option = click.option(
    "--stale", is_flag=True, help="With --server: read from one member without a quorum. The result may be stale."
)


def check_stale(stale: bool, location: Location) -> None:
    """Raise UsageError if `--stale` is used without `--server`."""
    if stale and not location.is_remote:
        raise UsageError("--stale requires --server", hint="a data directory is always read directly, so omit --stale")


def warn_stale(client: Client) -> None:
    message = f"read from the member at {client.address}; may be out of date (--stale)"
    note(Paint.of(sys.stderr)(message, "yellow"))


@contextmanager
def suggesting_stale() -> Iterator[None]:
    """Add a hint about `--stale` to NoQuorum errors."""
    try:
        yield
    except NoQuorum as error:
        advice = "use `--stale` to read one member's state, which may be out of date"
        hint = f"{error.hint}\n{advice}" if error.hint else advice
        raise NoQuorum(error.message, hint=hint, leader=error.leader) from None
