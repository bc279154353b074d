"""Requests and responses, independent of the client library."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from http.client import responses
from typing import Any, Final
from urllib.parse import parse_qsl, urlsplit

import msgspec
from attrs import field, frozen

from graft.sim.flow.task_faults import COMMIT, READ, Access

READS: Final = ("GET", "HEAD", "OPTIONS")
DEFAULT_PORTS: Final = {"http": 80, "https": 443}
FRAMING: Final = ("connection", "content-length", "transfer-encoding")


class Unanswered(Exception):
    """Raised if the simulation has no response to a request. The message continues "sends GET URL, but …"."""


def normalize_url(url: str) -> str:
    """Remove the credentials, default port and fragment, which clients treat differently."""
    parts = urlsplit(url)
    host = parts.netloc.rpartition("@")[2].lower().removesuffix(f":{DEFAULT_PORTS.get(parts.scheme)}")
    return parts._replace(netloc=host, path=parts.path or "/", fragment="").geturl()


def header_text(value: object) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


def _lowercase(headers: Mapping[Any, Any]) -> dict[str, str]:
    return {header_text(name).lower(): header_text(value) for name, value in headers.items()}


@frozen
class Request:
    method: str
    url: str = field(converter=normalize_url)
    headers: dict[str, str] = field(converter=_lowercase)
    body: bytes

    @property
    def location(self) -> str:
        """The URL without its query, which may hold credentials."""
        return self.url.partition("?")[0]

    @property
    def origin(self) -> str:
        return "/".join(self.location.split("/")[:3])

    @property
    def access(self) -> Access:
        return Access(self.origin, READ if self.method in READS else COMMIT, self.operation)

    @property
    def operation(self) -> str:
        return f"sends {self.method} {self.location}"

    @property
    def query(self) -> list[tuple[str, str]]:
        return sorted(parse_qsl(urlsplit(self.url).query, keep_blank_values=True))

    @property
    def idempotency_key(self) -> str:
        return self.headers.get("idempotency-key") or self.headers.get("x-idempotency-key", "")

    @property
    def data(self) -> Any:
        """The body as JSON, form fields or text. Without a body, the query."""
        if not self.body:
            return dict(self.query)
        text = self.body.decode(errors="backslashreplace")
        try:
            return msgspec.json.decode(text)
        except ValueError:
            is_form = "urlencoded" in self.headers.get("content-type", "") and "=" in text
            return dict(parse_qsl(text, keep_blank_values=True)) if is_form else text

    def is_equivalent(self, other: Request) -> bool:
        """Return whether both requests ask for the same operation, whatever their headers."""
        is_same_target = self.location == other.location and self.query == other.query
        return self.method == other.method and is_same_target and self.data == other.data


@frozen
class Response:
    status: int
    headers: Sequence[tuple[str, str]] = ()
    body: bytes = b""

    @classmethod
    def of_json(cls, status: int, value: Any) -> Response:
        return cls(status, [("content-type", "application/json")], msgspec.json.encode(value))

    def framed_headers(self) -> list[tuple[bytes, bytes]]:
        """Return the headers for sending the body in one piece, on a connection that is not reused."""
        headers = [(name, value) for name, value in self.headers if name.lower() not in FRAMING]
        headers += [("content-length", str(len(self.body))), ("connection", "close")]
        return [(name.encode(), value.encode("latin-1", "replace")) for name, value in headers]

    def encode(self) -> bytes:
        status = f"HTTP/1.1 {self.status} {responses.get(self.status, '')}".encode()
        return b"\r\n".join([status, *map(b": ".join, self.framed_headers()), b"", self.body])


Sender = Callable[[Request], Response]
