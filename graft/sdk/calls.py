"""Calls from the host to the methods of an engine's `Session`."""

from __future__ import annotations

import os
import pickle
import secrets
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from graft.errors import GraftError, UsageError
from graft.sdk.processes import EngineProcess, engines, notify
from graft.sdk.simulations import check_not_simulated
from graft.sdk.waiters import BLOCKING, Mailbox, Waiter, complete
from graft.use_cases.location import Location

MAX_ENGINES: Final = 3  # that may exit during one call


@contextmanager
def transfer_directory() -> Iterator[Path]:
    """Yield an unguessable path for the payloads of one call. Most have none, so see `create_transfer_directory`."""
    directory = Path(tempfile.gettempdir(), f"graft-{secrets.token_hex(16)}")
    try:
        yield directory
    finally:
        try:
            with suppress(FileNotFoundError):
                os.rmdir(directory)
        except OSError:
            complete(BLOCKING.compute(lambda: shutil.rmtree(directory, ignore_errors=True)))


async def call(
    waiter: Waiter, location: Location, method: str, *arguments: Any, on_item: Callable[[Any], object] = notify
) -> Any:
    """Call a method and return its result. `on_item` receives what it streams in the meantime.

    If the engine or the owner of the data directory exits, the call is repeated with the current state of `arguments`.
    """
    check_not_simulated(location)
    tried: list[EngineProcess] = []
    shutdowns = engines.shutdowns
    while True:
        if location.is_temporary and not os.path.isdir(location.data):  # noqa: ASYNC240 - one stat
            raise UsageError("this run was deleted when `app.testing()` ended", hint="use its handle inside that block")
        mailbox = waiter.mailbox()
        engine, cancel = engines.submit(location, pickle.dumps((method, arguments)), mailbox.put)
        try:
            kind, value = await _receive(mailbox, on_item)
        except BaseException:
            cancel()
            raise
        if kind == "result":
            return value
        if kind == "error":
            raise value
        if engines.shutdowns != shutdowns:
            raise GraftError("the engine was shut down during this call")
        if engine not in tried:
            tried.append(engine)
        if len(tried) >= MAX_ENGINES:
            hint = 'if a task crashes the interpreter or runs out of memory, isolate it with `executor="process"`'
            raise GraftError(f"the engine process exited {len(tried)} times", hint=engine.last_output() or hint)


def post(location: Location, method: str, *arguments: Any) -> None:
    """Call a method without waiting for it."""
    check_not_simulated(location)
    engines.submit(location, pickle.dumps((method, arguments)), lambda reply: None)


async def _receive(mailbox: Mailbox, on_item: Callable[[Any], object]) -> tuple[str, Any]:
    """Return the kind and the value of a call's last reply."""
    while True:
        kind, payload, exiting = await mailbox.get()
        if exiting:
            exiting.join()  # leave no thread behind
        value = payload and pickle.loads(payload)
        if kind == "item":
            on_item(value)
        elif kind == "notice":
            notify(f"graft: {value}")
        else:
            return kind, value
