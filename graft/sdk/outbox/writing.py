"""The caller's side of the outbox, which validates a start and inserts it without contacting Graft."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final, cast

from graft.api.starts import TOKEN_PREFIX
from graft.api.validation import validate_params
from graft.errors import UsageError
from graft.plan.queueing import Queueing
from graft.plan.spilled import is_spilled
from graft.sdk.app_tests import active_tests, recorder_at
from graft.sdk.arguments import RunName
from graft.sdk.database_drivers import Driver, adapt
from graft.sdk.handles import AsyncRun
from graft.sdk.outbox.payloads import Payload, encode_payload
from graft.sdk.outbox.table import Row, create_in_transaction, insert, recipient_at
from graft.sdk.outbox.tokens import new_token
from graft.sdk.params import check_no_secrets, prepare_params, prepare_plain_params
from graft.sdk.recorded_starts import PreparedStart
from graft.sdk.waiters import BLOCKING, Waiter
from graft.use_cases.connections.location import Location
from graft_dsl.python.steps import FlowFunction

_ASYNC_HINT: Final = "`aenqueue` takes an async connection or session, and `enqueue` takes the others"


async def write_start(
    connection: object,
    handle: AsyncRun,
    flow: FlowFunction,
    params: Mapping[str, Any],
    run_name: RunName,
    queueing: Queueing,
    context: dict[str, str],
) -> None:
    """Insert the start of a prepared handle in a connection's transaction. Raises UsageError or TransactionError."""
    app = flow.app
    driver = outbox_driver(flow, connection, handle._waiter)
    assert app is not None, "it has an outbox"
    assert handle._flow is not None, "a flow object is always compiled"
    program = handle._flow.program
    check_no_secrets(program, params)

    blobs: dict[str, bytes] = {}
    sent = prepare_plain_params(program, flow, params)
    if sent is None:
        sent = await handle._waiter.compute(lambda: prepare_params(program, flow, params, blobs))
    if sent.error is not None:
        raise sent.error
    values = {name: value for name, value in sent.params.items() if name in params}
    validate_params(program.plan, values)
    location = handle._location
    start = PreparedStart(flow, program, location.namespace, handle.id, run_name, queueing, params, values, blobs)
    row = build_row(start, location, context)
    if recorder_at(location) is not None:
        await create_in_transaction(driver)
    await insert(driver, recipient_at(app.name, location), row)
    follow_row(handle, start, row)


def build_row(start: PreparedStart, location: Location, context: dict[str, str]) -> Row:
    """Return the row for a valid start, which a recording test holds until it commits. Raises InvalidParams."""
    queueing = start.queueing
    now_ms = time.time_ns() // 1_000_000
    if (test := active_tests.get(location.data)) is not None:
        now_ms += test.skipped_ms
    payload = Payload(
        params={name: value for name, value in start.values.items() if not is_spilled(value)},
        references={name: bytes(value).decode() for name, value in start.values.items() if is_spilled(value)},
        blobs=cast("dict[str, bytes]", start.blobs),
        alias=start.name.alias or "",
        coalesce=start.name.coalesce or "",
        priority=queueing.priority,
        tenant=queueing.tenant,
        queue=queueing.queue,
        due_wall=now_ms + queueing.delay_ms if queueing.delay_ms else queueing.due_wall,
        context=context,
    )
    token = new_token(start.run_id, is_id_chosen=start.name.is_id_chosen)
    row = Row(token, start.program.plan.name, start.run_id, encode_payload(payload))
    if test is not None and test.recorder is not None:
        test.recorder.hold(token, start)
    return row


def follow_row(handle: AsyncRun, start: PreparedStart, row: Row) -> None:
    """Make a handle wait for the relay of its inserted row."""
    handle._outbox_token = row.token
    if start.name.alias or start.name.coalesce:  # Only the relay finds out whether the start joins another run.
        handle.id = TOKEN_PREFIX + row.token


def outbox_driver(flow: FlowFunction, connection: object, waiter: Waiter) -> Driver:
    """Return the driver for the `connection` of a start. Raises UsageError or TransactionError."""
    if getattr(flow.app, "outbox", None) is None:
        raise UsageError(
            "`connection` needs an outbox, and this app has none",
            hint="pass `App(outbox=connect)` a function that connects to the same database",
        )
    return adapt(connection, is_async=waiter is not BLOCKING, async_hint=_ASYNC_HINT)
