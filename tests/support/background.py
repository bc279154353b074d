"""A server on a background thread, for in-process commands that run their own event loop."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import trio

from graft.security.tls import ServerSecurity
from tests.support.servers import Wrap, open_engine, open_services
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS


@contextmanager
def background_server(
    directory: Path,
    *,
    security: ServerSecurity | None = None,
    wrap: Wrap = lambda name, handler: handler,
    membership: Any = None,
) -> Iterator[str]:
    """Serve an engine that stores its data in `directory`, and yield its loopback address."""
    ready = threading.Event()
    results: list[Any] = []

    async def main() -> None:
        async with (
            open_engine(directory) as engine,
            open_services(engine, security=security, wrap=wrap, membership=membership) as address,
        ):
            with trio.CancelScope() as scope:
                results.extend([address, trio.lowlevel.current_trio_token(), scope.cancel])
                ready.set()
                await trio.sleep_forever()

    thread = threading.Thread(target=trio.run, args=(main,))
    thread.start()
    try:
        assert ready.wait(DEFAULT_TIMEOUT_SECONDS), "the server did not begin"
        yield results[0]
    finally:
        if results:
            token, cancel = results[1:3]
            _soon(token, cancel)
        thread.join(DEFAULT_TIMEOUT_SECONDS)
        assert not thread.is_alive()


def _soon(token: Any, cancel: Callable[[], None]) -> None:
    token.run_sync_soon(cancel)
