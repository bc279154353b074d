"""Affinity rules and costs in the flow, workload and engine simulators."""

from __future__ import annotations

import pytest

from graft.engine import steps
from graft.sim.flow.sweep import run_seeds
from tests.sim.test_capacity import SECOND, simulate_runs
from tests.sim.test_flows import written
from tests.simulators.engine.command import main
from tests.simulators.engine.trial import draw_with_placement, loads

TASK = "run = 'true'\neffect = 'pure'\n"


@pytest.mark.parametrize("rule", ["affinity = 'a'", "for_each = [1, 2, 3]\naffinity.spread = 'zones'"])
def test_waiting_for_a_member_that_reconnects_is_not_a_deadlock(tmp_path, rule):
    simulator = written(tmp_path, f"[nodes.a]\n{TASK}[nodes.b]\n{TASK}{rule}\n[sim]\nfaults = ['partition']")
    assert {result.status for result in run_seeds(simulator, range(45, 60), 1)} == {"succeeded"}


def test_workload_does_not_count_unplaceable_runs_as_fast():
    text = f"[nodes.a]\n{TASK}[nodes.b]\n{TASK}[nodes.c]\n{TASK}affinity = {{ same_as = 'a', apart_from = ['b'] }}"
    result = simulate_runs(text, dict.fromkeys("abc", SECOND), runs=2, members=1)
    assert (result.unfinished, result.took) == (2, [])


@pytest.mark.release
def test_default_sweep_checks_placement_and_its_failures_replay(monkeypatch, capsys):
    monkeypatch.setattr(steps, "dominant_share", lambda *_: 7)
    assert main(["--seeds", "4:17", "--jobs", "1"]) == 1
    seed, flag = capsys.readouterr().out.partition("--shrink")[2].split()[:2]
    assert main(["--replay", seed, flag]) == 1
    assert loads(draw_with_placement(int(seed)).dumps()).is_ranked
