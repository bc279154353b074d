"""In-process clusters with real workers, disk or memory stores, and an in-memory network."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio
from attrs import evolve

from graft import raft
from graft.api.runs import RunView
from graft.api.starts import Start
from graft.dispatch.blobs import Replication
from graft.dispatch.stages import Pipeline
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.host import AttemptRunner
from graft.errors import Unreachable
from graft.interfaces import Snapshots, Store
from graft.member.cluster.files import FileExchange
from graft.member.cluster.lease_times import LeaseTimes
from graft.member.cluster.member import ClusterMember
from graft.member.cluster.shared_files import SharedFiles
from graft.member.cluster.standby import Standbys
from graft.plan import DeclaredPool
from graft.raft.driver.bootstrap import Founding
from graft.service.maintenance.blob_collector import FileCollector
from graft.statuses import FINAL
from graft.storage.blobs import BlobDirectory
from graft.storage.blobs.objects import ObjectBlobs
from graft.storage.memory import MemoryStore
from graft.storage.memory_snapshots import MemorySnapshots
from graft.storage.snapshots import SnapshotDirectory
from graft.storage.store import open_store
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from graft_dsl import compile_text
from tests.raft.driver.members import HASTY, Clock, SplitMix64
from tests.support.memory_network import MemoryNetwork
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until

# Without `steady_clock`, a stalled machine can expire these leases and change the leader at any time.
TIMES = LeaseTimes(lease=1.5, grace=0.3)
CONFIG = evolve(HASTY, retain_entries=200, purge_step_entries=100, max_version=CLUSTER_VERSION)


class Node:
    """A member's machine, whose storage outlives its restarts."""

    def __init__(self, cluster: Cluster, id: str, incarnation: int | None = None) -> None:
        self.cluster, self.id, self.incarnation = cluster, id, incarnation
        self.store: Store = MemoryStore()
        self.snapshots: Snapshots = MemorySnapshots()
        self.clock = Clock()
        self.capacity = Capacity(cluster.slots, f"{id}:1")
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self.ended.set()
        self.member: ClusterMember
        self.collector: FileCollector
        self.exchange: FileExchange

    async def start(self, founders: Iterable[raft.RaftMember] | None = (), *, wait: bool = False) -> None:
        """Start the member and, if `wait` is set, wait until it has registered."""
        directory = self.cluster.directory
        if directory is not None:
            self.store = open_store(directory / self.id / "store", quota_bytes=1 << 30, map_bytes=1 << 31)
            self.snapshots = SnapshotDirectory(directory / self.id / "snapshots")
        elif hasattr(self, "member"):
            assert isinstance(self.store, MemoryStore)
            assert isinstance(self.snapshots, MemorySnapshots)
            self.store, self.snapshots = self.store.crash(), self.snapshots.restart()
        self.member = ClusterMember(
            MemberEnvironment(
                Founding(self.id, None if founders is None else tuple(founders)),
                self.store,
                self.clock,
                SplitMix64(self.cluster.rng.u64()),
                self.snapshots,
                self.cluster.network.transport(self.id),
                self.cluster.config,
                blobs=None if self.files is None else BlobDirectory(self.files),
            ),
            self.capacity,
            times=self.cluster.times,
            pools=self.cluster.pools,
            strict=True,
        )
        self.cluster.network.join(self.id, self.member.receive)
        self.scope, self.ended = trio.CancelScope(), trio.Event()
        if wait:
            await self.cluster.nursery.start(self._run)
        else:
            self.cluster.nursery.start_soon(self._run)

    async def _run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        try:
            with self.scope:
                async with open_worker(WorkerSettings(file_dir=self.files, capture_print=False)) as worker:
                    if self.files is None:
                        await self.member.run(worker, task_status=task_status)
                    else:
                        await self._run_with_files(worker, task_status)
        finally:
            self.cluster.network.leave(self.id)
            self.member.host.stop_serving()
            self.store.close()
            self.ended.set()

    async def _run_with_files(self, worker: AttemptRunner, task_status: trio.TaskStatus[None]) -> None:
        shared, reported = None, self.cluster.told
        if self.cluster.shared is not None:
            self.collector = FileCollector(self.member.host, self.member.runs.fresh)
            shared = SharedFiles(self.collector, self.cluster.shared, "test", lambda _, text: reported.append(text))
        self.exchange = exchange = FileExchange(self.member.host, self.member.rpc, self.cluster.copy, shared)
        async with trio.open_nursery() as nursery:
            self.standbys = Standbys(self.member, None if shared else exchange.fetch, flush_logs)
            nursery.start_soon(self.standbys.run)
            nursery.start_soon(exchange.run)
            await self.member.run(Pipeline([Replication(exchange, nursery)], worker, nursery), task_status=task_status)

    def crash(self) -> None:
        """Simulate a crash by isolating the member before cancelling it."""
        self.cluster.network.leave(self.id)
        self.cluster.network.isolate(self.id)
        self.scope.cancel()

    async def kill(self) -> None:
        self.crash()
        await self.ended.wait()

    async def cut_log(self) -> None:
        """Compact all applied entries, retrying until the durable state has caught up."""
        driver = self.member.host.driver
        applied = driver.applied

        def is_cut() -> bool:
            driver.compact(applied, force=True)
            return driver.status().first > applied

        await until(is_cut)

    async def restart(self) -> None:
        self.cluster.network.heal()
        await self.start()

    @property
    def files(self) -> Path | None:
        """The directory for stored files, or None if file storage is disabled."""
        return None if self.cluster.files is None else self.cluster.files / self.id

    @property
    def is_running(self) -> bool:
        return not self.ended.is_set()


