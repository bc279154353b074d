"""Simulation of flows whose steps run on an external executor, which needs no settings."""

import pytest
from attrs import evolve

from graft.sim.flow.sweep import FlowSimulator
from graft_dsl import compile_file

FLOW = """
name = "jobs"
[nodes.charge]
run = "charge"
executor = "hpc"
effect = "once"
undo = { run = "refund" }
[nodes.train]
run = "train"
executor = "hpc"
needs = ["charge"]
for_each = [1, 2]
retry = { attempts = 3 }
"""


@pytest.fixture
def sweep(tmp_path):
    def sweep(*faults, flow=FLOW):
        (tmp_path / "flow.toml").write_text(flow)
        compiled = compile_file(tmp_path / "flow.toml")
        simulator = FlowSimulator.of(compiled.plan, evolve(compiled.simulation, faults=faults))
        results = [simulator.run_seed(seed) for seed in range(25)]
        assert not [result.findings for result in results if result.findings]
        return results, "\n".join(line.text for result in results for line in result.story)

    return sweep


@pytest.mark.release
def test_jobs_run_exactly_once_despite_handovers_and_outages(sweep):
    results, trace = sweep("crash", "outage", "freeze", "executor_outage")
    assert {(result.status, result.repeated, result.helped) for result in results} == {("succeeded", (), ())}
    assert "reattaches to the job of `charge`" in trace
    assert "is uncertain" in trace


@pytest.mark.release
def test_a_preempted_job_is_retried_unless_it_is_once(sweep):
    results, trace = sweep("preemption")
    assert "fails: executor.preempted" in trace
    assert {name for result in results for name in result.repeated} == {"train"}
    assert {path for result in results for path in result.helped} == {"charge"}


@pytest.mark.release
def test_a_failure_cancels_sibling_jobs(sweep):
    sibling = '[nodes.local]\nrun = "x"\n[sim.mock]\ncharge.latency = "1m"\nlocal.fails = { "exit.1" = 0.5 }'
    _, trace = sweep("crash", "executor_outage", flow=FLOW + sibling)
    assert "`charge` is stopped" in trace


def test_local_flows_get_no_executor_faults(sweep):
    results, _ = sweep("executors", flow=FLOW.replace('executor = "hpc"', ""))
    assert not any(result.trial.faults for result in results)
