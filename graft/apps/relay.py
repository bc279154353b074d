"""The relay, which starts the runs in an app's outbox (`graft.sdk.outbox`) and then deletes their rows.

Every worker has one, in a thread that owns its connection. Tokens make it safe for several to relay the same row. On
PostgreSQL they take turns anyway, which saves the repeated work.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, nullcontext, suppress
from functools import cache
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from attrs import evolve

from graft.api.starts import Start, with_queueing
from graft.apps import logger
from graft.errors import GraftError, RunConflict, UnknownFlow
from graft.plan.queueing import Queueing
from graft.safe_text import plain_text
from graft.sdk.app_tests import active_tests
from graft.sdk.calls import session_at
from graft.sdk.database_drivers import Driver, TransactionError, adapt
from graft.sdk.loading import already_loaded, load_flow
from graft.sdk.outbox import table
from graft.sdk.outbox.payloads import decode_payload
from graft.sdk.waiters import BLOCKING, complete

if TYPE_CHECKING:
    from graft.programs.records import Program
    from graft.sdk.outbox.session import RelayedStart
    from graft.use_cases.location import Location
    from graft_dsl.python.steps import FlowFunction

POLL_SECONDS: Final = 0.2
RECONNECT_SECONDS: Final = 1.0
CONNECT_SECONDS: Final = 10.0  # for Graft to respond, and for the database when the app is entered
STOP_SECONDS: Final = 2.0  # after which a thread that is stuck in a call is left behind
RETRY_SECONDS: Final = (2, 5, 15, 30, 60)  # after each refusal of a row; the last one repeats

_SYNC_HINT: Final = "the relay runs in a thread, so give it a synchronous connection, even if callers use async ones"


class Outbox:
    """The rows of one app in one location."""

    def __init__(self, app: str, flows: Mapping[str, FlowFunction], location: Location) -> None:
        self.recipient = table.recipient_at(app, location)
        self._flows = flows
        self._location = evolve(location, connect_timeout_seconds=CONNECT_SECONDS) if location.is_remote else location

    def relay_all(self, connection: object) -> int:
        """Relay the due rows that a connection sees, and return how many Graft has accepted."""
        driver = adapt(connection, is_async=False, async_hint=_SYNC_HINT)
        total = 0
        while True:
            accepted, has_more = self.relay_batch(driver)
            total += accepted
            if not has_more:
                return total

    def relay_committed(self, connect: Callable[[], object]) -> None:
        """Relay the due rows through a new connection."""
        driver = adapt(connect(), is_async=False, async_hint=_SYNC_HINT)
        with closing(driver.connection):
            table.create_table(driver)
            self.relay_all(driver.connection)
            driver.connection.commit()

    def relay_batch(self, driver: Driver) -> tuple[int, bool]:
        """Relay one batch. Return how many rows Graft has accepted, and whether new ones may remain."""
        with driver.atomic():
            rows = table.due_rows(driver, self.recipient)
        if not rows:
            return 0, False
        # A transaction that spanned this call would lock callers out of a SQLite database.
        refusals = self._start(rows)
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
                batch.append(_start_of(row, program_of(row.flow)))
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


def _start_of(row: table.Row, program: Program) -> RelayedStart:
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
    )
    return with_queueing(start, Queueing(payload.priority, payload.tenant, due_wall=payload.due_wall)), payload.blobs


class Relay:
    """A worker's polling of an outbox, which survives outages of the database and of Graft."""

    def __init__(self, outbox: Outbox, connect: Callable[[], object]) -> None:
        self._outbox = outbox
        self._connect = connect
        self._tried = threading.Event()  # set once the table exists, or the first connection has failed
        self._stopping = threading.Event()
        self._failure: Exception | None = None  # the latest one, until a pass succeeds

    async def run(
        self, is_ready: Callable[[], bool], *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Create the table, and relay whenever the worker `is_ready`. Raises TransactionError for a bad connection."""
        name = f"graft outbox {self._outbox.recipient.app}"
        thread = threading.Thread(target=self._poll_until_stopped, args=(is_ready,), name=name, daemon=True)
        thread.start()
        try:
            await trio.to_thread.run_sync(self._tried.wait, CONNECT_SECONDS, abandon_on_cancel=True)
            if isinstance(failure := self._failure, TransactionError):
                raise TransactionError(f"`outbox`: {failure.message}", hint=failure.hint)
            task_status.started()
            await trio.sleep_forever()
        finally:
            self._stopping.set()
            with trio.move_on_after(STOP_SECONDS, shield=True):
                while thread.is_alive():  # noqa: ASYNC110 - an exiting interpreter cannot start a thread to join it
                    await trio.sleep(0.01)

    def _poll_until_stopped(self, is_ready: Callable[[], bool]) -> None:
        while not self._stopping.is_set():
            try:
                self._poll(is_ready)
            except Exception as error:
                if str(error) != str(self._failure) and not self._stopping.is_set():
                    app = self._outbox.recipient.app
                    logger.warning(
                        "The outbox of the app %s cannot be relayed: %s: %s", app, type(error).__name__, error
                    )
                self._failure = error
            self._tried.set()
            self._stopping.wait(RECONNECT_SECONDS)

    def _poll(self, is_ready: Callable[[], bool]) -> None:
        """Relay on one connection. The commits are for one that arrives in a transaction, or is always in one."""
        driver = adapt(self._connect(), is_async=False, async_hint=_SYNC_HINT)
        try:
            table.create_table(driver)
            driver.connection.commit()
            self._tried.set()
            has_more = False
            while not self._stopping.wait(0 if has_more else POLL_SECONDS):
                has_more = is_ready() and self._take_turn(driver)
                driver.connection.commit()
                self._failure = None
        finally:
            with suppress(Exception):  # It may be broken.
                driver.connection.close()

    def _take_turn(self, driver: Driver) -> bool:
        """Relay a batch unless another relay is doing so, and return whether to continue at once."""
        with driver.atomic() if driver.is_postgresql else nullcontext():
            if driver.is_postgresql and not table.try_lock(driver, self._outbox.recipient):
                return False
            return self._outbox.relay_batch(driver)[1]
