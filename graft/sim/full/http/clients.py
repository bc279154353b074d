"""Interception of urllib, urllib3 (and so requests), httpx, httpx2 and aiohttp.

Each library is patched just above its connections, so its redirects, cookies, authentication and decoding still run,
while name resolution, proxies and TLS do not. A request that gets past these patches is blocked by the sandbox.

A `Sender` fails with the errors of a socket, which each library turns into its own.
"""

from __future__ import annotations

import asyncio
import http.client
import io
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final

import h11
import trio

from graft.sim.full.http.messages import Request, Response, Sender
from graft.sim.full.sandbox import OperationBlocked, current_sender
from graft.sim.patches import Replacement

LATENCY_SECONDS: Final = 0.05  # of an asynchronous response, during which a member can crash


def client_replacements(*, imports: bool) -> list[Replacement]:
    """Return the patches for the loaded clients. `imports` loads all, since a task may import one while it runs."""
    find = _installed if imports else sys.modules.get
    patches = [_intercept(urllib.request.AbstractHTTPHandler, "do_open", _send_urllib)]
    if (urllib3 := find("urllib3")) and not urllib3.__version__.startswith("1."):
        patches.append(_intercept(urllib3.HTTPConnectionPool, "_make_request", partial(_send_urllib3, urllib3)))
        patches.append(_intercept(urllib3.HTTPSConnectionPool, "_prepare_proxy", lambda *_: None))
    for httpx in filter(None, map(find, ("httpx", "httpx2"))):
        patches.append(_intercept(httpx.HTTPTransport, "handle_request", partial(_send_httpx, httpx)))
        patches.append(_intercept(httpx.AsyncHTTPTransport, "handle_async_request", partial(_send_async_httpx, httpx)))
    if aiohttp := find("aiohttp"):
        patches.append(_intercept(aiohttp.TCPConnector, "_create_connection", _connect_aiohttp))
    return patches


@cache
def _installed(name: str) -> Any:
    with suppress(ImportError):
        return import_module(name)
    return None


def _intercept(owner: type, name: str, replacement: Callable[..., Any]) -> Replacement:
    """Replace a method for real tasks only: the process may be a test runner with other threads."""
    original = getattr(owner, name)

    def method(*args: Any, **kwargs: Any) -> Any:
        send = current_sender()
        return original(*args, **kwargs) if send is None else replacement(send, *args, **kwargs)

    return owner, name, method


def _read_body(body: Any) -> bytes:
    if hasattr(body, "read"):
        body = body.read()
    if isinstance(body, str):
        return body.encode()
    return bytes(body) if isinstance(body, (bytes, bytearray, memoryview)) else b"".join(map(_read_body, body or ()))


def _parse(response: Response, method: str) -> Any:
    socket: Any = SimpleNamespace(makefile=lambda _: io.BufferedReader(io.BytesIO(response.encode())))
    parsed = http.client.HTTPResponse(socket, method=method)
    parsed.begin()
    return parsed


def _send_urllib(send: Sender, handler: Any, connection_class: Any, request: Any, **_: Any) -> Any:
    method, url = request.get_method(), request.full_url
    try:
        response = _parse(send(Request(method, url, dict(request.header_items()), _read_body(request.data))), method)
    except ConnectionRefusedError as error:
        raise urllib.error.URLError(error) from None
    response.url, response.msg = url, response.reason
    return response


def _send_urllib3(urllib3: Any, send: Sender, pool: Any, connection: Any, method: str, url: str, **options: Any) -> Any:
    host = f"[{pool.host}]" if ":" in pool.host else pool.host
    absolute = f"{pool.scheme}://{host}:{pool.port or connection.default_port}{url}" if url.startswith("/") else url
    request = Request(method, absolute, options.get("headers") or {}, _read_body(options.get("body")))
    try:
        response = _parse(send(request), method)
    except ConnectionRefusedError as error:
        raise urllib3.exceptions.NewConnectionError(
            connection, f"Failed to establish a new connection: {error}"
        ) from error
    except TimeoutError as error:
        raise urllib3.exceptions.ReadTimeoutError(pool, url, "Read timed out.") from error
    return urllib3.HTTPResponse(
        body=response,
        headers=response.getheaders(),
        status=response.status,
        version=response.version,
        reason=response.reason,
        original_response=response,
        pool=pool,
        connection=options.get("response_conn"),
        request_method=method,
        request_url=url,
        **{name: options[name] for name in ("retries", "preload_content", "decode_content") if name in options},
    )


def _send_httpx(httpx: Any, send: Sender, transport: Any, request: Any) -> Any:
    try:
        response = send(Request(request.method, str(request.url), request.headers, request.read()))
    except OSError as error:
        kinds = {ConnectionRefusedError: httpx.ConnectError, TimeoutError: httpx.ReadTimeout}
        raise kinds.get(type(error), httpx.ReadError)(str(error), request=request) from error
    return httpx.Response(response.status, headers=response.framed_headers(), stream=httpx.ByteStream(response.body))


async def _send_async_httpx(httpx: Any, send: Sender, transport: Any, request: Any) -> Any:
    await request.aread()
    response = _send_httpx(httpx, send, transport, request)
    await (trio.sleep if trio.lowlevel.in_trio_task() else asyncio.sleep)(LATENCY_SECONDS)
    return response


async def _connect_aiohttp(send: Sender, connector: Any, request: Any, *_: Any) -> Any:
    protocol = connector._factory()
    protocol.connection_made(_MemoryTransport(send, request, protocol))
    return protocol


class _MemoryTransport(asyncio.Transport):
    """A connection that answers one aiohttp request."""

    def __init__(self, send: Sender, request: Any, protocol: Any) -> None:
        super().__init__()
        self._send, self._request, self._protocol = send, request, protocol
        self._loop, self._parser = asyncio.get_running_loop(), h11.Connection(h11.SERVER)
        self._head: h11.Request
        self._body = bytearray()
        self._is_closed = False

    def write(self, data: Any) -> None:
        if data:  # h11 takes an empty chunk for the end of the stream
            self._parser.receive_data(data)
        while isinstance(event := self._parser.next_event(), h11.Event):
            if isinstance(event, h11.Request):
                self._head = event
                if self._parser.they_are_waiting_for_100_continue:
                    self._loop.call_soon(self._deliver, b"HTTP/1.1 100 Continue\r\n\r\n")
            elif isinstance(event, h11.Data):
                self._body += event.data
            else:
                self._respond()

    def _respond(self) -> None:
        url, aiohttp = str(self._request.url), sys.modules["aiohttp"]
        request = Request(self._head.method.decode(), url, dict(self._head.headers), bytes(self._body))
        try:
            self._loop.call_later(LATENCY_SECONDS, self._deliver, self._send(request).encode())
        except ConnectionRefusedError as error:
            self._protocol.set_exception(aiohttp.ClientConnectorError(self._request.connection_key, error))
        except TimeoutError as error:
            self._protocol.set_exception(aiohttp.ServerTimeoutError(str(error)))
        except OperationBlocked, ConnectionResetError:  # the sandbox reports the former
            self.close()

    def _deliver(self, data: bytes) -> None:
        if not self._is_closed:
            self._protocol.data_received(data)

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.call_soon(self._protocol.connection_lost, None)

    abort = close

    def pause_reading(self) -> None:
        """Do nothing, because the response arrives in one piece."""

    resume_reading = pause_reading
