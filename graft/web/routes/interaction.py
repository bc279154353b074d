"""Routes that read a run's published state, send it requests, and follow its stream."""

from __future__ import annotations

import re
import secrets
from collections.abc import AsyncGenerator
from typing import Annotated, Any, Final

import trio
from attrs import frozen
from msgspec import Meta
from starlette.responses import Response

from graft.api import operations
from graft.api.deployed_flows import submit_with_start
from graft.api.interaction import (
    MAX_WAIT_SECONDS,
    WAIT_SECONDS,
    PublishedView,
    ReplyView,
    StreamItem,
    check_after,
    wait_for_reply,
)
from graft.api.protocol import RunReader, Service, with_run_id
from graft.errors import GraftError, UsageError
from graft.plan.calls import MAX_REQUEST_ID
from graft.use_cases.operations.messages import refuse_misspelled_keys
from graft.web.live import END, EVENT_STREAM, KEEPALIVE, RETRY, Watchers, message
from graft.web.problems import HttpError, problem_response
from graft.web.records import CheckKeys, StartIfAbsent
from graft.web.responses import Stream, json_response
from graft.web.routing import Call, Route

REPLY_SECONDS: Final = 30.0

Version = Annotated[int, Meta(ge=0, description="The `version` that the caller already has.")]
Offset = Annotated[int, Meta(ge=0, description="The offset of the last item that the caller already has.")]
Last = Annotated[int, Meta(ge=0, description="If not 0, skip all but this many items of the backlog.")]
Wait = Annotated[float, Meta(ge=0, le=MAX_WAIT_SECONDS, description="How many seconds to wait.")]


@frozen
class RunRequest:
    """A request to an async flow. One with the `id` of an earlier one is not handled again, and gets the same reply."""

    name: Annotated[str, Meta(min_length=1)]
    data: Any = None
    id: Annotated[str, Meta(max_length=MAX_REQUEST_ID)] = ""
    wait: Wait = REPLY_SECONDS
    start: StartIfAbsent | None = None
    check_keys: CheckKeys = False


@frozen
class RunReply:
    """The reply of a flow, and the ids of its request and its run."""

    id: str
    value: Any
    run_id: str


async def get_state(reader: RunReader, run_id: str, after: Version = 0, wait: Wait = 0) -> PublishedView:
    """Return the state that a run has published. With `wait`, first wait for a version beyond `after`."""
    return await reader.published(run_id, after, wait)


async def send_request(service: Service, run_id: str, body: RunRequest, request_id: str) -> Response:
    """Send a request to an async flow, and return its reply. With `start`, start the run if it does not exist.

    With `start` and `@NAME`, a run with that alias is started unless an unfinished one has it.
    """
    id = body.id or request_id or secrets.token_hex(8)
    request = operations.Request(run_id, body.name, body.data, id)
    if body.check_keys:
        await refuse_misspelled_keys(service, request, body.start.flow if body.start else None)
    if body.start is None:
        request = await with_run_id(service, request)
        await service.submit(request)
        run_id = request.run_id
    else:
        run_id = await submit_with_start(
            service, request, body.start.flow, body.start.params, queueing=body.start.queueing
        )
    reply = await service.reply(run_id, id)
    with trio.move_on_after(body.wait if reply.status == "pending" else 0):
        reply = await wait_for_reply(service, run_id, id)
    if reply.status == "pending":
        hint = f"the request stands: repeat it with the id {id} to wait again"
        raise HttpError(504, "reply_pending", f"run {run_id} has not replied in {body.wait:g} s", hint=hint)
    try:
        return json_response(RunReply(id, reply.result(), run_id))
    except GraftError as error:
        return problem_response(error)  # raising it would free the idempotency key of a request that was handled


async def get_reply(
    reader: RunReader, run_id: str, id: Annotated[str, Meta(min_length=1, max_length=MAX_REQUEST_ID)]
) -> ReplyView:
    """Return the outcome of a request so far, without sending it again."""
    return await reader.reply(run_id, id)


async def stream_chunks(call: Call, run_id: str, after: Offset = 0, last: Last = 0) -> Response:
    """Stream what a run's steps emit, as `chunk` and `reset` events. `end` follows when the run has finished."""
    if last_id := call.request.headers.get("last-event-id"):
        if not re.fullmatch("[0-9]{1,18}", last_id):
            raise UsageError("the header Last-Event-ID must be an offset")
        after = int(last_id)
    after = check_after(after)
    if last:
        after = await _skip_backlog(call, run_id, after, last)
    return Stream(_messages(call, run_id, after), EVENT_STREAM, {"X-Accel-Buffering": "no"})


async def _skip_backlog(call: Call, run_id: str, after: int, last: int) -> int:
    """Return the offset after which at most `last` items remain, or 0 if the next of those has expired."""
    async with call.backend.reading(call.caller) as reader:
        start = await reader.stream_page(run_id)
    after = max(after, start.end - last)
    expired_to = start.items[0].offset if start.items and not start.items[0].step else 0
    return after if after >= expired_to else 0


async def _messages(call: Call, run_id: str, after: int) -> AsyncGenerator[bytes]:
    prefix, wait_seconds = RETRY, 0.0
    with call.shared(Watchers).admit():
        while True:
            async with call.backend.reading(call.caller) as reader:
                page = await reader.stream_page(run_id, after, wait_seconds)
            data = prefix + b"".join(message(item.kind, str(item.offset), item) for item in page.items)
            yield data + END if page.is_last else data or KEEPALIVE  # noqa: ASYNC119 - closed by its caller
            if page.is_last:
                return
            prefix, wait_seconds, after = b"", WAIT_SECONDS, page.next_after(after)


ROUTES = (
    Route("GET", "/runs/{run_id}/state", get_state, "Workflows/Published"),
    Route("POST", "/runs/{run_id}/request", send_request, "Workflows/Act", schema=RunReply, resolves_alias=True),
    Route("GET", "/runs/{run_id}/reply", get_reply, "Workflows/Reply", resolves_alias=True),
    Route(
        "GET",
        "/runs/{run_id}/chunks",
        stream_chunks,
        "Workflows/ReadStream",
        media_type=EVENT_STREAM,
        schema=StreamItem,
    ),
)
