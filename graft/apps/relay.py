"""The relay, which starts the runs in an app's outbox (`graft.sdk.outbox`) and then deletes their rows.

Every worker has one, in a thread that owns its connection. Tokens make it safe for several to relay the same row. On
PostgreSQL they take turns anyway, which saves the repeated work.

A database call has no portable deadline, and hangs if its connection has gone silent, as in a failover without a reset.
So a thread that makes no progress is left behind, and another takes over with a new connection.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, nullcontext, suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from attrs import evolve

from graft.api.starts import Start, nonce_of, with_queueing
from graft.apps import logger
from graft.errors import GraftError, RunConflict, UnknownFlow
from graft.plan.queueing import Queueing
from graft.programs.task_defaults import default_digests
from graft.sdk.app_tests import active_tests, recorder_at
from graft.sdk.calls import session_at
from graft.sdk.database_drivers import Driver, TransactionError, adapt
from graft.sdk.loading import already_loaded, load_flow
from graft.sdk.outbox import table
from graft.sdk.outbox.payloads import decode_payload
from graft.sdk.outbox.tokens import has_generated_id
from graft.sdk.waiters import BLOCKING, complete
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.programs.records import Program
    from graft.sdk.outbox.session import RelayedStart
    from graft.sdk.recorded_starts import Recorder
    from graft.use_cases.connections.location import Location
    from graft_dsl.python.steps import FlowFunction

POLL_SECONDS: Final = 0.2
RECONNECT_SECONDS: Final = 1.0
CONNECT_SECONDS: Final = 10.0  # for Graft to respond, and for the database when the app is entered
STOP_SECONDS: Final = 2.0  # after which a thread that is stuck in a call is left behind
SILENT_SECONDS: Final = 30.0  # without progress, after which a thread is replaced; it doubles while that does not help
WATCH_SECONDS: Final = 1.0
COUNT_SECONDS: Final = 1.0  # between counts of the refused rows
RETRY_SECONDS: Final = (2, 5, 15, 30, 60)  # after each refusal of a row; the last one repeats

SILENT: Final = "The relay of the app %s has made no progress for %g s, and continues on a new database connection"
_SYNC_HINT: Final = "the relay runs in a thread, so give it a synchronous connection, even if callers use async ones"


class Outbox:
    """The rows of one app in one location."""

    def __init__(self, app: str, flows: Mapping[str, FlowFunction], location: Location) -> None:
        self.recipient = table.recipient_at(app, location)
        self._flows = flows
        self._location = evolve(location, connect_timeout_seconds=CONNECT_SECONDS) if location.is_remote else location

    def relay_all(self, connection: object, *, may_commit: bool = False) -> int:
        """Relay the due rows that a connection sees, and return how many Graft has accepted."""
        driver = adapt(connection, is_async=False, async_hint=_SYNC_HINT)
        if self._location.is_recording and not table.has_table(driver):
            return 0
        total = 0
        while True:
            accepted, has_more = self.relay_batch(driver, may_commit=may_commit)
            total += accepted
            if not has_more:
                return total

    def relay_committed(self, connect: Callable[[], object]) -> None:
        """Relay the due rows through a new connection."""
        driver = adapt(connect(), is_async=False, async_hint=_SYNC_HINT)
        with closing(driver.connection):
            # In a recording test, the first start creates the table, and its transaction may still be open.
            if not self._location.is_recording:
                table.create_table(driver)
            self.relay_all(driver.connection, may_commit=True)
            driver.connection.commit()

    def relay_batch(self, driver: Driver, *, may_commit: bool) -> tuple[int, bool]:
        """Relay one batch. Return how many rows Graft has accepted, and whether new ones may remain.

        `may_commit` is true if the connection is the relay's own.
        """
        with driver.atomic():
            rows = table.due_rows(driver, self.recipient)
        if not rows:
            return 0, False
        # A transaction that spanned the starts would lock callers out of a SQLite database. With WAL, it could instead
        # not delete the rows after any other commit. `atomic` leaves it open on a connection without autocommit.
        if may_commit and not driver.is_postgresql:
            driver.connection.commit()
        recorder = recorder_at(self._location)
        refusals = self._start(rows) if recorder is None else _record(recorder, rows)
        if (test := active_tests.get(self._location.data)) is not None:
            for row in rows:
                test.record_relay(row.token, row.flow, refusals.get(row.token))
        with driver.atomic():
            table.delete(driver, [row for row in rows if row.token not in refusals])
            for row in rows:
                if row.token in refusals:
                    self._report(driver, row, refusals[row.token])
        return len(rows) - len(refusals), len(rows) == table.BATCH_SIZE and not rows[-1].refusals

    def _start(self, rows: Sequence[table.Row]) -> dict[str, GraftError]:
        """Start the runs of rows, and return the refusals by token."""
        program_of = cache(self._program)
        batch = []
        refusals = {}
        for row in rows:
            try:
                batch.append(_start_of(row, program_of(row.flow), self._flows[row.flow]))
            except GraftError as error:
                refusals[row.token] = error
        return refusals | complete(session_at(self._location, BLOCKING, is_app=True).start_batch(batch))

    def _program(self, name: str) -> Program:
        flow = self._flows.get(name)
        if flow is None:
            raise UnknownFlow(f"the worker's release has no task or flow `{name}`")
        return (already_loaded(flow) or load_flow(flow)).program

    def _report(self, driver: Driver, row: table.Row, error: GraftError) -> None:
        # Retrying a conflicting id would start the run whenever retention happens to remove the other one.
        is_final = isinstance(error, RunConflict) and "run_id" in error.fields
        seconds = None if is_final else RETRY_SECONDS[min(row.refusals, len(RETRY_SECONDS) - 1)]
        message = plain_text(error.message)
        table.mark_refused(driver, row, message, seconds)
        if message != row.error:
            logger.error(
                "Row %d of %s, a start of `%s` in the app %s, was refused: %s. %s",
                row.id,
                table.TABLE,
                row.flow,
                self.recipient.app,
                message,
                "Delete it, or change its `run_id` and set its `retry_at` to 0" if is_final else "It will be retried",
            )


def _record(recorder: Recorder, rows: Sequence[table.Row]) -> dict[str, GraftError]:
    """List the starts of rows in a recording test, and return the refusals by token."""
    refusals: dict[str, GraftError] = {}
    for row in rows:
        try:
            recorder.release(row.token)
        except RunConflict as error:
            refusals[row.token] = error
    return refusals


def _start_of(row: table.Row, program: Program, flow: FlowFunction) -> RelayedStart:
    payload = decode_payload(row.payload)
    start = Start(
        program.plan,
        payload.params | {name: msgspec.Raw(text.encode()) for name, text in payload.references.items()},
        program.base,
        row.run_id,
        retention=program.retention,
        alias=payload.alias,
        context=payload.context,
        token=row.token,
        coalesce=payload.coalesce,
        nonce=nonce_of(row.token),
        default_digests=default_digests(flow),
        is_id_generated=has_generated_id(row.token, row.run_id),
    )
    queueing = Queueing(payload.priority, payload.tenant, due_wall=payload.due_wall, queue=payload.queue)
    return with_queueing(start, queueing), payload.blobs


class _Poller:
    """One of a relay's threads. Only the latest is not stopping."""

    def __init__(self, name: str, poll: Callable[[_Poller], None]) -> None:
        self.stopping = threading.Event()
        self.passes = 0  # that have ended, with or without an error
        self.thread = threading.Thread(target=poll, args=(self,), name=name, daemon=True)
        self.thread.start()

    async def wait_silent(self, seconds: float) -> None:
        """Wait until no pass has ended for `seconds`. Polls are counted, so that a stall of this process is not."""
        silent_seconds = 0.0
        while silent_seconds < seconds:
            passes = self.passes
            await trio.sleep(WATCH_SECONDS)
            silent_seconds = silent_seconds + WATCH_SECONDS if self.passes == passes else 0.0


