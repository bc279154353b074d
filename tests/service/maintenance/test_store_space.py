"""Full stores: new runs are rejected, active runs finish or pause, and members stay up."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from statistics import median_low
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve
from msgspec.structs import replace

from graft.api.starts import Start
from graft.engine.commands import PauseRun
from graft.engine.records import Scope
from graft.errors import NoRoom, StoreFull
from graft.interfaces import Usage, WriteBatch
from graft.member.embedded.engine import open_embedded
from graft.observability.instruments import NULL_INSTRUMENTS
from graft.platform.system import SystemClock
from graft.raft import Configuration
from graft.service.maintenance.store_space import SpaceMonitor
from graft.statuses import STORE_FULL
from graft.storage.batches import Quota
from graft.storage.memory import MemoryStore
from graft.storage.space import Level, level_of
from graft_dsl import compile_text
from tests.member.cluster.members import CONFIG, Cluster, Node, is_final, open_cluster
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

MODULE = """
import pathlib, trio

async def gate(path):
    while not pathlib.Path(path).exists():
        await trio.sleep(0.01)
    return "open"

async def large(n, path):
    await gate(path)
    return "x" * n
"""
FILL = """
[params]
x = { type = "string" }
[nodes.keep]
value = "${ params.x }"
"""
GATE = """
[params]
path = { type = "string" }
[nodes.wait]
python = "roomsteps:gate"
with = { path = "${ params.path }" }
"""
LARGE = """
[params]
path = { type = "string" }
[nodes.make]
for_each = "${ range(60) }"
max_parallel = 1
python = "roomsteps:large"
with = { n = 60_000, path = "${ item == 40 and params.path or '/' }" }
"""
SPREAD = "".join(f"[nodes.step{n}]\npython = 'roomsteps:gate'\nwith = {{ path = '/' }}\n" for n in range(6))
CLEANS_UP = """
[params]
path = { type = "string" }
x = { type = "string" }
[nodes.wait]
wait = "signal"
signal = "go"
[finally.first]
python = "roomsteps:gate"
with = { path = "${ params.path }" }
[finally.second]
needs = ["first"]
python = "roomsteps:gate"
with = { path = "/" }
"""


RETAINED = 10  # log entries


@pytest.fixture
def base(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "roomsteps.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    return tmp_path


@asynccontextmanager
async def small_cluster(base: Path, quotas: Mapping[str, int]) -> AsyncIterator[Cluster]:
    # so that state, not the log, fills the store
    config = evolve(CONFIG, retain_entries=RETAINED, purge_step_entries=5)
    async with open_cluster(base, quotas, start=False, config=config) as cluster:
        for id, quota in quotas.items():
            cluster[id].store = MemoryStore(quota_bytes=quota)
            await cluster[id].start(cluster.founders)
        yield cluster


async def until_refused(start: Callable[[], Awaitable[str]]) -> NoRoom:
    """Start runs until one is rejected, and return the error."""
    for _ in range(1000):
        try:
            await start()
        except NoRoom as error:
            return error
    raise AssertionError("it takes everything")


async def fill(cluster: Cluster, node: Node) -> NoRoom:
    """Fill the store slowly, so that log compaction and space polling can keep up."""
    starts = itertools.count(1)

    async def start() -> str:
        if next(starts) % 10 == 0:
            await written(cluster)
            await until(partial(is_level_known, cluster, await cluster.leader()))
        return await cluster.start(FILL, node, x="x" * 2_000)

    error = await until_refused(start)
    await written(cluster)
    return error


def is_level_known(cluster: Cluster, leader: Node) -> bool:
    """Return whether the leader has heard how full most stores are. Until then it accepts runs, and may overshoot."""
    return leader.member.space.level >= median_low(level_of(node.member.space.usage()) for node in cluster.running)


async def written(cluster: Cluster) -> None:
    """Wait until all members have persisted their state and compacted their logs."""

    def is_written(node: Node) -> bool:
        driver = node.member.host.driver
        return not driver.overlay and len(node.store.entries(1, driver.applied)) < 3 * RETAINED

    await until(lambda: all(map(is_written, cluster.running)))


def give(node: Node, quota_bytes: int) -> None:
    """Set the member's quota, as a configuration change would."""
    assert isinstance(node.store, MemoryStore)
    node.store._quota = Quota(quota_bytes)


async def test_a_refusal_says_how_much_the_final_files_take(base: Path) -> None:
    async with small_cluster(base, {"a": 1 << 20}) as cluster:
        leader = await cluster.leader()
        leader.member.host.engine.state.meta.final_file_bytes = 3 << 20
        give(leader, leader.store.usage().used_bytes)
        error = await until_refused(lambda: cluster.start(FILL, leader, x="y"))
        assert "the final files of successful runs take 3.0 MiB" in error.hint
        assert "graft prune" in error.hint


