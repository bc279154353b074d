"""The steps, conditions and map sizes that one simulated run exercises."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from graft.engine.records import NONE, UNDO
from graft.ids import StepKey
from graft.plan.actions import FailAction
from graft.reasons import parse_reason
from graft.sim.flow.coverage import UNTIL, WHEN, FlowCoverage, sibling
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.invariants import PlannedStep
from graft.sim.flow.steps import known_name
from graft.statuses import BAD

_STARTED: Final = frozenset({"running", "waiting", "succeeded"})


class CoverageRecorder:
    """An observer of step events."""

    def __init__(self, planned: Mapping[str, PlannedStep]) -> None:
        self._planned = planned
        self.covered = FlowCoverage()
        self._failed = set[str]()

    def step_changed(self, process: FlowMember, key: StepKey, path: str, status: str, reason: str) -> None:
        name = known_name(path, self._planned)
        if key[2] in (NONE, UNDO) or name not in self._planned:
            return
        node, level = self._planned[name].node, path.rpartition("/")[2].count("[")
        if status in BAD and not level:
            self._failed.add(name)
        if status == "skipped" and parse_reason(reason).kind == "when_false":
            self.covered.outcomes.add((name, WHEN, False))
        elif status in _STARTED or (status == "failed" and isinstance(node.action, FailAction)):
            if node.when is not None:
                self.covered.outcomes.add((name, WHEN, True))
            if node.layer(level) is None and not node.action.is_task:  # a task counts once a worker starts it
                self.covered.ran.add(name)
            if node.layer(level) == "map":
                values = process.orchestrator.values
                if (step := values.step(*key)) is not None and step.child != NONE:
                    self.covered.sizes.add((name, values.scope(key[0], step.child).total))
            elif node.layer(level) == "loop" and status == "succeeded":
                self.covered.outcomes.add((name, UNTIL, True))
            elif node.repeat is not None and node.layer(level) is None and key[2] > 0:
                self.covered.outcomes.add((name, UNTIL, False))

    def finish(self, tasks: Iterable[str], real: Iterable[str]) -> FlowCoverage:
        """Return the coverage, given the tasks that started and those that ran real code."""
        covered = self.covered
        covered.ran.update(tasks)
        covered.real.update(real)
        for name in sorted(self._failed):
            targets = (sibling(name, rule.to) for rule in self._planned[name].node.catch)
            covered.caught.update((name, target) for target in targets if target in covered.ran)
        return covered
