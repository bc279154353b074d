"""The read-only endpoints that a platform polls, such as `/livez` and `/readyz`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus

from attrs import frozen
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from graft.transport.http.requests import text_response


@frozen
class ReadOnlyEndpoints:
    """An ASGI application that answers GET and HEAD requests for fixed paths."""

    by_path: Mapping[str, Callable[[], Awaitable[Response]]]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._respond(scope["method"], scope["path"])
        await response(scope, receive, send)

    async def _respond(self, method: str, path: str) -> Response:
        if path not in self.by_path:
            return text_response(f"not found; available paths: {', '.join(self.by_path)}\n", HTTPStatus.NOT_FOUND)
        if method not in ("GET", "HEAD"):
            return text_response(
                "method not allowed; use GET or HEAD\n", HTTPStatus.METHOD_NOT_ALLOWED, allow="GET, HEAD"
            )
        return await self.by_path[path]()


def probe_response(problems: Sequence[str]) -> Response:
    """Return "ok", or the status 503 with a line for each problem."""
    if not problems:
        return text_response("ok\n")
    return text_response("".join(f"{problem}\n" for problem in problems), HTTPStatus.SERVICE_UNAVAILABLE)
