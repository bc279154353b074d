"""The handler for `http` nodes.

Redirects never send secret headers or requests with side effects to another origin. Cookies are ignored, so that steps
cannot affect each other. Apart from a connect timeout, only the step's timeout applies.
"""

from __future__ import annotations

import errno
import math
import random
import socket
import time
import zlib
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC
from email.utils import parsedate_to_datetime
from functools import partial
from typing import Any

import httpx2
import trio

from graft.expressions import free_vars
from graft.ids import KEYED_METHODS, header_key
from graft.plan.actions import HttpAction
from graft.plan.records import SECRET_NAME_PREFIX
from graft.platform.files import SHORTAGE_ERRNOS
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure
from graft.worker.files.access import MAX_DOWNLOAD_BYTES, Download, evaluate_path, too_large
from graft.worker.kinds.commands import as_json, as_text
from graft.worker.kinds.decompression import Decoder, UnknownEncoding, should_decode_download
from graft.worker.kinds.http_client import LOCATION, HttpClient
from graft.worker.kinds.urls import Url, confidential_parts, escape_values, parse_url
from graft.worker.processes.shortage import Shortage, retry_shortage
from graft.worker.results import check_size, decode_json, split_lines

MAX_REDIRECTS = 10
EXCERPT_BYTES = 2048  # quoted from an error response
CONNECT_SHORTAGE_ERRNOS = SHORTAGE_ERRNOS | {errno.EADDRNOTAVAIL}  # also port exhaustion
SAFE_METHODS = ("GET", "HEAD")
REDIRECTS = (301, 302, 303, 307, 308)
SEE_OTHER, NOT_MODIFIED = 303, 304


Sink = Callable[[bytes], Awaitable[None]]


async def run_http(attempt: RunningAttempt, action: HttpAction) -> Any:
    """Send the request and return the value of the response. Raises StepFailure."""
    client = attempt.resources.http_client
    assert client is not None, "the worker creates the client before the first request"
    if secrets := _url_secrets(action):
        attempt.hide({part for name in secrets for part in confidential_parts(attempt.evaluate(("var", name)))})
    request, url = build_request(attempt, action, client.http)
    output_path = evaluate_path(attempt, action.output_path, "output_path")
    label = attempt.redact(f"{request.method} {_display_url(action, request.url)}")
    exchange = _Exchange(attempt, action, client)
    retry, fetches = attempt.assignment.node.retry, 0
    while True:
        try:
            with _reporting_failures(label):
                response = await exchange.send(*exchange.result_request or (request, url))
                try:
                    attempt.log.note(f"{label} returned {_status(attempt, response)}")
                    return await _receive(attempt, action, output_path, response, label)
                finally:
                    with trio.move_on_after(1, shield=True):
                        await response.aclose()
        except StepFailure as failure:
            if secrets:  # TLS and proxy errors name the host
                failure.title = failure.title.replace(request.url.host, "***")
            # After a 303, `retry` applies to the GET alone: a new attempt would repeat the side effect.
            fetches += 1
            if retry is None or exchange.result_request is None or not failure.type.startswith("http."):
                raise
            from graft.engine.retries import delay_ms, is_retryable  # worker hosts start faster without the engine

            if fetches >= retry.attempts or not is_retryable(retry, attempt.record(failure)):
                raise
            delay = delay_ms(retry, fetches, random.getrandbits(32), failure.retry_after_ms)
        await trio.sleep(delay / 1000)


@contextmanager
def _reporting_failures(label: str) -> Iterator[None]:
    """Translate HTTP client errors into StepFailure. `label` describes the request."""
    try:
        yield
    except RedirectError as error:
        raise StepFailure(f"http.{error.status}", f"{label} {error}") from None
    except (httpx2.LocalProtocolError, httpx2.UnsupportedProtocol) as error:
        raise _invalid_request(error) from None
    except (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.ProxyError) as error:
        raise StepFailure("http.connect", f"{label}: cannot connect: {_connect_reason(error)}") from None
    except httpx2.TransportError as error:
        detail = "the request may have reached the server"
        raise StepFailure("http.connect.lost", f"{label}: the connection was lost: {_reason(error)}", detail) from None


# Requests


