"""A server and the workers of an app, all of them production code, on a network that can fail.

Only the store, the gRPC transport and the processes are fakes.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, Self

import trio
from attrs import evolve

import graft
from graft.apps.attachment import Attachment
from graft.apps.worker import open_app_worker
from graft.dispatch.apps.handler import attach
from graft.dispatch.apps.workers import AppWorkers
from graft.dispatch.stages import Pipeline
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.host import Host
from graft.errors import GraftError, Unreachable
from graft.ids import LOCAL_MEMBER
from graft.member.embedded.engine import RAFT_CONFIG, SLOTS, _raise_version
from graft.plan.apps import app_base
from graft.platform.system import SystemClock, SystemEntropy
from graft.raft.driver.bootstrap import Founding
from graft.security.encryption import SecretCipher
from graft.service.local import LocalService
from graft.service.runs import Runs
from graft.storage.memory import MemoryStore
from graft.transport.calls import anonymous_caller
from graft.transport.proto import graft_pb2 as pb
from graft.worker.hosts import app_wire, wire
from graft.worker.worker import open_worker
from tests.promises.ledger import Ledger, WorkerLife
from tests.promises.tasks import current_worker
from tests.promises.virtual_time import now

ADDRESS = "server:1"
LATENCIES = (0.0, 0.001, 0.05)  # in seconds; each stream has one of them
STOP_GRACE_SECONDS = 5.0  # for which a leaving worker waits for its threads after the drain


class Server:
    """One process of the only member."""

    def __init__(self, store: MemoryStore) -> None:
        self.store = store
        self.scope = trio.CancelScope()
        environment = MemberEnvironment(
            Founding(LOCAL_MEMBER), store, SystemClock(), SystemEntropy(), config=RAFT_CONFIG
        )
        self.host = Host(environment, Capacity(SLOTS))
        self.host.values.cipher = SecretCipher.ephemeral()

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        host = self.host
        with self.scope:
            async with open_worker() as worker, trio.open_nursery() as self.nursery:
                await self.nursery.start(host.driver.run)
                await _raise_version(host.driver)
                self.apps = AppWorkers(host, self.nursery)
                await host.serve_standalone(Pipeline([], worker, self.nursery, [self.apps], [self.apps]))
                self.runs = Runs(host)
                self.service = LocalService(self.runs)
                host.start_schedules()
                self.nursery.start_soon(host.lead)
                task_status.started()


class Pipe:
    """One direction of a stream. It keeps the order of its messages, and delivers none while `is_blocked()`."""

    def __init__(self, latency: float, is_blocked: Callable[[], bool]) -> None:
        self._latency = latency
        self._is_blocked = is_blocked
        self._sender, self._receiver = trio.open_memory_channel[tuple[float, Any]](math.inf)

    def put(self, message: Any) -> None:
        """Send a message or an error. None ends the stream."""
        self._sender.send_nowait((now() + self._latency, message))

    def break_off(self) -> None:
        """Lose what is on its way, and reset the stream."""
        with suppress(trio.WouldBlock):
            while True:
                self._receiver.receive_nowait()
        self.put(Unreachable("the connection was lost", address=ADDRESS))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        due, message = await self._receiver.receive()
        if due > now():
            await trio.sleep_until(due)
        while self._is_blocked():  # noqa: ASYNC110 - like a retransmission timer
            await trio.sleep(1)
        if message is None:
            raise StopAsyncIteration
        if isinstance(message, GraftError):
            raise message
        return message


class Stream:
    """An `Attach` call, as `ClientCall` presents it. It shows the ledger what the member tells the worker."""

    was_reset = False

    def __init__(self, worker: AppProcess, server: Server, latency: float) -> None:
        self.going_away = trio.Event()
        self.requests = Pipe(latency, lambda: "up" in worker.blocked)
        self.replies = Pipe(latency, lambda: "down" in worker.blocked)
        self._life = worker.life
        self._server = server
        self._frames = wire.FrameReader(app_wire.FROM_MEMBER)
        self._is_broken = False

    def break_off(self) -> None:
        self._is_broken = True
        self.requests.break_off()
        self.replies.break_off()

    async def send(self, requests: AsyncIterable[pb.AttachRequest]) -> None:
        async for request in requests:
            if not self._is_broken:
                self.requests.put(request)

    async def serve(self) -> None:
        server = self._server
        try:
            async with aclosing(attach(server.apps, server.runs, self.requests, anonymous_caller("app:1"))) as replies:
                async for reply in replies:
                    if not self._is_broken:
                        self._observe(reply)
                        self.replies.put(reply)
        except GraftError as error:
            self.replies.put(error)
        else:
            self.replies.put(None)

    def _observe(self, reply: pb.AttachReply) -> None:
        life = self._life
        for message in self._frames.feed(reply.frames):
            if isinstance(message, app_wire.Heard):
                life.heard_at.append(message.sent_at)
            elif isinstance(message, app_wire.Refused):
                run_id = self._server.host.view.run(message.key[0]).id
                life.refusals.append((run_id, now()))
                life.ledger.note(f"the engine refuses the reclaim of {run_id} by {life.name}")

    def __aiter__(self) -> Pipe:
        return self.replies


class AppProcess:
    """A worker. It is also the client and the channel through which its `Attachment` reaches the server."""

    address = ADDRESS

    def __init__(self, world: World, release: str, queues: tuple[str, ...], max_steps: int) -> None:
        self.life = WorkerLife(world.ledger, f"w{len(world.workers) + 1}", queues)
        self.release = release
        self.queues = queues
        self.blocked: tuple[str, ...] = ()  # the directions in which it is cut off: "up" and "down"
        self._world = world
        self._max_steps = max_steps
        self._streams: list[Stream] = []
        self._scope = trio.CancelScope()
        offer = world.offer
        flows = tuple(evolve(flow, base=app_base(offer.app, release)) for flow in offer.flows)
        offer = evolve(offer, release=release, flows=flows, max_steps=max_steps, queues=queues, sources=())
        directory = world.directory / self.life.name
        directory.mkdir()
        self._attachment = Attachment(offer, self._connect, directory)

    @property
    def is_serving(self) -> bool:
        return self.life.gives_up_at == math.inf

    async def run(self) -> None:
        current_worker.set(self.life)
        spec = self._world.app._worker_spec(trio.lowlevel.current_trio_token())
        spec = evolve(spec, release=self.release, max_steps=self._max_steps)
        with self._scope:
            async with open_app_worker(spec, self._attachment.worker_settings()) as worker:
                try:
                    await self._attachment.run(worker)
                except GraftError as error:
                    self._world.ledger.note(f"{self.life.name} cannot start: {error.message}")
                    self.kill()

    async def drain(self, seconds: float) -> None:
        self.life.gives_up_at = now() + seconds + STOP_GRACE_SECONDS
        await self._attachment.drain(seconds)
        self._world.ledger.note(f"{self.life.name} has left")
        self.kill()

    def kill(self) -> None:
        self.life.gives_up_at = min(self.life.gives_up_at, now())
        self.life.is_gone = True
        self.drop_connections()
        self._scope.cancel()

    def drop_connections(self) -> None:
        for stream in self._streams:
            stream.break_off()
        self._streams.clear()

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[Self]:
        yield self

    async def _with_channel(self, use: Callable[[Self], Awaitable[None]]) -> None:
        await use(self)

    @asynccontextmanager
    async def stream(self, service: str, method: str, requests: AsyncIterable[Any]) -> AsyncIterator[Stream]:
        server = self._world.server
        if server is None or self.blocked or self.life.is_gone:
            raise Unreachable("cannot connect", address=ADDRESS)
        stream = Stream(self, server, self._world.rng.choice(LATENCIES))
        self._streams.append(stream)
        server.nursery.start_soon(stream.serve)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stream.send, requests)
                yield stream
                nursery.cancel_scope.cancel()
        finally:
            stream.requests.put(None)


class World:
    """The processes of one test. `server` is None during an outage."""

    def __init__(self, app: graft.App, ledger: Ledger, rng: Random, directory: Path, nursery: trio.Nursery) -> None:
        self.app = app
        self.offer = app._release_offer()
        self.ledger = ledger
        self.rng = rng
        self.directory = directory
        self.nursery = nursery
        self.server: Server | None = None
        self.workers: list[AppProcess] = []
        self._store = MemoryStore()

    async def start_server(self) -> None:
        server = Server(self._store)
        await self.nursery.start(server.run)
        self.server = server
        self.ledger.note("the server is up")

    async def interrupt_server(self, seconds: float) -> None:
        """Kill the server, and start another on its store after `seconds`."""
        server = self.server
        assert server is not None, "the server is down"
        self.ledger.note("the server is killed")
        self.server = None
        self._store = server.store.copy()
        for worker in self.workers:
            worker.drop_connections()
        server.scope.cancel()
        await trio.sleep(seconds)
        await self.start_server()

    def start_worker(self, release: str = "r1", queues: tuple[str, ...] = (), max_steps: int = 8) -> AppProcess:
        worker = AppProcess(self, release, queues, max_steps)
        self.workers.append(worker)
        self.ledger.note(
            f"{worker.life.name} starts: {release}, {max_steps} slots, queues {', '.join(queues) or 'all'}"
        )
        self.nursery.start_soon(worker.run)
        return worker


@asynccontextmanager
async def open_world(app: graft.App, ledger: Ledger, rng: Random, directory: Path) -> AsyncIterator[World]:
    async with trio.open_nursery() as nursery:
        world = World(app, ledger, rng, directory, nursery)
        await world.start_server()
        yield world
        for worker in world.workers:
            worker.kill()
        nursery.cancel_scope.cancel()
