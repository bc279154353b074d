"""Routing of a real task's requests to the models, recordings and apps in `[sim.http]`."""

from __future__ import annotations

import re
import threading
from base64 import b64decode
from collections import Counter
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from attrs import evolve

from graft.errors import UsageError
from graft.plan.sim_settings import MODELS, HttpRoute
from graft.sim.flow.invariants import CREATING
from graft.sim.flow.models import Declined, StepEffect
from graft.sim.flow.world import FlowWorld
from graft.sim.full.calls import TaskCall
from graft.sim.full.http.asgi import AppServer
from graft.sim.full.http.messages import Request, Response, Unanswered, normalize_url
from graft.sim.full.imports import import_callable
from graft.sim.full.sandbox import Sandbox

HINT: Final = "in [sim.http], route the URL to a `model`, `recording` or `app` that can answer it"
READS: Final = ("GET", "HEAD", "OPTIONS")


# Responses from an HTTP Archive (HAR) file.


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


# Routing


class HttpRouter:
    """The HTTP services of one run. Raises `UsageError` if one cannot be loaded.

    A recording has no state, so `writes` substitutes for it: the data of each POST and PATCH, by URL and key.
    """

    def __init__(self, world: FlowWorld, sandbox: Sandbox) -> None:
        self._world, self._sandbox = world, sandbox
        routes, base = world.scenario.simulation.environment.routes, Path(world.scenario.simulation.base)
        self._routes = {f"{normalize_url(route.prefix).rstrip('/')}/": route for route in routes}
        self._recordings = {route.recording: Recording(base / route.recording) for route in routes if route.recording}
        self._apps = {route.app: AppServer(import_callable(route.app, base)) for route in routes if route.app}
        self._lock = threading.Lock()  # a task may use a thread pool
        self._sent = Counter[str]()  # by step path
        self._answers: dict[tuple[str, str], dict[str, Any]] = {}  # by model and step key, then by request key
        self.writes: dict[str, dict[str, Any]] = {}

    def send(self, call: TaskCall, request: Request) -> Response:
        """Answer a request, or abort the simulation."""
        operation = f"sends {request.method} {request.location}"
        with self._lock:
            self._sent[call.path] += 1
            try:
                response = self._respond(call, request)
            except (Unanswered, UsageError) as error:
                self._sandbox.block(call.path, f"{operation}, but {error}", HINT)
            self._world.log(f"`{call.path}` {operation}: {response.status}", call.member)
        return evolve(response, body=b"") if request.method == "HEAD" else response

    def close(self) -> None:
        for name, app in self._apps.items():
            with self._sandbox.confine(name, None):
                app.close()

    def _route(self, request: Request) -> HttpRoute:
        prefixes = [prefix for prefix in self._routes if f"{request.location}/".startswith(prefix)]
        if not prefixes:
            raise Unanswered("no route matches")
        return self._routes[max(prefixes, key=len)]

    def _respond(self, call: TaskCall, request: Request) -> Response:
        route = self._route(request)
        key = request.idempotency_key or f"{call.path}#{self._sent[call.path]}"
        if route.model:
            return self._call_model(route.model, call, request, key)
        if route.app:
            return self._call_app(route.app, request)
        response = self._recordings[route.recording].respond(request, call.served)
        if request.method in CREATING and response.status < 400:
            self.writes.setdefault(request.location, {}).setdefault(key, request.data)
        return response

    def _call_app(self, name: str, request: Request) -> Response:
        count = len(self._sandbox.threads)
        with self._sandbox.confine(name, None):
            response, error = self._apps[name].respond(request)
        del self._sandbox.threads[count:]  # they stay confined, but the task did not start them
        if error is not None:
            self._world.log(f"the app {name} raises {type(error).__name__}: {error}")
        return response

    def _call_model(self, model: str, call: TaskCall, request: Request, key: str) -> Response:
        if model in MODELS and request.method in READS and (model, request.method) != ("store", "GET"):
            raise Unanswered(f"the model `{model}` does not support {request.method}")
        has_key = bool(request.idempotency_key)
        # Built-in models need the step's key to match its undo. A custom one might deduplicate by it.
        key = call.assignment.idempotency_key if model in MODELS and not has_key else key
        undoes, inputs = (
            self._undone_key(model, call, request),
            {"headers": request.headers, "query": dict(request.query)},
        )
        effect = StepEffect(call.name, key, has_key, undoes, request.url, request.method, request.data, inputs)
        models = self._world.steps.world
        try:
            models.handle(effect, model)
        except Declined as declined:
            if (status := re.fullmatch(r"http\.([45]\d\d)", declined.type)) is None:
                raise Unanswered(f"the model declines with `{declined.type}`, not a status such as http.402") from None
            return Response.of_json(int(status[1]), {"error": declined.type})
        answer = models.responses.get(key)
        if request.method not in READS:
            self._answers.setdefault((model, call.assignment.idempotency_key), {})[key] = answer
        return Response.of_json(200, {} if answer is None else answer)

    def _undone_key(self, model: str, call: TaskCall, request: Request) -> str:
        """Return the key of the request that an undo compensates, or "". A task may have sent several."""
        step_key = "" if request.method in READS else call.assignment.undoes_key
        answers, sent = self._answers.get((model, step_key), {}), unquote(f"{request.url} {request.data}")
        for key, answer in answers.items():
            id = answer.get("id", key) if isinstance(answer, dict) else key
            if re.search(rf"\b({re.escape(key)}|{re.escape(str(id))})\b", sent):
                return key
        return next(iter(answers), step_key)
