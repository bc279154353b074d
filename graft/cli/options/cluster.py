"""Connection and output helpers for the commands that do not follow a run."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

from graft.api import exit_codes
from graft.cli.read_session import run_async
from graft.cli.render.terminal import out, out_json
from graft.errors import Unreachable
from graft.storage.lock import SOCKET_NAME
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.api.membership import ChangeResult
    from graft.api.protocol import Service
    from graft.client import Client


def call_cluster[T](location: Location, body: Callable[[Client], Awaitable[T]]) -> T:
    """Run `body` with a client for the cluster, or for the owner of the data directory.

    Raises Unreachable if the directory has no owner.
    """

    async def main() -> T:
        if location.is_remote:
            async with location.client() as client:
                return await body(client)
        from graft.client import Client
        from graft.storage.owner_socket import has_socket, short_path

        data = Path(location.data)
        if not has_socket(data):
            raise Unreachable(
                f"no process is serving the data directory {location.data}",
                address=f"unix:{data / SOCKET_NAME}",
                sent=False,
                hint="connect to a cluster with `--server HOST:PORT`, or start a member with `graft serve`",
            )
        with short_path(data) as path:
            async with Client(f"unix:{path}", patience_seconds=0.0, namespace=location.namespace) as client:
                return await body(client)

    return run_async(main)


def call_service(location: Location, body: Callable[[Service], Awaitable[int | None]], *, create: bool = False) -> int:
    """Run `body` like `run_with_service`, and return its exit code. None stands for success."""
    from graft.cli.session import run_with_service

    async def main(service: Service) -> int:
        return await body(service) or exit_codes.SUCCEEDED

    with Interrupts() as interrupts:
        return run_with_service(location, interrupts, main, create=create)


def print_change(change: ChangeResult, done: str, *, as_json: bool) -> None:
    """Print the cluster's response, or `done` if it has no message."""
    if as_json:
        out_json({"index": change.index or None, "text": change.text or done})
    else:
        out(plain_text(change.text or done))
