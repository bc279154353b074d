"""Auditing of webhook deliveries. Their sender has no identity, and they are authenticated by their handlers."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable

from attrs import evolve

from graft.engine.driver.host import Host
from graft.engine.registries.triggers import STARTED
from graft.errors import Denied, GraftError
from graft.namespaces import namespace_of, unqualified
from graft.observability.audit import ANSWERED, CALLED, REQUESTED, TRIGGERED, Audit, AuditRecord
from graft.service.audit.context import START_RECORDER, StartRecord
from graft.service.audit.requests import error_type, outcome_of
from graft.service.audit.trail import AuditTrail, commit_record
from graft.service.triggers.firing import Firing


def webhook_record(reason: str, text: str, address: str, name: str) -> AuditRecord:
    """Return a record about the flow or run with the stored name `name`."""
    return AuditRecord(reason, text, address, method="webhook", namespace=namespace_of(name), target=unqualified(name))


async def audit_trigger(audit: Audit, address: str, flow: str, deliver: Callable[[], Awaitable[Firing]]) -> Firing:
    """Call `deliver`, and record a failure, or a start atomically with its run. The caller records a denial."""
    sink = audit

    def started(run_id: str) -> AuditRecord:
        return webhook_record(TRIGGERED, f"a webhook started {run_id}", address, run_id)

    def record_start(run_id: str, host: Host) -> StartRecord:
        nonlocal sink
        assert isinstance(audit, AuditTrail)
        sink = audit.local  # the command replicates the record
        return audit.prepare_start(started(run_id), host)

    token = START_RECORDER.set(record_start if isinstance(audit, AuditTrail) else None)
    try:
        firing = await deliver()
    except GraftError as error:
        if not isinstance(error, Denied):
            audit(_with_error(webhook_record(CALLED, "webhook delivery", address, flow), error))
        raise
    finally:
        START_RECORDER.reset(token)
    if firing.outcome == STARTED:
        sink(started(firing.run_id))
    return firing


async def audit_signal(audit: Audit, address: str, run_id: str, path: str, send: Callable[[], Awaitable[None]]) -> None:
    """Record a signal before calling `send`, and again with its outcome."""
    answered = webhook_record(ANSWERED, f"a webhook answered {run_id}/{path}", address, run_id)
    answered = evolve(answered, request=secrets.token_hex(8))
    requested = evolve(answered, reason=CALLED, text=f"webhook signal path={path}", outcome=REQUESTED)
    try:
        await commit_record(audit, requested)
        await send()
    except BaseException as error:
        audit(_with_error(requested, error))
        raise
    audit(answered)


def _with_error(record: AuditRecord, error: BaseException) -> AuditRecord:
    return evolve(record, text=f"{record.text} error={error_type(error)}", outcome=outcome_of(error))
