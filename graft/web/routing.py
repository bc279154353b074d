"""The route table, from which dispatch, authorization, the OpenAPI document and the UI's types are derived.

A handler is an async function. Its name is the operation id, and its docstring the description. It receives only the
parameters that it declares:

====================  ==========================================================================================
``call``              the `Call`
``reader``            a `RunReader` for the caller, open until the response has been sent
``service``           a `Service` for the caller, likewise
``body``              the JSON body, decoded as the annotated attrs class; or the raw body, if annotated `bytes`
``request_id``        an id that all repeats of an `Idempotency-Key` share, or ""; the handler must deduplicate by it
``filters``           an attrs record, each field of which is an optional query parameter
any other name        a path parameter if the path has ``{name}``, and otherwise a query parameter
====================  ==========================================================================================

Use `Annotated[..., msgspec.Meta(...)]` for bounds and descriptions. A handler returns an attrs record (sent as JSON),
None (204), or a Starlette `Response`. It reports errors by raising `GraftError` or `graft.web.problems.HttpError`.
Annotations are evaluated, so their types cannot be imported under `TYPE_CHECKING`.
"""

from __future__ import annotations

import importlib
import inspect
import pkgutil
from collections.abc import Awaitable, Callable, Mapping
from functools import cache, cached_property
from typing import Annotated, Any, Final, Literal, get_origin

import trio
from attrs import fields, frozen
from msgspec import Meta
from starlette.requests import Request

from graft.namespaces import NAMESPACE
from graft.observability.audit import Audit
from graft.plan.peers import ALIAS_PREFIX
from graft.utilities.type_hints import signature, strict_hints
from graft.web import routes
from graft.web.backend import Backend, Caller

PREFIX: Final = "/api/v1"
PUBLIC: Final = "public"
"""The `rule` of a route that requires no role."""
MAX_BODY_BYTES: Final = 1 << 20
JSON: Final = "application/json"
INJECTED: Final = frozenset({"call", "reader", "service", "body", "request_id", "filters"})


@frozen
class WebhookLimit:
    """The component with the value of `web.max_webhook_size`."""

    body_bytes: int = MAX_BODY_BYTES


@frozen
class Call:
    """A request in progress.

    Attributes:
        caller: `ANONYMOUS` if a public route was called without credentials.
        nursery: For tasks that outlive the request. They must handle their own errors.
    """

    request: Request
    caller: Caller
    backend: Backend
    audit: Audit
    nursery: trio.Nursery
    _components: dict[type, Any]

    def shared[T](self, cls: type[T]) -> T:
        """Return the application's instance of `cls`: the one passed to `create_app`, or else a cached `cls()`."""
        if cls not in self._components:
            self._components[cls] = cls()
        component: T = self._components[cls]
        return component

    @property
    def address(self) -> str:
        """The client's IP address, or "" if it is unknown."""
        return self.request.client.host if self.request.client else ""


@frozen
class Parameter:
    """A path or query parameter of a route."""

    name: str
    location: Literal["path", "query"]
    type: Any
    default: Any

    @property
    def is_required(self) -> bool:
        return self.default is inspect.Parameter.empty

    @property
    def is_repeatable(self) -> bool:
        is_annotated = get_origin(self.type) is Annotated
        return self.default == () or get_origin(self.type.__origin__ if is_annotated else self.type) is tuple


_Namespace = Annotated[str, Meta(pattern=f"^{NAMESPACE.pattern}$", description="The namespace of the request.")]
NAMESPACE_PARAMETER: Final = Parameter("namespace", "query", _Namespace, "")
"""The parameter that the dispatcher reads for all routes. Handlers find it in `Call.caller`."""


@frozen(slots=False)
class Route:
    """An operation of the HTTP API.

    Attributes:
        path: Relative to `PREFIX`, such as `/runs/{run_id}`.
        rule: The gRPC method whose roles may call it, such as `Workflows/Act`, or `PUBLIC`.
        status: The status of a successful response, unless the handler returns None.
        media_type: The content type, if the handler returns a `Response`.
        schema: The record that such a response contains, for the OpenAPI document.
        max_body_bytes: None for the configured `WebhookLimit`. The handler must then reject a longer, cut-off body.
        replayable: False if the response must not be stored for an `Idempotency-Key`, because it contains a secret.
        resolves_alias: True if the handler deals with an `@NAME` in `run_id`. Any other receives the id of the run.
    """

    method: Literal["GET", "POST", "PUT", "DELETE"]
    path: str
    handler: Callable[..., Awaitable[Any]]
    rule: str
    status: int = 200
    media_type: str = JSON
    schema: Any = None
    max_body_bytes: int | None = MAX_BODY_BYTES
    replayable: bool = True
    resolves_alias: bool = False

    @property
    def name(self) -> str:
        return self.handler.__name__

    @property
    def accepts_namespace(self) -> bool:
        """False for webhooks and logins, whose query parameters a third party chooses."""
        return self.rule != PUBLIC or (self.method, self.path) == ("GET", "/session")

    @property
    def accepts_idempotency_key(self) -> bool:
        return self.replayable and self.method != "GET" and self.rule != PUBLIC and "service" in self.hints

    def needs_alias_resolved(self, path_params: Mapping[str, Any]) -> bool:
        """Return whether a request names its run by an alias, which the dispatcher has to resolve."""
        return not self.resolves_alias and str(path_params.get("run_id", "")).startswith(ALIAS_PREFIX)

    @cached_property
    def hints(self) -> dict[str, Any]:
        return strict_hints(self.handler, include_extras=True)

    @cached_property
    def parameters(self) -> tuple[Parameter, ...]:
        return self.filters + tuple(
            Parameter(name, "path" if f"{{{name}}}" in self.path else "query", self.hints[name], parameter.default)
            for name, parameter in signature(self.handler).parameters.items()
            if name not in INJECTED
        )

    @cached_property
    def filters(self) -> tuple[Parameter, ...]:
        if (record := self.hints.get("filters")) is None:
            return ()
        types = strict_hints(record, include_extras=True)
        return tuple(Parameter(field.name, "query", types[field.name], field.default) for field in fields(record))


@cache
def all_routes() -> tuple[Route, ...]:
    """Return every route in matching order: a literal path segment sorts before a parameter."""
    modules = pkgutil.iter_modules(routes.__path__, f"{routes.__name__}.")
    table = [route for module in modules for route in importlib.import_module(module.name).ROUTES]
    return tuple(sorted(table, key=lambda route: (route.path, route.method)))
