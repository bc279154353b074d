"""Exhaustive exploration of single faults and fault pairs."""

from __future__ import annotations

from pathlib import Path

import pytest

from graft.sim.flow.exploration import explore, named_trial
from graft.sim.flow.faults import OPERATIONS
from graft.sim.flow.sweep import Coverage, FlowSimulator
from graft.testing import simulate
from graft_dsl import compile_file

GALLERY = Path(__file__).resolve().parents[2] / "examples" / "sim-gallery"


def written(tmp_path: Path, text: str) -> FlowSimulator:
    (tmp_path / "flow.toml").write_text(text)
    compiled = compile_file(tmp_path / "flow.toml")
    return FlowSimulator.of(compiled.plan, compiled.simulation)


@pytest.mark.release
def test_crashes_cover_every_point_including_recovery(tmp_path: Path) -> None:
    sim = written(tmp_path, "[nodes.a]\nrun = 'a'\n[sim]\nmembers = 2\nfaults = ['crash']")
    covered: dict[str, Coverage] = {}
    results = list(explore(sim, covered, 1))
    ones = [result.struck for result in results if len(result.trial.faults) == 1]
    operations = [
        f"{member}@{operation}{n}"
        for (member, operation), count in sim.profile.operation_counts.items()
        for n in range(count)
    ]
    pairs = [result.struck for result in results if len(result.struck) == 2]
    crash_points = [f"{member}@{point}" for point in range(4) for member in "ab"]  # start, begin, effect, end
    assert ones == [(name,) for name in (*crash_points, *operations)]
    assert {name.partition("@")[2].rstrip("0123456789") for name in operations} == set(OPERATIONS)
    assert covered == {"crash_points": Coverage(len(ones), len(ones)), "pairs": Coverage(len(pairs), len(pairs))}
    assert len(set(map(frozenset, pairs))) == len(pairs)
    # crashes before operations are not paired
    assert any(int(name.partition("@")[2]) > 3 for pair in pairs for name in pair)
    assert {result.status for result in results} == {"succeeded"}


def test_rare_mock_failures_are_explored(tmp_path: Path) -> None:
    text = """
        [nodes.pay]
        run = "pay"
        catch = [{ on = ["exit.7"], to = "tell" }]
        [nodes.tell]
        run = "tell"
        [sim]
        faults = ["step_error"]
        [sim.mock.pay]
        fails = { "exit.7" = 0.000001 }
    """
    injected = {result.struck for result in explore(written(tmp_path, text), {}, 1)}
    assert ("pay:exit.7",) in injected
    assert {frozenset(faults) for faults in injected} >= {frozenset({"pay:exit.7", "tell:step_error"})}


@pytest.mark.release
@pytest.mark.parametrize(("items", "pairs"), [(10, {"pairs": Coverage(45, 45)}), (11, {})])
def test_pairs_are_explored_only_for_small_flows(tmp_path: Path, items: int, pairs: dict[str, Coverage]) -> None:
    text = f"[nodes.a]\nfor_each = {list(range(items))}\nrun = 'a'\nretry = {{}}\n[sim]\nmembers = 1\n"
    covered: dict[str, Coverage] = {}
    for _ in explore(written(tmp_path, f"{text}faults = ['lost_reply']"), covered, 1):
        pass
    assert covered == {"step_failures": Coverage(items, items)} | pairs


def test_named_faults_replay_deterministically(tmp_path: Path) -> None:
    sim = written(tmp_path, "[nodes.a]\nrun = 'a'\nretry = {}\n[nodes.b]\nneeds = ['a']\nrun = 'b'")
    for names in (["b@2", "a@2"], ["b:step_error", "c@4"], ["a:lost_reply", "a:step_error"], ["a@write2", "b@apply1"]):
        first, second = (sim.replay(named_trial(sim, order)) for order in (names, reversed(names)))
        assert (set(first.struck), first.trace_hash) == (set(names), second.trace_hash)


@pytest.mark.release
@pytest.mark.parametrize("name", ["double-charge", "kept-lock", "lost-refund"])
def test_exploration_finds_gallery_bugs(name: str) -> None:
    with pytest.raises(AssertionError, match=r"graft sim \S+ --explore --only \S+$"):
        simulate(GALLERY / f"{name}.toml", explore=True).play()
