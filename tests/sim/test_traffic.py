"""Recording of messages and leases for `graft sim --html`."""

from __future__ import annotations

import pytest

from graft.sim.faults import Fault
from graft.sim.flow.faults import DOWN
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.traffic import KINDS, record_traffic
from graft.sim.flow.world import FlowTrial
from graft.sim.tiers import TIERS, make_tier
from graft_dsl import compile_text

FLOW = """
graft = 1
name  = "letter"

[nodes.write]
run = "write"
effect = "idempotent"

[nodes.send]
run = "send"
needs = ["write"]
effect = "idempotent"
"""


@pytest.mark.parametrize("tier", TIERS)
def test_crashed_member_receives_nothing_and_loses_its_lease(tier: str) -> None:
    compiled = compile_text(FLOW, filename="flow.toml")
    simulator = FlowSimulator.of(compiled.plan, compiled.simulation, make_tier(tier))
    trial = FlowTrial(1, (Fault("outage", name="1", point=1, for_us=3_000_000, seed=1),))
    result = simulator.replay(trial)
    died = next(line for line in result.story if line.opens == DOWN)
    back = next(line for line in result.story if line.closes == DOWN)

    traffic = record_traffic(simulator.scenario, trial)
    assert {message.kind for message in traffic.messages} == set(KINDS)
    assert [message.at_us for message in traffic.messages] == sorted(message.at_us for message in traffic.messages)
    sent = [message for message in traffic.messages if died.at_us < message.at_us < back.at_us - 100_000]
    assert {message.target for message in sent if message.took_us is None} == {died.who}
    assert not [message for message in sent if message.target == died.who and message.took_us is not None]
    first, second = (lease for lease in traffic.leases if lease.member == died.who)
    assert first.until_us <= died.at_us < back.at_us < second.from_us
