"""The handling that every request gets, whatever the application.

The body is read before the application starts. A slow upload therefore holds nothing but its connection, and an early
response, such as a 401, is not lost to the reset that closing a socket with unread data causes.
"""

from __future__ import annotations

import logging
from http import HTTPStatus

import trio
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from graft.observability.correlation import REQUEST_ID_HEADER, start_request
from graft.transport.http.limits import HttpLimits

log = logging.getLogger("graft.http")


def text_response(text: str, status: int = HTTPStatus.OK, *, allow: str = "") -> PlainTextResponse:
    """Return an uncacheable response. `allow` lists the methods for a 405."""
    return PlainTextResponse(text, status, {"Cache-Control": "no-store"} | ({"Allow": allow} if allow else {}))


async def handle_request(
    app: ASGIApp, limits: HttpLimits, connection: trio.CancelScope, scope: Scope, receive: Receive, send: Send
) -> None:
    """Call `app` with a buffered body, or cancel `connection` if the request or the response is incomplete."""
    buffered: list[Message] = []
    with trio.move_on_after(limits.timeout_seconds):
        buffered = await _read_body(receive, limits.body_bytes)
    if not buffered:
        connection.cancel()
        await trio.sleep_forever()

    async def replay() -> Message:
        return buffered.pop(0) if buffered else await receive()

    is_complete = False

    async def send_or_stop(message: Message) -> None:
        nonlocal is_complete
        is_complete = message["type"] == "http.response.body" and not message.get("more_body")
        try:
            await send(message)
        except OSError:  # the client has disconnected
            connection.cancel()
            await trio.sleep_forever()

    await _call(app, scope, replay, send_or_stop)
    if not is_complete:
        connection.cancel()  # Hypercorn would leave the client waiting for the rest.


async def _read_body(receive: Receive, max_bytes: int) -> list[Message]:
    """Return the messages to pass to the application, or none if the client disconnects.

    An oversized body is cut off past the limit and followed by a disconnect. The application can then reject it in its
    own format, but cannot mistake it for a complete body.
    """
    body = bytearray()
    while (message := await receive())["type"] == "http.request":
        body += message["body"][: max_bytes + 1 - len(body)]
        if not message["more_body"]:
            is_cut = len(body) > max_bytes
            request = {"type": "http.request", "body": bytes(body), "more_body": is_cut}
            return [request, {"type": "http.disconnect"}] if is_cut else [request]
    return []


async def _call(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    start_request(dict(scope["headers"]).get(REQUEST_ID_HEADER.encode(), b"").decode("latin-1"))
    has_responded = False

    async def respond(message: Message) -> None:
        nonlocal has_responded
        has_responded = True
        await send(message)

    try:
        await app(scope, receive, respond)
    except* Exception:
        log.exception("a %s request failed", scope["method"])  # without the path, which may contain a secret
        if not has_responded:
            failure = text_response("internal error; see the server's log\n", HTTPStatus.INTERNAL_SERVER_ERROR)
            await failure(scope, receive, send)
