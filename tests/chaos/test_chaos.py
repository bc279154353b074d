"""Faults in a cluster of three real processes under load. `nox -s chaos` is the long version."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
import trio

from tests.chaos.faults import FAULTS
from tests.chaos.fleet import open_fleet
from tests.chaos.load import RUN_SECONDS, SETTINGS, Load
from tests.chaos.verdict import judge
from tests.support.waiting import until

SHORT = ("kill_leader", "pause_member", "wipe_follower", "isolate_member", "restart_all")


@pytest.mark.slow
@pytest.mark.parametrize(
    "faults", [pytest.param(SHORT[:2], id="2 faults"), pytest.param(SHORT, id="5 faults", marks=pytest.mark.release)]
)
async def test_member_faults_lose_and_duplicate_nothing(tmp_path: Path, faults: tuple[str, ...]) -> None:
    rng = random.Random(1)
    async with open_fleet(tmp_path, relayed=True, **SETTINGS) as fleet:
        load = Load(fleet, tmp_path / "flows", rate=2, seed=1)
        finished = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.run, finished)
            for name in faults:
                await FAULTS[name](fleet, rng)
            await until(lambda: any(run.status == "failed" for run in load.runs.values()), RUN_SECONDS)
            finished.set()
        counts = await judge(load)
    assert counts["orders failed"] > 0
