"""Graft's connection to the scheduler plugin. Dask needs asyncio, so it runs in a dedicated thread.

A restarted scheduler has an empty job store. Every request names the scheduler that was current when it was made, so a
request that spans a restart fails rather than, say, winning the claim of a job that has already run.
"""

from __future__ import annotations

import asyncio
import logging
import pickle
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any, Final

import trio
from distributed import Security
from distributed.core import ConnectionPool

from graft.executors.dask.messages import PROTOCOL, SchedulerRestarted, send_request
from graft.executors.dask.scheduler_plugin import install
from graft.executors.interface import JobRejected, Unavailable
from graft.platform.tls import accept_private_cas

CONNECT_SECONDS: Final = 5
REQUEST_SECONDS: Final = 60.0
RECHECK_SECONDS: Final = 20.0  # after such a pause, a local cluster may have exited; waiting for it would waste time
Locator = Callable[[], Awaitable[tuple[str, dict[str, str]]]]
"""An asyncio function that returns the scheduler's address and the arguments for `Security`."""

log = logging.getLogger("graft.executors")


class Connection:
    """A connection that is established on demand."""

    def __init__(self, locate: Locator) -> None:
        self._locate = locate
        self._address = self._epoch = ""
        self._is_connected = self._has_warned = False
        self._used_at = 0.0
        self._pool: Any = None
        self._connecting: asyncio.Task[None] | None = None
        self._closing = asyncio.Event()
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._run, name="graft-dask", daemon=True)
        self._thread.start()

    async def request(self, method: str, *arguments: object) -> Any:
        """Call the plugin from Trio."""
        done, token = trio.Event(), trio.lowlevel.current_trio_token()

        def wake(_: object) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(done.set)

        future = self._start(method, arguments)
        future.add_done_callback(wake)
        await done.wait()
        return future.result()

    def request_sync(self, method: str, *arguments: object) -> Any:
        """Call the plugin from a thread."""
        try:
            return self._start(method, arguments).result(2 * REQUEST_SECONDS)
        except CancelledError, TimeoutError:
            raise Unavailable("the connection to Dask is closed") from None  # noqa: ASYNC104 - not a Trio cancellation  # noqa: ASYNC104 - a future's, not a task's

    def close(self) -> None:
        """Disconnect, and wait for the thread to exit."""
        self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join(CONNECT_SECONDS)

    def _run(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            asyncio.set_event_loop(self._loop)
            runner.run(self._closing.wait())
            if self._pool is not None:
                runner.run(self._pool.close())

    def _start(self, method: str, arguments: tuple[Any, ...]) -> Future[Any]:
        if self._closing.is_set():
            raise Unavailable("the connection to Dask is closed")
        return asyncio.run_coroutine_threadsafe(self._request(method, arguments), self._loop)

    async def _request(self, method: str, arguments: tuple[Any, ...]) -> Any:
        epoch = self._epoch
        if time.monotonic() - self._used_at > RECHECK_SECONDS:
            self._is_connected = False
        self._used_at = time.monotonic()
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                if not self._is_connected:
                    if self._connecting is None or self._connecting.done():
                        self._connecting = asyncio.create_task(asyncio.wait_for(self._connect(), REQUEST_SECONDS))
                    await asyncio.shield(self._connecting)  # concurrent requests share one attempt
                return await send_request(self._pool(self._address), epoch or self._epoch, method, *arguments)
        except JobRejected as error:
            if method in ("submit", "put"):
                raise
            raise Unavailable(str(error)) from None
        except SchedulerRestarted:
            self._is_connected = False
            raise
        except Exception as error:  # Dask raises many types, including whatever the scheduler raised
            self._is_connected = False
            reason = str(error.__cause__ or error).rpartition(">: ")[2] or "no response"
            message = f"cannot reach the Dask scheduler {self._address}: {reason}"
            if not self._epoch and not self._has_warned:  # it has never responded, so the settings may be wrong
                self._has_warned = True
                log.warning("%s; retrying until `confirm_timeout`", message)
            raise Unavailable(message) from error

    async def _connect(self) -> None:
        self._address, credentials = await self._locate()
        arguments = Security(**credentials).get_connection_args("client")
        if arguments["ssl_context"] is not None:
            accept_private_cas(arguments["ssl_context"])
        elif self._address.startswith("tls://"):
            raise JobRejected(f"{self._address} needs the executor settings `tls_ca_file`, `tls_cert` and `tls_key`")
        if self._pool is None:
            self._pool = await ConnectionPool(timeout=CONNECT_SECONDS)
        self._pool.connection_args = arguments
        scheduler, advice = f"the Dask scheduler {self._address}", "install the same graft-flow there as here"
        try:
            response = await self._pool(self._address).run_function(function=pickle.dumps(install))
        except ImportError as error:
            raise JobRejected(f"{scheduler} cannot load Graft: {error}; {advice}") from None
        except ValueError as error:  # the handler is blocked
            raise JobRejected(f"{scheduler} refused Graft's plugin: {error}") from None
        if response is None or response["status"] != "OK":
            raise OSError(response["exception_text"] if response else "that is not the address of a scheduler")
        protocol, epoch = response["result"]
        if protocol != PROTOCOL:
            raise JobRejected(f"{scheduler} uses the protocol {protocol} instead of {PROTOCOL}; {advice}")
        self._epoch, self._is_connected = epoch, True
