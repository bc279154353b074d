"""An embedded engine served on loopback, for testing clients without a cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from graft.member.embedded.engine import Embedded, open_embedded
from graft.member.embedded.socket_server import SingleMember
from graft.security.tls import ServerSecurity
from graft.service.grpc_adapter import cluster_handlers, workflow_handlers
from graft.service.local import LocalService
from graft.transport.limits import Limits
from graft.transport.server import open_server
from graft_dsl import compile_text

QUICK = Limits(shutdown_seconds=0.1, reconnect_min_seconds=0.01, reconnect_max_seconds=0.05)

Wrap = Callable[[str, Callable[..., Any]], Callable[..., Any]]


@asynccontextmanager
async def open_services(
    engine: Embedded,
    *,
    listen: str = "127.0.0.1:0",
    wrap: Wrap = lambda name, handler: handler,
    membership: Any = None,
    security: ServerSecurity | None = None,
    relay: Any = None,
) -> AsyncIterator[str]:
    """Serve `engine` and yield its address. `wrap(method, handler)` can replace a handler."""
    handlers = {
        "Workflows": workflow_handlers(LocalService(engine)),
        "Cluster": cluster_handlers(membership or SingleMember(engine)),
    }
    services = {
        service: {name: wrap(name, handler) for name, handler in methods.items()}
        for service, methods in handlers.items()
    }
    if relay is not None:
        services["Workflows"] = relay.wrap(services["Workflows"])
    async with open_server(services, listen=[listen], limits=QUICK, security=security) as server:
        yield server.addresses[0]


@asynccontextmanager
async def open_engine(directory: Path) -> AsyncIterator[Embedded]:
    async with open_embedded(directory / "data") as engine:
        yield engine


def plan_of(text: str, base: Path = Path("/")) -> Any:
    return compile_text(text, filename="flow.toml", base=base).plan
