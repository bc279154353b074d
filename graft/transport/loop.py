"""The private asyncio loop of a server.

The loop runs in a dedicated task so that it never leaks into the caller's context. It is shielded and closed last,
which lets a cancelled server shut down its connections cleanly.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from graft.asyncio_bridge import trio_asyncio

log = logging.getLogger(__name__)


def _log_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an unhandled task error, which would otherwise stop trio-asyncio's loop."""
    log.error("%s", context.get("message", "error in the event loop"), exc_info=context.get("exception"))


@asynccontextmanager
async def open_loop() -> AsyncIterator[asyncio.AbstractEventLoop]:
    """Run an asyncio loop for the duration of the block."""
    ready, stop = trio.Event(), trio.Event()
    loops: list[asyncio.AbstractEventLoop] = []

    async def run() -> None:
        with trio.CancelScope(shield=True):
            async with trio_asyncio.open_loop() as loop:
                loop.set_exception_handler(_log_exception)
                loops.append(loop)
                ready.set()
                await stop.wait()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)  # noqa: ASYNC113  # `ready` is awaited below
        try:
            await ready.wait()
            yield loops[0]
        finally:
            stop.set()


def set_current_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Make `loop` the current asyncio loop of this Trio task."""
    trio_asyncio._loop.current_loop.set(loop)
