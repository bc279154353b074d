"""The grpc.health.v1 service, for Kubernetes and load balancers. An empty service name means the whole server."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable
from typing import Any

import trio
from attrs import evolve
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from graft.security.roles import CALLERS
from graft.transport.bare_messages import ROUTING_SERVICE, SERVING
from graft.transport.headers import HEALTH_PACKAGE
from graft.transport.lineage import Lineage
from graft.transport.methods import Method
from graft.transport.standard_protos import message_class

HealthCheckRequest = message_class(HEALTH_PACKAGE, "HealthCheckRequest")
HealthCheckResponse = message_class(HEALTH_PACKAGE, "HealthCheckResponse")

NOT_SERVING, UNKNOWN = 2, 3  # the other values of HealthCheckResponse.ServingStatus
CHECK = Method(
    "Health",
    "Check",
    HealthCheckRequest,
    HealthCheckResponse,
    client_streaming=False,
    server_streaming=False,
    callers=CALLERS["READERS"],
    mutates=False,
    is_incompressible=False,
    is_concurrent=False,
    package=HEALTH_PACKAGE,
)
WATCH = evolve(CHECK, name="Watch", server_streaming=True)


class Health:
    """The serving status of a server and its services. `has_leader` and `has_region` are for `ROUTING_SERVICE`."""

    def __init__(
        self,
        *,
        serving: bool = True,
        has_leader: Callable[[], bool] = lambda: True,
        has_region: Callable[[], bool] = lambda: False,
        lineage: Callable[[], Lineage] = Lineage,
    ) -> None:
        self.lineage = lineage
        self._has_leader, self._has_region = has_leader, has_region
        self._states = {"": serving}
        self._registered: frozenset[str] = frozenset()
        self._changed = trio.Event()

    def register(self, services: Iterable[str]) -> None:
        """Report the state of the whole server for `services`, unless `set` gives one its own."""
        self._registered |= frozenset(services)

    def set(self, serving: bool, service: str = "") -> None:
        """Set the status of the server, or of a fully qualified service such as `graft.v1.Workflows`."""
        self._states[service] = serving
        self._changed.set()
        self._changed = trio.Event()

    async def check(self, request: Any, caller: object = None) -> Any:
        if request.service == ROUTING_SERVICE and self._has_region():
            state: Any = SERVING if self._states[""] and self._has_leader() else NOT_SERVING
            return HealthCheckResponse(status=state)
        if request.service not in self._states and request.service not in self._registered:
            raise GRPCError(Status.NOT_FOUND, f"unknown service {request.service[:200]}")
        return self._reply(request.service)

    async def watch(self, request: Any, caller: object = None) -> AsyncGenerator[Any]:
        last = None
        while True:
            changed, reply = self._changed, self._reply(request.service)
            if reply.status != last:
                last = reply.status
                yield reply
            await changed.wait()

    def _reply(self, service: str) -> Any:
        serving = self._states.get(service, self._states[""] if service in self._registered else None)
        state: Any = UNKNOWN if serving is None else SERVING if serving else NOT_SERVING
        return HealthCheckResponse(status=state)


__all__ = ["CHECK", "ROUTING_SERVICE", "SERVING", "WATCH", "Health", "HealthCheckRequest", "HealthCheckResponse"]
