"""Search for planted bugs in the full tier."""

from __future__ import annotations

import re

from attrs import evolve, frozen

from graft.sim.flow.invariants import Finding
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.tiers import FULL
from graft.testing.simulation import TestedFlow
from graft_dsl import compile_text
from tests.simulators.flows.tier import CheckedTier
from tests.simulators.raft.bugbank import planted
from tests.simulators.raft.bugbank.full_tier import MemberHunt
from tests.simulators.raft.bugbank.runtime import FLOW


@frozen
class SearchResult:
    """The number of seeds needed to find a bug (0 if not found), and its symptom."""

    seeds: int = 0
    seen: str = ""


def simulator(text: str = FLOW, faults: tuple[str, ...] = ()) -> FlowSimulator:
    compiled = compile_text(text, filename="flow.toml")
    return FlowSimulator.of(compiled.plan, compiled.simulation.with_overrides(None, faults), CheckedTier)


def with_checks(tested: TestedFlow) -> TestedFlow:
    """Add the checks of Graft itself to a flow that is tested in the full tier."""
    if tested.tier != FULL:
        return tested
    scenario = tested.simulator.scenario
    return evolve(tested, simulator=FlowSimulator.of(scenario.cluster.graph.plan, scenario.simulation, CheckedTier))


def hunt_members(hunt: MemberHunt, first: int = 0, limit: int = 1_000) -> SearchResult:
    """Search seeds for a bug, starting with the fault-free baseline, which may already expose it."""
    with planted(hunt.bug):
        sim = simulator(hunt.flow, hunt.faults)
        if sim.baseline.findings:
            return SearchResult(1, _seen(sim.baseline.findings[0]))
        for number in range(limit):
            if findings := sim.run_seed(first + number).findings:
                return SearchResult(number + 1, _seen(findings[0]))
    return SearchResult()


def _seen(finding: Finding) -> str:
    """Return the violated invariant (S1 to S17), or else a summary of the finding."""
    if finding.rule != "internal":
        return finding.text.partition(":")[0]
    promise = re.search(r"\bS\d+\b", finding.text)
    return promise[0] if promise else finding.text.partition(": ")[2].partition(": ")[2][:100]
