"""A nearly full store cuts its log early, and its followers catch up all the same."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from graft.engine.commands import PauseRun
from graft.interfaces import Usage
from graft.raft.messages import InstallSnapshot
from graft.service.maintenance.early_compaction import is_out_of_space
from graft.storage.space import Level, level_of
from tests.member.cluster.members import CONFIG, Cluster, Node, open_cluster
from tests.service.maintenance.test_store_space import FILL, Disk, give
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

MIB = 1 << 20


class Scene:
    """A cluster whose network drops snapshots while `is_stalled`. `offered` has the index of each one, by id."""

    def __init__(self, cluster: Cluster, leader: Node, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = cluster
        self.leader = leader
        self.driver = leader.member.host.driver
        self.follower = next(node for node in cluster.running if node is not leader)
        self.offered: dict[str, int] = {}
        self.is_stalled = True
        send = cluster.network.send

        def send_unless_stalled(source: str, message: Any) -> None:
            if isinstance(message, InstallSnapshot):
                self.offered[message.meta.id] = message.meta.index
                if self.is_stalled:
                    return
            send(source, message)

        monkeypatch.setattr(cluster.network, "send", send_unless_stalled)

    @property
    def first(self) -> int:
        return self.driver.status().first

    async def write(self, size: int = 10) -> None:
        """Append 80 entries of about `size` bytes that change nothing, and wait for the purge that follows."""
        host = self.leader.member.host
        for _ in range(80):
            host.submitter.submit(PauseRun(999, "x" * size, **host.stamp()))
        goal = self.driver.applied + 80
        await until(lambda: self.driver.status().applied_durable >= goal)
        for _ in range(2):
            await self.leader.member.space._polled.wait()

    async def begin_transfer(self, arrival: str = "restarted") -> int:
        """Start a member that needs a snapshot, and return the snapshot's index once it is in transit."""
        if arrival == "restarted":
            await self.follower.kill()
            await self.write()
            await self.leader.cut_log()
            await self.follower.restart()
        else:
            node = self.cluster.add("d")
            await node.start(())
            await self.leader.member.changes.join("d", node.member.incarnation, arrival, "d:1")
        await until(lambda: self.offered)
        (index,) = self.offered.values()
        return index


@asynccontextmanager
async def nearly_full(base: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    """Open a cluster with the default retention, whose leader is at 82% of its quota."""
    config = evolve(CONFIG, retain_entries=10_000, purge_step_entries=1_000, hold_silence_seconds=1.0)
    async with open_cluster(base, config=config) as cluster:
        leader = await cluster.leader()
        for _ in range(3):
            await cluster.end(leader, await cluster.start(FILL, leader, x="x" * 30_000))
        await cluster.settled()
        scene = Scene(cluster, leader, monkeypatch)
        await leader.cut_log()
        await until(lambda: leader.store.bounds().first == scene.first)
        give(leader, leader.store.usage().used_bytes * 100 // 82)
        yield scene


@pytest.mark.parametrize("arrival", ["restarted", "voter", "executor"])
async def test_member_catches_up_with_one_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arrival: str
) -> None:
    async with nearly_full(tmp_path, monkeypatch) as scene:
        index = await scene.begin_transfer(arrival)
        await scene.write()
        assert scene.first <= index + 1
        scene.is_stalled = False
        await scene.cluster.settled()
        assert len(scene.offered) == 1
        await until(lambda: scene.first > index + 1)


async def test_held_log_does_not_count_toward_the_quota(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with nearly_full(tmp_path, monkeypatch) as scene:
        leader = scene.leader
        await scene.begin_transfer()
        await scene.write()
        await scene.write(leader.store.usage().quota_bytes // 200)
        assert level_of(leader.store.usage()) == Level.PAUSING
        assert level_of(leader.member.space.usage()) == Level.WARNING
        assert not leader.member.space.is_short(leader.id)


@pytest.mark.parametrize("cause", ["dead follower", "short disk", "hard limit"])
async def test_hold_gives_way(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cause: str) -> None:
    async with nearly_full(tmp_path, monkeypatch) as scene:
        index = await scene.begin_transfer()
        await scene.write()
        assert scene.first <= index + 1
        if cause == "dead follower":
            await scene.follower.kill()
        elif cause == "short disk":
            Disk(scene.leader, monkeypatch).free_bytes = 32 * MIB
        else:
            await scene.write(scene.leader.store.usage().quota_bytes // 64)
        await until(lambda: scene.first > index + 1)


@pytest.mark.parametrize(
    ("used", "log", "free", "expected"),
    [(199, 110, None, False), (200, 110, None, True), (250, 49, None, False), (250, 50, None, True), (9, 1, 64, True)],
)
def test_out_of_space(used: int, log: int, free: int | None, expected: bool) -> None:
    assert is_out_of_space(Usage(used * MIB, 100 * MIB, free and free * MIB, log * MIB)) == expected
