"""Recognition of the exceptions after which a request may have been processed.

Clients wrap their errors in several layers, and users wrap them again, so all of an exception's causes, contexts and
group members count. That includes contexts which `from None` hides. A third of lost responses have no built-in class
among those, hence the tables. They name classes by package, so that no library has to be imported.

A failure to connect is definite, although it is often caused by a timeout or a reset too. It therefore excuses the
exceptions below it, but only those that a networking library has caught. One that other code has caught belongs to an
earlier request, as when a task tries again in its `except` block. Nor is it definite after a redirect, since
the server may have processed the first request.

A client that retries by itself reports only its last error. So a sign of an earlier try leaves the request in doubt,
whatever that error is. The tables cannot be complete, which is why only `rules_out_effect` spares a step its check.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import reduce
from traceback import walk_tb
from types import FrameType
from typing import Any, Final

from graft.plan import Node
from graft.usercode.outcomes import NoEffect, OutcomeUnknown

_HTTPX: Final = ("httpx", "httpx2", "httpcore", "httpcore2")

_LOST: Final[dict[str, tuple[str, ...]]] = {
    "builtins": ("TimeoutError", "ConnectionError"),
    "asyncio": ("IncompleteReadError",),
    "http": ("IncompleteRead", "BadStatusLine"),
    "smtplib": ("SMTPServerDisconnected",),
    "ssl": ("SSLEOFError", "SSLZeroReturnError"),
    "subprocess": ("TimeoutExpired",),
    "aiohttp": ("ClientConnectionError", "ClientPayloadError"),
    "anyio": ("BrokenResourceError", "EndOfStream", "IncompleteRead"),
    "asyncpg": ("ConnectionDoesNotExistError", "ConnectionFailureError", "AdminShutdownError", "CrashShutdownError"),
    "google": ("DeadlineExceeded", "RetryError"),
    "grpclib": ("StreamTerminatedError",),
    "pymongo": ("AutoReconnect",),
    "redis": ("ConnectionError", "TimeoutError"),
    "requests": ("Timeout", "ChunkedEncodingError"),
    "trio": ("TooSlowError", "BrokenResourceError"),
    # `ResponseError` ends a series of retries, and does not record their statuses.
    "urllib3": ("TimeoutError", "ProtocolError", "ResponseError"),
    **dict.fromkeys(_HTTPX, ("TimeoutException", "NetworkError", "RemoteProtocolError")),
    # These SDKs retry, and report only the last error. An earlier try may have arrived, even if that could not connect.
    "botocore": ("ConnectionError", "HTTPClientError", "IncompleteReadError"),
    **dict.fromkeys(("stripe", "openai", "anthropic"), ("APIConnectionError",)),
}
"""By package, the classes that show a timeout or a broken connection."""

_UNSENT: Final[dict[str, tuple[str, ...]]] = {
    "builtins": ("ConnectionRefusedError",),
    "aiohttp": ("ClientConnectorError", "ConnectionTimeoutError"),
    "psycopg_pool": ("PoolTimeout", "PoolClosed", "TooManyRequests"),
    "pymongo": ("ServerSelectionTimeoutError",),
    "requests": ("ConnectTimeout",),
    "urllib3": ("ConnectTimeoutError",),
    **dict.fromkeys(_HTTPX, ("ConnectError", "ConnectTimeout", "PoolTimeout")),
}
"""By package, the classes that show a failure to connect. An exception's nearest base in either table decides."""

_CONNECTING: Final = frozenset(
    {
        ("socket", "create_connection"),
        # The pool connects before the first try of a command. A later try reconnects without it.
        ("redis", "get_connection"),
        *((package, "connect") for package in ("http", "smtplib", "asyncpg", "psycopg", "psycopg2")),
    }
)
"""The functions that connect, in packages that have no exception classes for their failures."""

_PSYCOPG: Final = ("psycopg", "psycopg2")
_DISCONNECTED_SQLSTATES: Final = (None, "08000", "08003", "08006", "08007", "57P01", "57P02")
"""The codes of an `OperationalError` that ends a connection. It has none if the server did not send it."""

