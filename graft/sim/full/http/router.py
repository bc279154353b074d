"""Routing of a real task's requests to the models, recordings and apps in `[sim.http]`."""

from __future__ import annotations

import errno
import re
import threading
from base64 import b64decode
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from attrs import evolve

from graft.errors import UsageError
from graft.plan.sim_settings import MODELS, HttpRoute
from graft.sim.flow.coverage import Gap
from graft.sim.flow.invariants import CREATING
from graft.sim.flow.models import Declined, StepEffect
from graft.sim.flow.review.records import Tip
from graft.sim.flow.task_faults import (
    AFTER_EFFECT,
    LASTING,
    LATE_RESPONSE,
    LOST_RESPONSE,
    OUTAGE,
    OUTAGE_REQUESTS,
    REFUSED,
    REQUEST_FAILURES,
    TIMEOUT,
    UNAVAILABLE,
)
from graft.sim.flow.world import FlowWorld
from graft.sim.full.calls import TaskCall
from graft.sim.full.comparison import Difference
from graft.sim.full.http.asgi import AppServer
from graft.sim.full.http.messages import READS, Request, Response, Unanswered, normalize_url
from graft.sim.full.http.outages import Outage
from graft.sim.full.imports import import_callable
from graft.sim.full.sandbox import Sandbox
from graft.sim.full.snapshots import Contents, Snapshot, snapshot_value
from graft.sim.in_process.nondeterminism import ModuleState, TaskSources

HINT: Final = "in [sim.http], route the URL to a `model`, `recording` or `app` that can answer it"
SERVICE_UNAVAILABLE: Final = Response(503, [("content-type", "text/plain")], b"Service Unavailable")
_DISTINCT_KEYS: Final = "give each request its own key that is the same in every attempt, such as "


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


def describe_failure(call: TaskCall, mode: str) -> str:
    effect = call.effects[-1]
    text = f"a failed request{effect.line}: {effect.text.removeprefix('sends ')} {REQUEST_FAILURES[mode]}"
    return f"{text}, on every attempt" if call.fault is not None and call.fault.operation.endswith(LASTING) else text


def _public_attributes(value: Any) -> dict[str, Any]:
    return {name: item for name, item in vars(value).items() if not name.startswith("_")}


_ERRORS: Final[dict[str, Callable[[], OSError]]] = {
    REFUSED: partial(ConnectionRefusedError, errno.ECONNREFUSED, "Connection refused"),
    LOST_RESPONSE: partial(ConnectionResetError, errno.ECONNRESET, "Connection reset by peer"),
    **dict.fromkeys((TIMEOUT, LATE_RESPONSE), partial(TimeoutError, "timed out")),
}


