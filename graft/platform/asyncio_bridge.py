"""Compatibility patches for trio-asyncio on Python 3.11 to 3.15. Always import it from here.

The patches use private APIs of asyncio, trio-asyncio and grpclib, so pyproject.toml bounds their versions and
tests/transport/test_loop.py covers each one:

- Importing trio-asyncio breaks `asyncio.run` in other threads (Dask's, for example), so we restore their policy.
- trio-asyncio replaces `asyncio.current_task`, but a previously imported grpclib still holds the original, which since
  Python 3.12 is written in C and unaware of Trio.
- Python 3.12 and 3.13 deprecate a class that trio-asyncio subclasses.
- Python 3.14 renames or removes two such classes, and its C tasks need the thread's running loop to be set
  (https://github.com/python-trio/trio-asyncio/issues/160).

Python 3.16 removes policies. Only mDNS discovery needs trio-asyncio, for zeroconf.
"""

from __future__ import annotations

import asyncio
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

SINCE_3_14 = sys.version_info >= (3, 14)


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

__all__ = ["trio_asyncio"]