class Cluster:
    def __init__(self, nursery: trio.Nursery, ids: Iterable[str], base: Path, directory: Path | None) -> None:
        self.nursery, self.base, self.directory = nursery, base, directory
        self.network = MemoryNetwork()
        self.rng = SplitMix64(7)
        self.slots: tuple[tuple[str, int], ...] = (("*", 64),)
        self.times, self.config = TIMES, CONFIG
        self.files: Path | None = None  # parent of the members' file directories
        self.shared: ObjectBlobs | None = None  # shared file storage
        self.told: list[str] = []  # operator log messages
        self.pools: tuple[DeclaredPool, ...] = ()
        self.founders = tuple(raft.RaftMember(id, n + 1, "voter") for n, id in enumerate(ids))
        self.nodes = {founder.id: Node(self, founder.id) for founder in self.founders}

    @asynccontextmanager
    async def copy(self, address: str, sha256: str) -> AsyncIterator[Iterator[bytes]]:
        """Stream a file from the member at `address`, which must be running."""
        node = self.nodes[address.partition(":")[0]]
        await trio.lowlevel.checkpoint()
        if not node.is_running or node.files is None:
            raise Unreachable(f"{address} is down", address=address)
        yield BlobDirectory(node.files).read(sha256)

    def __getitem__(self, id: str) -> Node:
        return self.nodes[id]

    def add(self, id: str) -> Node:
        node = self.nodes[id] = Node(self, id)
        return node

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_running]

    async def leader(self, among: Iterable[str] | None = None) -> Node:
        """Wait for an established leader that all running members, or those in `among`, follow."""
        ids = set(self.nodes if among is None else among)

        def probe() -> Node | None:
            nodes = [node for node in self.running if node.id in ids]
            for node in nodes:
                if node.member.host.leads and all(n.member.host.driver.leader == node.id for n in nodes):
                    return node
            return None

        return await until(probe)

    async def start(self, flow: str, node: Node, run_id: str | None = None, **params: Any) -> str:
        compiled = compile_text("graft = 1\nname = 'f'\n" + flow, filename="flow.toml", base=self.base)
        # A new cluster has a leader before it has raised its version. A real server waits for that too.
        await node.member.wait_bootstrapped()
        return await node.member.runs.start_run(Start(compiled.plan, params, base=self.base, run_id=run_id))

    async def end(self, node: Node, run_id: str, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> RunView:
        """Wait for the run to finish, and return `node`'s view of it."""
        with trio.fail_after(seconds):
            await node.member.runs.wait_end(run_id)
        return node.member.runs.run_view(run_id)

    async def settled(self) -> None:
        """Wait until all running members have caught up, and assert that their states are equal."""

        def equal() -> bool:
            members = [node.member for node in self.running]
            commit = max(member.host.driver.status().commit for member in members)
            return all(member.host.driver.applied == commit for member in members)

        await until(equal)
        hashes = {node.id: node.member.host.engine.state_hash() for node in self.running}
        assert len(set(hashes.values())) == 1, hashes


async def flush_logs() -> bool:
    """Succeed at once, since these members store no step logs."""
    await trio.lowlevel.checkpoint()
    return True


def is_final(node: Node, run_id: str) -> bool:
    return node.member.runs.status(run_id) in FINAL


@asynccontextmanager
async def open_cluster(
    base: Path, ids: Iterable[str] = "abc", *, on_disk: bool = False, start: bool = True, **settings: Any
) -> AsyncIterator[Cluster]:
    """Open a cluster with its flows and modules in `base`. `settings` overrides `Cluster` attributes."""
    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, ids, base, base / "members" if on_disk else None)
        for name, value in settings.items():
            setattr(cluster, name, value)
        for node in cluster.nodes.values():
            node.capacity = Capacity(cluster.slots, f"{node.id}:1")
        nursery.start_soon(cluster.network.run)
        if start:
            for node in cluster.nodes.values():
                await node.start(cluster.founders)
        yield cluster
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def led_by_c(base: Path, version: int = CLUSTER_VERSION) -> AsyncIterator[Cluster]:
    """Open a cluster of a, b and c, led by c. Each member's `on` label is its name."""
    config = evolve(CONFIG, election_timeout_seconds=5.0, max_version=version)
    async with open_cluster(base, start=False, config=config) as cluster:
        for id, node in cluster.nodes.items():
            node.capacity = evolve(node.capacity, labels={"on": id})
            await node.start(cluster.founders)
        host = cluster["c"].member.host
        host.driver.campaign()
        await cluster.leader()
        await cluster["c"].member.changes.transfer("c")
        await until(lambda: host.leads and host.driver.version == version and len(host.engine.state.members) == 3)
        # Placement follows the new version only once the members have registered again.
        await cluster.settled()
        await until(lambda: not any(node.member.host.registration_is_stale for node in cluster.running))
        yield cluster
