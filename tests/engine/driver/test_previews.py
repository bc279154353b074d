"""Members reach the same state regardless of how they slice the log and when they drain."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from graft.api.starts import Start
from graft.engine import Engine, write_back
from graft.engine.commands import (
    CancelRun,
    Command,
    DropPlans,
    RegisterPlan,
    RemoveRuns,
    RetryRun,
    StartRun,
    UpgradeRun,
    decode_command,
)
from graft.engine.driver.state.loader import Loader
from graft.engine.driver.state.view import StateView
from graft.engine.records import NONE
from graft.interfaces import TABLES
from graft.member.embedded.engine import open_embedded
from graft.plan import Block, Node, Plan, encode, plan_hash
from graft.plan.actions import ValueAction
from graft.raft.driver import driver
from graft.raft.driver.overlay import Overlay
from graft.storage.memory import MemoryStore
from tests.simulators.engine.runner import run_world
from tests.simulators.engine.trial import draw
from tests.simulators.engine.world import EngineWorld
from tests.support.engines import flow, task
from tests.support.recorded_logs import GOLDEN, read_log

LOGS = sorted(GOLDEN.glob("*/*.log"))


class Applying:
    """An engine with an overlay that holds all its changes."""

    def __init__(self) -> None:
        self.engine, self.overlay = Engine(strict=True), Overlay()
        self.view = StateView(MemoryStore(), self.overlay)
        self.apply = Loader(self.engine, self.view).apply

    def rows(self) -> dict[str, list[tuple[bytes, bytes]]]:
        return {table: self.view.scan(table) for table in TABLES}


Cuts = st.lists(st.sampled_from(["", "", "preview", "preview", "drain"]), min_size=1, max_size=12)
"""The cycle of actions that a member takes after each entry. An empty string continues the slice."""


def compare(commands: Sequence[Command], cuts: Sequence[str]) -> None:
    """Compare a member that follows `cuts` with one that drains after every entry."""
    eager, lazy = Applying(), Applying()
    for index, command in enumerate(commands, start=1):
        assert lazy.apply(index, command) == eager.apply(index, command)
        eager.overlay.take(eager.engine.drain())
        if cut := cuts[index % len(cuts)]:
            lazy.overlay.take(*((lazy.engine.drain(), []) if cut == "drain" else lazy.engine.preview()))
            assert lazy.rows() == eager.rows()
        assert lazy.engine.state_hash() == eager.engine.state_hash()
    lazy.overlay.take(lazy.engine.drain())
    assert lazy.rows() == eager.rows()
    assert not any(callable(value) for _, _, value in lazy.overlay.start_write()), "the store gets bytes"
    assert lazy.engine.state.runs.keys() == eager.engine.state.runs.keys(), "what has ended leaves the memory"


@pytest.mark.matrix
@pytest.mark.parametrize("log", LOGS, ids=lambda path: path.stem)
@settings(max_examples=4, deadline=None)
@given(cuts=Cuts)
def test_recorded_logs_are_independent_of_slicing(log: Path, cuts: list[str]) -> None:
    compare([decode_command(data) for data in read_log(log)[:100]], cuts)


@pytest.mark.parametrize("examples", [20, pytest.param(100, marks=pytest.mark.release)])
def test_simulated_logs_are_independent_of_slicing(examples: int) -> None:
    @settings(max_examples=examples)
    @given(seed=st.integers(0, 1 << 32), cuts=Cuts)
    def check(seed: int, cuts: list[str]) -> None:
        world = EngineWorld(draw(seed))
        world.check = False
        run_world(world)
        compare([decode_command(data) for data in world.log], cuts)

    check()


PLAN = flow(task("a"))
HASH = plan_hash(PLAN)
START = StartRun("r", HASH, b"{}")
FINISHED = (START, CancelRun(1, NONE, NONE))


@pytest.mark.parametrize(
    ("before", "together"),
    [
        pytest.param(FINISHED, (RemoveRuns(((1, 1),)), RetryRun(1, NONE, NONE)), id="retry of a removed run"),
        pytest.param(FINISHED, (RemoveRuns(((1, 1),)), UpgradeRun(1, HASH, 1, b"{}")), id="upgrade of a removed run"),
        pytest.param(FINISHED, (RemoveRuns(((1, 1),)), START), id="id of a removed run"),
        pytest.param((), (DropPlans((HASH,), 1), START), id="start of a dropped plan"),
    ],
)
def test_records_removed_in_same_slice_are_not_loaded(
    before: tuple[Command, ...], together: tuple[Command, ...]
) -> None:
    """Regression: a member mistook the removed run for corruption, or started a run that the others rejected."""
    commands = [RegisterPlan(encode(PLAN)), *before, *together]
    compare(commands, ["drain"] * (len(commands) - 1) + ["", "drain"])


async def test_a_busy_member_drains_before_the_state_is_stored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "FLUSH_SECONDS", 3600.0)
    monkeypatch.setattr(write_back, "MAX_PREVIEWED", 20)
    plan = Plan("one", (Block("flow", "one", (Node("a", ValueAction(("const", 1))),)),))
    async with open_embedded(tmp_path, ephemeral=True) as graft:
        for _ in range(50):
            await graft.wait_end(await graft.start_run(Start(plan, {}, base=tmp_path)))
        assert len(graft.host.engine.state.runs) < 20
