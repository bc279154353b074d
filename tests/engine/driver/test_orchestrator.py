"""Whole clusters without Trio: production code driven by an event heap, with simulated steps."""

from __future__ import annotations

from pathlib import Path

from graft.service.queries.history import RunReader
from graft.sim.faults import Fault
from graft.sim.flow.runs import FIRST
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowTrial, FlowWorld
from graft_dsl import compile_file
from tests.simulators.engine import invariants

FLOW = """
graft = 1
name = "parcels"

[nodes.list]
run = "list"
output = "json"

[nodes.pack]
needs = ["list"]
for_each = "${ list.out }"
run = "pack"
output = "json"

[nodes.rest]
needs = ["pack"]
sleep = "1m"

[nodes.ship]
needs = ["rest"]
when = "${ len(pack.out) == 20 }"
run = "ship"
output = "json"

[nodes.sum]
needs = ["ship"]
value = "${ sum(pack.out) }"

[sim.mock.list]
returns = "${ range(20) }"

[sim.mock.pack]
returns = "${ 2 * item }"
latency = "2s"
"""

POLLING = """
graft = 1
name = "polling"

[nodes.poll]
run = "poll"
output = "json"
returns = "int"
env = { BEFORE = "${ default(poll.out, 0) }" }
repeat = { until = "poll.out == 30", every = "1s", max = 40 }

[sim.mock.poll]
returns = "${ default(poll.out, 0) + 1 }"
latency = "200ms"
"""


def run_flow(directory: Path, text: str, *faults: Fault) -> FlowWorld:
    """Run the flow to completion on three members, and wait for all of them to catch up."""
    (directory / "flow.toml").write_text(text)
    compiled = compile_file(directory / "flow.toml")
    world = FlowWorld(FlowSimulator.of(compiled.plan, compiled.simulation).scenario, FlowTrial(1, faults))
    assert world.simulate().status == "succeeded"
    processes = world.cluster.processes
    world.cluster.run_until(lambda: all(process.alive for process in processes.values()))
    world.cluster.run_until(lambda: len({process.applied for process in processes.values()}) == 1)
    return world


def test_flow_survives_member_crash(tmp_path: Path) -> None:
    world = run_flow(tmp_path, FLOW, Fault("outage", name="1", point=20, for_us=9_000_000, seed=5))
    views = []
    for process in world.cluster.processes.values():
        half = process.orchestrator
        invariants.check(half.engine.state)
        views.append(RunReader(half.view, half.values, half.paths).run_view(FIRST))
        assert RunReader(half.view, half.values, half.paths).output(FIRST, "sum") == 2 * sum(range(20))
    assert len({process.orchestrator.engine.state_hash() for process in world.cluster.processes.values()}) == 1
    assert views[0].ended_at is not None
    assert views[0].ended_at - views[0].started_at > 60_000, "the sleep was cut short"
    members = {line.who for line in world.trace if line.text.startswith("starts")}
    assert members == set("abc"), "the steps were placed on one member"
    deeds = world.steps.effects
    again = deeds.attempt_counts.total() - len(deeds.attempt_counts)
    assert 0 < again <= 8, "what ran on the crashed member, and nothing else, runs again"


def test_loop_survives_member_crashes(tmp_path: Path) -> None:
    """Each condition is decided once, against its own iteration's result, across leader changes."""
    faults = [Fault("crash", name=str(n), point=12 * n, for_us=900_000, seed=n) for n in range(1, 8)]
    world = run_flow(tmp_path, POLLING, *faults)
    assert len(world.injected) == len(faults)
    for process in world.cluster.processes.values():
        half = process.orchestrator
        invariants.check(half.engine.state)
        read = RunReader(half.view, half.values, half.paths)
        assert read.output(FIRST, "poll") == 30
        (poll,) = read.run_view(FIRST).steps
        assert (poll.rounds, len(poll.children)) == (30, 30)
    assert set(world.steps.effects.attempt_counts) == {f"poll[{number}]" for number in range(30)}
    assert world.trace[-1].at_us > 29_000_000, "the pauses were cut short"
