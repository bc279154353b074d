"""Run removal: effective immediately, swept in batches, and isolated from other runs."""

from __future__ import annotations

import pytest

from graft.engine import RunRemoved
from graft.engine.commands import DropPlans, RegisterPlan, RemoveRuns, StartRun, SweepRun
from graft.engine.records import REMOVED, RUN_TABLES, id_key, run_key
from graft.engine.registries.deployments import NO_PLAN
from graft.engine.state import State
from graft.plan import DeclaredPool, Plan, encode, plan_hash
from tests.engine.test_properties import check_replay
from tests.support.engines import EngineHarness, flow, task

TWO = flow(task("a"), task("b", needs=("a",)))


def complete_run(driven: EngineHarness, run_id: str, plan: Plan = TWO) -> int:
    """Complete a run and return its number."""
    run: int = driven.start(plan, run_id).result
    while driven.attempts:
        driven.settle(min(driven.attempts))
    return run


def remove(driven: EngineHarness, *runs: tuple[int, int]) -> list[int]:
    applied = driven.apply(RemoveRuns(runs, **driven.stamp()))
    assert [effect.run for effect in applied.effects if isinstance(effect, RunRemoved)] == applied.result
    result: list[int] = applied.result
    return result


def sweep(driven: EngineHarness, run: int, limit: int = 3) -> int:
    """Sweep a run and return the number of commands needed."""
    for count in range(1, 100):
        applied = driven.apply(SweepRun(run, limit, **driven.stamp()))
        assert applied.refused is None
        if applied.result:
            return count
    raise AssertionError("it never ends")


def rows_of(driven: EngineHarness, run: int) -> list[tuple[str, bytes]]:
    driven.drain()
    return [(table, key) for table, key in driven.stored if table in ("runs", *RUN_TABLES) and key[:8] == run_key(run)]


def start_run() -> EngineHarness:
    driven = EngineHarness()
    driven.register()
    return driven


def test_removed_run_leaves_no_trace() -> None:
    driven, other = start_run(), start_run()
    finished = [complete_run(harness, "kept") for harness in (driven, other)]
    run = complete_run(driven, "gone")
    assert rows_of(driven, run)
    assert remove(driven, (run, 1)) == [run]
    assert ("runs", run_key(run)) not in rows_of(driven, run)
    assert driven.stored["live", run_key(run)] == REMOVED
    assert ("keys", id_key("gone")) not in driven.stored
    driven.reload()  # pending sweeps survive a restart
    assert driven.engine.state.removed == {run}
    assert sweep(driven, run) > 1
    assert rows_of(driven, run) == []
    assert ("live", run_key(run)) not in driven.stored
    assert rows_of(driven, finished[0]) == rows_of(other, finished[1])
    # Only the counters still differ.
    for candidate in (driven, other):
        meta = candidate.engine.state.meta
        candidate.engine.state.begin()
        candidate.engine.state.edit(meta)
        meta.next_run = meta.next_position = 99
        (counts,) = candidate.engine.state.run_counts.values()
        candidate.engine.state.delete(counts)
        candidate.engine.state.commit()
        candidate.drain()
    assert driven.engine.state_hash() == other.engine.state_hash()


def test_removal_is_independent_of_drain_timing() -> None:
    driven = start_run()
    runs = [complete_run(driven, f"r{number}") for number in range(3)]
    remove(driven, (runs[0], 1), (runs[2], 1))
    driven.apply(SweepRun(runs[2], 2, **driven.stamp()))
    complete_run(driven, "r0")  # its id is free
    sweep(driven, runs[0])
    check_replay(driven)


def test_run_can_finish_and_be_removed_between_drains() -> None:
    driven = start_run()
    run = complete_run(driven, "r")
    remove(driven, (run, 1))
    state = driven.engine.state
    for index in (state.runs, state.steps, state.scopes, state.keys_of_run, state.children):
        assert not index
    sweep(driven, run)
    assert rows_of(driven, run) == []
    assert driven.engine.state.removed == set()


