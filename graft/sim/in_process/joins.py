"""The leader's part in the joins of the flows in `[sim] deployed`, on the simulation's clock."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from graft.api.validation import validate_params
from graft.engine.commands import Command, FireTrigger, ResumeFirings, StartRun
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.records import Completion
from graft.engine.registries.triggers import FAILED, IGNORED, STARTED, pending
from graft.engine.scheduler.admission import check_admission
from graft.engine.suspects import PAUSED
from graft.errors import GraftError
from graft.plan.deployment import decode_trigger
from graft.service.triggers.completions import completion_event, next_fill
from graft.service.triggers.firing import evaluate, triggered_run_id
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.cooperation.supplied import run_key
from graft.sim.flow.invariants import Finding


class SimulatedJoins:
    """The poller of all joins. It submits one command at a time."""

    def __init__(self, cluster: FlowCluster, report: Callable[[Finding], None]) -> None:
        self._cluster = cluster
        self._report = report
        self._is_submitting = False

    def poll(self) -> bool:
        """Submit the next command, if there is one. Return False if no join has anything to do."""
        if self._is_submitting or (leader := self._cluster.leader) is None:
            return True
        if (command := self._next_command(leader.orchestrator)) is not None:
            self._is_submitting = True
            self._cluster.submit(command, self._applied)
        return self._is_submitting

    def _applied(self, _: object) -> None:
        self._is_submitting = False

    def _next_command(self, leader: Orchestrator) -> Command | None:
        s = leader.engine.state
        for name, trigger in sorted(s.triggers.items()):
            if trigger.problem == PAUSED:
                return ResumeFirings()  # as an operator would after a forced failover
            if trigger.unfilled_below:
                return next_fill(leader.view, trigger)
            for completion in pending(s, name):
                if completion.is_blocked:
                    continue
                command = self._firing(leader, completion)
                start = StartRun("", command.plan, b"", key=command.key)
                if command.plan not in s.plans or not check_admission(s, trigger.flow, start, None):
                    return command
        return None

    def _firing(self, leader: Orchestrator, completion: Completion) -> FireTrigger:
        s = leader.engine.state
        trigger = s.triggers[completion.trigger]
        declared = decode_trigger(trigger.rule)
        version = s.deployments[trigger.flow].current
        graph = leader.view.plan(version.plan)
        assert graph is not None, "the plan of a deployment is never dropped"
        event = completion_event(leader.values, s, completion)
        command = partial(FireTrigger, trigger.name, version.number, version.plan, event.id, event.label)
        run_id = triggered_run_id(trigger.name, event.id)
        try:
            if declared.when is not None and not evaluate(declared.when, event.data, "when"):
                return command(IGNORED)
            params = validate_params(graph.plan, evaluate(declared.params, event.data, "params"))
            key = run_key(graph.plan, run_id, params)
        except GraftError as error:
            text = f"the trigger {trigger.name} starts no run for {event.label}: {error.message}"
            self._report(Finding("failed_trigger", trigger.name, text))
            return command(FAILED)
        return command(STARTED, "", run_id, msgspec.json.encode(params), key, may_repeat=event.may_repeat)