def build_request(
    attempt: RunningAttempt, action: HttpAction, client: httpx2.AsyncClient
) -> tuple[httpx2.Request, Url]:
    """Evaluate the inputs, and return the request and its URL. Raises StepFailure of type `expression`."""
    headers = [(name, as_text(value)) for name, value in _table(attempt.evaluate(action.headers), "headers").items()]
    names = {name.lower() for name, _ in headers}
    if action.bearer is not None:
        headers.append(("Authorization", f"Bearer {as_text(attempt.evaluate(action.bearer))}"))
    if invalid := [name for name, value in headers if not f"{name}{value}".isascii()]:
        raise _invalid_request(ValueError(f"the header {invalid[0]!r} contains non-ASCII characters"))
    content: bytes | None = None
    if action.json is not None:
        content = as_json(attempt.evaluate(action.json))
        if "content-type" not in names:
            headers.append(("Content-Type", "application/json"))
    elif action.body is not None:
        content = as_text(attempt.evaluate(action.body)).encode("utf-8", "surrogatepass")
    if action.method in KEYED_METHODS and "idempotency-key" not in names:
        headers.append(("Idempotency-Key", header_key(attempt.assignment.idempotency_key)))
    if attempt.assignment.traceparent and "traceparent" not in names:
        headers.append(("traceparent", attempt.assignment.traceparent))
    if action.output == "file" and "accept-encoding" not in names:
        headers.append(("Accept-Encoding", "identity"))
    try:
        url = parse_url(escape_values(action.url, as_text(attempt.evaluate(action.url)), attempt.evaluate))
        url = url.with_query(_pairs(_table(attempt.evaluate(action.query), "query")))
        return _request(client, action.method, url, headers, content), url
    except (ValueError, TypeError, httpx2.InvalidURL) as error:
        if secrets := _url_secrets(action):  # the error may quote any part of the URL
            raise _invalid_request(
                ValueError(f"{', '.join(secrets)} does not give a valid http or https URL")
            ) from None
        raise _invalid_request(error) from None


def _request(client: httpx2.AsyncClient, method: str, url: Url, headers: Any, content: bytes | None) -> httpx2.Request:
    """Build a request with a verbatim target. Raises ValueError, TypeError or InvalidURL."""
    target = {"target": url.target.encode("ascii")}
    return client.build_request(method, httpx2.URL(url.text), headers=headers, content=content, extensions=target)


def _invalid_request(error: Exception) -> StepFailure:
    return StepFailure("expression", f"invalid request: {error}")


def _table(table: Any, name: str) -> dict[str, Any]:
    if not isinstance(table, dict):
        raise StepFailure("expression", f"`{name}` must be a table, got {as_text(table)[:80]}")
    return table


def _pairs(query: dict[str, Any]) -> tuple[tuple[str, str], ...]:
    """Flatten query parameters, repeating the name for lists and omitting nulls."""
    pairs = []
    for name, value in query.items():
        for item in value if isinstance(value, list) else [value]:
            if item is not None:
                pairs.append((name, as_text(item)))
    return tuple(pairs)


def _secret_headers(action: HttpAction) -> frozenset[str]:
    """Return the names of the headers whose values use a secret."""
    if action.headers[0] != "dict":
        return frozenset({"*"}) if _reads_secret(action.headers) else frozenset()
    names = {str(key[1]) for key, value in action.headers[1:] if _reads_secret(value)}
    return frozenset({*names, "Authorization"} if action.bearer is not None else names)


def _url_secrets(action: HttpAction) -> list[str]:
    return sorted(name for name in free_vars(action.url) if name.startswith(SECRET_NAME_PREFIX))


def _reads_secret(tree: Any) -> bool:
    if not isinstance(tree, tuple):
        return False
    if len(tree) == 2 and tree[0] == "var":
        return str(tree[1]).startswith(SECRET_NAME_PREFIX)
    return any(map(_reads_secret, tree))


