"""Memory use in a long-running process is bounded by its working set."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from graft.api.starts import Start
from graft.engine import state
from graft.engine.commands import StartRun
from graft.engine.driver.state import evaluation, view
from graft.engine.registries.deployments import NO_PLAN
from graft.member.embedded.engine import Embedded, open_embedded
from graft.plan import Block, Node, Plan, plan_hash
from graft.plan.actions import ValueAction
from tests.support.waiting import until

PLANS, CACHED = 60, 8


def plan_number(number: int) -> Plan:
    return Plan(f"flow{number}", (Block("flow", f"flow{number}", (Node("one", ValueAction(("const", number))),)),))


@pytest.fixture(autouse=True)
def _small_caches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "MAX_PLANS", CACHED)
    monkeypatch.setattr(evaluation, "CACHED_PLANS", CACHED)
    monkeypatch.setattr(view, "CACHED_PLANS", CACHED)


async def run(graft: Embedded, number: int, base: Path) -> str:
    run_id = await graft.start_run(Start(plan_number(number), {}, base=base))
    await graft.wait_end(run_id)
    assert graft.output(run_id, "one") == number
    return run_id


async def test_unused_plans_are_evicted(tmp_path: Path) -> None:
    with trio.fail_after(120):
        async with open_embedded(tmp_path / ".graft", ephemeral=True) as graft:
            runs = [await run(graft, number, tmp_path) for number in range(PLANS)]
            half = graft.host.orchestrator
            await until(lambda: not graft.host.driver.overlay)  # eviction happens on drain
            caches: list[Any] = [half.engine.state.plans, half.view._plans, half.decisions._decider._programs]
            assert all(len(cache) <= CACHED + 1 for cache in caches), [len(cache) for cache in caches]
            assert [graft.output(run_id, "one") for run_id in runs] == list(range(PLANS)), "old runs can be read"
            assert graft.output(await run(graft, 0, tmp_path), "one") == 0, "and their flows started again"


async def test_dropped_plan_is_rejected_even_if_cached(tmp_path: Path) -> None:
    """Otherwise one member would start a run that the others reject."""
    async with open_embedded(tmp_path / ".graft", ephemeral=True) as graft:
        first, second = [await run(graft, number, tmp_path) for number in range(2)]
        await graft.remove([first])
        assert graft.run_view(second).status == "succeeded"
        host, hash = graft.host, plan_hash(plan_number(0))
        assert host.view._plans.get(hash) is not None
        applied = await host.propose(StartRun("again", hash, b"{}", "", (), (), (), **host.stamp()))
        assert applied.refused == NO_PLAN