class HttpRouter:
    """The HTTP services of one run. Raises `UsageError` if one cannot be loaded.

    A recording has no state, so the requests that would have changed it substitute for that. The state of an app is in
    its files (`app_files`), and in the public variables of the project's modules that its requests change.

    Attributes:
        deletes_once: Whether a step that repeats a DELETE gets a 404. An app always gives its own response.
        repeated_delete: The first call to which that applies, or would apply.
        repeated_posts: The URL of a POST that a command has repeated without an idempotency key, by step name.
        reused_keys: The steps of which a retry has sent another request with the key of an earlier attempt.
        accepted: The requests that have changed a service, or may have.
    """

    def __init__(self, world: FlowWorld, sandbox: Sandbox, sources: TaskSources, variables: ModuleState) -> None:
        self._world, self._sandbox, self._sources, self._variables = world, sandbox, sources, variables
        routes, base = world.scenario.simulation.environment.routes, Path(world.scenario.simulation.base)
        self._routes = {f"{normalize_url(route.prefix).rstrip('/')}/": route for route in routes}
        self._recordings = {route.recording: Recording(base / route.recording) for route in routes if route.recording}
        self._apps = {route.app: AppServer(import_callable(route.app, base)) for route in routes if route.app}
        self._lock = threading.Lock()  # a task may use a thread pool
        self._answers: dict[tuple[str, str], dict[str, Any]] = {}  # by model and step key, then by request key
        self._writes: dict[str, dict[str, Any]] = {}  # by URL, then by idempotency key
        self._outages = Counter[tuple[TaskCall, str]]()  # the remaining failures, by URL
        self._app_variables, self._changed_apps, self.app_files = set[str](), set[str](), set[str]()
        self.is_in_app = False
        self.deletes_once = False
        self.repeated_delete: TaskCall | None = None
        self.repeated_posts: dict[str, str] = {}
        self.reused_keys = set[str]()
        self.accepted: list[tuple[TaskCall, Request]] = []
        self.outage = Outage(world)
        self._posts: list[tuple[TaskCall, Request]] = []  # of commands
        self._deletes: list[tuple[str, Request]] = []  # Each has the path of its step.
        # The first use of each idempotency key, by step, route and key.
        self._keyed_requests: dict[tuple[object, str, str], tuple[TaskCall, Request]] = {}

    def send(self, call: TaskCall, request: Request) -> Response:
        """Answer a request, fail it with an OSError, or abort the simulation."""
        modes = [mode for mode in REQUEST_FAILURES if request.method not in READS or mode not in AFTER_EFFECT]
        call.access(request.access)
        if due := call.before(request.operation, *modes):
            call.strike(describe_failure(call, due))
        if mode := self.outage.failure(call, request, due):
            self._outages[call, request.location] = {UNAVAILABLE: 1, OUTAGE: OUTAGE_REQUESTS}.get(mode, 0)
        with self._lock:
            response = SERVICE_UNAVAILABLE
            if self._outages[call, request.location]:
                self._outages[call, request.location] -= 1
            elif not mode or mode in AFTER_EFFECT:
                try:
                    response = self.answer(call, request)
                except (Unanswered, UsageError) as error:
                    problem = f"{request.operation}, but {error}"
                    self._sandbox.block(call.assignment.path, problem, self.hint_for(request))
            if mode in _ERRORS:
                raise _ERRORS[mode]()
            return self.deliver(call, request, response)

    def deliver(self, call: TaskCall, request: Request, response: Response) -> Response:
        """Log a response, and return it as its client receives it."""
        self._world.log(f"`{call.path}` {request.operation}: {response.status}", call.member)
        return evolve(response, body=b"") if request.method == "HEAD" else response

    def hint_for(self, request: Request) -> str:
        """Say how to give a request an answer."""
        if self._route(request) is not None:
            return HINT
        # The suggestion must not fail a correct flow. `store` accepts repeated writes, unless their keys differ.
        service = 'model = "store"'
        if request.method in READS:
            service = 'recording = "api.har"'
        elif request.method in CREATING and request.idempotency_key:
            service = 'model = "payments"'
        table = f'[sim.http."{request.origin}"]'
        return f"add a route to a `model`, a `recording` (a HAR file) or an `app`:\n{table}\n{service}"

    def is_recorded(self, name: str) -> bool:
        """Return whether a part of the state consists of the requests to a recording."""
        return name in self._writes

    def holds(self, difference: Difference) -> bool:
        """Return whether a part of the state is changed through HTTP requests."""
        return difference.file in self.app_files if difference.file else difference.actual.unit != "file"

    def close(self) -> None:
        for name, app in self._apps.items():
            with self._sandbox.confine(name, None, self._sources):
                app.close()

    def snapshot(self) -> Snapshot:
        """Return the state of the recordings and apps. The user's `snapshot` replaces the variables of the latter."""
        state = {url: Contents.of("request", map(repr, writes.values())) for url, writes in self._writes.items()}
        for name in () if self._world.scenario.simulation.environment.snapshot else sorted(self._app_variables):
            with suppress(TypeError, ValueError, RecursionError):
                value = msgspec.to_builtins(self._variables.value(name), str_keys=True, enc_hook=_public_attributes)
                state |= snapshot_value(f"app.{name}", value, depth=0)
        return state

    def note_gaps(self) -> None:
        """Record whether the state of the apps was found. In some runs, no request may have changed it."""
        covered = self._world.covered
        gaps = covered.closed_gaps if self._app_variables or self.app_files - {""} else covered.gaps
        for app in self._changed_apps:
            hint = "return it from a [sim] snapshot function; --real also finds it in the public variables of a module"
            gaps.add(Gap("real", app, f"the state of the app `{app}` was not found, and so not compared", hint))

    def _route(self, request: Request) -> HttpRoute | None:
        prefixes = [prefix for prefix in self._routes if f"{request.location}/".startswith(prefix)]
        return self._routes[max(prefixes, key=len)] if prefixes else None

    def has_route_below(self, url: str) -> bool:
        return any(prefix.startswith(normalize_url(url)) for prefix in self._routes)

    def require_route(self, request: Request) -> HttpRoute:
        if (route := self._route(request)) is None:
            raise Unanswered("no route matches")
        return route

    def answer(self, call: TaskCall, request: Request) -> Response:
        """Let a request take effect, and return its response. Raises `Unanswered` or `UsageError`."""
        route = self.require_route(request)
        if not route.app and self._is_repeated_delete(call, request):
            self.repeated_delete = self.repeated_delete or call
            if self.deletes_once:
                return Response.of_json(404, {"error": "http.404"})
        response = self._call_service(route, call, request)
        if request.method not in READS and response.status < 300:
            self.accepted.append((call, request))
            self._track_deletes(call, request)
            self._check_key(route, call, request)
            if call.is_command and request.method == "POST":
                # Note a POST that a retry has repeated, unless a service could recognize it by its key.
                for sender, sent in self._posts:
                    is_retry = sender.key == call.key and (sender is not call or bool(call.disturbance))
                    has_same_key = bool(sent.idempotency_key) and sent.idempotency_key == request.idempotency_key
                    if is_retry and not has_same_key and sent.is_equivalent(request):
                        self.repeated_posts.setdefault(call.name, request.location)
                self._posts.append((call, request))
        return response

    def _is_repeated_delete(self, call: TaskCall, request: Request) -> bool:
        """Return whether the step has already deleted this. A known idempotency key gets the first response again."""
        earlier = [sent for path, sent in self._deletes if path == call.path and sent.is_equivalent(request)]
        key = request.idempotency_key
        return bool(earlier) and not (key and key == earlier[0].idempotency_key)

    def _track_deletes(self, call: TaskCall, request: Request) -> None:
        """Record a DELETE. Any other write may recreate its resource, or the members of its collection."""
        if request.method == "DELETE":
            self._deletes.append((call.path, request))
        else:
            prefix = f"{request.location.rstrip('/')}/"
            self._deletes = [(path, sent) for path, sent in self._deletes if not f"{sent.location}/".startswith(prefix)]

    def _check_key(self, route: HttpRoute, call: TaskCall, request: Request) -> None:
        """Give a tip if a call has used this idempotency key for another request."""
        if not request.idempotency_key:
            return
        key = (call.key, route.prefix, request.idempotency_key)
        sender, first = self._keyed_requests.setdefault(key, (call, request))
        if first.is_equivalent(request):
            return
        if sender is not call:
            self.reused_keys.add(call.name)
        # After a fault, this may be a retry that differs only in a timestamp or a multipart boundary.
        elif not call.disturbance:
            message = (
                f"`{call.name}` sends two different requests to {route.prefix} with the same idempotency key, "
                "so the service may ignore or reject the second"
            )
            location = self._world.checker.locations.get(call.path, "")
            example = '"$GRAFT_IDEMPOTENCY_KEY-$id"' if call.is_command else 'f"{ctx.idempotency_key}-{item_id}"'
            self._world.review.add(Tip("reused_key", call.name, message, _DISTINCT_KEYS + example, location))

    def _call_service(self, route: HttpRoute, call: TaskCall, request: Request) -> Response:
        key = request.idempotency_key or f"request-{self._sources.seed():016x}"
        if route.model:
            return self._call_model(route.model, call, request, key)
        if route.app:
            return self._call_app(route.app, request)
        response = self._recordings[route.recording].respond(request, call.served)
        if request.method in CREATING and response.status < 400:
            self._writes.setdefault(request.location, {}).setdefault(key, request.data)
        elif request.method not in READS and response.status < 400:
            self._writes.setdefault(request.location, {})[str(request.query)] = (request.method, request.data)
        return response

    def _call_app(self, name: str, request: Request) -> Response:
        count, before, self.is_in_app = len(self._sandbox.threads), self._variables.changed(), True
        try:
            with self._sandbox.confine(name, None, self._sources):
                response, error = self._apps[name].respond(request)
        finally:
            self.is_in_app = False
        del self._sandbox.threads[count:]  # they stay confined, but the task did not start them
        self._app_variables.update(name for name in self._variables.changed() if name not in before and name[0] != "_")
        if request.method not in READS:
            self._changed_apps.add(name)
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