def test_removal_requires_finished_run_and_matching_generation() -> None:
    driven = start_run()
    live: int = driven.start(TWO, "live").result
    run = fail_run(driven, "again")
    driven.retry(run)
    assert remove(driven, (live, 1), (run, 1), (run, 2), (99, 1)) == []  # both are in flight
    while driven.attempts:
        driven.settle(min(driven.attempts))
    assert remove(driven, (run, 1)) == []
    driven.reload()
    assert remove(driven, (run, 2)) == [run]
    assert remove(driven, (run, 2)) == []  # duplicate request
    assert remove(driven, (live, 1)) == [live]
    check_replay(driven)


def fail_run(driven: EngineHarness, run_id: str) -> int:
    run: int = driven.start(TWO, run_id).result
    mine = [key for key in driven.attempts if key[0] == run]
    driven.settle(mine[0], "failed")
    return run


def test_removed_run_id_can_be_reused_before_sweep() -> None:
    driven = start_run()
    first = complete_run(driven, "r")
    remove(driven, (first, 1))
    second = complete_run(driven, "r")
    assert second != first
    sweep(driven, first)
    assert driven.statuses(second) == {"a": "succeeded", "b": "succeeded"}
    assert driven.start(TWO, "r").refused == "exists"


def test_retry_does_not_resurrect_removed_run() -> None:
    """The run stays in the store until the write batch that removes it is committed."""
    driven = start_run()
    run = complete_run(driven, "r")
    driven.drain()
    remove(driven, (run, 1))
    assert driven.retry(run).refused == "no such run"
    state = driven.engine.state
    for index in (state.runs, state.steps, state.scopes, state.keys_of_run, state.children):
        assert not index
    sweep(driven, run)
    check_replay(driven)


def test_unused_pools_are_dropped_and_recreated_on_start() -> None:
    driven = start_run()
    plan = flow(task("a", uses=(("db", 1),)), task("b", uses=(("db", 1),)), resources=(DeclaredPool("db", 1),))
    run = complete_run(driven, "r", plan)
    remove(driven, (run, 1))
    next_run = driven.engine.state.meta.next_run
    driven.apply(DropPlans((), next_run, ("flow/db", "flow/never"), **driven.stamp()))
    assert driven.engine.state.pools == {}
    driven.apply(StartRun("s", plan_hash(plan), b"{}", **driven.stamp()))  # its plan was registered before the drop
    assert len(driven.attempts) == 1
    assert driven.engine.state.pools["flow/db"].limit == 1
    check_replay(driven)


def test_removal_does_not_scan_live_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    driven = start_run()
    run = complete_run(driven, "r")
    driven.check = False  # the invariant check scans all runs
    monkeypatch.delattr(State, "live_runs")
    assert remove(driven, (run, 1)) == [run]


def test_sweep_of_existing_run_is_rejected() -> None:
    driven = start_run()
    run = complete_run(driven, "r")
    before = rows_of(driven, run)
    assert driven.apply(SweepRun(run, 100, **driven.stamp())).refused == "the run left nothing behind"
    assert rows_of(driven, run) == before


def test_plan_drop_is_rejected_if_a_run_started_meanwhile() -> None:
    driven = start_run()
    run = complete_run(driven, "r")
    hash = plan_hash(TWO)
    remove(driven, (run, 1))
    seen = driven.engine.state.meta.next_run
    complete_run(driven, "s")
    assert driven.apply(DropPlans((hash,), seen, **driven.stamp())).refused == "a run was started since"
    remove(driven, (seen, 1))
    driven.apply(DropPlans((hash,), driven.engine.state.meta.next_run, **driven.stamp()))
    driven.drain()
    assert ("plans", bytes.fromhex(hash)) not in driven.stored
    assert driven.apply(StartRun("t", hash, b"{}", **driven.stamp())).refused == NO_PLAN
    driven.apply(RegisterPlan(encode(TWO), **driven.stamp()))
    assert driven.apply(StartRun("t", hash, b"{}", **driven.stamp())).refused is None
    check_replay(driven)
