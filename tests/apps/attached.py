"""A harness that attaches real workers to members, all on the test's event loop."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import trio
from attrs import define, evolve

from graft.apps.attachment import Attachment
from graft.apps.worker import open_app_worker
from graft.client import Client
from graft.dispatch.apps.handler import attach
from graft.member.embedded.engine import open_embedded
from graft.member.embedded.socket_server import SingleMember
from graft.service.grpc_adapter import cluster_handlers, workflow_handlers
from graft.service.local import LocalService
from graft.transport.server import open_server
from graft.worker.hosts import app_wire
from tests.support.servers import QUICK
from tests.support.waiting import until

_numbers = count(1)


@pytest.fixture(autouse=True)
def quick_heartbeats(monkeypatch):
    """Shorten the heartbeats. Both sides share a loop and `steady_clock`, so a stall delays them equally."""
    monkeypatch.setattr(app_wire, "HEARTBEAT_SECONDS", 0.05)
    monkeypatch.setattr(app_wire, "SILENCE_SECONDS", 0.5)
    monkeypatch.setattr(app_wire, "CLOSED_SECONDS", 0.1)


@define
class RunningWorker:
    attachment: Attachment
    directory: Path
    scope: trio.CancelScope
    exited: trio.Event

    async def kill(self):
        self.scope.cancel()
        await self.exited.wait()

    async def leave(self, seconds):
        await self.attachment.drain(seconds)
        await self.kill()

    @property
    def addresses(self):
        """The members that it has a stream to."""
        return [session.address for session in self.attachment._state.sessions]


class Workers:
    """The workers of one app."""

    def __init__(self, app, directory, nursery):
        self._app = app
        self._directory = directory
        self._nursery = nursery

    async def start(self, connect, *, release="r1", max_steps=8, around_step=(), grace_ms=5000, queues=(), **offered):
        """Start a worker, and return it once it is registered."""
        offer = evolve(self._app._release_offer(), release=release, max_steps=max_steps, queues=queues)
        offer = evolve(offer, sources=(), **offered)  # Its name is made up, so it must not join another release.
        spec = self._app._worker_spec(trio.lowlevel.current_trio_token())
        spec = evolve(spec, release=release, max_steps=max_steps, around_step=around_step, directory=self._directory)
        directory = self._directory / f"worker-{next(_numbers)}"
        directory.mkdir()
        worker = RunningWorker(Attachment(offer, connect, directory), directory, trio.CancelScope(), trio.Event())

        async def serve(task_status):
            settings = evolve(worker.attachment.worker_settings(), stop_grace_ms=grace_ms)
            with worker.scope:
                async with open_app_worker(spec, settings) as runner:
                    await worker.attachment.run(runner, task_status)
            worker.exited.set()

        await self._nursery.start(serve)
        return worker


@asynccontextmanager
async def open_workers(app, directory):
    async with trio.open_nursery() as nursery:
        yield Workers(app, directory, nursery)
        nursery.cancel_scope.cancel()


@define
class Standalone:
    engine: object
    address: str
    client: Client

    def connect(self, address=None):
        return partial(Client, address or self.address, limits=QUICK)


@asynccontextmanager
async def open_standalone(directory, listen="127.0.0.1:0"):
    """Serve an embedded engine, by default on loopback."""
    async with open_embedded(directory / "data") as engine:
        services = {
            "Workflows": {**workflow_handlers(LocalService(engine)), "Attach": partial(attach, engine.apps, engine)},
            "Cluster": cluster_handlers(SingleMember(engine)),
        }
        async with (
            open_server(services, listen=[listen], limits=QUICK) as server,
            Client(server.addresses[0]) as client,
        ):
            yield Standalone(engine, server.addresses[0], client)


async def result_of(client, run_id):
    """Wait for a run to succeed, and return its result."""
    run = await until(lambda: finished(client, run_id))
    assert run.status == "succeeded", run.error
    return run.outputs["result"]


async def finished(client, run_id):
    run = await client.get(run_id)
    return run if run.status in ("succeeded", "failed", "cancelled") else None


async def step_of(client, run_id, path):
    return next((step for step in (await client.get(run_id)).steps if step.path == path), None)
