"""Removal of runs, with their stored data and logs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from graft.api.starts import Start
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.state.view import RunHead, StateView
from graft.engine.records import RUN_TABLES, run_key
from graft.errors import RunConflict, UnknownRun
from graft.interfaces import Store
from graft.member.embedded.engine import Embedded, open_embedded
from graft.plan import Plan, plan_hash
from graft.service.maintenance.sweeper import Sweeper
from graft.service.queries.history import open_history
from graft.worker.logs.store import LogStore
from graft_dsl import compile_text
from tests.member.cluster.members import open_cluster
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

SHORT = """
[nodes.say]
for_each = "${ range(3) }"
value = "${ item }"
"""
LONG = """
[nodes.wait]
sleep = "1h"
"""
ECHO_FLOW = "graft = 1\nname = 'f'\n[nodes.say]\nrun = 'echo said'\n"


def runs_in(store: Store) -> set[bytes]:
    return {key[:8] for table in ("runs", *RUN_TABLES) for key, _ in store.scan(table)}


async def test_every_member_removes_the_run(base: Path) -> None:
    async with open_cluster(base, "abc") as cluster:
        leader = await cluster.leader()
        other = next(node for node in cluster.running if node is not leader)
        # a new cluster starts at this version
        await until(lambda: leader.member.host.driver.version == CLUSTER_VERSION)
        gone = [await cluster.start(SHORT, other, run_id=f"gone{number}") for number in range(3)]
        for run_id in gone:
            await cluster.end(other, run_id)
        live = await cluster.start(LONG, other, run_id="live")
        with pytest.raises(RunConflict, match="run live has not finished: running"):
            await other.member.runs.remove([gone[0], live])
        assert other.member.runs.status(gone[0]) == "succeeded"  # all or none
        assert await other.member.runs.remove([*gone, "never"]) == gone
        assert await other.member.runs.remove(gone) == []  # idempotent
        for node in cluster.running:
            await node.member.runs.fresh()
            with pytest.raises(UnknownRun, match="there is no run gone1"):
                node.member.runs.run_view("gone1")
            assert node.member.runs.run_ids() == ["live"]
        # Every member sweeps their data, and drops the unused plan.
        number = leader.member.runs.number_of(live)
        stores = [node.store for node in cluster.running]  # the state lags behind the log
        await until(lambda: all(runs_in(store) == {run_key(number)} for store in stores))
        await until(lambda: all(len(store.scan("keys")) == len(store.scan("plans")) == 1 for store in stores))
        await cluster.settled()
        # The plan is no longer registered, and the id is free.
        again = await cluster.start(SHORT, other, run_id="gone1")
        assert (await cluster.end(other, again)).status == "succeeded"
        await other.member.runs.cancel(live)
        await cluster.end(other, live)
        assert await leader.member.runs.remove([live, again]) == [live, again]
        await until(lambda: all(not node.store.scan("live") for node in cluster.running))


async def finish_run(engine: Embedded, base: Path, run_id: str) -> str:
    plan = compile_text(ECHO_FLOW, filename="flow.toml", base=base).plan
    await engine.start_run(Start(plan, {}, base=base, run_id=run_id))
    await engine.wait_end(run_id)
    return run_id


async def test_logs_are_removed_with_the_run(tmp_path: Path) -> None:
    data = tmp_path / ".graft"
    logs = LogStore(data / "logs")
    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            for run_id in ("kept", "gone"):
                await finish_run(engine, tmp_path, run_id)
            assert logs.run_ids() == ["gone", "kept"]
            assert await engine.remove(["gone"]) == ["gone"]
            assert engine.host.engine.state.removed == set()  # swept, so the process may exit
            assert logs.run_ids() == ["kept"]
            await finish_run(engine, tmp_path, "gone")  # a new run with a fresh log
            assert [line.text for line in logs.read("gone")] == ["said"]
            await until(lambda: not [*(data / "logs").glob(".removed-*")])
        with open_history(data) as history:
            assert sorted(history.run_ids()) == ["gone", "kept"]


async def test_pools_are_removed_with_their_last_run(tmp_path: Path) -> None:
    def pooled(name: str) -> Plan:
        text = f"name = 'f'\n[resources]\n{name} = 1\n[nodes.a]\nrun = 'true'\nuses = {{ {name} = 1 }}"
        return compile_text(text, filename="flow.toml", base=tmp_path).plan

    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as engine:
            for name in ("db", "api"):  # the pool was renamed
                await engine.start_run(Start(pooled(name), {}, base=tmp_path, run_id=name))
                await engine.wait_end(name)
            assert [resource.name for resource in engine.resources()] == ["f/api", "f/db"]
            await engine.remove(["db"])
            assert [resource.name for resource in engine.resources()] == ["f/api"]
            await engine.remove(["api"])
            assert engine.resources() == []


async def test_the_plan_usage_scan_stops_early(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read, heads = list[str](), StateView.heads

    def listed(view: StateView) -> Iterator[RunHead]:
        for head in heads(view):
            read.append(head.id)
            yield head

    monkeypatch.setattr(StateView, "heads", listed)
    plans = [compile_text(f"name = 'f'\n[nodes.a]\nvalue = {n}", filename="f", base=tmp_path).plan for n in range(2)]
    with trio.fail_after(60):
        async with open_embedded(tmp_path / ".graft") as engine:
            for run_id, plan in (("last", 1), ("a", 0), ("b", 0), ("c", 0)):
                await engine.start_run(Start(plans[plan], {}, base=tmp_path, run_id=run_id))
                await engine.wait_end(run_id)
            await engine.remove(["a"])
            assert read == ["c"]
            await engine.remove(["last"])
            assert read == ["c", "c", "b"]
            assert [key.hex() for key, _ in engine.host.view.scan("plans")] == [plan_hash(plans[0])]


async def test_orphaned_logs_are_removed_at_startup(tmp_path: Path) -> None:
    data = tmp_path / ".graft"
    logs = LogStore(data / "logs")
    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            await finish_run(engine, tmp_path, "kept")
        (data / "logs" / "stray").mkdir()
        (data / "logs" / ".removed-half").mkdir()
        async with open_embedded(data):
            await until(lambda: sorted(path.name for path in (data / "logs").iterdir()) == ["kept"])
    assert logs.run_ids() == ["kept"]


async def test_an_interrupted_removal_is_completed_after_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / ".graft"

    async def never(sweeper: Sweeper) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(Sweeper, "lead", never)
    with trio.fail_after(60):
        async with open_embedded(data) as engine:
            await finish_run(engine, tmp_path, "gone")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(engine.remove, ["gone"])
                await until(lambda: not engine.run_ids())
                nursery.cancel_scope.cancel()
            assert engine.host.environment.store.scan("steps") or engine.host.engine.state.removed
        monkeypatch.undo()
        async with open_embedded(data) as engine:
            assert engine.run_ids() == []
            await until(lambda: not engine.host.engine.state.removed)
            await until(lambda: not [table for table in RUN_TABLES if engine.host.environment.store.scan(table)])


@pytest.fixture
def base(tmp_path: Path) -> Path:
    return tmp_path
