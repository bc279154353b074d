"""An outage of one service that outlasts the retries of one step."""

from __future__ import annotations

from collections import Counter
from typing import Final

from graft.sim.flow.task_faults import AFTER_EFFECT, LASTING, LONGEST_OUTAGE
from graft.sim.flow.world import FlowWorld
from graft.sim.full.calls import TaskCall
from graft.sim.full.http.messages import READS, Request

MAX_ATTEMPTS: Final = 50  # each of which runs the step's code


class Outage:
    """The outage of a run, which starts at the request that a fault such as `send:reset@1+` names."""

    def __init__(self, world: FlowWorld) -> None:
        self._world = world
        self._first: TaskCall | None = None
        self._origin = ""
        self._mode = ""
        self._failures = Counter[TaskCall]()

    def failure(self, call: TaskCall, request: Request, due: str) -> str:
        """Return the way in which a request fails, or "". `due` is that of a fault which names this very request."""
        if due and call.fault is not None and call.fault.operation.endswith(LASTING):
            self._first = call
            self._origin = request.origin
            self._mode = due
        if due or self._first is None or call.key != self._first.key or request.origin != self._origin:
            return due
        # A correct retry may ask the service whether its request has arrived.
        if (self._mode in AFTER_EFFECT and request.method in READS) or self._is_over(call):
            return ""
        self._failures[call] += 1
        call.disturbance = self._first.disturbance
        return self._mode

    def _is_over(self, call: TaskCall) -> bool:
        """Return whether a step has waited long enough, in a loop of its own or by its retries, or has had help."""
        is_endless = self._world.failures.retries_forever(call.assignment.node)
        has_retried = call.number > (LONGEST_OUTAGE if is_endless else MAX_ATTEMPTS)
        return has_retried or self._failures[call] >= MAX_ATTEMPTS or call.path in self._world.operators.unblocked
