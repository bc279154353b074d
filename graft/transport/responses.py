"""The errors that a client derives from the headers and the trailers of a response."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import unquote

from graft.errors import Denied, GraftError, Rejected, Unreachable
from graft.transport.compatibility import missing_method
from graft.transport.statuses import TRAILER, decode_error

STATUS_NAMES: Final = (
    *("ok", "cancelled", "unknown", "invalid argument", "deadline exceeded", "not found", "already exists"),
    *("permission denied", "resource exhausted", "failed precondition", "aborted", "out of range", "unimplemented"),
    *("internal", "unavailable", "data loss", "unauthenticated"),
)
"""The gRPC statuses, in the order of their codes."""
HTTP_STATUSES: Final = {
    "400": "internal",
    "401": "unauthenticated",
    "403": "permission denied",
    "404": "unimplemented",
    **dict.fromkeys(("429", "502", "503", "504"), "unavailable"),
}
"""gRPC's interpretation of HTTP errors, which come from proxies."""
PROXY_HINT: Final = (
    "a proxy in front of the member must not limit the size or duration of a request: pass TCP through, or set "
    "`client_max_body_size 0` in nginx and `readTimeout: 0` in Traefik"
)
SHUTTING_DOWN: Final = "the connection is being shut down"

_STATUSES: Final = {str(code): name for code, name in enumerate(STATUS_NAMES)}
_DENIED: Final = {"unauthenticated": "unauthenticated", "permission denied": "role"}  # the reason, by status


def headers_error(headers: Mapping[str, str], address: str) -> GraftError | None:
    """Return the error for the headers of a response that is not gRPC's."""
    status = headers.get(":status", "")
    content_type = headers.get("content-type")
    if status == "413":
        text = f"{address}: a proxy refused the request as too large (HTTP status 413)"
        return Rejected(text, reason="too_large", hint=PROXY_HINT)
    if status != "200":
        return _response_error(HTTP_STATUSES.get(status, "unknown"), f"HTTP status {status}", headers, address)
    if "grpc-status" not in headers and content_type not in ("application/grpc", "application/grpc+proto"):
        return status_to_error("unknown", f"the response has the content type {content_type}", headers, address)
    return None


def trailers_error(trailers: Mapping[str, str], address: str) -> GraftError | None:
    """Return the error with which a call has ended, or None if it has succeeded."""
    if "grpc-status" not in trailers:
        # HAProxy and Caddy end the streams of a lost member like this. As with a lost connection, it may have acted.
        return Unreachable(f"{address}: the response ended without a status", address=address)
    status = _STATUSES.get(trailers["grpc-status"])
    if status is None:
        return status_to_error("unknown", "the response has no valid grpc-status", trailers, address)
    if status == "ok":
        return None
    return _response_error(status, unquote(trailers.get("grpc-message", "")), trailers, address)


def _response_error(status: str, message: str, trailers: Mapping[str, str], address: str) -> GraftError:
    if status == "unimplemented":
        return missing_method(address)
    return status_to_error(status, message, trailers, address)


def status_to_error(status: str, message: str, trailers: Mapping[str, str], address: str) -> GraftError:
    """Convert a failed call's status, which is one of `STATUS_NAMES`, and its trailers to an exception."""
    if TRAILER in trailers:
        with suppress(ValueError):
            return decode_error(b64decode(trailers[TRAILER] + "=="))  # gRPC omits the padding.

    # Without our trailer, the status comes from grpclib, a proxy, or another kind of server.
    text = f"{address}: {message or status}"
    if status in _DENIED:
        return Denied(text, reason=_DENIED[status])
    if status in ("unavailable", "deadline exceeded", "cancelled"):
        return Unreachable(text, address=address)
    if status == "resource exhausted":  # This is gRPC's status for an oversized message, which no retry can fix.
        return Rejected(text, reason="too_large")
    return GraftError(text)