class RedirectError(Exception):
    """A redirect cannot be followed. The message is appended to the request's method and URL."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class _Exchange:
    """A request and its redirects. `result_request` is the GET that follows a 303 to a request with side effects."""

    def __init__(self, attempt: RunningAttempt, action: HttpAction, client: HttpClient) -> None:
        self._attempt, self._action, self._client = attempt, action, client
        self.result_request: tuple[httpx2.Request, Url] | None = None

    async def send(self, request: httpx2.Request, url: Url) -> httpx2.Response:
        """Return the final response, with its body unread. Raises WrongRedirect, StepFailure, errors of `httpx2`."""
        for _ in range(MAX_REDIRECTS + 1):
            is_safe = request.method in SAFE_METHODS
            may_resend = is_safe and (self._attempt.is_processed or self._attempt.assignment.node.effect != "once")
            response = await retry_shortage(self._attempt, partial(_send, self._client, request, may_resend))
            status = response.status_code
            if status not in REDIRECTS or (status in (301, 302) and not is_safe):
                return response
            if status == SEE_OTHER and not is_safe:
                if any("http.303" in catch.on for catch in self._attempt.assignment.node.catch):
                    await response.aclose()
                    raise RedirectError(status, "returned 303, which the step catches")
                self._attempt.is_processed = True
                if self._action.output == "none":
                    return response
            with trio.move_on_after(1, shield=True):
                await response.aclose()
            request, url = self._redirect(request, url, status, response.extensions[LOCATION])
            if status == SEE_OTHER and not is_safe:
                self.result_request = request, url
        raise RedirectError(status, f"was redirected more than {MAX_REDIRECTS} times")

    def _redirect(self, request: httpx2.Request, url: Url, status: int, location: str) -> tuple[httpx2.Request, Url]:
        if not location:
            raise RedirectError(status, f"returned {status} without a `Location` header")
        method, headers, content = request.method, request.headers.multi_items(), request.content
        if status == SEE_OTHER and method not in SAFE_METHODS:
            method, content = "GET", b""
            headers = [pair for pair in headers if not pair[0].startswith(("content-", "idempotency-key"))]
        try:
            url = url.join(location)
            redirected = _request(self._client.http, method, url, headers, content)
        except (ValueError, TypeError, httpx2.InvalidURL) as error:
            raise RedirectError(status, f"returned {status} with an invalid redirect: {error}") from None
        if _origin(redirected.url) != _origin(request.url):
            if method not in SAFE_METHODS:
                target = _display_url(self._action, redirected.url)
                raise RedirectError(status, f"returned {status}, but {method} is not sent to another origin: {target}")
            secret = _secret_headers(self._action)
            for name in list(redirected.headers) if "*" in secret else {*secret, "Authorization", "Cookie"}:
                redirected.headers.pop(name, None)
        redirected.headers["Host"] = redirected.url.netloc.decode("ascii")
        return redirected, url


async def _send(client: HttpClient, request: httpx2.Request, may_resend: bool) -> httpx2.Response:
    """Send one request. Generic exceptions from the underlying libraries mean that it is invalid."""
    try:
        return await client.send(request, may_resend=may_resend)
    except httpx2.ConnectError as error:
        if isinstance(cause := _system_error(error), OSError) and cause.errno in CONNECT_SHORTAGE_ERRNOS:
            raise Shortage(f"cannot open a connection: {cause.strerror}") from None
        raise
    except (ValueError, TypeError, OverflowError, LookupError, httpx2.InvalidURL) as error:
        raise _invalid_request(error) from None


def _system_error(error: BaseException | None) -> OSError | None:
    """Return the innermost OSError in the exception chain, ignoring DNS errors."""
    innermost = None
    while error is not None:
        if isinstance(error, OSError) and not isinstance(error, socket.gaierror):
            innermost = error
        error = error.__cause__ or error.__context__
    return innermost


def _origin(url: httpx2.URL) -> tuple[str, bytes, int | None]:
    return url.scheme, url.raw_host, url.port


def _display_url(action: HttpAction, url: httpx2.URL) -> str:
    """Format a URL without its credentials, query and fragment, which may be confidential."""
    if _url_secrets(action):
        return "***"
    return str(url.copy_with(username=None, password=None, query=None, fragment=None))


def _connect_reason(error: Exception) -> str:
    """Describe a connection failure more precisely than the library does."""
    errnos = {cause.errno for cause in _system_errors(error) if cause.errno is not None}
    if errnos == {errno.ECONNREFUSED}:
        return "connection refused: is the server running?"
    return _reason(error)


def _system_errors(error: BaseException | None) -> Iterator[OSError]:
    """Yield the OSErrors behind `error`, one for each address tried."""
    while error is not None:
        if isinstance(error, BaseExceptionGroup):
            for cause in error.exceptions:
                yield from _system_errors(cause)
        elif isinstance(error, OSError):
            yield error
        error = error.__cause__ or error.__context__


def _reason(error: Exception) -> str:
    return str(error) or type(error).__name__


# Responses


async def _receive(
    attempt: RunningAttempt, action: HttpAction, output_path: str | None, response: httpx2.Response, label: str
) -> Any:
    status = response.status_code
    if action.output == "none" and status in (SEE_OTHER, NOT_MODIFIED):
        return None
    if status >= (300 if action.output == "file" else 400) or status in (*REDIRECTS, NOT_MODIFIED):
        raise await _status_failure(response, action.method, f"{label} returned {_status(attempt, response)}")
    if action.output == "none":
        return None
    if action.output == "file":
        return await _save(attempt, output_path, response)
    limit = attempt.assignment.max_result_bytes
    collected = bytearray()
    check_size(await _read(response, limit, _buffer_sink(collected)), limit)
    body = bytes(collected)
    charset = _charset(attempt, response)
    if action.output == "json":
        return _json(body, charset, response, label) if body.strip() else None
    text = attempt.decode_text(body, f"the response to {label}", charset, is_declared=True)
    return text if action.output == "text" else split_lines(text)


def _charset(attempt: RunningAttempt, response: httpx2.Response) -> str:
    charset = response.charset_encoding or "utf-8"
    try:
        b" ".decode(charset, "replace")
    except LookupError, ValueError:  # unknown, or a codec that is not a charset (`base64`, `undefined`)
        attempt.log.note(attempt.redact(f"unknown response charset {charset[:80]!r}; decoding as UTF-8"))
        return "utf-8"
    return charset


def _buffer_sink(body: bytearray) -> Sink:
    async def sink(chunk: bytes) -> None:
        body.extend(chunk)

    return sink


async def _read(response: httpx2.Response, limit: float, sink: Sink, *, decode: bool = True) -> int:
    """Stream the decoded body to `sink`, stopping soon after `limit` bytes, and return the number of bytes.

    Raises StepFailure of type `output_schema` if decoding fails. Exceptions from `sink` propagate.
    """
    size = 0
    failure: BaseException | None = None
    try:
        decoder: Decoder | None = None  # without a body there is nothing to decode, whatever the headers say
        async for raw in response.aiter_raw():
            try:
                decoder = decoder or Decoder(response.headers.get("Content-Encoding", "") if decode else "")
                for chunk in decoder.feed(raw):
                    size += len(chunk)
                    await sink(chunk)
                    if size > limit:
                        raise _LimitReached
            except BaseException as error:  # noqa: ASYNC103 - raised below
                # The client never closes its generators, so close the response to make them finish.
                failure = error
                with trio.move_on_after(1, shield=True):
                    await response.aclose()
        if decoder is not None:
            decoder.finish()
    except (zlib.error, UnknownEncoding) as error:
        failure = failure or error
    except Exception:
        if failure is None:
            raise
    if isinstance(failure, (zlib.error, UnknownEncoding)):
        raise StepFailure("output_schema", f"the response cannot be decoded: {failure}") from None
    if failure is not None and not isinstance(failure, _LimitReached):
        raise failure
    return size


class _LimitReached(Exception):
    """The body exceeded the size limit."""


def _status(attempt: RunningAttempt, response: httpx2.Response) -> str:
    return f"{response.status_code} {attempt.redact(response.reason_phrase)}".rstrip()


async def _status_failure(response: httpx2.Response, method: str, title: str) -> StepFailure:
    status = response.status_code
    if status in REDIRECTS:
        title += f", which is not followed for {method}"
    excerpt = bytearray()
    with suppress(httpx2.TransportError, StepFailure):  # the excerpt is optional
        await _read(response, EXCERPT_BYTES, _buffer_sink(excerpt))
    detail = excerpt[:EXCERPT_BYTES].decode("utf-8", "replace")
    return StepFailure(
        f"http.{status}", title, detail, retry_after_ms=retry_after_ms(response.headers), is_trusted=True
    )


def retry_after_ms(headers: Any, wall: float | None = None) -> int | None:
    """Parse `Retry-After` as seconds or a date (RFC 9110 §10.2.3). Return None if it is missing or invalid."""
    text = headers.get("Retry-After", "").strip()
    if text.isascii() and text.isdigit():
        return int(text[:9]) * 1000
    try:
        when = parsedate_to_datetime(text)
        when = when if when.tzinfo else when.replace(tzinfo=UTC)
        seconds = when.timestamp() - (time.time() if wall is None else wall)
    except ValueError, TypeError, LookupError, OverflowError:  # OverflowError: a year out of range
        return None
    return max(0, int(seconds * 1000))


def _json(body: bytes, charset: str, response: httpx2.Response, label: str) -> Any:
    kind = response.headers.get("Content-Type", "no content type").partition(";")[0]
    try:
        return decode_json(body, f"the response to {label} ({kind})", charset)
    except StepFailure as failure:
        if "json" not in kind:
            hint = 'use `output = "text"` for a response that is not JSON'
            failure.detail = "\n".join(filter(None, (failure.detail, hint)))
        raise


async def _save(attempt: RunningAttempt, name: str | None, response: httpx2.Response) -> dict[str, Any]:
    if name is None:
        raise StepFailure("output_schema", '`output = "file"` requires `output_path`')
    length = response.headers.get("Content-Length", "")
    if length.isascii() and length.isdigit() and len(length) < 20 and int(length) > MAX_DOWNLOAD_BYTES:
        raise too_large(name)
    accepts_compression = response.request.headers.get("Accept-Encoding", "identity") != "identity"
    content_type = response.headers.get("Content-Type", "")
    decode = accepts_compression or should_decode_download(name, response.url.path, content_type)
    async with Download(attempt.files.locate(name), name, attempt.assignment.token) as file:
        await _read(response, math.inf, file.write, decode=decode)
        metadata = await file.finish()
    return metadata if attempt.resources.blobs is None else await attempt.files.store_output(name)
