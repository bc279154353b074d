"""Compatibility patches for trio-asyncio on Python 3.11 to 3.15. Always import it from here.

The patches use private APIs of asyncio, trio-asyncio and grpclib, so pyproject.toml bounds their versions and
tests/transport/test_loop.py covers each one:

- Importing trio-asyncio breaks `asyncio.run` in other threads (Dask's, for example), so we restore their policy.
- trio-asyncio replaces `asyncio.current_task`, but a previously imported grpclib still holds the original, which since
  Python 3.12 is written in C and unaware of Trio.
- Python 3.12 and 3.13 deprecate a class that trio-asyncio subclasses.
- Python 3.14 renames or removes two such classes, and its C tasks need the thread's running loop to be set
  (https://github.com/python-trio/trio-asyncio/issues/160).
- trio-asyncio runs one callback per iteration of Trio's loop, which is too few for a busy server (`batch_callbacks`).

Python 3.16 removes policies. We rejected a separate asyncio thread (a thread switch per message) and vendoring
trio-asyncio (2,000 lines to maintain).
"""

from __future__ import annotations

import asyncio
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import trio

SINCE_3_14 = sys.version_info >= (3, 14)
MAX_BATCH = 64  # callbacks per iteration of Trio's loop, so that a flood of calls does not delay Raft


@contextmanager
def _removed_names() -> Iterator[None]:
    """Temporarily restore the names that Python 3.14 removed from asyncio."""
    events: Any = asyncio.events
    package: Any = asyncio
    events.BaseDefaultEventLoopPolicy = events._BaseDefaultEventLoopPolicy
    package.AbstractChildWatcher = object
    try:
        yield
    finally:
        del events.BaseDefaultEventLoopPolicy, package.AbstractChildWatcher


def _patch_running_loop() -> None:
    """Set the thread's running loop for the duration of each trio-asyncio callback."""
    handle_class: Any = asyncio.Handle
    original = handle_class._run

    def run(handle: Any) -> None:
        if not isinstance(handle._loop, trio_asyncio.TrioEventLoop):
            original(handle)
            return
        previous = trio_asyncio._loop._orig_run_get()
        asyncio._set_running_loop(handle._loop)
        try:
            original(handle)
        finally:
            asyncio._set_running_loop(previous)

    handle_class._run = run


def batch_callbacks(loop: Any) -> None:
    """Make a trio-asyncio loop run the callbacks that are ready together, as asyncio does.

    Otherwise a callback waits one iteration of Trio's loop for each callback ahead of it. With hundreds of open calls
    on a busy member, whose iterations are slow, a reply that is ready would be delayed beyond the caller's timeout.
    """
    run_one = loop._main_loop_one

    async def run_batch(no_wait: bool = False) -> None:
        await run_one(no_wait)
        with suppress(trio.WouldBlock):
            for _ in range(min(MAX_BATCH - 1, loop._q_recv.statistics().current_buffer_used)):
                await run_one(no_wait=True)

    loop._main_loop_one = run_batch


with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)
    if SINCE_3_14:
        with _removed_names():
            import trio_asyncio
        _patch_running_loop()
    else:
        import trio_asyncio
    trio_asyncio._loop._FakedPolicy.policy = trio_asyncio._loop._original_policy

if (_grpclib := sys.modules.get("grpclib.utils")) is not None:
    _grpclib._current_task = asyncio.current_task  # type: ignore[attr-defined]

__all__ = ["batch_callbacks", "trio_asyncio"]
