"""The other runs of a simulation: when they count as finished or stuck, and the findings about them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Set
from typing import Final

from graft.engine.commands import StartRun
from graft.engine.records import NONE, Run
from graft.ids import StepKey
from graft.plan.actions import PeerAction
from graft.plan.calls import describe_signal
from graft.plan.peers import ALIAS_PREFIX
from graft.plan.sim_settings import Simulation, mock_table
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.cooperation.calls import CallObserver, Mailbox, Missing
from graft.sim.flow.cooperation.outside_signals import OutsideSignals
from graft.sim.flow.cooperation.waits import Wait, WaitGraph
from graft.sim.flow.coverage import Gap
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.invariants import Finding
from graft.sim.flow.runs import RunStart, SimulatedRun
from graft.statuses import BAD

DEADLOCK: Final = "deadlock"
UNAWAITED_FAILURE: Final = "unawaited_failure"
MISSING_RUN: Final = "missing_run"

MAX_CYCLE_POLLS: Final = 5
"""The number of idle periods and outside signals that a cycle must outlast, if other things keep happening."""


class Coordinator:
    """The other runs of one simulation.

    Attributes:
        runs: The other runs by id, in the order of starting.
        withheld: The waits that a fault leaves without an answer.
        cycle: The cycle of waits when the cluster was last idle, if there was one.
    """

    def __init__(
        self,
        cluster: FlowCluster,
        simulation: Simulation,
        calls: CallObserver,
        signals: OutsideSignals,
        locations: dict[str, str],
    ) -> None:
        self._cluster = cluster
        self._simulation = simulation
        self._locations = locations
        self.calls = calls
        self.signals = signals
        self.runs: dict[str, SimulatedRun] = {}
        self.withheld = set[StepKey]()
        self.cycle: tuple[Wait, ...] = ()
        self._cycle_polls = 0
        self._flow_counts = Counter[str]()
        # The mailboxes that a run has waited on in vain, with the name of a waiting step.
        self.deferred: dict[Mailbox, str] = {}

    @property
    def is_active(self) -> bool:
        """True once the simulation involves other runs."""
        return self.calls.is_active or bool(self.runs)

    @property
    def has_live_runs(self) -> bool:
        return not all(run.is_finished for run in self.runs.values())

    def add(self, record: Run) -> SimulatedRun:
        """Track a new run. Its label is the same in every seed, which a generated id is not."""
        self._flow_counts[record.name] += 1
        self._cluster.labels.others.setdefault(record.id, f"{record.name}.{self._flow_counts[record.name]}")
        start = RunStart(StartRun(record.id, record.plan, b"{}"), {})
        run = self.runs[record.id] = SimulatedRun(start, record.no, flow=record.name, alias=record.alias)
        return run

    def describe(self, run_id: str) -> str:
        """Return the label of any run, and the name by which flows address it."""
        label = self._cluster.labels.run(run_id)
        if (run := self.runs.get(run_id)) is None:
            return f"`{label}`"
        return f"`{label}` ({ALIAS_PREFIX + run.alias if run.alias else run_id})"

    # Idle periods

    def has_pending_calls(self, leader: FlowMember) -> bool:
        """Return whether the leader has yet to perform a call."""
        state = leader.orchestrator.engine.state
        ready = (step for step in state.steps.values() if step.status == "ready")
        return self.calls.is_active and any(isinstance(state.node_of(step).action, PeerAction) for step in ready)

    def wait_to_answer(self, leader: FlowMember, graph: WaitGraph, main: Set[int]) -> StepKey | None:
        """Look for a cycle, and return the wait that needs a signal from outside. `main` has the live main runs."""
        state = leader.orchestrator.engine.state
        excused = {key[0] for key in self.withheld if key in state.steps}
        # A waiter whose timer fires may cancel the runs that it waits for.
        excused.update(*map(graph.awaited_by, graph.timers))
        cycle = graph.find_cycle(excused)
        self._cycle_polls = self._cycle_polls + 1 if cycle == self.cycle else 0
        self.cycle = cycle
        if self.has_lasting_cycle:
            return None
        return self.signals.choose(state, graph, {*main, *(wait.step[0] for wait in cycle)})

    @property
    def has_lasting_cycle(self) -> bool:
        return bool(self.cycle) and self._cycle_polls >= MAX_CYCLE_POLLS

    def may_wait_forever(self, leader: FlowMember, main: Set[int], *, should_end: bool) -> bool:
        """Return whether it is normal that the main runs are idle. `should_end` is True if they end without faults."""
        state = leader.orchestrator.engine.state
        if not self.withheld.isdisjoint(state.steps):
            return True
        return not should_end and all(run not in WaitGraph(leader).waits for run in main)

    # Findings

    def deadlock(self, leader: FlowMember) -> Finding:
        """Describe the cycle."""
        values = leader.orchestrator.values
        lines = []
        for wait in self.cycle:
            waiter = self.describe(values.run(wait.step[0]).id)
            target = self.describe(values.run(wait.target).id)
            lines.append(f"{waiter} waits{self._place(leader, wait.step)} for {wait.subject} {target}")
        flows = sorted({values.run(wait.target).name for wait in self.cycle})
        hint = "give one of these waits a timeout, or let one run proceed without the other, such as by replying first"
        return Finding(DEADLOCK, ", ".join(flows), "\n".join(["the runs wait for each other forever:", *lines]), hint)

    def _place(self, leader: FlowMember, key: StepKey) -> str:
        if key[2] == NONE:
            return " to start,"
        path = self._cluster.step_path(leader, key)
        return f" at {self._locations.get(path) or f'`{path}`'}"

    def unawaited_failures(self) -> list[SimulatedRun]:
        """Return the runs that have failed without any flow receiving that."""
        return [run for id, run in self.runs.items() if run.status in BAD and id not in self.calls.awaited]

    def unawaited_failure(self, run: SimulatedRun) -> Finding:
        text = f"{self.describe(run.start.id)} has failed, and no run has awaited it: {run.error or run.status}"
        return Finding(UNAWAITED_FAILURE, run.flow, text, "await its result, or handle the error in its own flow")

    def _missing(self) -> Iterator[tuple[Missing, str]]:
        """Yield what the simulation lacks, with a description. A run that has started since was only late."""
        names = {*self.runs, *(ALIAS_PREFIX + run.alias for run in self.runs.values())}
        for missing, path in self.calls.missing.items():
            if missing.is_flow or missing.name not in names:
                subject = "deployed flow" if missing.is_flow else "run"
                place = self._locations.get(path) or f"`{path}`"
                yield missing, f"the simulation has no {subject} `{missing.name}`, which the call at {place} needs"

    def missing_findings(self) -> Iterator[Finding]:
        """Yield a finding for each run or flow that is missing, unless the user has listed those that exist."""
        for missing, text in self._missing():
            if (self._simulation.deployed if missing.is_flow else self._simulation.others) is None:
                yield Finding(MISSING_RUN, missing.name, text, _supply_hint(missing))

    def gaps(self, *, is_abandoned: bool) -> Iterator[Gap]:
        # A flow that was stopped early might still have awaited them.
        for run in self.unawaited_failures() if is_abandoned else ():
            text = f"a run of `{run.flow}` had failed, and no run had awaited it when the simulation stopped"
            yield Gap("run", run.flow, text, self.unawaited_failure(run).hint)
        for missing, text in self._missing():
            yield Gap("run", missing.name, text, _supply_hint(missing))
        for mailbox, name in self.deferred.items():
            if not (self.signals.is_internal(mailbox) or self.signals.invented[mailbox]):
                hint = f'if it comes from outside, mock the step that waits for it: {mock_table(name)} latency = "1s"'
                yield Gap("signal", name, f"nothing has sent {describe_signal(mailbox.signal)}", hint)


def _supply_hint(missing: Missing) -> str:
    if missing.is_flow:
        return 'supply it with [sim] deployed = ["FILE:FLOW"]; an empty list declares that there is none'
    key = "alias" if missing.name.startswith(ALIAS_PREFIX) else "id"
    entry = f'{{ flow = "FILE:FLOW", {key} = "{missing.name.removeprefix(ALIAS_PREFIX)}" }}'
    return f"supply it with [sim] others = [{entry}]; an empty list declares that there is none"
