"""The runs that tasks and mocks start with the library, as opposed to those that flows start in steps.

The simulation stands still while such code runs, so a start cannot wait for its commit. It is checked at once, and
submitted afterwards. Until it is applied, the calls of flows to other runs are held back, so that they find the run.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from graft.engine import Applied
from graft.engine.commands import RegisterPlan, StartRun
from graft.engine.driver.state.repeated_starts import has_params
from graft.engine.scheduler.admission import EXISTS
from graft.errors import RunConflict, UsageError
from graft.plan import Plan, encode, plan_hash
from graft.plan.queueing import Queueing
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.cooperation.calls import CallObserver
from graft.sim.flow.cooperation.supplied import run_key

if TYPE_CHECKING:
    from graft.sim.in_process.program import Program


class LibraryCalls:
    """The simulation's side of `graft.sdk.simulations`.

    Attributes:
        program: The code of the async flows, or None if there are none, in which case no run can be started.
        refusal: The first call that could not be simulated. It fails the simulation, even if its caller caught it.
    """

    def __init__(self, cluster: FlowCluster, calls: CallObserver, program: Program | None) -> None:
        self.program = program
        self.refusal: UsageError | None = None
        self._cluster = cluster
        self._calls = calls
        self._numbers = itertools.count(1)
        self._accepted: dict[str, tuple[str, bytes | None]] = {}  # the flow and the params, by the run's id
        self._unsent: list[tuple[Plan, StartRun]] = []

    def start(
        self, plan: Plan, params: dict[str, Any], given: Iterable[str], run_id: str | None, queueing: Queueing
    ) -> str:
        """Accept a start, and return its run's id. Raises RunConflict if that run differs in the `given` params."""
        run_id = run_id or f"{plan.name}-from-task-{next(self._numbers)}"
        encoded = msgspec.json.encode(params)
        if (existing := self._accepted.get(run_id) or self._find(run_id)) is not None:
            name, stored = existing
            if name != plan.stored_name or not has_params(stored, plan, encoded, given):
                raise RunConflict(f"run {run_id} already exists with a different flow or different params")
            return run_id
        command = StartRun(
            run_id, plan_hash(plan), encoded, "/", key=run_key(plan, run_id, params), **queueing._asdict()
        )
        self._accepted[run_id] = (plan.stored_name, encoded)
        self._unsent.append((plan, command))
        self._calls.is_active = True
        self._calls.pending_starts.add(run_id)
        return run_id

    def _find(self, run_id: str) -> tuple[str, bytes | None] | None:
        """Return the flow and the params of a run that any member knows. There may be no leader."""
        for member in self._cluster.processes.values():
            if member.alive and (no := member.orchestrator.view.run_no(run_id)) is not None:
                return member.orchestrator.values.run(no).name, member.orchestrator.view.params(no, 0)
        return None

    def submit_starts(self) -> None:
        """Submit the accepted starts. Tasks run in other threads, which must not touch the event heap."""
        while self._unsent:
            plan, command = self._unsent.pop(0)
            self._cluster.submit(RegisterPlan(encode(plan)), partial(self._registered, command))

    def _registered(self, command: StartRun, _: Applied) -> None:
        self._cluster.submit(command, partial(self._started, command.run_id))

    def _started(self, run_id: str, applied: Applied) -> None:
        self._calls.pending_starts.discard(run_id)
        if applied.refused not in (None, EXISTS):
            self.refusal = self.refusal or UsageError(
                f"a task's start of the run {run_id} is rejected: {applied.refused}",
                hint="a simulation cannot raise that in the task; start the run in the flow, with `graft.astart`",
            )
