"""The store implementations under contract test. Register new ones in STANDS."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from graft.interfaces import Store
from graft.sim.store import SimulatedStore
from graft.storage.memory import MemoryStore
from graft.storage.store import DiskStore, open_store


class Stand:
    """A restartable store. `restart` either closes it cleanly or discards its in-memory state."""

    store: Store

    def restart(self) -> Store:
        raise NotImplementedError

    def damage(self, index: int) -> None:
        """Flip a bit in the stored entry at `index`."""
        raise NotImplementedError

    def before_and_after_a_restart(self) -> Iterator[Store]:
        yield self.store
        yield self.restart()


class DiskStand(Stand):
    def __init__(self, directory: Path, quota_bytes: int) -> None:
        self._path, self._quota = directory / ".graft", quota_bytes
        self.store: Store = self._open()

    def _open(self) -> Store:
        return open_store(self._path, quota_bytes=self._quota, map_bytes=1 << 30)

    def restart(self) -> Store:
        self.store.close()
        self.store = self._open()
        return self.store

    def damage(self, index: int) -> None:
        assert isinstance(self.store, DiskStore)
        location = self.store._log._locations[index - self.store.bounds().first]
        assert location is not None
        segment, row = location
        last = row.offset + row.length - 1
        segment.file.write_at(last, bytes([segment.file.read_at(last, 1)[0] ^ 1]))


class MemoryStand(Stand):
    def __init__(self, directory: Path, quota_bytes: int) -> None:
        self._memory = self.store = MemoryStore(quota_bytes=quota_bytes)

    def restart(self) -> Store:
        self._memory = self.store = self._memory.crash()
        return self._memory

    def damage(self, index: int) -> None:
        self._memory.rot(index)


class SimulatedStand(Stand):
    def __init__(self, directory: Path, quota_bytes: int) -> None:
        self._disk = self.store = SimulatedStore(quota_bytes=quota_bytes)

    def restart(self) -> Store:
        self._disk.close()
        self._disk = self.store = self._disk.copy()
        return self._disk

    def damage(self, index: int) -> None:
        self._disk.rot(index)


STANDS: dict[str, Callable[[Path, int], Stand]] = {
    "disk": DiskStand,
    "memory": MemoryStand,
    "simulated": SimulatedStand,
}


@pytest.fixture(params=STANDS)
def stand_with_quota(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[[int], Stand]]:
    stands: list[Stand] = []

    def make(quota_bytes: int) -> Stand:
        stands.append(STANDS[request.param](tmp_path, quota_bytes))
        return stands[-1]

    yield make
    for stand in stands:
        stand.store.close()


@pytest.fixture
def stand(stand_with_quota: Callable[[int], Stand]) -> Stand:
    return stand_with_quota(1 << 28)


@pytest.fixture
def store(stand: Stand) -> Store:
    return stand.store
