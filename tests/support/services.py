"""Stub handlers for every method of graft.proto."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any

import trio

from graft.engine.commands import CLUSTER_VERSION
from graft.errors import Rejected, UnknownRun
from graft.transport.methods import METHODS, Method
from graft.transport.proto import graft_pb2
from graft.transport.server import Caller, Services


def make_services() -> Services:
    methods: dict[str, dict[str, Any]] = {}
    for service in ("Cluster", "Workflows"):
        methods[service] = {method.name: _stub(method) for method in METHODS.values() if method.service == service}
    methods["Cluster"]["Status"] = status
    methods["Workflows"]["Get"] = get
    methods["Workflows"]["Watch"] = watch
    methods["Workflows"]["StartMany"] = start_many
    methods["Workflows"]["SendBundle"] = send_bundle
    methods["Workflows"]["List"] = whoami
    return methods


def _stub(about: Method) -> Any:
    async def unary(request: Any, caller: Caller) -> Any:
        return about.reply()

    async def stream(request: Any, caller: Caller) -> AsyncGenerator[Any]:
        for _ in range(3):
            yield about.reply()

    return stream if about.server_streaming else unary


async def status(request: Any, caller: Caller) -> Any:
    return METHODS["Cluster/Status"].reply(cluster_version=CLUSTER_VERSION)


async def get(request: Any, caller: Caller) -> Any:
    """Respond, fail or hang, depending on the run id."""
    match request.run_id:
        case "unknown":
            raise UnknownRun("no run unknown", hint="graft runs lists them")
        case "overloaded":
            raise Rejected("too much to do", reason="overloaded", leader="b")
        case "bug":
            raise ZeroDivisionError("secret of the house")
        case "grouped":
            async with trio.open_nursery() as nursery:
                nursery.start_soon(get, graft_pb2.GetRequest(run_id="unknown"), caller)
        case "slow":
            await trio.sleep_forever()
    size = int(request.run_id) if request.run_id.isdecimal() else 0
    return graft_pb2.RunView(run_id=request.run_id, params=b"x" * size)


async def watch(request: Any, caller: Caller) -> AsyncGenerator[Any]:
    """Yield events 1 to `after`, then finish, fail or hang, depending on the run id."""
    for seq in range(1, request.after + 1):
        yield graft_pb2.EventView(seq=seq, run_id=request.run_id)
    if request.run_id == "unknown":
        raise UnknownRun("no run unknown")
    if request.run_id == "forever":
        await trio.sleep_forever()


async def start_many(request: Any, caller: Caller) -> Any:
    """Handle one request of a batch, failing for special run ids."""
    match request.run_id:
        case "unknown":
            raise UnknownRun("no run unknown")
        case "bug":
            raise ZeroDivisionError("secret of the house")
    return graft_pb2.StartReply(run_id=request.run_id)


async def send_bundle(requests: AsyncIterator[Any], caller: Caller) -> AsyncGenerator[Any]:
    async for request in requests:
        yield graft_pb2.BundleReply(bundle=request.data.decode()[:100])
        if request.data == b"enough":
            return


async def whoami(request: Any, caller: Caller) -> Any:
    return graft_pb2.ListReply(runs=[graft_pb2.RunSummary(run_id=caller.identity, name=",".join(sorted(caller.roles)))])
