"""The caller's side of the outbox, which validates a start and inserts it without contacting Graft."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from graft.api.starts import TOKEN_PREFIX
from graft.api.validation import validate_params
from graft.errors import InvalidParams, UsageError
from graft.plan.queueing import Queueing
from graft.plan.spilled import is_spilled
from graft.sdk.app_tests import active_tests
from graft.sdk.database_drivers import Driver, adapt
from graft.sdk.outbox.payloads import Payload, encode_payload
from graft.sdk.outbox.table import Row, create_in_transaction, insert, recipient_at
from graft.sdk.outbox.tokens import new_token
from graft.sdk.params import prepare_params, prepare_plain_params
from graft.sdk.recorded_starts import PreparedStart
from graft.sdk.waiters import BLOCKING, Waiter

if TYPE_CHECKING:
    from graft.programs.records import Program
    from graft.sdk.arguments import RunName
    from graft.sdk.handles import AsyncRun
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
    _check_no_secrets(program, params)

    blobs: dict[str, bytes] = {}
    sent = prepare_plain_params(program, flow, params)
    if sent is None:
        sent = await handle._waiter.compute(lambda: prepare_params(program, flow, params, blobs))
    if sent.error is not None:
        raise sent.error
    values = {name: value for name, value in sent.params.items() if name in params}
    validate_params(program.plan, values)
    now_ms = time.time_ns() // 1_000_000
    if (test := active_tests.get(handle._location.data)) is not None:
        now_ms += test.skipped_ms
    payload = Payload(
        params={name: value for name, value in values.items() if not is_spilled(value)},
        references={name: bytes(value).decode() for name, value in values.items() if is_spilled(value)},
        blobs=blobs,
        alias=run_name.alias or "",
        coalesce=run_name.coalesce or "",
        priority=queueing.priority,
        tenant=queueing.tenant,
        queue=queueing.queue,
        due_wall=now_ms + queueing.delay_ms if queueing.delay_ms else queueing.due_wall,
        context=context,
    )

    token = new_token(handle.id, is_id_chosen=run_name.is_id_chosen)
    row = Row(token, program.plan.name, handle.id, encode_payload(payload))
    if test is not None and test.recorder is not None:
        namespace = handle._location.namespace
        start = PreparedStart(flow, program, namespace, handle.id, run_name, queueing, params, values, blobs)
        test.recorder.hold(token, start)
        await create_in_transaction(driver)
    await insert(driver, recipient_at(app.name, handle._location), row)
    handle._outbox_token = row.token
    if run_name.alias or run_name.coalesce:  # Only the relay finds out whether the start joins another run.
        handle.id = TOKEN_PREFIX + row.token


def outbox_driver(flow: FlowFunction, connection: object, waiter: Waiter) -> Driver:
    """Return the driver for the `connection` of a start. Raises UsageError or TransactionError."""
    if getattr(flow.app, "outbox", None) is None:
        raise UsageError(
            "`connection` needs an outbox, and this app has none",
            hint="pass `App(outbox=connect)` a function that connects to the same database",
        )
    return adapt(connection, is_async=waiter is not BLOCKING, async_hint=_ASYNC_HINT)


def _check_no_secrets(program: Program, params: Mapping[str, Any]) -> None:
    for param in program.plan.root.params:
        if param.secret and param.name in params:
            raise InvalidParams(
                f"the param `{param.name}` is secret, and the outbox would store it unencrypted",
                hint="let the task look the secret up, or start the run without `connection`",
            )
