"""The `cancel` fault: a user cancels a run while it waits for a step, a timer, an answer or another run.

The fault submits the engine's own command, which takes a moment to reach the step. A task would often finish first, so
it is slowed down: before its effect for `STEP:cancel`, and between its effect and its result for `STEP:cancel@end`. A
shielded task is not stopped, and continues after that delay.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from graft.engine.commands import CancelRun
from graft.engine.records import NONE
from graft.ids import HOOK_MARK
from graft.sim.faults import Fault
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.steps import MockAttempt
from graft.sim.flow.task_faults import cancellation

REASON: Final = "cancelled by a user"
DELAY_US: Final = 500_000  # long enough to commit the command, and for an async flow to pass it on to the step


class Canceller:
    """The user who cancels the runs of one simulation, each at most once.

    Args:
        cluster: The cluster that receives the command.
        faults: The enabled faults of the trial.
        on_cancel: Called with the fault, the id of the run and a description of the moment.

    Attributes:
        points: The faults that could have cancelled a run so far, each with the id of that run.
        cancelled: The ids of the runs that it has cancelled.
    """

    def __init__(
        self, cluster: FlowCluster, faults: Iterable[Fault], on_cancel: Callable[[Fault, str, str], None]
    ) -> None:
        self._cluster = cluster
        self._names = {fault.name for fault in faults}
        self._on_cancel = on_cancel
        self.points: dict[Fault, str] = {}
        self.cancelled = set[str]()

    def attempt_started(self, attempt: MockAttempt) -> None:
        """Cancel the run if a fault aims at the start of this attempt, and set the attempt's delays."""
        if not self._is_cancellable(attempt):
            return
        assignment = attempt.assignment
        timeout_ms = assignment.node.timeout_ms
        # The delay must not turn the cancellation into a timeout.
        delay_us = DELAY_US if timeout_ms is None else min(DELAY_US, timeout_ms * 250)
        if self._reach(cancellation(attempt.path), assignment.key[0], assignment.run_id, "has not taken effect"):
            attempt.start_delay_us = delay_us
        elif cancellation(attempt.path, after_effect=True).name in self._names:
            attempt.end_delay_us = delay_us

    def took_effect(self, attempt: MockAttempt) -> None:
        if self._is_cancellable(attempt):
            fault = cancellation(attempt.path, after_effect=True)
            self._reach(fault, attempt.assignment.key[0], attempt.assignment.run_id, "has taken effect, but not ended")

    def step_waiting(self, run: int, run_id: str, path: str) -> None:
        if run_id not in self.cancelled:
            self._reach(cancellation(path), run, run_id, "is waiting")

    def _is_cancellable(self, attempt: MockAttempt) -> bool:
        """Return whether an attempt is part of the flow's own work, rather than a hook, an undo or a check."""
        assignment = attempt.assignment
        if assignment.undoes_key or assignment.is_check or HOOK_MARK in assignment.run_id:
            return False
        return assignment.run_id not in self.cancelled

    def _reach(self, fault: Fault, run: int, run_id: str, moment: str) -> bool:
        """Record a point, and return whether the run is cancelled there."""
        self.points.setdefault(fault, run_id)
        if fault.name not in self._names:
            return False
        self.cancelled.add(run_id)
        self._on_cancel(fault, run_id, moment)
        self._cluster.submit(CancelRun(run, NONE, NONE, REASON), lambda applied: None)
        return True
