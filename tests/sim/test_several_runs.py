"""Simulation of concurrent runs and mutually exclusive steps."""

from __future__ import annotations

from pathlib import Path

import pytest
from attrs import evolve

from graft.sim.flow.sweep import FlowSimulator, run_seeds
from graft.sim.tiers import CORE, TIERS, make_tier
from graft_dsl import compile_file

DEPLOY = """
[params.env]
default = "prod"
[nodes.deploy]
run = "./deploy $ENV"
env = { ENV = "${ params.env }" }
[sim.mock.deploy]
latency = "10s"
[[sim.runs]]
[[sim.runs]]
after = "1s"
params = { env = "test" }
[[sim.invariant]]
always = "not overlap('deploy', 'params.env')"
"""


def written(tmp_path: Path, text: str, tier: str = CORE) -> FlowSimulator:
    (tmp_path / "flow.toml").write_text(text)
    compiled = compile_file(tmp_path / "flow.toml")
    return FlowSimulator.of(compiled.plan, compiled.simulation, make_tier(tier))


@pytest.mark.parametrize("tier", TIERS)
def test_overlap_compares_steps_by_key(tmp_path: Path, tier: str) -> None:
    assert written(tmp_path, DEPLOY, tier).baseline.findings == ()
    findings = written(tmp_path, DEPLOY.replace('"test"', '"prod"'), tier).baseline.findings
    assert [finding.text for finding in findings] == ["invariant violated: not overlap('deploy', 'params.env')"]
    assert written(tmp_path, DEPLOY.replace(", 'params.env'", "")).baseline.findings


@pytest.mark.parametrize(
    ("when_full", "expected"), [("reject", "`run-2` is rejected"), ("cancel_running", "a later one")]
)
def test_when_full_policy(tmp_path: Path, when_full: str, expected: str) -> None:
    sim = written(tmp_path, f"concurrency = {{ when_full = '{when_full}' }}\n{DEPLOY}")
    assert (sim.baseline.status, sim.baseline.findings) == ("succeeded", ())
    assert any(expected in line.text for line in sim.baseline.story)


@pytest.mark.parametrize(
    ("tier", "seeds"),
    [
        ("core", 15),
        pytest.param("core", 60, marks=pytest.mark.release),
        pytest.param("full", 6, marks=pytest.mark.slow),
    ],
)
def test_concurrency_limit_holds_under_faults(tmp_path: Path, tier: str, seeds: int) -> None:
    sim = written(tmp_path, "concurrency = { limit = 1 }\n" + DEPLOY.replace(", 'params.env'", ""), tier)
    results = list(run_seeds(sim, range(seeds), 1))
    assert [(result.trial.seed, result.findings) for result in results if result.findings] == []
    assert any("run-2:deploy" in result.course.steps for result in results)


@pytest.mark.release
def test_fault_targets_the_step_of_one_run(tmp_path: Path) -> None:
    sim = written(tmp_path, f"{DEPLOY}\n[sim.mock.deploy.fails]\n'exit.7' = 0.5".replace("latency", "# latency"))
    injected = {result.struck for result in run_seeds(sim, range(40), 1)}
    assert {("run-2:deploy#1",), ("deploy#1",)} <= injected


CACHED = """
[nodes.report]
for_each = ["ada", "bob"]
max_parallel = 1
run = "./report $WHO"
env = { WHO = "${ item }" }
cache = { ttl = "1d", key = KEY }
[outputs]
reports = "${ report.out }"
[sim.mock.report]
returns = "${ item }"
"""


@pytest.mark.parametrize("tier", TIERS)
@pytest.mark.parametrize(("key", "reports"), [("['inputs']", ["ada", "bob"]), ("['code']", ["ada", "ada"])])
def test_cached_result_is_reused_by_key(tmp_path: Path, key: str, reports: list[str], tier: str) -> None:
    calm = written(tmp_path, CACHED.replace("KEY", key), tier).baseline
    assert calm.outputs == {"reports": reports}
    assert any("does not run: its result is taken from run/report[0]" in line.text for line in calm.story) == (
        reports[1] == "ada"
    )


def test_crash_during_a_cache_hit(tmp_path: Path) -> None:
    """Seeds 9 and 20 reach this case."""
    sim = written(tmp_path, CACHED.replace("KEY", "['code']").replace('"bob"', '"bob", "cid", "dan", "eve", "fay"'))
    sim = evolve(sim, kinds=("crash", "pause", "outage"))
    assert [result.findings for result in run_seeds(sim, (9, 20, 29), 1)] == [(), (), ()]


def test_step_reads_state_as_of_its_start(tmp_path: Path) -> None:
    text = """
        [state]
        total = { type = "int", default = 0 }
        [nodes.add]
        for_each = [1, 2, 3]
        run = "add"
        [outputs]
        total = "${ state.total }"
        [sim.mock.add]
        state = { total = "${ state.total + 1 }" }
    """
    assert written(tmp_path, text).baseline.outputs == {"total": 1}
    one_by_one = text.replace("for_each", "max_parallel = 1\nfor_each")
    assert written(tmp_path, one_by_one).baseline.outputs == {"total": 3}


@pytest.mark.parametrize("tier", TIERS)
def test_run_finished_by_another_runs_entry_is_observed(tmp_path: Path, tier: str) -> None:
    """The third run replaces the second, which is still waiting for the key."""
    text = """
        [nodes.deploy]
        concurrency = { when_full = "cancel_running" }
        nodes.push.run = "./push"
        finally.tidy.run = "./tidy"
        [sim]
        mock."deploy/tidy".latency = "1m"
        runs = [{}, { after = "2s" }, { after = "2s" }]
    """
    calm = written(tmp_path, text, tier).baseline
    assert calm.findings == ()
    assert any(line.text.startswith("`run-2` is cancelled") for line in calm.story)
