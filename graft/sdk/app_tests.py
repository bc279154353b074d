"""The test's side of `App.settle`, `App.advance` and eager starts.

`graft.use_cases.app_testing.settling` has the engine's side.
The loops are here because only this process can relay the outbox, to which any task may add rows.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from graft.errors import GraftError, UsageError
from graft.sdk.apps import check_may_block
from graft.sdk.calls import session_at
from graft.sdk.handles import AsyncRun
from graft.sdk.waiters import BLOCKING, Waiter
from graft.usercode.calling_step import calling_run

if TYPE_CHECKING:
    from graft.api.runs import RunView
    from graft.sdk.recorded_starts import Recorder
    from graft.sdk.session import CallerSession
    from graft.use_cases.app_testing.enqueued_calls import EnqueuedCall
    from graft.use_cases.connections.location import Location

MAX_EAGER_SKIPS: Final = 100
"""The most waits that one eager start skips, since a flow may sleep in an endless loop."""


class ActiveTest:
    """One `app.testing()` block. `relay` starts the runs that are in the app's outbox.

    It has a `recorder` if it has no engine.
    """

    def __init__(
        self,
        location: Location,
        relay: Callable[[Waiter], Awaitable[None]],
        *,
        is_eager: bool,
        recorder: Recorder | None = None,
    ) -> None:
        self.is_eager = is_eager
        self.recorder = recorder
        # How far the engine's clock is ahead of the system's.
        self.skipped_ms = 0
        self._location = location
        self._relay = relay
        self._settling_threads: list[int] = []
        # The refused rows of the outbox, by token. The error is None once it has been raised.
        self._refusals: dict[str, GraftError | None] = {}

    def record_relay(self, token: str, flow: str, refusal: GraftError | None) -> None:
        """Record the outcome of relaying a row. The worker's relay also calls this, from its thread."""
        if refusal is None:
            self._refusals.pop(token, None)
        else:
            refusal.add_note(f"A start of `{flow}` in the outbox was refused, so it has not run.")
            self._refusals.setdefault(token, refusal)

    async def advance(self, waiter: Waiter, duration_ms: int) -> None:
        """Settle now and after each timer within a duration, and then raise the oldest unobserved failure."""
        with self._settling(waiter, "use `await app.asettle()` or `await app.aadvance(…)`"):
            await self._wait_until_idle(waiter)
            while duration_ms > 0:
                skipped_ms = await self._session(waiter).skip_to_timer(duration_ms)
                self.skipped_ms += skipped_ms
                duration_ms -= skipped_ms
                await self._wait_until_idle(waiter)
            await self._raise_failure(waiter)

    async def start(self, waiter: Waiter, submit: Callable[[], Awaitable[None]]) -> None:
        """Submit a start. If it is an outermost one of an eager test, also settle, skipping delays."""
        if not self.is_eager or self._is_nested():
            await submit()
            return
        with self._settling(waiter, "with `eager=True`, async code must use `aenqueue` or `graft.astart`"):
            await submit()
            await self._wait_until_idle(waiter)
            for _ in range(MAX_EAGER_SKIPS):
                skipped_ms = await self._session(waiter).skip_delay()
                if skipped_ms is None:
                    break
                self.skipped_ms += skipped_ms
                await self._wait_until_idle(waiter)
            await self._raise_failure(waiter)

    async def runs(self, waiter: Waiter) -> list[RunView]:
        await self._relay(waiter)
        return await self._session(waiter).all_runs()

    async def enqueued(self, waiter: Waiter) -> list[EnqueuedCall]:
        if self.recorder is None:
            hint = "use `app.testing(record=True)`, or list the runs of this engine with `app.runs()`"
            raise UsageError("this test runs its tasks, so it records no calls", hint=hint)
        await self._relay(waiter)
        self._raise_refusal()
        return self.recorder.calls()

    async def raise_unseen_failure(self, waiter: Waiter) -> None:
        """Raise the oldest failure that no call has raised or shown, without waiting for the runs."""
        if self.recorder is None:
            await self._raise_failure(waiter, is_ending=True)
        else:
            self._raise_refusal()

    def _session(self, waiter: Waiter) -> CallerSession:
        return session_at(self._location, waiter, is_app=True)

    def _is_nested(self) -> bool:
        """Return whether a step may be waiting for the caller, as it does for a thread pool that it uses."""
        return calling_run() is not None or bool(set(self._settling_threads) - {threading.get_ident()})

    @contextmanager
    def _settling(self, waiter: Waiter, async_hint: str) -> Iterator[None]:
        """Mark this thread as settling. Raises UsageError if it would wait for itself."""
        if calling_run() is not None:
            raise UsageError("a task cannot wait for its app to settle", hint="call this in the test")
        if waiter is BLOCKING:
            try:
                check_may_block(self._location)
            except UsageError as error:
                raise UsageError(error.message, hint=async_hint) from None
        thread = threading.get_ident()
        self._settling_threads.append(thread)
        try:
            yield
        finally:
            self._settling_threads.remove(thread)

    async def _wait_until_idle(self, waiter: Waiter) -> None:
        """Wait until the engine is idle and the outbox is empty.

        This counts runs instead of relayed rows, because the worker's own relay may take a row first.
        """
        session = self._session(waiter)
        before = await session.wait_until_idle()
        while True:
            await self._relay(waiter)
            after = await session.wait_until_idle()
            if after == before:
                return
            before = after

    def _raise_refusal(self) -> None:
        for token, refusal in self._refusals.copy().items():
            if refusal is not None:
                self._refusals[token] = None
                raise refusal

    async def _raise_failure(self, waiter: Waiter, *, is_ending: bool = False) -> None:
        self._raise_refusal()
        failure = await self._session(waiter).take_failure(is_ending)
        if failure is not None:
            handle: AsyncRun = AsyncRun(failure.error.run_id, self._location, None, waiter, is_app=True)
            raise await waiter.compute(lambda: handle._with_cause(failure))


active_tests: Final[dict[str, ActiveTest]] = {}
"""The tests in progress, by the `Location.data` of their engines."""

os.register_at_fork(after_in_child=active_tests.clear)


def recorder_at(location: Location) -> Recorder | None:
    """Return the recorder that takes the place of a location's engine, if there is one."""
    test = active_tests.get(location.data)
    return None if test is None else test.recorder