_LOST_GRPC_CODES: Final = ("CANCELLED", "DEADLINE_EXCEEDED", "UNAVAILABLE")
_UNSENT_GRPC_DETAILS: Final = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")
"""How grpcio describes a failure to connect, whose code is that of a broken connection."""

_REDIRECTING: Final = frozenset({("requests", "resolve_redirects"), ("urllib", "http_error_302")})
"""The functions that send a request only to follow a redirect."""

_REDIRECT_LOOPS: Final = frozenset({("aiohttp", "_request"), *((name, "_send_handling_redirects") for name in _HTTPX)})
"""The functions that also send the first request, and collect the redirects in their variable `history`."""

_NETWORKING: Final = frozenset({*_LOST, "aiohappyeyeballs", "contextlib", "socket", "urllib", "grpc", *_PSYCOPG})

CLOUDFLARE_ERRORS: Final = ("http.520", "http.524")
"""The errors of an `http` step that are Cloudflare's 502 and 504. The engine itself recognizes only those two."""

_GATEWAY_STATUSES: Final = (502, 504, 520, 524)
_STATUS_ATTRIBUTES: Final = ("status_code", "status", "http_status")


def leaves_in_doubt(node: Node, error: BaseException) -> bool:
    """Return whether a task has lost a response, if its effect matters."""
    return has_tracked_effect(node) and shows_lost_response(error)


def has_tracked_effect(node: Node) -> bool:
    return node.effect == "once" or node.undo is not None


def rules_out_effect(error: BaseException) -> bool:
    """Return whether an exception is `NoEffect` or a failure to connect, or only wraps such exceptions."""
    return _is_harmless(error, ()) and not shows_lost_response(error)


def _is_harmless(error: BaseException, wrappers: tuple[int, ...]) -> bool:
    if id(error) in wrappers:
        return False
    frames = _frames_of(error)
    if isinstance(error, NoEffect) or _failed_to_connect(error, frames):
        return True
    wrappers = (*wrappers, id(error))
    if isinstance(error, BaseExceptionGroup):
        return all(_is_harmless(member, wrappers) for member in error.exceptions)
    if error.__cause__ is not None:
        return _is_harmless(error.__cause__, wrappers)
    # A context that other code has caught may belong to an earlier request, after which a fallback has failed.
    context = error.__context__
    return context is not None and _is_caught_by_library(_frames_of(context)) and _is_harmless(context, wrappers)


def shows_lost_response(error: BaseException) -> bool:
    """Return whether an exception leaves it unknown if a request has had its effect."""
    pending = [(error, False, False)]
    seen: set[tuple[int, bool, bool]] = set()
    while pending:
        error, is_excused, is_redirected = pending.pop()
        if (id(error), is_excused, is_redirected) in seen or isinstance(error, NoEffect):
            continue
        seen.add((id(error), is_excused, is_redirected))
        if isinstance(error, OutcomeUnknown) or _has_gateway_status(error) or _shows_earlier_try(error):
            return True
        frames = _frames_of(error)
        is_unsent = (is_excused and _is_caught_by_library(frames)) or _failed_to_connect(error, frames)
        is_redirected = is_redirected or any(map(_follows_redirect, frames))
        if (_table_of(error) is _LOST and not is_unsent) or (is_unsent and is_redirected):
            return True
        pending.extend((inner, is_unsent, is_redirected) for inner in _inner_exceptions(error))
    return False


def _frames_of(error: BaseException) -> list[FrameType]:
    """Return the frames from the one that has caught an exception to the one that has raised it."""
    return [frame for frame, _ in walk_tb(error.__traceback__)]


def _is_caught_by_library(frames: list[FrameType]) -> bool:
    return not frames or _package_of(frames[0]) in _NETWORKING


