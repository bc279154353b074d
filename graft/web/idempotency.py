"""The `Idempotency-Key` header, which makes it safe to repeat a request on any member.

A request claims its key in the replicated state, runs, and stores its response there. A repeat receives that response.
A rejected request (4xx) releases the key.

A claim without a response means that the request is in progress, or that its member failed. A handler that declares
`request_id` then runs again with the claim's id, which the engine deduplicates. For any other handler, a second run
could take effect twice, so the repeat is rejected. The same holds if an alias may name another run by now.
"""

from __future__ import annotations

import hmac
import re
import secrets
import zlib
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import msgspec
from attrs import evolve
from starlette.responses import Response

from graft.api.access import MAX_RESPONSE_BYTES, Receipt
from graft.api.protocol import Service
from graft.api.starts import new_run_id
from graft.errors import GraftError, UsageError
from graft.platform.wall_clock import now_ms
from graft.web.problems import HttpError, problem_response, to_problem
from graft.web.routing import Call, Route

HEADER: Final = "Idempotency-Key"
KEY_PATTERN: Final = "^[!-~]{1,255}$"


async def respond_once(
    route: Route, call: Call, service: Service, body: bytes, respond: Callable[[str], Awaitable[Response]]
) -> Response:
    """Return the response that is stored for the request's key, or else that of `respond(request_id)`."""
    key = call.request.headers[HEADER]
    if not re.fullmatch(KEY_PATTERN, key):
        raise UsageError(f"an {HEADER} must have 1 to 255 printable ASCII characters, without spaces")
    key = f"{key} {call.caller.user}"  # the callers of `graft ui` share one identity at the service
    claim = Receipt(_fingerprint(key, route, call, body), _new_request_id())
    receipt = await service.save_receipt(key, claim)
    if receipt.fingerprint != claim.fingerprint:
        message = f"this {HEADER} was used for a different request"
        raise HttpError(409, "idempotency_key_reused", message, hint="use a new key for each request")
    if receipt.response:
        return _decode(receipt.response)
    may_repeat = "request_id" in route.hints and not route.needs_alias_resolved(call.request.path_params)
    if receipt != claim and not may_repeat:
        message = f"the first request with this {HEADER} is in progress or was interrupted"
        hint = "try again; if this persists, check whether it took effect before you use a new key"
        raise HttpError(409, "outcome_unknown", message, hint=hint)
    try:
        response = await respond(receipt.request_id)
    except GraftError as error:
        failure = error
    else:
        with suppress(GraftError):  # the operation has succeeded, and the claim still prevents a second one
            await service.save_receipt(key, evolve(receipt, response=_encode(response)))
        return response
    if receipt == claim and to_problem(failure).status < 500:
        await service.save_receipt(key, claim, release=True)
    raise failure


def _fingerprint(key: str, route: Route, call: Call, body: bytes) -> str:
    """Hash the request with the key, which is not stored, because the body may contain secret params."""
    parts = (route.method, route.path, call.request.path_params, sorted(call.request.query_params.multi_items()), body)
    return hmac.digest(key.encode(), msgspec.msgpack.encode(parts), "sha256")[:16].hex()


def _new_request_id() -> str:
    """Return the suffix of a run id, with enough extra random bits to be unique across members."""
    return new_run_id("", now_ms(), secrets.randbits(20)).removeprefix("-") + secrets.token_hex(4)


def _encode(response: Response) -> bytes:
    data = zlib.compress(msgspec.msgpack.encode((response.status_code, response.media_type, response.body)))
    if len(data) <= MAX_RESPONSE_BYTES:
        return data
    message = "this request was already processed, but its response was too large to store"
    return _encode(problem_response(HttpError(409, "response_not_stored", message)))


def _decode(data: bytes) -> Response:
    status, media_type, body = msgspec.msgpack.decode(zlib.decompress(data))
    return Response(body, status, {"Idempotency-Replayed": "true"}, media_type)
