"""Simulation of a trigger on several flows."""

from pathlib import Path

import pytest

from graft.sim.flow.sweep import FlowSimulator, run_seeds
from graft.sim.tiers import CORE, TIERS, make_tier
from graft.use_cases.simulation.other_flows import with_other_flows
from graft_dsl import compile_file

INPUT = """
params.day = { default = "mon" }
nodes.load.run = "./load"
outputs.rows = 3
"""
ORDERS = """
[sim]
deployed = ["report.toml"]
others = [{ flow = "clicks.toml", id = "monday" }, { flow = "clicks.toml", id = "tuesday", params.day = "tue" }]
[[sim.invariant]]
at_end = "run.status != 'succeeded' or others[0].status != 'succeeded' or len(others) == 3"
"""
REPORT = """
params.rows = { type = "int" }
nodes.sum.run = "./sum"
[[triggers]]
flow = ["orders", "clicks"]
match = ["day"]
params.rows = "${ trigger.runs.clicks.outputs.rows }"
"""


def simulator(directory: Path, report: str = REPORT, tier: str = CORE) -> FlowSimulator:
    for name, text in {"orders": INPUT + ORDERS, "clicks": INPUT, "report": report}.items():
        (directory / f"{name}.toml").write_text(f"name = '{name}'\n{text}")
    compiled = compile_file(directory / "orders.toml")
    return FlowSimulator.of(compiled.plan, with_other_flows(compiled.simulation), make_tier(tier))


@pytest.mark.parametrize("tier", TIERS)
def test_a_deployed_join_fires_once_for_the_complete_value(tmp_path: Path, tier: str) -> None:
    baseline = simulator(tmp_path, tier=tier).baseline
    assert baseline.findings == ()
    assert [line.text.partition(" ")[0] for line in baseline.story if "is started" in line.text][-1] == "`report.1`"


@pytest.mark.parametrize("seeds", [15, pytest.param(200, marks=pytest.mark.release)])
def test_a_deployed_join_fires_once_under_faults(tmp_path: Path, seeds: int) -> None:
    results = run_seeds(simulator(tmp_path), range(seeds), 1)
    assert [(result.trial.seed, result.findings) for result in results if result.findings] == []


def test_a_join_whose_params_are_invalid_is_a_finding(tmp_path: Path) -> None:
    findings = simulator(tmp_path, REPORT.replace("outputs.rows", "outputs.lines")).baseline.findings
    assert findings[0].rule == "failed_trigger"
    assert "starts no run for day=mon" in findings[0].text


def test_a_late_hook_that_no_run_reaches_is_no_gap(tmp_path: Path) -> None:
    path = tmp_path / "report.toml"
    path.write_text("nodes.sum.run = './sum'\non.late = { after = '2h', run = './page' }")
    compiled = compile_file(path)
    flow = FlowSimulator.of(compiled.plan, compiled.simulation, make_tier(CORE))
    assert flow.coverage_report().never_ran == ("sum",)  # without a sweep
