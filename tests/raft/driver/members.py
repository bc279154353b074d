"""In-process cluster members, each with a key-value state machine, driver and store, on an in-memory network."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import msgspec
import trio

from graft import raft
from graft.engine import Applied, Change, LazyChange
from graft.errors import GraftError
from graft.interfaces import Snapshots, Store, WriteBatch
from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.driver import RaftDriver
from graft.storage.memory import MemoryStore
from graft.storage.memory_snapshots import MemorySnapshots
from graft.storage.snapshots import SnapshotDirectory
from graft.storage.store import open_store
from tests.support.memory_network import MemoryNetwork
from tests.support.waiting import until

TABLE = "values"

QUIET = raft.Config(id="", election_timeout_seconds=5.0, heartbeat_seconds=0.05)
"""For tests unrelated to elections: a one-second stall does not change the leader."""

HASTY = raft.Config(id="", election_timeout_seconds=0.3, heartbeat_seconds=0.05)
"""Elections after 0.3 to 0.6 s. Without `steady_clock`, the leader may change at any time."""


class Clock:
    """A clock that tests can freeze or advance to simulate a paused process. Its timeouts follow Trio's clock."""

    def __init__(self) -> None:
        self._now = trio.lowlevel.current_clock().current_time if trio.lowlevel.in_trio_run() else time.monotonic
        self._stopped_at: float | None = None
        self._ahead = 0.0
        self.set_ms = 0  # wall clock offset

    def stop(self) -> None:
        self._stopped_at = self.monotonic()

    def go_on(self) -> None:
        self._stopped_at = None

    def jump(self, seconds: float) -> None:
        """Simulate a process pause of `seconds`."""
        self._ahead += seconds

    def monotonic(self) -> float:
        return self._now() + self._ahead if self._stopped_at is None else self._stopped_at

    def boottime(self) -> float:
        return time.monotonic() + self._ahead  # keeps pace with `wall`

    def wall(self) -> int:
        return time.time_ns() // 1_000_000 + self.set_ms


