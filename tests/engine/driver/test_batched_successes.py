"""Successes that share an entry of the log (docs/decisions/0025)."""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path

import pytest

from graft.api.starts import Start
from graft.engine import Applied
from graft.engine.commands import Command, SucceedAttempts, decode_command
from graft.engine.driver import attempts
from graft.member.embedded.engine import open_embedded
from graft.sim.flow.cluster import accepted_results
from graft.sim.flow.scenarios import draw_trial
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowWorld
from graft.sim.tiers import CORE, FULL, make_tier
from graft_dsl import compile_text
from tests.engine.recording import recorded
from tests.support.steady_clock import steady_clock  # noqa: F401

COUNT = 300
STEPS = """
async def work(n, size):
    if n % 50 == 49:
        raise ValueError(n)
    return [n, "x" * size]
"""
BARRIER = """
import trio

is_full = trio.Event()

async def wait():
    if is_full.statistics().tasks_waiting == {count} - 1:
        is_full.set()
    await is_full.wait()
"""
FLOW = """
[nodes.each]
for_each = "${{ range({count}) }}"
tolerate = "10%"
python = "steps:work"
with = {{ n = "${{ item }}", size = {size} }}
"""


def shared(log: dict[int, bytes]) -> list[SucceedAttempts]:
    return [command for command in map(decode_command, log.values()) if isinstance(command, SucceedAttempts)]


async def run_map(base: Path, count: int, size: int) -> list[SucceedAttempts]:
    (base / "steps.py").write_text(STEPS)
    plan = compile_text(FLOW.format(count=count, size=size), filename="flow.toml", base=base).plan
    with recorded() as log:
        async with open_embedded(base / ".graft") as engine:
            run_id = await engine.start_run(Start(plan, {}, base=base))
            await engine.wait_end(run_id)
            assert engine.output(run_id, "each") == [None if n % 50 == 49 else [n, "x" * size] for n in range(count)]
            finished_paths = [event.path for event in engine.events(run_id) if event.what in ("succeeded", "failed")]
            assert finished_paths == [*(f"each[{n}]" for n in range(count)), "each", ""]
            assert engine.host.attempts.are_recorded
            assert engine.host.attempts.unrecorded_bytes == 0
    return shared(log)


async def test_items_share_entries_and_finish_in_order(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "MAX_BATCH_SIZE", 20)
    counts = [len(result.successes) for result in await run_map(tmp_path, COUNT, 1)]
    assert max(counts) == 20
    assert sum(counts) > COUNT // 2


async def test_large_results_fill_an_entry_sooner(tmp_path: Path) -> None:
    entries = await run_map(tmp_path, COUNT, attempts.MAX_BATCH_BYTES // 4)
    assert max(len(log_entry.successes) for log_entry in entries) == 3


async def test_steps_finishing_in_one_tick_share_an_entry(tmp_path: Path) -> None:
    assert [len(result.successes) for result in await run_map(tmp_path, 3, 1)] == [3]


async def test_steps_of_many_runs_share_an_entry_if_no_app_waits(tmp_path: Path) -> None:
    count = 2 * attempts.MAX_BATCH_RUNS
    (tmp_path / "barrier_steps.py").write_text(BARRIER.format(count=count))
    plan = compile_text('nodes.wait.python = "barrier_steps:wait"', filename="flow.toml", base=tmp_path).plan
    with recorded() as log:
        async with open_embedded(tmp_path / ".graft") as engine:
            assert not engine.host.is_urgent
            for run_id in [await engine.start_run(Start(plan, {}, base=tmp_path)) for _ in range(count)]:
                await engine.wait_end(run_id)
    assert max(len(log_entry.successes) for log_entry in shared(log)) > attempts.MAX_BATCH_RUNS


async def test_batching_does_not_wait_for_slower_step(tmp_path: Path) -> None:
    flow = '[nodes.quick]\nrun = "true"\n[nodes.next]\nneeds = ["quick"]\nrun = "echo > go"\n'
    os.mkfifo(tmp_path / "go")
    plan = compile_text(flow + '[nodes.slow]\nrun = "cat go"\n', filename="flow.toml", base=tmp_path).plan
    async with open_embedded(tmp_path / ".graft") as engine:
        run_id = await engine.start_run(Start(plan, {}, base=tmp_path))
        assert (await engine.wait(run_id)).status == "succeeded"


WIDE = """
[nodes.each]
for_each = "${ range(24) }"
run      = "work"
effect   = "idempotent"
retry    = { attempts = 8 }

[sim]
faults = ["crash", "outage", "pause", "partition", "lost_messages", "torn_write", "step_error", "lost_reply"]
"""


@pytest.mark.parametrize("tier", [CORE, pytest.param(FULL, marks=pytest.mark.slow)])
def test_under_faults_no_item_succeeds_twice(tier: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attempts, "MAX_UNBATCHED", 1)
    compiled = compile_text(WIDE, filename="flow.toml")
    simulator, kinds = FlowSimulator.of(compiled.plan, compiled.simulation, make_tier(tier)), set[type]()

    def check(seed: int) -> None:
        world = FlowWorld(simulator.scenario, draw_trial(seed, simulator.profile, simulator.kinds))
        on_applied, by_index = world.cluster.applied, dict[int, list[tuple[int, int, int]]]()

        def note(index: int, command: Command, applied: Applied) -> None:
            on_applied(index, command, applied)
            kinds.add(type(command))
            taken = accepted_results(command, applied)
            by_index[index] = [(step.run, step.scope, step.ordinal) for step in taken if step.status == "succeeded"]

        world.cluster.applied = note  # type: ignore[method-assign]
        result = world.simulate()
        assert not result.findings, result.findings[0].text
        assert max(Counter(key for keys in by_index.values() for key in keys).values(), default=0) <= 1

    for seed in range(12 if tier == CORE else 4):
        check(seed)
    assert SucceedAttempts in kinds
