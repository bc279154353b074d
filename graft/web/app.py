"""The ASGI application: it authenticates, authorizes, decodes and dispatches each request of the route table."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from typing import Any

import attrs
import trio
from attrs import Factory, evolve, frozen
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route as Endpoint
from starlette.routing import Router
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from graft.api.protocol import run_id_of
from graft.errors import GraftError, UsageError
from graft.observability.audit import (
    CALLED,
    Audit,
    AuditRecord,
    RepeatFilter,
    count_unrecorded_denial,
    log_audit_record,
)
from graft.service.audit.requests import AUDITED, AuditedRequest
from graft.service.audit.trail import AuditTrail
from graft.transport.methods import describe_requirement, may_call
from graft.utilities.exception_groups import unwrap_group
from graft.web import idempotency
from graft.web.auth.gate import GATE
from graft.web.backend import ANONYMOUS, Backend, Caller
from graft.web.decoding import decode_body, decode_namespace, decode_parameters, read_body
from graft.web.problems import HttpError, not_found, problem_response
from graft.web.responses import json_response
from graft.web.routing import PREFIX, PUBLIC, Call, Route, WebhookLimit, all_routes

log = logging.getLogger("graft.web")

Authenticate = Callable[[Request], Awaitable[Caller | None]]
"""A function that identifies the caller. It returns None, or raises a 401 HttpError, without valid credentials."""


def is_audited(route: Route) -> bool:
    return route.method != "GET" and route.rule in AUDITED


async def call_handler(route: Route, call: Call, arguments: Mapping[str, Any]) -> Any:
    """Call a route's handler, and record that on a member. `graft ui` leaves it to the member that it calls."""
    if not (isinstance(call.audit, AuditTrail) and is_audited(route)):
        return await route.handler(**arguments)
    caller, text = call.caller, f"{route.method} {route.path}"
    roles = tuple(sorted(caller.roles))
    record = AuditRecord(CALLED, text, call.address, caller.user, roles, route.rule, namespace=caller.namespace)
    audited = AuditedRequest(call.audit, record, operation=route.path.rpartition("/")[2])
    audited.describe(arguments)
    audited.describe(_fields(arguments.get("body")))
    async with audited:
        result = await route.handler(**arguments)
        audited.describe(fields := _fields(result))
        audited.failed_targets = [failure.run_id for failure in fields.get("failed", ())]
        return result


def _fields(record: Any) -> Mapping[str, Any]:
    return attrs.asdict(record, recurse=False) if attrs.has(type(record)) else {}


def create_app(
    backend: Backend,
    authenticate: Authenticate,
    nursery: trio.Nursery,
    *,
    audit: Audit = log_audit_record,
    components: Iterable[object] = (),
    fallback: ASGIApp | None = None,
) -> ASGIApp:
    """Build the application. To serve it under a path prefix, set the ASGI `root_path`.

    Args:
        backend: The source of services.
        authenticate: Identifies the caller of each API request.
        nursery: Owns the tasks that outlive a request. Cancel it at shutdown.
        audit: Receives denied requests.
        components: Objects that handlers look up by class, with `Call.shared`.
        fallback: Serves the paths outside `/api/`.
    """
    dispatcher = _Dispatcher(backend, authenticate, audit, nursery, {type(part): part for part in components})
    by_path: dict[str, dict[str, Route]] = {}
    for route in all_routes():
        by_path.setdefault(route.path, {})[route.method] = route
    endpoints = [Endpoint(PREFIX + path, _Resource(dispatcher, routes)) for path, routes in by_path.items()]
    unknown = _Resource(dispatcher, {})
    endpoints.append(Endpoint("/api/{rest:path}", unknown))
    return Router(endpoints, redirect_slashes=False, default=fallback or unknown)


@frozen
class _Resource:
    """The ASGI application for one path. `routes` is keyed by HTTP method."""

    dispatcher: _Dispatcher
    routes: dict[str, Route]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
        elif route := self.routes.get("GET" if scope["method"] == "HEAD" else scope["method"]):
            await self.dispatcher.serve(route, Request(scope, receive), send)
        elif allowed := ", ".join(self.routes):
            error = HttpError(405, "method_not_allowed", f"this path supports only {allowed}")
            if scope["method"] in ("PUT", "PATCH") and GATE in scope:
                scope[GATE].access.report_refusal(Request(scope), error.code)
            await problem_response(error, {"Allow": allowed})(scope, receive, send)
        else:
            error = not_found("there is no such route", hint=f"{PREFIX}/openapi.json lists them")
            await problem_response(error)(scope, receive, send)