class SplitMix64:
    """SplitMix64."""

    def __init__(self, seed: int) -> None:
        self._state = seed

    def u64(self) -> int:
        self._state = (self._state + 0x9E3779B97F4A7C15) & (2**64 - 1)
        z = self._state
        z = ((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9) & (2**64 - 1)
        z = ((z ^ (z >> 27)) * 0x94D049BB133111EB) & (2**64 - 1)
        return z ^ (z >> 31)


class KeyValues:
    """A state machine in which each command sets one key. `applied` lists indexes in apply order."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._changes: list[Change] = []
        self.applied: list[int] = []
        self.resets = 0
        self.is_urgent = False
        self.values = dict(store.scan(TABLE))

    def encode(self, command: tuple[bytes, bytes]) -> bytes:
        return msgspec.msgpack.encode(command)

    def decode(self, data: bytes) -> tuple[bytes, bytes]:
        return msgspec.msgpack.decode(data, type=tuple[bytes, bytes])

    def apply(self, index: int, command: tuple[bytes, bytes]) -> Applied:
        key, value = command
        self.values[key] = value
        self._changes.append((TABLE, key, value))
        self.applied.append(index)
        return Applied(index, None, None, ())

    def preview(self) -> tuple[list[Change], list[LazyChange]]:
        return self.drain(), []

    def drain(self) -> list[Change]:
        changes, self._changes = self._changes, []
        return changes

    def dispatch(self, batch: list[Applied]) -> None:
        pass

    def reset(self) -> None:
        self.resets += 1
        self._changes = []
        self.values = dict(self._store.scan(TABLE))


class MemberStorage:
    """A member's storage, in memory or on disk. `open` returns the store as a restarted process would see it."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self.store: Store = MemoryStore()
        self.snapshots: Snapshots = MemorySnapshots()
        self._opened = False

    def open(self) -> Store:
        if self._directory is not None:
            self.store = open_store(self._directory / "store", quota_bytes=1 << 30, map_bytes=1 << 31)
            self.snapshots = SnapshotDirectory(self._directory / "snapshots")
        elif self._opened:
            assert isinstance(self.store, MemoryStore)
            assert isinstance(self.snapshots, MemorySnapshots)
            self.store, self.snapshots = self.store.crash(), self.snapshots.restart()
        self._opened = True
        return self.store


class Member:
    """One member. `start` runs it in the cluster's nursery; `kill` cuts it off and cancels it."""

    def __init__(self, cluster: Cluster, id: str, storage: MemberStorage) -> None:
        self.cluster, self.id, self.storage = cluster, id, storage
        self.clock = Clock()
        self.scope = trio.CancelScope()
        self.stopped = trio.Event()
        self.error: BaseException | None = None

    async def start(self, founders: Sequence[raft.RaftMember] | None = ()) -> None:
        store = self.storage.open()
        self.cluster.before_start(self, store)
        self.machine = KeyValues(store)
        self.driver = RaftDriver(
            store,
            self.machine,
            Founding(self.id, founders),
            self.clock,
            SplitMix64(self.cluster.seed()),
            config=self.cluster.config,
            transport=self.cluster.network.transport(self.id),
            snapshots=self.storage.snapshots,
        )
        self.driver.replay()
        self.cluster.network.join(self.id, cast(Any, self.driver.receive))
        self.scope, self.stopped, self.error = trio.CancelScope(), trio.Event(), None
        await self.cluster.nursery.start(self.run, store)

    async def run(self, store: Store, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            with self.scope:
                await self.driver.run(task_status=task_status)
        except BaseExceptionGroup as group:
            self.error = leaf(group)
        finally:
            self.cluster.network.leave(self.id)
            store.close()
            self.stopped.set()

    async def kill(self) -> None:
        """Disconnect the member and cancel it."""
        self.cluster.network.leave(self.id)
        self.cluster.network.isolate(self.id)
        self.scope.cancel()
        await self.stopped.wait()

    @property
    def is_running(self) -> bool:
        return hasattr(self, "driver") and not self.stopped.is_set()

    async def put(self, key: bytes, value: bytes) -> int:
        """Set a key and return the applied index, or raise Rejected."""
        answer: list[Any] = []
        answered = trio.Event()

        def take(result: Any) -> None:
            answer.append(result)
            answered.set()

        self.driver.propose((key, value), take, take)
        await answered.wait()
        if isinstance(answer[0], Exception):
            raise answer[0]
        assert isinstance(answer[0], Applied)
        return answer[0].index

    async def get(self, key: bytes) -> bytes | None:
        """Perform a linearizable read, retrying until it succeeds."""

        async def read() -> tuple[bytes | None]:
            return (await self.driver.read(lambda: self.machine.values.get(key)),)

        return (await until(read))[0]


def leaf(error: BaseException) -> BaseException:
    """Return the GraftError in a group, or else its first exception."""
    if isinstance(error, BaseExceptionGroup):
        mine, _ = error.split(GraftError)
        return leaf((mine or error).exceptions[0])
    return error


class Cluster:
    def __init__(
        self, nursery: trio.Nursery, ids: Iterable[str], directory: Path | None, config: raft.Config, seed: int
    ) -> None:
        self.nursery, self.config = nursery, config
        self.network = MemoryNetwork()
        self._rng = SplitMix64(seed)
        self._directory = directory
        self.founders = tuple(raft.RaftMember(id, n + 1, "voter") for n, id in enumerate(ids))
        self.members = {founder.id: self.add(founder.id) for founder in self.founders}
        self.before_start: Callable[[Member, Store], None] = lambda member, store: None

    def seed(self) -> int:
        return self._rng.u64()

    def add(self, id: str) -> Member:
        directory = None if self._directory is None else self._directory / id
        if directory is not None:
            directory.mkdir()
        return Member(self, id, MemberStorage(directory))

    def __getitem__(self, id: str) -> Member:
        return self.members[id]

    @property
    def running(self) -> list[Member]:
        return [member for member in self.members.values() if member.is_running]

    async def leader(self, among: Iterable[str] | None = None) -> Member:
        """Wait for a leader that a majority of `among` follows."""
        ids = set(self.members if among is None else among)

        def current_leader() -> Member | None:
            statuses = [m.driver.status() for m in self.running if m.id in ids]
            term = max((status.term for status in statuses), default=0)
            for status in statuses:
                followers = sum(other.leader == status.id and other.term == term for other in statuses)
                if status.role == "leader" and status.term == term and 2 * followers > len(ids):
                    return self.members[status.id]
            return None

        return await until(current_leader)

    async def put(self, key: bytes, value: bytes, among: Iterable[str] | None = None) -> Member:
        """Retry a write on the current leader until it succeeds, and return that member."""
        ids = list(self.members if among is None else among)

        async def done() -> Member | None:
            for member in (m for m in self.running if m.id in ids and m.driver.leads):
                await member.put(key, value)
                return member
            return None

        return await until(done)

    async def settled(self, *ids: str) -> None:
        """Wait for the members to apply all committed entries, and check that their values match."""
        members = [self.members[id] for id in ids or self.members]

        def equal() -> bool:
            commit = max(member.driver.status().commit for member in members)
            return all(member.driver.applied == commit for member in members)

        await until(equal)
        assert all(member.machine.values == members[0].machine.values for member in members)


@asynccontextmanager
async def open_cluster(
    ids: Iterable[str] = "abc",
    directory: Path | None = None,
    *,
    config: raft.Config | None = None,
    seed: int = 1,
    start: bool = True,
) -> AsyncIterator[Cluster]:
    """Open a cluster whose first member campaigns immediately. `config` defaults to QUIET.

    A member that fails records the exception in `error`, and the others keep running.
    """
    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, ids, directory, config or QUIET, seed)
        nursery.start_soon(cluster.network.run)
        if start:
            for member in cluster.members.values():
                await member.start(cluster.founders)
            cluster.running[0].driver.campaign()
        yield cluster
        nursery.cancel_scope.cancel()


def stored(store: Store) -> dict[bytes, bytes]:
    return dict(store.scan(TABLE))


__all__ = [
    "HASTY",
    "QUIET",
    "TABLE",
    "Cluster",
    "Member",
    "WriteBatch",
    "open_cluster",
    "stored",
]
