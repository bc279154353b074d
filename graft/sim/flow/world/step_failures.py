"""The choice of the attempts and answers that fail in one simulated run."""

from __future__ import annotations

from collections.abc import Container

from graft.plan import Node
from graft.plan.records import UNLIMITED_ATTEMPTS
from graft.plan.sim_settings import CANCEL, LATE_ERROR, Mock
from graft.sim.flow.invariants import StepMeasures
from graft.sim.flow.steps import known_name
from graft.sim.flow.targeted import late_errors
from graft.sim.flow.task_faults import LONGEST_OUTAGE
from graft.sim.flow.world.records import FlowTrial, Scenario
from graft.sim.rng import stream


class StepFailures:
    """The failures that a trial's faults and the flow's mocks assign to steps.

    `unblocked` holds the paths of the steps that an operator has helped, which do not fail again.
    """

    def __init__(self, scenario: Scenario, trial: FlowTrial, unblocked: Container[str], measures: StepMeasures) -> None:
        self._scenario = scenario
        self._trial = trial
        self._unblocked = unblocked
        self._measures = measures

    def mock(self, path: str) -> Mock:
        simulation = self._scenario.simulation
        return simulation.mocks.get(known_name(path, simulation.results), Mock())

    def _call_name(self, path: str) -> str:
        """Return the name of a step that an async flow has created, or "" for any other."""
        name = known_name(path, self._scenario.simulation.results)
        return "" if self._scenario.program is None or name in self._scenario.planned else name

    def for_attempt(self, path: str, number: int, *, is_endless: bool = False) -> tuple[str, str]:
        """Return the kind and name of the fault or mock failure for an attempt, or two empty strings."""
        if path in self._unblocked:
            return "", ""  # the operator has fixed the cause
        disabled = {kind for kind, chance in self.mock(path).fails if not chance}
        disabled |= {CANCEL, LATE_ERROR} if late_errors.is_disabled(self.mock(path)) else {CANCEL}
        for fault in self._trial.faults:
            if fault.step != path or fault.operation or number > max(1, fault.times) or fault.kind in disabled:
                continue
            if is_endless and number > LONGEST_OUTAGE:
                continue
            if self._trial.takes(fault.name):
                return fault.kind, fault.name
        name, mock = f"{path}#{number}", self.mock(path)
        if mock.errors and (call := self._call_name(path)):  # a loop that catches the error must get past it
            number = self._measures.attempts(call)
        error = mocked_failure(mock, self._trial.seed, path, number)
        return (error, name) if error and self._trial.takes(name) else ("", "")

    def retries_forever(self, node: Node) -> bool:
        """Return whether a step has unlimited attempts, and neither it nor the run has a deadline to end them."""
        if node.retry is None or node.retry.attempts != UNLIMITED_ATTEMPTS:
            return False
        return node.total_timeout_ms is None and self._scenario.cluster.graph.plan.root.timeout_ms is None


def mocked_failure(mock: Mock, seed: int, path: str, number: int) -> str:
    """Return the error that `[sim.mock]` assigns to an attempt (numbered from 1), or ""."""
    if number <= len(mock.errors):
        return mock.errors[number - 1]
    draw = stream(seed, "fails", path, number).below(1_000_000)
    for kind, chance in mock.fails:
        draw -= round(chance * 1_000_000)
        if draw < 0:
            return kind
    return ""