@frozen
class _Dispatcher:
    backend: Backend
    authenticate: Authenticate
    audit: Audit
    nursery: trio.Nursery
    components: dict[type, Any]
    denials: RepeatFilter = Factory(RepeatFilter)

    async def serve(self, route: Route, request: Request, send: Send) -> None:
        has_started = False

        async def tracked_send(message: Message) -> None:
            nonlocal has_started
            has_started = True
            await send(message)

        try:
            async with AsyncExitStack() as services:
                response = await _invoke(route, await self._authorize(route, request), services)
                response.headers.setdefault("Cache-Control", "no-store")
                await response(request.scope, request.receive, tracked_send)
        except Exception as error:
            reported = _client_error(route, error)
            if not has_started:  # otherwise the server aborts the incomplete response
                await problem_response(reported)(request.scope, request.receive, send)
            elif isinstance(reported, HttpError):
                log.warning("%s %s was aborted: %s", route.method, route.path, reported.message)

    async def _authorize(self, route: Route, request: Request) -> Call:
        """Return the call, or raise HttpError if the caller may not use the route."""
        caller = await self.authenticate(request)
        namespace = decode_namespace(route, request, self.backend.only_namespace)
        confined = evolve(caller or ANONYMOUS, namespace=namespace)
        call = Call(request, confined, self.backend, self.audit, self.nursery, self.components)
        # Any handler can open a reader, even if its rule is not about a namespace.
        rules = () if route.rule == PUBLIC else (route.rule, "Workflows/List")
        unmet = [rule for rule in rules if not may_call(rule, confined.roles, namespace)]
        if not unmet:
            return call
        operation = f"{route.method} {PREFIX}{route.path}"
        if caller is None:
            if is_audited(route):
                self.audit(
                    AuditRecord("unauthenticated", f"{operation} without credentials", call.address, method=route.rule)
                )
            hint = "sign in, or send an API token as `Authorization: Bearer TOKEN`"
            raise HttpError(401, "unauthenticated", f"{operation} requires authentication", hint=hint)
        roles, needed = tuple(sorted(caller.roles)), describe_requirement(unmet[0], caller.roles, namespace)
        name = f"{caller.user or call.address} ({', '.join(roles) or 'no role'})"
        text = f"{name} may not call {operation}, which requires {needed}"
        if not self.denials.is_repeat((call.address, text), trio.current_time()):
            self.audit(AuditRecord("role", text, call.address, caller.user, roles, route.rule, namespace=namespace))
        else:
            count_unrecorded_denial(self.audit)
        raise HttpError(403, "forbidden", text)


async def _invoke(route: Route, call: Call, services: AsyncExitStack) -> Response:
    """Call the route's handler with the arguments that it declares."""
    request, hints = call.request, route.hints
    arguments, data = decode_parameters(route, request), b""
    has_key = idempotency.HEADER in request.headers and route.method != "GET" and route.rule != PUBLIC
    if has_key and not route.accepts_idempotency_key:
        raise UsageError(f"this route does not support an {idempotency.HEADER}")
    if "body" in hints:
        max_bytes = route.max_body_bytes or call.shared(WebhookLimit).body_bytes
        data = await read_body(request, max_bytes, cut=route.max_body_bytes is None)
        arguments["body"] = decode_body(data, request.headers.get("content-type", ""), hints["body"])
    if "call" in hints:
        arguments["call"] = call
    if "reader" in hints:
        arguments["reader"] = await services.enter_async_context(call.backend.reading(call.caller))
    if "service" in hints:
        arguments["service"] = await services.enter_async_context(call.backend.writing(call.caller))

    async def respond(request_id: str) -> Response:
        if route.needs_alias_resolved(request.path_params):
            arguments["run_id"] = await _resolve_alias(call, arguments)
        result = await call_handler(
            route, call, arguments | ({"request_id": request_id} if "request_id" in hints else {})
        )
        if isinstance(result, Response):
            return result
        return Response(status_code=204) if result is None else json_response(result, route.status)

    if has_key:
        return await idempotency.respond_once(route, call, arguments["service"], data, respond)
    return await respond("")


async def _resolve_alias(call: Call, arguments: Mapping[str, Any]) -> str:
    """Return the id of the run that the path names, so that the whole request is about one run."""
    if reader := arguments.get("service") or arguments.get("reader"):
        return await run_id_of(reader, arguments["run_id"])
    async with call.backend.reading(call.caller) as reader:
        return await run_id_of(reader, arguments["run_id"])


def _client_error(route: Route, raised: Exception) -> GraftError:
    """Return the error to report. An unexpected one is logged, and its details are withheld."""
    error = unwrap_group(raised)
    if isinstance(error, GraftError):
        return error
    log.error("%s %s failed", route.method, route.path, exc_info=error)
    return GraftError("the request failed; see the server's log")
