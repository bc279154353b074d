"""The event loop of a client thread, which serves the caller's calls over one connection."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import trio

from graft.client import Client
from graft.errors import Unreachable
from graft.sdk.call_queue import CallQueue, PendingCall
from graft.sdk.direct.routes import routes
from graft.sdk.messages import IDLE_SECONDS, NeedsEngine, ReplyKind, caller_error
from graft.sdk.session import CallerSession
from graft.security.keys import awaits_encryption
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.location import RETRY_SECONDS, Location
from graft.use_cases.connections.server_client import ServerClient

CLOSE_SECONDS: Final = RETRY_SECONDS  # for the calls that change something, once the caller has shut down


def serve_calls(location: Location, queue: CallQueue) -> None:
    """Serve calls until the queue closes, and close it when it has been idle for a while."""
    with ExitStack() as stack:
        client: Client
        if location.is_remote:
            client = ServerClient(location)
        else:
            path = stack.enter_context(short_path(Path(location.data)))
            client = Client(f"unix:{path}", patience_seconds=0, namespace=location.namespace)
        trio.run(_serve, client, location, queue)


async def _serve(client: Client, location: Location, queue: CallQueue) -> None:
    async with client, trio.open_nursery() as background:
        client._call.link.superseded = routes.superseded(location)
        session = CallerSession(client, location, {}, set(), background, is_in_caller=True)
        async with trio.open_nursery() as calls:
            await _Dispatcher(session, location, queue, calls).run()
            calls.cancel_scope.relative_deadline = CLOSE_SECONDS
        background.cancel_scope.cancel()


class _Dispatcher:
    """A reader of the queue, which handles each call in a task of `nursery`."""

    def __init__(self, session: CallerSession, location: Location, queue: CallQueue, nursery: trio.Nursery) -> None:
        self._session = session
        self._location = location
        self._queue = queue
        self._nursery = nursery
        self._waits: dict[PendingCall, trio.CancelScope] = {}
        self._closed = trio.Event()
        self._is_used = False
        # An engine process refuses an owner that ignores the caller's master key.
        self._needs_engine = not location.is_remote and awaits_encryption(Path(location.data))

    async def run(self) -> None:
        self._queue.listen(partial(trio.lowlevel.current_trio_token().run_sync_soon, self._dispatch))
        while not self._closed.is_set():
            self._is_used = False
            with trio.move_on_after(IDLE_SECONDS):
                await self._closed.wait()
            if not self._is_used:
                self._queue.close_if_empty()
        for scope in self._waits.values():
            scope.cancel()

    def _dispatch(self) -> None:
        if self._closed.is_set():
            return
        self._is_used = True
        changed, is_closed = self._queue.take()
        for pending in changed:
            if pending not in self._waits:
                self._waits[pending] = trio.CancelScope()
                self._nursery.start_soon(self._handle, pending, name=pending.call.method)
            if pending.is_cancelled:
                self._waits[pending].cancel()
        if is_closed:
            self._closed.set()

    async def _handle(self, pending: PendingCall) -> None:
        async def reply(kind: ReplyKind, value: object) -> None:
            pending.deliver((kind, value, None))

        scope = self._waits[pending]
        try:
            if self._needs_engine:
                raise NeedsEngine
            result = await self._session.handle(pending.call, reply, scope)
        except Exception as raised:
            error = caller_error(raised)
            # Only an engine process can replace the owner of a data directory.
            is_lost = isinstance(error, (NeedsEngine, Unreachable)) and not self._location.is_remote
            self._queue.answer(pending, "lost" if is_lost else "error", error)
        else:
            # A wait that the shutdown has ended gets an error when the thread exits.
            if pending.is_cancelled or not scope.cancelled_caught:
                self._queue.answer(pending, "result", result)
        finally:
            del self._waits[pending]
