"""A production `graft.Client` that watches a run through the members' real request handlers.

There are no sockets. Each call is a task in the member, so a crash breaks it like a connection.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any, Final, Protocol

import trio

from graft.api.runs import EventView
from graft.client import link
from graft.client.client import Client
from graft.client.failover import is_transient
from graft.errors import GraftError, UnknownRun, Unreachable
from graft.service.grpc_adapter import workflow_handlers
from graft.service.local import LocalService
from graft.sim.patches import Replacement
from graft.statuses import FINAL, RESTARTED
from graft.transport.calls import anonymous_caller
from graft.transport.methods import METHODS
from graft.transport.statuses import decode_error, encode_error

PORT: Final = ":7440"
ALIVE_SECONDS: Final = 1.0  # liveness polling interval
CALL_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 0.1
END_OF_STREAM: Final = object()


class ServerProcess(Protocol):
    """A member process as seen by clients. `spawn_handler` spawns a task in it, and returns False if it is down."""

    alive: bool

    @property
    def service(self) -> LocalService: ...

    def spawn_handler(self, call: Callable[..., Awaitable[object]], *args: Any) -> bool: ...


def replacements(processes: Mapping[str, ServerProcess]) -> list[Replacement]:
    """Return the patches that route client connections to simulated members, which are all equally near."""

    @asynccontextmanager
    async def open_channel(address: str, **_: Any) -> AsyncIterator[SimulatedChannel]:
        yield SimulatedChannel(processes, address)

    return [
        (link, "open_channel", open_channel),
        (link, "needs_routing", lambda addresses: False),
        # They all run this release, and serve no status.
        (link.Link, "_check_first", lambda _, attempt, channel, count: attempt(channel, count)),
    ]


class SimulatedChannel:
    """The subset of `Channel` that `graft.client` uses."""

    def __init__(self, processes: Mapping[str, ServerProcess], address: str) -> None:
        self._processes, self.address = processes, address

    async def call(self, service: str, method: str, request: Any, *, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        with trio.move_on_after(CALL_SECONDS if timeout is None else timeout):
            async with self.stream(service, method, request) as replies:
                return await anext(replies)
        raise Unreachable(f"{self.address}: no response", address=self.address)

    async def wait_idle(self) -> None:
        """Return immediately: calls do not depend on a connection."""
        await trio.lowlevel.checkpoint()

    ensure_connected = wait_idle

    def can_hold_stream(self) -> bool:
        return True

    @asynccontextmanager
    async def stream(self, service: str, method: str, request: Any) -> AsyncIterator[_Replies]:
        process, spec = self._processes[self.address.removesuffix(PORT)], METHODS[f"{service}/{method}"]
        send, receive = trio.open_memory_channel[Any](0)
        scope = trio.CancelScope()
        if not process.spawn_handler(_answer, process, spec.name, request, send, scope):
            raise Unreachable(f"{self.address}: connection refused", address=self.address, sent=False)
        try:
            yield _Replies(process, self.address, receive)
        finally:
            scope.cancel()


async def _answer(
    process: ServerProcess, method: str, request: Any, send: trio.MemorySendChannel[Any], scope: trio.CancelScope
) -> None:
    with scope, send:
        try:
            response = workflow_handlers(process.service)[method](request, anonymous_caller("simulation"))
            if isinstance(response, AsyncGenerator):
                async with aclosing(response) as replies:
                    async for reply in replies:
                        await send.send(reply)
            else:
                await send.send(await response)
        except GraftError as error:
            await send.send(decode_error(encode_error(error)))
        else:
            await send.send(END_OF_STREAM)


class _Replies:
    def __init__(self, process: ServerProcess, address: str, receive: trio.MemoryReceiveChannel[Any]) -> None:
        self._process, self._address, self._receive = process, address, receive

    def __aiter__(self) -> _Replies:
        return self

    async def __anext__(self) -> Any:
        while self._process.alive:
            with trio.move_on_after(ALIVE_SECONDS):
                try:
                    reply = await self._receive.receive()
                except trio.EndOfChannel:
                    break
                if reply is END_OF_STREAM:
                    raise StopAsyncIteration
                if isinstance(reply, GraftError):
                    raise reply
                return reply
        raise Unreachable(f"{self._address}: connection lost", address=self._address)


async def watch_run(members: Mapping[str, ServerProcess], run_id: str) -> None:
    """Check that repeating a start is idempotent, and that watching delivers each event once despite faults."""
    seen: list[EventView] = []
    async with Client(*(f"{member}{PORT}" for member in members)) as client:
        view = await _retry(partial(client.get, run_id), must_exist=False)
        start_again = partial(client.start, view.plan, view.params, base=view.flow_base, run_id=run_id)
        assert await _retry(start_again) == run_id

        async def watch() -> None:
            async with aclosing(client.watch(run_id, seen[-1].seq if seen else 0)) as events:
                async for event in events:
                    assert not seen or event.seq > seen[-1].seq, f"event {event.seq} comes after {seen[-1].seq}"
                    seen.append(event)

        await _retry(watch)
        history = await _retry(partial(client.events, run_id))
        if any(event.reason == RESTARTED for event in seen):
            # The events from before a restart may have expired since they were watched.
            stored = {event.seq for event in history}
            last_restart = max(event.seq for event in seen if event.reason == RESTARTED)
            seen = [event for event in seen if event.seq in stored or event.seq > last_restart]
        assert list(history[: len(seen)]) == seen, "the watched events differ from the run's history"
        status = (await _retry(partial(client.summary, run_id))).status
        assert status in FINAL, f"the watch finished while the run is {status}"


async def _retry[T](request: Callable[[], Awaitable[T]], *, must_exist: bool = True) -> T:
    """Retry transient errors, which time jumps make common. `UnknownRun` is transient unless `must_exist`."""
    while True:
        try:
            return await request()
        except GraftError as error:
            if not (is_transient(error) or (isinstance(error, UnknownRun) and not must_exist)):
                raise AssertionError(f"unexpected client error: {error.message}") from error
        await trio.sleep(RETRY_SECONDS)