def _failed_to_connect(error: BaseException, frames: list[FrameType]) -> bool:
    is_connecting = any((_package_of(frame), frame.f_code.co_name) in _CONNECTING for frame in frames)
    return is_connecting or _table_of(error) is _UNSENT


def _shows_earlier_try(error: BaseException) -> bool:
    """Return whether a client has sent the request before the try that has failed."""
    # Stripe's exceptions have the body's `error` object.
    if isinstance(code := _attribute(error, "error", "code"), str) and code == "idempotency_key_in_use":
        return True
    if _botocore_metadata(error).get("RetryAttempts"):
        return True
    # The SDKs of OpenAI and Anthropic, like all that Stainless generates, count their tries in a header.
    with suppress(Exception):
        if int(_attribute(error, "request", "headers")["x-stainless-retry-count"]):
            return True
    return any(map(_is_lost_urllib3_try, _urllib3_tries(error)))


def _urllib3_tries(error: BaseException) -> Iterator[object]:
    """Yield the earlier tries that urllib3's `Retry` has recorded. Without a response, only its frame has them."""
    policies = [_attribute(error, "response", "raw", "retries")]
    for frame in _frames_of(error):
        if (_package_of(frame), frame.f_code.co_name) == ("urllib3", "urlopen"):
            policies.append(frame.f_locals.get("retries"))
    for policy in policies:
        if isinstance(history := _attribute(policy, "history"), tuple):
            yield from history


def _is_lost_urllib3_try(record: object) -> bool:
    error = _attribute(record, "error")
    if isinstance(error, BaseException):
        return _table_of(error) is _LOST
    return _attribute(record, "status") in _GATEWAY_STATUSES


def _follows_redirect(frame: FrameType) -> bool:
    function = (_package_of(frame), frame.f_code.co_name)
    return function in _REDIRECTING or (function in _REDIRECT_LOOPS and bool(frame.f_locals.get("history")))


def _inner_exceptions(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        yield from error.exceptions
    for inner in (error.__cause__, error.__context__):
        if inner is not None:
            yield inner


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _table_of(error: BaseException) -> dict[str, tuple[str, ...]] | None:
    for cls in type(error).__mro__:
        package = str(cls.__module__).partition(".")[0]
        for table in (_UNSENT, _LOST):
            if cls.__name__ in table.get(package, ()):
                return table
        if (package, cls.__name__) == ("grpc", "RpcError"):
            return _table_of_grpc(error)
        if package in _PSYCOPG and cls.__name__ == "OperationalError":
            sqlstate = _attribute(error, "sqlstate") or _attribute(error, "pgcode")
            return _LOST if sqlstate in _DISCONNECTED_SQLSTATES else None
    return None


def _table_of_grpc(error: Any) -> dict[str, tuple[str, ...]] | None:
    """Classify an error of grpcio, which has one class for all statuses."""
    with suppress(Exception):
        code = error.code().name
        details = error.details() or ""
        if code == "UNAVAILABLE" and details.startswith(_UNSENT_GRPC_DETAILS):
            return _UNSENT
        if code in _LOST_GRPC_CODES or (code == "INTERNAL" and "RST_STREAM" in details):
            return _LOST
    return None


def _has_gateway_status(error: BaseException) -> bool:
    """Return whether an exception, or its `response`, has the status of a gateway that got no valid response."""
    response = _attribute(error, "response")
    statuses = [_attribute(source, name) for source in (error, response) for name in _STATUS_ATTRIBUTES]
    statuses.append(_botocore_metadata(error).get("HTTPStatusCode"))
    return any(isinstance(status, int) and status in _GATEWAY_STATUSES for status in statuses)


def _botocore_metadata(error: BaseException) -> dict[str, object]:
    response = _attribute(error, "response")
    if isinstance(response, dict) and isinstance(metadata := response.get("ResponseMetadata"), dict):
        return metadata
    return {}


def _attribute(source: object, *path: str) -> Any:
    """Return a nested attribute, or None. A property may raise anything."""
    with suppress(Exception):
        return reduce(getattr, path, source)
    return None
