"""The background thread in which Trio runs an app's worker and its connection.

The thread also imports the worker and compiles the flows, so that entering does not block the app's event loop.
"""

from __future__ import annotations

import asyncio
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import trio
from attrs import evolve

from graft.apps import logger
from graft.apps.exit_hook import running_workers
from graft.errors import GraftError, UsageError
from graft.platform.interpreter import can_run_trio_thread
from graft.platform.mounts import network_storage_warning
from graft.sdk.waiters import BLOCKING, Waiter, is_trio
from graft.use_cases.connections.location import Location, LocationArguments
from graft.utilities.exception_groups import first_error

if TYPE_CHECKING:
    from graft.apps.attachment import Attachment, ReleaseOffer
    from graft.apps.children.parent import ParentLink
    from graft.apps.children.pool import PoolOptions
    from graft.apps.process import WorkerSpec
    from graft.apps.relay import Relay
    from graft_dsl.python.steps import FlowFunction

type Loop = asyncio.AbstractEventLoop | trio.lowlevel.TrioToken | None
"""The event loop for async tasks. None stands for a background asyncio loop."""

RESTART_SECONDS: Final = 5.0  # after the worker has failed
EXIT_SECONDS: Final = 3.0  # how long an exiting process waits for a worker to report, in addition to its drain


class Declarations(Protocol):
    """The parts of `graft.App` that are needed to enter it."""

    name: str
    drain_seconds: float
    _joined_release: str

    @property
    def _location_arguments(self) -> LocationArguments: ...
    @property
    def flows(self) -> Mapping[str, FlowFunction]: ...
    def _worker_spec(self, loop: Loop, *, is_guarded: bool = False) -> WorkerSpec: ...
    def _release_offer(self) -> ReleaseOffer: ...
    def _outbox_relay(self, location: Location) -> Relay | None: ...


def current_loop() -> Loop:
    """Return the event loop that is running in this thread, if any."""
    with suppress(RuntimeError):
        if is_trio():
            return trio.lowlevel.current_trio_token()
    with suppress(RuntimeError):
        return asyncio.get_running_loop()
    return None


class _KernelClock(trio.abc.Clock):
    """The clock of a test's worker. Trio's own reads `time.perf_counter`, which freezegun stops."""

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return time.clock_gettime(time.CLOCK_MONOTONIC)

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()