class Relay:
    """A worker's polling of an outbox, which survives outages of the database and of Graft."""

    def __init__(self, outbox: Outbox, connect: Callable[[], object]) -> None:
        self.refused_rows = (0, 0)  # see `table.count_refused`
        self._outbox = outbox
        self._connect = connect
        self._tried = threading.Event()  # set once the table exists, or the first connection has failed
        self._failure: Exception | None = None  # the latest one, until a pass succeeds

    async def run(
        self, is_ready: Callable[[], bool], *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Create the table, and relay whenever the worker `is_ready`. Raises TransactionError for a bad connection."""
        app = self._outbox.recipient.app
        start_poller = partial(_Poller, f"graft outbox {app}", partial(self._poll_until_stopped, is_ready))
        poller = start_poller()
        try:
            await trio.to_thread.run_sync(self._tried.wait, CONNECT_SECONDS, abandon_on_cancel=True)
            if isinstance(failure := self._failure, TransactionError):
                raise TransactionError(f"`outbox`: {failure.message}", hint=failure.hint)
            task_status.started()
            seconds = SILENT_SECONDS
            while True:
                await poller.wait_silent(seconds)
                logger.warning(SILENT, app, seconds)
                poller.stopping.set()
                # Each silent thread may stay for good, so they must not accumulate at a constant rate.
                seconds = SILENT_SECONDS if poller.passes else 2 * seconds
                poller = start_poller()
        finally:
            poller.stopping.set()
            with trio.move_on_after(STOP_SECONDS, shield=True):
                while poller.thread.is_alive():  # noqa: ASYNC110 - an exiting interpreter cannot start a joiner
                    await trio.sleep(0.01)

    def _poll_until_stopped(self, is_ready: Callable[[], bool], poller: _Poller) -> None:
        while not poller.stopping.is_set():
            try:
                self._poll(is_ready, poller)
            except Exception as error:
                if str(error) != str(self._failure) and not poller.stopping.is_set():
                    app = self._outbox.recipient.app
                    logger.warning(
                        "The outbox of the app %s cannot be relayed: %s: %s", app, type(error).__name__, error
                    )
                self._failure = error
            self._tried.set()
            poller.passes += 1
            poller.stopping.wait(RECONNECT_SECONDS)

    def _poll(self, is_ready: Callable[[], bool], poller: _Poller) -> None:
        """Relay on one connection. The commits are for one that arrives in a transaction, or is always in one."""
        driver = adapt(self._connect(), is_async=False, async_hint=_SYNC_HINT)
        try:
            table.create_table(driver)
            driver.connection.commit()
            self._tried.set()
            has_more = False
            counted_at = -math.inf
            while not poller.stopping.wait(0 if has_more else POLL_SECONDS):
                has_more = is_ready() and self._take_turn(driver)
                driver.connection.commit()
                if is_ready() and time.monotonic() - counted_at >= COUNT_SECONDS:
                    counted_at = time.monotonic()
                    with driver.atomic():
                        self.refused_rows = table.count_refused(driver, self._outbox.recipient)
                    driver.connection.commit()
                poller.passes += 1
                self._failure = None
        finally:
            with suppress(Exception):  # It may be broken.
                driver.connection.close()

    def _take_turn(self, driver: Driver) -> bool:
        """Relay a batch unless another relay is doing so, and return whether to continue at once."""
        with driver.atomic() if driver.is_postgresql else nullcontext():
            if driver.is_postgresql and not table.try_lock(driver, self._outbox.recipient):
                return False
            return self._outbox.relay_batch(driver, may_commit=True)[1]
