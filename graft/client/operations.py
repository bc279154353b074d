"""Safe retries for requests that are not idempotent.

A member rejects an operation that has already taken effect. After a lost response, the client therefore checks the
state before it resends the request or reports the rejection.
"""

from __future__ import annotations

import secrets
from typing import Any

import attrs
import msgspec

from graft.api.operations import Cancel, Operation, Pause, Redo, Resume, Retry, Unpause, Upgrade, operation_name
from graft.api.runs import RunSummary
from graft.api.wire import unpack
from graft.client.calls import ClientCalls
from graft.errors import Rejected, RunConflict, UnknownRun, Unreachable, UsageError
from graft.plan import encode
from graft.statuses import MANUAL
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.transport.rate_limits import RATE_LIMITED


def _encode(operation: Operation) -> pb.ActRequest:
    if isinstance(operation, Cancel | Retry | Upgrade) and operation.path == "":  # on the wire, that is the whole run
        raise UnknownRun(
            f"run {operation.run_id} has no step with an empty path", hint="omit it to select the whole run"
        )
    values = attrs.asdict(operation, recurse=False)
    if isinstance(operation, Upgrade):
        values |= {"plan": encode(operation.plan), "data": operation.data or None}
    if values.get("data") is not None:
        values["data"] = msgspec.json.encode(values["data"])
    if "id" in values:
        values["id"] = values["id"] or secrets.token_hex(8)
    return pb.ActRequest(act=operation_name(operation), **values)


def _has_taken_effect(operation: Operation, run: RunSummary, previous_generation: int) -> bool:
    match operation:
        case Cancel(path=None):
            return run.status in ("cancelled", "cancelling")
        case Pause():
            return run.paused == MANUAL
        case Unpause() | Resume():
            return not run.paused
        case Retry() | Redo() | Upgrade():
            return run.generation > previous_generation
        case _:  # either it has an idempotency key, or a rejection is accurate
            return False


async def submit(calls: ClientCalls, operation: Operation, environment: bytes | None = None) -> None:
    """Apply an operation at most once, failing over between members. `environment` replaces the client's."""
    request, run_request = _encode(operation), pb.GetRequest(run_id=operation.run_id)
    request.environment = calls.environment if environment is None else environment
    generation, was_sent = 0, False
    if isinstance(operation, Retry | Redo | Upgrade):
        generation = (await calls("Workflows", "Summary", run_request)).generation

    async def is_done(channel: Channel) -> bool:
        summary = await channel.call("Workflows", "Summary", run_request, timeout=calls.seconds)
        return _has_taken_effect(operation, unpack(RunSummary, summary), generation)

    async def attempt(channel: Channel, _: int) -> Any:
        nonlocal was_sent
        if was_sent and await is_done(channel):
            return None
        is_retry, was_sent = was_sent, True
        try:
            return await channel.call("Workflows", "Act", request, timeout=calls.seconds)
        except RunConflict as error:
            conflict = error
        except Unreachable as error:
            was_sent = is_retry or error.sent
            raise
        except Rejected as error:
            was_sent = is_retry or error.reason != RATE_LIMITED
            raise
        if not (is_retry and await is_done(channel)):
            raise conflict

    await calls.link.retry(attempt)


async def remove_member(calls: ClientCalls, member: str, seconds: float) -> Any:
    """Remove a member. One that removes itself may exit before it responds."""
    request, was_sent = pb.RemoveMemberRequest(member=member), False

    async def attempt(channel: Channel, _: int) -> Any:
        nonlocal was_sent
        try:
            return await channel.call("Cluster", "RemoveMember", request, timeout=seconds)
        except Unreachable as error:
            was_sent = was_sent or error.sent
            raise
        except UsageError as error:
            if not was_sent:
                raise
            rejection = error
        reply = await channel.call("Cluster", "Members", pb.MembersRequest(), timeout=calls.seconds)
        if any(view.id == member for view in reply.members):
            raise rejection
        return pb.ChangeResult()

    return await calls.link.retry(attempt, any_version=True)
