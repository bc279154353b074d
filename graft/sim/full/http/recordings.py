"""Responses from an HTTP Archive (HAR) file."""

from __future__ import annotations

from base64 import b64decode
from collections import Counter
from pathlib import Path

import msgspec

from graft.errors import UsageError
from graft.sim.full.http.messages import Request, Response, Unanswered


class _Content(msgspec.Struct, frozen=True, rename="camel"):
    text: str = ""
    mime_type: str = ""
    encoding: str = ""

    def decode(self) -> bytes:
        return b64decode(self.text) if self.encoding == "base64" else self.text.encode()


class _Header(msgspec.Struct):
    name: str
    value: str


class _Request(msgspec.Struct, rename="camel"):
    method: str
    url: str
    post_data: _Content = _Content()

    def decode(self) -> Request:
        return Request(self.method, self.url, {"content-type": self.post_data.mime_type}, self.post_data.decode())


class _Response(msgspec.Struct):
    status: int
    headers: tuple[_Header, ...] = ()
    content: _Content = _Content()

    def decode(self) -> Response:
        headers = [(header.name.lower(), header.value) for header in self.headers]
        if self.content.mime_type and "content-type" not in dict(headers):
            headers.append(("content-type", self.content.mime_type))
        # An archive holds decompressed bodies, and may list HTTP/2 pseudo-headers.
        headers = [(name, value) for name, value in headers if not name.startswith((":", "content-encoding"))]
        return Response(self.status, headers, self.content.decode())


class _Entry(msgspec.Struct):
    request: _Request
    response: _Response


class _Log(msgspec.Struct):
    entries: list[_Entry]


class _Archive(msgspec.Struct):
    log: _Log


class Recording:
    """The exchanges in a HAR file. Raises `UsageError` if it cannot be read."""

    def __init__(self, file: Path) -> None:
        self._name = file.name
        try:
            entries = msgspec.json.decode(file.read_text("utf-8-sig"), type=_Archive).log.entries
            self._exchanges = [(entry.request.decode(), entry.response.decode()) for entry in entries]
        except (OSError, ValueError) as error:
            hint = "`recording` names a HAR file, relative to the flow"
            raise UsageError(f"the recording {file} cannot be read: {error}", hint=hint) from None

    def respond(self, request: Request, served: Counter[str]) -> Response:
        """Return the next matching response, or the last one again. `served` counts the earlier requests."""
        matches = [
            response
            for recorded, response in self._exchanges
            if (recorded.method, recorded.location, recorded.query) == (request.method, request.location, request.query)
            and (not recorded.body or recorded.data == request.data)
            and response.status > 0  # otherwise the request was aborted
        ]
        if not matches:
            raise Unanswered(f"{self._name} has no request with this method, URL, query and body")
        key = f"{request.method} {request.url} {request.data}"
        served[key] += 1
        return matches[min(served[key], len(matches)) - 1]
