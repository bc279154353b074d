"""JSON, streaming and download responses."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any, Final
from urllib.parse import quote

import msgspec
import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from graft.web.routing import JSON

BINARY: Final = "application/octet-stream"


def json_response(record: Any, status: int = 200) -> Response:
    return Response(msgspec.json.encode(record), status, media_type=JSON)


class Stream(Response):
    """A streaming response that always closes its generator, and stops when the client disconnects.

    The headers are sent with the first chunk, so an error before it becomes a problem response. A later error aborts
    the response, so that the client cannot mistake it for a complete one.
    """

    def __init__(
        self, chunks: AsyncGenerator[bytes], media_type: str, headers: Mapping[str, str] | None = None
    ) -> None:
        self._chunks = chunks
        self.status_code, self.media_type = 200, media_type
        self.init_headers(headers)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def cancel_on_disconnect() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass
            nursery.cancel_scope.cancel()

        is_complete = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect)
            async with aclosing(self._chunks) as chunks:
                chunk = await anext(chunks, None)
                await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
                while chunk is not None and scope["method"] != "HEAD":
                    await send({"type": "http.response.body", "body": chunk, "more_body": True})
                    chunk = await anext(chunks, None)
            nursery.cancel_scope.cancel()
            is_complete = True
        if is_complete:
            await send({"type": "http.response.body"})


def download(chunks: AsyncGenerator[bytes], filename: str, size: int | None = None) -> Stream:
    """Return a response that a browser saves and never renders."""
    fallback = re.sub(r"[^A-Za-z0-9._-]", "_", filename)
    headers = {
        "Content-Disposition": f"attachment; filename=\"{fallback}\"; filename*=UTF-8''{quote(filename, safe='')}",
        "X-Content-Type-Options": "nosniff",
    }
    return Stream(chunks, BINARY, headers if size is None else headers | {"Content-Length": str(size)})
