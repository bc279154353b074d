"""The budget of a sweep covers its preparation, and leaves time for faults."""

import json
import time
from pathlib import Path

import pytest

from graft.platform import file_tracing
from graft.platform.landlock import abi_version
from graft.sim.flow import sweep
from graft.sim.full import commands
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.simulation.driver import SimulationOptions, TierRuns
from tests.sim.real_flows import simulator_of, small_working_directory  # noqa: F401 - a fixture
from tests.support.terminals import graft_process

pytestmark = pytest.mark.skipif(bool(file_tracing.find_obstacle()), reason="commands cannot be traced here")

FLOW = """
[nodes.add]
for_each = ['a', 'b']
run = 'echo x >> log'
undo = { run = 'rm -f log' }

[nodes.count]
needs = ['add']
run = 'wc -l log'
"""


@pytest.mark.release
def test_no_probe_starts_after_its_deadline(monkeypatch):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    Path("flow.toml").write_text(FLOW)
    simulator = simulator_of("flow.toml")
    simulator.scenario.probing.deadline = time.monotonic() - 1
    monkeypatch.setattr(sweep, "run_trial", lambda *arguments: pytest.fail("a probe has started"))
    assert simulator.task_trials
    assert any(trial.names == ("count:step_error",) for trial in simulator.targeted_trials)
    assert any("the budget was too short" in gap.text for gap in simulator.coverage_report().gaps)


@pytest.mark.release
@pytest.mark.parametrize(("budget", "real"), [(None, {"add", "count"}), (0.001, set())])
def test_a_map_that_would_use_up_the_budget_is_mocked(monkeypatch, budget, real):
    monkeypatch.setenv("GRAFT_SIM_CONFINE", "0")
    monkeypatch.setattr(commands, "DEFAULT_COMMAND_SECONDS", 0)
    monkeypatch.setattr(commands, "command_limit_seconds", lambda scenario, call: 60)
    Path("flow.toml").write_text(FLOW)
    tier = TierRuns.of(compile_flow("flow.toml"), SimulationOptions(real=True, tier="full", budget=budget))
    tier.sweep.add(tier.simulator.baseline)
    assert tier.sweep.coverage.real == real
    assert tier.simulator.untested_code(tier.sweep) == []  # A slow step is only a gap.


@pytest.mark.release
@pytest.mark.skipif(abi_version() < 2, reason="the kernel has no Landlock")
@pytest.mark.parametrize(("options", "is_cut"), [((), True), (("--save-seeds=seeds",), False)])
def test_only_saved_seeds_get_all_probes_whatever_the_budget(options, is_cut):
    Path("flow.toml").write_text(FLOW)
    _, out, _ = graft_process("sim", "flow.toml", "--real", "--budget=1ms", "--json", *options, cwd=Path.cwd())
    gaps = json.loads(out.splitlines()[-1])["coverage"]["gaps"]
    assert any(gap["subject"] == "budget" for gap in gaps) == is_cut
