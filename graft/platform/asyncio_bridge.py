"""Compatibility patches for trio-asyncio on Python 3.14 and 3.15. Always import it from here.

The patches use private APIs of asyncio, trio-asyncio and grpclib, so pyproject.toml bounds their versions and
tests/transport/test_loop.py covers each one:

- Importing trio-asyncio breaks `asyncio.run` in other threads (Dask's, for example), so we restore their policy.
- trio-asyncio replaces `asyncio.current_task`, but a previously imported grpclib still holds the original, which is
  written in C and unaware of Trio.
- Python has renamed or removed two classes that trio-asyncio subclasses, and its C tasks need the thread's running loop
  to be set (https://github.com/python-trio/trio-asyncio/issues/160).
- The transports of Python 3.15 pass a `context` to two methods that trio-asyncio overrides.

Python 3.16 removes policies. Only mDNS discovery needs trio-asyncio, for zeroconf.
"""

from __future__ import annotations

import asyncio
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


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


def _ignore_context(name: str) -> None:
    """Let a method of the loop accept `context`. Its callback runs in a copy of the caller's context instead."""
    loop_class = trio_asyncio.BaseTrioEventLoop
    original = getattr(loop_class, name)

    def method(*args: Any, context: object = None, **options: Any) -> Any:
        return original(*args, **options)

    setattr(loop_class, name, method)


with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)
    with _removed_names():
        import trio_asyncio
    _patch_running_loop()
    _ignore_context("_add_reader")
    _ignore_context("_add_writer")
    trio_asyncio._loop._FakedPolicy.policy = trio_asyncio._loop._original_policy

if (_grpclib := sys.modules.get("grpclib.utils")) is not None:
    _grpclib._current_task = asyncio.current_task  # type: ignore[attr-defined]

__all__ = ["trio_asyncio"]