async def test_only_new_work_is_rejected_near_the_quota(base: Path) -> None:
    async with small_cluster(base, dict.fromkeys("abc", 1 << 20)) as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.running if node is not leader)
        gate = await cluster.start(GATE, other, path=str(base / "open"))
        stored_run = await cluster.start(FILL, other, run_id="kept", x="y")
        for node in (leader, other):  # rejected locally and over RPC
            error = await fill(cluster, node)
            assert "full: " in error.message
            assert error.message.endswith("new runs are rejected")
            assert error.hint is not None
            assert "graft prune" in error.hint
            assert (error.reason, error.exit_code) == ("store_full", 1)
        for node in cluster.running:  # offset any space freed by log compaction
            give(node, node.store.usage().used_bytes * 100 // 95)
        # A repeated start is idempotent.
        assert await cluster.start(FILL, other, run_id="kept", x="y") == stored_run
        # Active runs continue, and all members still serve reads.
        (base / "open").touch()
        assert (await cluster.end(leader, gate)).status == "succeeded"
        with pytest.raises(NoRoom):
            await other.member.runs.retry(gate, "wait")
        for node in cluster.running:
            assert node.member.runs.run_view(stored_run).outputs == {}
            await until(node.member.space.warnings)
        await cluster.settled()
        # A member can restart with a full store.
        await other.kill()
        await other.restart()
        await cluster.settled()
        assert len(cluster.running) == 3
        # Removing runs frees space.
        await other.member.runs.remove(other.member.runs.run_ids())
        leader = await cluster.leader()
        await until(lambda: not leader.member.space.warnings())
        await cluster.start(FILL, leader, x="z")


async def test_a_majority_of_the_live_voters_determines_the_level(base: Path) -> None:
    async with small_cluster(base, dict.fromkeys("abc", 1 << 30)) as cluster:
        leader = await cluster.leader()
        full, other = (node for node in cluster.running if node is not leader)
        await cluster.end(leader, await cluster.start(FILL, leader, x="x" * 20_000))
        await written(cluster)
        give(full, full.store.usage().used_bytes * 2 // 3)
        (warning,) = await until(leader.member.space.warnings)
        assert warning.startswith(f"the store of {full.id} is full: ")
        assert "new runs are rejected" not in warning
        assert (await cluster.end(leader, await cluster.start(FILL, leader, x="y"))).status == "succeeded"
        await other.kill()
        await until(lambda: leader.member.space.level == Level.PAUSING)
        with pytest.raises(NoRoom, match=f"the store of {full.id} is full: .*new runs are rejected"):
            await cluster.start(FILL, leader, x="z")


class Disk:
    """A member's disk, which can run low or reject every write."""

    def __init__(self, node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
        self.free_bytes: int | None = None
        self.rejects_writes = False
        commit, usage = MemoryStore.commit, MemoryStore.usage

        def checked_commit(store: MemoryStore, batch: WriteBatch, staged: object = None) -> None:
            if store is node.store and self.rejects_writes:
                raise StoreFull("no space left for /data")
            commit(store, batch)

        def measured_usage(store: MemoryStore) -> Usage:
            return replace(usage(store), free_bytes=self.free_bytes) if store is node.store else usage(store)

        monkeypatch.setattr(MemoryStore, "commit", checked_commit)
        monkeypatch.setattr(MemoryStore, "usage", measured_usage)


@pytest.mark.parametrize("role", ["leader", "executor"])
async def test_member_that_is_low_on_disk_space_withdraws(
    base: Path, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    async with small_cluster(base, dict.fromkeys("abc", 1 << 30)) as cluster:
        full = leader = await cluster.leader()
        other, third = (node for node in cluster.running if node is not leader)
        if role == "executor":
            full = third
            await leader.member.changes.set_role(full.id, "executor")
        await until(lambda: len(other.member.host.engine.state.members) == 3)
        disk, members = Disk(full, monkeypatch), other.member.host.engine.state.members
        disk.free_bytes = 0
        await until(lambda: members[full.id].slots == (("*", 0),) and not full.member.host.driver.leads)
        (warning,) = await until(other.member.space.warnings)
        assert warning.startswith(f"the store of {full.id} is full: its disk has 0.0 MiB left; the other members")
        assert f"`graft member rm {full.id}`" in warning
        view = await cluster.end(other, await cluster.start(SPREAD, other))
        assert view.status == "succeeded"
        assert full.id not in {step.member for step in view.steps}
        disk.free_bytes = None
        await until(lambda: members[full.id].slots == cluster.slots)


async def test_leader_that_cannot_write_hands_over(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with small_cluster(base, dict.fromkeys("abc", 1 << 30)) as cluster:
        full = await cluster.leader()
        other = next(node for node in cluster.running if node is not full)
        Disk(full, monkeypatch).rejects_writes = True
        await cluster.start(FILL, other, x="first")
        await until(lambda: other.member.host.driver.leader not in (None, full.id))
        assert (await cluster.end(other, await cluster.start(SPREAD, other))).status == "succeeded"


@pytest.mark.release
async def test_follower_that_cannot_write_gives_up_its_lease(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with small_cluster(base, dict.fromkeys("abc", 1 << 30)) as cluster:
        leader = await cluster.leader()
        full = next(node for node in cluster.running if node is not leader)
        members = leader.member.host.engine.state.members
        await until(lambda: len(members) == 3)
        await cluster.settled()
        disk = Disk(full, monkeypatch)
        disk.rejects_writes = True
        run_ids = []
        # It applies entries from memory, until the leader stops sending more without an acknowledgement.
        while leader.member.host.driver.applied < full.member.host.driver.applied + 20:
            run_ids.append(await cluster.start(SPREAD, leader))
        await until(lambda: not members[full.id].live)
        for run_id in run_ids:
            assert (await cluster.end(leader, run_id)).status == "succeeded"
        disk.rejects_writes = False
        await until(lambda: members[full.id].live and members[full.id].slots == cluster.slots)
        await cluster.settled()


async def test_a_run_can_be_cancelled_and_removed_while_the_store_is_full(base: Path) -> None:
    async with small_cluster(base, {"a": 1 << 30}) as cluster:
        node = await cluster.leader()
        runs = node.member.runs
        run_id = await cluster.start(CLEANS_UP, node, path=str(base / "open"), x="x" * 50_000)
        await written(cluster)
        give(node, 45_000)
        await until(lambda: runs.run_view(run_id).paused == STORE_FULL)
        await runs.cancel(run_id)
        for _ in range(2):  # the leader would pause it again at its next poll
            await node.member.space._polled.wait()
        (base / "open").touch()
        assert (await cluster.end(node, run_id)).status == "cancelled"
        assert await runs.remove([run_id]) == [run_id]


async def test_runs_pause_on_a_full_store_and_resume_when_space_is_freed(base: Path) -> None:
    async with small_cluster(base, dict.fromkeys("abc", 1 << 30)) as cluster:
        leader = await cluster.leader()
        run_id = await cluster.start(LARGE, leader, path=str(base / "open"))
        # The quota applies once the results exceed it, or the run could finish between two polls.
        await until(lambda: leader.member.runs.run_view(run_id).steps[0].map_done == 40)
        await written(cluster)
        for node in cluster.running:
            give(node, 2 << 20)
        await until(lambda: leader.member.runs.run_view(run_id).paused == STORE_FULL)
        (base / "open").touch()
        with trio.fail_after(60):
            view = await leader.member.runs.wait(run_id)
        assert view.waiting == "space in the store: see `graft status`"
        with pytest.raises(NoRoom, match="active runs start no new steps"):
            await leader.member.runs.resume(run_id)
        await cluster.settled()
        assert len(cluster.running) == 3
        for node in cluster.running:
            give(node, 1 << 30)
        assert (await cluster.end(leader, run_id)).status == "succeeded"
        assert len(leader.member.runs.output(run_id, "make")) == 60


async def test_member_with_a_full_disk_waits_for_space(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It stays up, reports the problem and acknowledges no unwritten entries."""
    async with small_cluster(base, {"a": 1 << 30}) as cluster:
        leader = await cluster.leader()
        run_id = await cluster.start(FILL, leader, x="before")
        await cluster.end(leader, run_id)
        is_full = True
        commit = MemoryStore.commit

        def refuse(store: MemoryStore, batch: WriteBatch, staged: object = None) -> None:
            # Fail only this entry. Failing an earlier internal one would reject this start too.
            if is_full and store is leader.store and any(b"during" in entry.data for entry in batch.entries):
                raise StoreFull("no space left for /data")
            commit(store, batch)

        monkeypatch.setattr(MemoryStore, "commit", refuse)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.start, FILL, leader, "during")
            await until(lambda: leader.member.host.driver.full)
            await until(lambda: leader.member.space.warnings())
            with pytest.raises(NoRoom, match="no space left for /data; new runs are rejected"):
                await cluster.start(FILL, leader, x="more")
            assert leader.member.runs.run_view(run_id).status == "succeeded"
            nursery.cancel_scope.cancel()
        is_full = False
        await until(lambda: not leader.member.space.warnings())
        run_id = await cluster.start(FILL, leader, x="after")
        await until(lambda: is_final(leader, run_id))


def test_warning_is_immediate_and_recovery_is_debounced() -> None:
    """Log compaction frees space briefly, which must not be logged each time."""
    reports: list[tuple[bool, str]] = []
    clock, store = FakeClock(), MemoryStore(quota_bytes=100)
    observer = SimpleNamespace(space_changed=lambda text, is_short: reports.append((is_short, text.partition(": ")[0])))
    environment = SimpleNamespace(store=store, clock=clock, instruments=NULL_INSTRUMENTS)
    driver = SimpleNamespace(full=None, configuration=Configuration(()))
    host: Any = SimpleNamespace(driver=driver, member="a", environment=environment, observers=[observer])
    host.engine = SimpleNamespace(state=SimpleNamespace(meta=SimpleNamespace(early_cutoff=0)))
    monitor = SpaceMonitor(host)
    for seconds, used in ((0, 50), (1, 81), (2, 79), (3, 82), (4, 95), (5, 85), (6, 91), (20, 70), (40, 70), (51, 70)):
        clock.now = seconds
        store._used = used
        monitor._own = monitor._report(store.usage())
        monitor._log_change()
    short, free = (True, "the store is nearly full"), (False, "the store has free space again")
    assert reports == [short, short, free]


async def test_runs_are_scanned_only_when_some_may_be_paused(autojump_clock: Any) -> None:
    """There may be 100,000 runs, and the leader polls its space five times a second."""
    polls, proposed = list[float](), list[Any]()
    run = SimpleNamespace(no=1, paused="", paused_at=7)

    def live_runs() -> list[Any]:
        polls.append(trio.current_time())
        return [run]

    async def propose(command: Any) -> None:
        proposed.append(type(command).__name__)
        run.paused = STORE_FULL if isinstance(command, PauseRun) else ""

    store = MemoryStore(quota_bytes=100)
    host: Any = SimpleNamespace(
        driver=SimpleNamespace(full=None, configuration=Configuration(())),
        engine=SimpleNamespace(state=SimpleNamespace(live_runs=live_runs, scopes={(1, 0): Scope()})),
        orchestrator=SimpleNamespace(is_withdrawn=False, backlog=SimpleNamespace(is_stopped=False)),
        member="a",
        observers=[],
        propose=propose,
        environment=SimpleNamespace(store=store, clock=FakeClock(), instruments=NULL_INSTRUMENTS),
        stamp=dict,
    )
    monitor = SpaceMonitor(host)

    async def poll() -> None:
        while True:
            monitor._polled.set()
            monitor._polled = trio.Event()
            await trio.sleep(0.2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.lead)
        nursery.start_soon(poll)
        await trio.sleep(10)
        assert (len(polls), proposed) == (1, [])
        monitor._own = evolve(monitor._own, level=Level.PAUSING)
        await trio.sleep(1)
        monitor._own = evolve(monitor._own, level=Level.FREE)
        await trio.sleep(1)
        before = len(polls)
        await trio.sleep(10)
        assert (len(polls), proposed) == (before, ["PauseRun", "UnpauseRun"])
        nursery.cancel_scope.cancel()


class FakeClock(SystemClock):
    now = 0.0

    def monotonic(self) -> float:
        return self.now


async def test_full_store_in_embedded_mode(base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reports: list[str] = []
    monkeypatch.setattr("graft.member.embedded.engine.QUOTA", 4 << 20)  # far more than is written between polls
    plan = compile_text("graft = 1\nname = 'f'\n" + FILL, filename="flow.toml", base=base).plan
    with trio.fail_after(60):
        async with open_embedded(base / ".graft", notify=reports.append) as engine:
            run_id = await engine.start_run(Start(plan, {"x": "x"}, base=base))
            error = await until_refused(lambda: engine.start_run(Start(plan, {"x": "x" * 20_000}, base=base)))
            assert error.message.startswith(("the store is nearly full: ", "the store is full: "))
            assert "new runs are rejected" in reports[-1]
            await engine.wait_end(run_id)
        assert reports[0].startswith(("warning: the store is nearly full: ", "warning: the store is full: "))
        async with open_embedded(base / ".graft") as engine:  # a full store can be reopened and read
            assert engine.status(run_id) == "succeeded"
            await until_refused(lambda: engine.start_run(Start(plan, {"x": "x" * 20_000}, base=base)))
