"""Recognition of the exceptions after which a request may have been processed.

Clients wrap their errors in several layers, and users wrap them again, so all of an exception's causes, contexts and
group members count. That includes contexts which `from None` hides. A third of lost responses have no built-in class
among those, hence the tables. They name classes by package, so that no library has to be imported.

A failure to connect is definite, although it is often caused by a timeout or a reset too. It therefore excuses the
exceptions below it, but only those that a networking library has caught. One that other code has caught belongs to an
earlier request, as when a task tries again in its `except` block. Nor is it definite after a redirect, since
the server may have processed the first request.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from traceback import walk_tb
from types import FrameType
from typing import Final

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
    "requests": ("ConnectTimeout",),
    "urllib3": ("ConnectTimeoutError",),
    **dict.fromkeys(_HTTPX, ("ConnectError", "ConnectTimeout", "PoolTimeout")),
}
"""By package, the classes that show a failure to connect. An exception's nearest base in either table decides."""

_CONNECTING: Final = frozenset({("socket", "create_connection"), ("http", "connect"), ("smtplib", "connect")})
"""The functions of the standard library that connect. It has no exception classes for their failures."""

_REDIRECTING: Final = frozenset({("requests", "resolve_redirects"), ("urllib", "http_error_302")})
"""The functions that send a request only to follow a redirect."""

_REDIRECT_LOOPS: Final = frozenset({("aiohttp", "_request"), *((name, "_send_handling_redirects") for name in _HTTPX)})
"""The functions that also send the first request, and collect the redirects in their variable `history`."""

_NETWORKING: Final = frozenset({*_LOST, "aiohappyeyeballs", "contextlib", "socket", "urllib"})

_GATEWAY_STATUSES: Final = (502, 504)
_STATUS_ATTRIBUTES: Final = ("status_code", "status", "http_status")


def leaves_in_doubt(node: Node, error: BaseException) -> bool:
    """Return whether a task has lost a response, if its effect matters."""
    return (node.effect == "once" or node.undo is not None) and shows_lost_response(error)


def shows_lost_response(error: BaseException) -> bool:
    """Return whether an exception leaves it unknown if a request has had its effect."""
    pending = [(error, False, False)]
    seen: set[tuple[int, bool, bool]] = set()
    while pending:
        error, is_excused, is_redirected = pending.pop()
        if (id(error), is_excused, is_redirected) in seen or isinstance(error, NoEffect):
            continue
        seen.add((id(error), is_excused, is_redirected))
        if isinstance(error, OutcomeUnknown) or _has_gateway_status(error):
            return True
        frames = [frame for frame, _ in walk_tb(error.__traceback__)]
        is_excused = is_excused and (not frames or _package_of(frames[0]) in _NETWORKING)
        is_connecting = any((_package_of(frame), frame.f_code.co_name) in _CONNECTING for frame in frames)
        table = _table_of(error)
        is_unsent = is_excused or is_connecting or table is _UNSENT
        is_redirected = is_redirected or any(map(_follows_redirect, frames))
        if (table is _LOST and not is_unsent) or (is_unsent and is_redirected):
            return True
        pending.extend((inner, is_unsent, is_redirected) for inner in _inner_exceptions(error))
    return False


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
    return None


def _has_gateway_status(error: BaseException) -> bool:
    """Return whether an exception, or its `response`, has the status of a gateway that got no valid response."""
    response = _attribute(error, "response")
    statuses = [_attribute(source, name) for source in (error, response) for name in _STATUS_ATTRIBUTES]
    # In botocore, the response is a dict.
    if isinstance(response, dict) and isinstance(metadata := response.get("ResponseMetadata"), dict):
        statuses.append(metadata.get("HTTPStatusCode"))
    return any(isinstance(status, int) and status in _GATEWAY_STATUSES for status in statuses)


def _attribute(source: object, name: str) -> object:
    """Return an attribute, or None. A property may raise anything."""
    with suppress(Exception):
        return getattr(source, name)
    return None