class WorkerThread:
    """A worker of an app, which starts at once. It is restarted if it fails after it has first attached.

    `has_default_store` means that nothing has chosen its location.

    With `children`, it runs tasks in child processes. With `parent`, it is such a child, and does not attach.
    """

    def __init__(
        self,
        app: Declarations,
        location: Location,
        loop: Loop,
        children: PoolOptions | None = None,
        parent: ParentLink | None = None,
        *,
        has_default_store: bool = False,
    ) -> None:
        if not can_run_trio_thread():
            raise UsageError(
                f"the app {app.name} cannot be entered in a process that gevent or eventlet has patched",
                hint="run its steps in an unpatched `graft worker MODULE:APP`; starting runs needs no entering",
            )
        self.loop = loop
        self.own_loop: trio.lowlevel.TrioToken | None = None  # that of the thread, once it runs
        self._children = children
        self._parent = parent
        self._attachment: Attachment | None = None
        self._app = app
        self._location = location
        self._has_default_store = has_default_store
        self._started: Future[None] = Future()
        self._stopped: Future[None] = Future()
        self._lock = threading.RLock()  # A signal handler may request a stop.
        self._drain_seconds: float | None = None  # set once a stop is requested
        self._wake: Callable[[], object] | None = None  # makes the thread read `_drain_seconds`
        # If it inherited the caller's context, all tasks would share mutable values in that, such as `decimal`'s.
        self._thread = threading.Thread(target=self._run, name=f"graft app {app.name}", daemon=True, context=Context())
        running_workers[self] = None
        self._thread.start()

    # The app's side

    def is_on_loop(self) -> bool:
        """Return whether the calling thread runs the app's async tasks."""
        loop = current_loop()
        if self.loop is not None:
            return self.loop is loop
        from graft.apps.worker import running_worker_spec

        spec = running_worker_spec()
        return loop is not None and spec is not None and spec.app == self._app.name

    def unready_reason(self) -> str:
        """Return why the worker gets no steps, or an empty string. Any thread may call this."""
        if self._drain_seconds is not None:
            return "the worker is stopping"
        if self._attachment is None or not self._started.done():
            return "the worker is starting"
        if self._attachment.is_withdrawn:
            return "the worker's release is withdrawn"
        return "" if self._attachment.is_attached else "the worker is not connected to a server"

    async def wait_started(self, waiter: Waiter) -> None:
        """Wait until the release is registered, or raise the error that prevented it."""
        await _wait(waiter, self._started)
        self._started.result()

    def request_stop(self, drain_seconds: float) -> None:
        """Begin to drain. A later call with 0 seconds cancels the remaining steps."""
        with self._lock:
            if self._drain_seconds is None or not drain_seconds:
                self._drain_seconds = drain_seconds
            if self._wake is not None:
                with suppress(trio.RunFinishedError):
                    self._wake()

    async def stop(self, waiter: Waiter, drain_seconds: float) -> None:
        """Drain, and wait for the thread to end. Cancellation is raised afterwards, and Ctrl-C cancels the steps."""
        self.request_stop(drain_seconds)
        if waiter is BLOCKING:
            try:
                self._stopped.result()
            except BaseException:
                self._abandon(0)
                raise
        elif is_trio():
            with trio.CancelScope(shield=True):
                await _wait(waiter, self._stopped)
        else:
            await _wait_despite_cancellation(self._stopped)
        self._thread.join()

    def _abandon(self, drain_seconds: float) -> None:
        """Stop, and wait for a limited time, because the steps may depend on an event loop that no longer runs."""
        self.request_stop(drain_seconds)
        self._thread.join(drain_seconds + EXIT_SECONDS)

    def stop_at_exit(self) -> None:
        self._abandon(self._app.drain_seconds if self.loop is None and not self._location.is_temporary else 0)

    # The thread's side

    def _run(self) -> None:
        try:
            if self._parent is not None:
                trio.run(self._serve_parent, self._parent)
                return
            offer = self._app._release_offer()
            if self._location.is_temporary:
                offer = evolve(offer, flows=tuple(evolve(flow, schedules=()) for flow in offer.flows))
                offer = evolve(offer, queues=())  # A temporary engine has no other worker.
            trio.run(self._serve_until_stopped, offer, clock=_KernelClock() if self._location.is_temporary else None)
        except BaseException as error:  # noqa: ASYNC103 - raised in the task that enters
            if self._started.done():
                logger.exception("The worker of the app %s failed", self._app.name)
            else:
                self._started.set_exception(first_error(error))
        finally:
            if not self._started.done():
                self._started.set_exception(GraftError(f"the app {self._app.name} was left before it had started"))
            running_workers.pop(self, None)
            self._stopped.set_result(None)

    async def _serve_parent(self, parent: ParentLink) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(parent.serve, self._app._worker_spec(self.loop))
            self._started.set_result(None)
            await self._wait_for(lambda: self._drain_seconds is not None)
            nursery.cancel_scope.cancel()

    async def _serve_until_stopped(self, offer: ReleaseOffer) -> None:
        from graft.apps import default_store

        self.own_loop = trio.lowlevel.current_trio_token()
        if self._has_default_store:
            default_store.note_new_store(self._app.name, self._location)
        while self._drain_seconds is None:
            try:
                await self._serve(offer)
            except Exception:
                if not self._started.done():
                    raise
                logger.exception("The worker of the app %s failed, and will be restarted", self._app.name)
            with trio.move_on_after(RESTART_SECONDS):
                await self._wait_for(lambda: self._drain_seconds is not None)
        if self._has_default_store and self._started.done():
            await default_store.warn_of_left_runs(self._app.name, self._location)

    async def _serve(self, offer: ReleaseOffer) -> None:
        from graft.apps.attachment import Attachment
        from graft.apps.connections import connect
        from graft.apps.worker import open_app_worker

        spec = self._app._worker_spec(self.loop, is_guarded=self._location.is_temporary)
        if self._location.is_temporary:
            spec = evolve(spec, test_directory=self._location.data)
        with tempfile.TemporaryDirectory(prefix="graft-app-", ignore_cleanup_errors=True) as directory:
            attachment = Attachment(offer, partial(connect, self._location), Path(directory))
            self._attachment = attachment
            async with open_app_worker(spec, attachment.worker_settings()) as worker, trio.open_nursery() as nursery:
                nursery.start_soon(self._drain_when_stopped, attachment, nursery.cancel_scope)
                if self._children is not None:
                    from graft.apps.children.pool import ChildPool

                    pool = ChildPool(self._children, attachment.worker_settings().file_dir)
                    await nursery.start(pool.run)
                    worker.delegate = pool
                if (relay := self._app._outbox_relay(self._location)) is not None:
                    attachment.refused_rows = lambda: relay.refused_rows
                    await nursery.start(relay.run, lambda: not self.unready_reason())
                await nursery.start(attachment.run, worker)
                self._app._joined_release = attachment.release
                if not self._started.done():
                    self._warn_about_storage()
                    self._started.set_result(None)

    def _warn_about_storage(self) -> None:
        """Repeat the warning of the daemon that has opened the store, since only its own log has that."""
        if not self._location.is_remote and (warning := network_storage_warning(self._location.data)):
            logger.warning(warning)

    async def _drain_when_stopped(self, attachment: Attachment, serving: trio.CancelScope) -> None:
        await self._wait_for(lambda: self._drain_seconds is not None)
        if seconds := self._drain_seconds:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._cancel_drain_on_request, nursery.cancel_scope)
                await attachment.drain(seconds)
                serving.cancel()
        await attachment.drain(0)
        serving.cancel()

    async def _cancel_drain_on_request(self, draining: trio.CancelScope) -> None:
        await self._wait_for(lambda: self._drain_seconds == 0)
        draining.cancel()

    async def _wait_for(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition that `request_stop` may change. Only one task may wait at a time."""
        while True:
            changed = trio.Event()
            with self._lock:
                if condition():
                    return
                self._wake = partial(trio.lowlevel.current_trio_token().run_sync_soon, changed.set)
            await changed.wait()


async def _wait(waiter: Waiter, future: Future[None]) -> None:
    mailbox = waiter.mailbox()
    future.add_done_callback(mailbox.put)
    await mailbox.get()


async def _wait_despite_cancellation(future: Future[None]) -> None:
    """Wait under asyncio, and raise any cancellation at the end."""
    done = asyncio.wrap_future(future)
    cancellation = None
    while not done.done():
        try:
            await asyncio.shield(done)
        except asyncio.CancelledError as error:  # noqa: ASYNC103 - raised below
            cancellation = error
    if cancellation is not None:
        raise cancellation
