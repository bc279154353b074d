"""A server for the user's ASGI app, for one simulated run.

Synchronous clients cannot yield to the simulated loop, and frameworks start threads. So the app gets an ordinary
asyncio loop in another thread, which runs only while the simulation waits for it. A request is therefore atomic.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from graft.sim.full.http.messages import DEFAULT_PORTS, FRAMING, Request, Response, Unanswered, header_text

Message = dict[str, Any]

TIMEOUT_SECONDS: Final = 30  # in real time


class AppServer:
    """An app that starts on its first request. The methods must be called in the sandbox, which then confines it."""

    def __init__(self, app: Callable[..., Any]) -> None:
        self._app = app
        self._thread, self._runner = ThreadPoolExecutor(1), asyncio.Runner()
        self._state: dict[str, Any] = {}
        self._lifespan: asyncio.Task[None] | None = None
        self._events, self._replies = asyncio.Queue[Message](), asyncio.Queue[Message]()

    def respond(self, request: Request) -> tuple[Response, Exception | None]:
        """Return the response, and the exception that the app raised, if any."""
        if self._lifespan is None:
            self._run(self._start())
        return self._run(self._respond(request))

    def close(self) -> None:
        with self._thread:
            if self._lifespan is not None:
                with suppress(Unanswered):  # the run is over, and its state was compared
                    self._run(self._notify("shutdown"))
                self._thread.submit(self._runner.close).result()

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        limited = asyncio.wait_for(work, TIMEOUT_SECONDS)
        try:
            return self._thread.submit(lambda: self._runner.run(limited, context=copy_context())).result()
        except TimeoutError:
            raise Unanswered(f"the app did not finish within {TIMEOUT_SECONDS} s") from None

    async def _start(self) -> None:
        self._lifespan = asyncio.create_task(self._run_lifespan())
        await self._notify("startup")

    async def _run_lifespan(self) -> None:
        scope = {"type": "lifespan", "asgi": {"version": "3.0"}, "state": self._state}
        with suppress(Exception):  # this is how an app declines the lifespan protocol
            await self._app(scope, self._events.get, self._replies.put)
        for phase in ("startup", "shutdown"):
            self._replies.put_nowait({"type": f"lifespan.{phase}.complete"})

    async def _notify(self, phase: str) -> None:
        self._events.put_nowait({"type": f"lifespan.{phase}"})
        reply = await self._replies.get()
        if reply["type"].endswith(".failed"):
            reason = reply.get("message", "").strip().rpartition("\n")[2]
            raise Unanswered(f"the app's {phase} failed: {reason}")

    async def _respond(self, request: Request) -> tuple[Response, Exception | None]:
        incoming, sent, failure = asyncio.Queue[Message](), list[Message](), None
        incoming.put_nowait({"type": "http.request", "body": request.body, "more_body": False})

        async def send(message: Message) -> None:
            sent.append(message)
            if _is_last(message):
                incoming.put_nowait({"type": "http.disconnect"})

        try:
            await self._app(_scope(request) | {"state": dict(self._state)}, incoming.get, send)
        except Exception as error:
            failure = error
        if not any(map(_is_last, sent)):
            return Response(500), failure
        headers = [(header_text(name), header_text(value)) for name, value in sent[0].get("headers", ())]
        return Response(sent[0]["status"], headers, b"".join(message.get("body", b"") for message in sent)), failure


def _is_last(message: Message) -> bool:
    return message["type"] == "http.response.body" and not message.get("more_body")


def _scope(request: Request) -> Message:
    url = urlsplit(request.url)
    headers = {name: value for name, value in request.headers.items() if name not in FRAMING}
    headers = {"host": url.netloc, **headers, "content-length": str(len(request.body))}
    return {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "method": request.method,
        "scheme": url.scheme,
        "path": unquote(url.path),
        "raw_path": url.path.encode(),
        "root_path": "",
        "query_string": url.query.encode(),
        "headers": [(name.encode(), value.encode("latin-1", "replace")) for name, value in headers.items()],
        "client": ("127.0.0.1", 0),
        "server": (url.hostname, url.port or DEFAULT_PORTS[url.scheme]),
    }
