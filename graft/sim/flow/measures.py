"""The values of the step functions that invariants call, such as `count('charge')`.

An accepted approval or signal is an effect here, but stays out of the `EffectLedger`: it cannot repeat or be undone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from graft.engine import Happened
from graft.engine.records import NONE
from graft.engine_driver.state.paths import Paths
from graft.ids import HOOK_MARK
from graft.plan.sim_settings import Simulation
from graft.sim.flow.operands import measure_call
from graft.sim.flow.steps import EffectLedger, known_name
from graft.statuses import ANSWERS, STATUSES

_PRECEDENCE: Final = sorted(STATUSES, key=lambda status: status == "succeeded")
"""The status of a step with several instances is the first of these that any of them has."""


class StepMeasures:
    """The answers and step statuses of a simulation, combined with its effects."""

    def __init__(self, simulation: Simulation, ledger: EffectLedger) -> None:
        self._names, self._ledger = simulation.results, ledger
        self._statuses: dict[tuple[str, str], dict[str, str]] = {}  # by run id and step name, then by path
        self._asked: list[str] = []
        self._waiting = set[tuple[str, str]]()  # run id and path
        self._answers: list[tuple[int, str]] = []  # the length of the ledger at the time, and the step name

    def record_report(self, report: Happened, paths: Paths) -> None:
        """Record the step events of one log entry. Those of a hook belong to the run that called it."""
        for scope, ordinal, status, reason, _ in report.events:
            if ordinal != NONE and status in STATUSES:
                self._record_event(
                    report.run_id.partition(HOOK_MARK)[0], paths.path(report.run, scope, ordinal), status, reason
                )

    def _record_event(self, run: str, path: str, status: str, reason: str) -> None:
        name = known_name(path, self._names)
        self._statuses.setdefault((run, name), {})[path] = status
        if status == "waiting" and reason.startswith(ANSWERS):
            self._asked.append(name)
            self._waiting.add((run, path))
        elif (run, path) in self._waiting:
            self._waiting.remove((run, path))
            if status == "succeeded":  # a wait that expires with a value becomes `ready` first
                self._answers.append((len(self._ledger.all), name))

    @property
    def started_tasks(self) -> Iterable[str]:
        return self._ledger.nodes.keys()

    def count(self, step: str) -> int:
        return self._ledger.count(step) + sum(name == step for _, name in self._answers)

    def effects(self, step: str) -> int:
        return self._timeline().count(step)

    def attempts(self, step: str) -> int:
        return self._ledger.attempts(step) + self._asked.count(step)

    def is_in_order(self, first: str, second: str) -> bool:
        """Return whether `first` took effect before every effect of `second`."""
        names = [name for name in self._timeline() if name in (first, second)]
        return second not in names or names[0] == first

    def value(self, variable: str, run: str) -> Any:
        """Evaluate a call. `status` describes `run`, and the other functions cover all runs."""
        match measure_call(variable):
            case "count", [step]:
                return self.count(step)
            case "effects", [step]:
                return self.effects(step)
            case "attempts", [step]:
                return self.attempts(step)
            case "peak", [step]:
                return self._ledger.peaks[step]
            case "order", [first, second]:
                return self.is_in_order(first, second)
            case "status", [step]:
                return _combined_status(self._statuses.get((run, step), {}), step)
        return variable in self._ledger.overlaps

    def _timeline(self) -> list[str]:
        """Return the step name of every effect and answer, in order."""
        names = [effect.name for effect in self._ledger.all]
        for position, name in reversed(self._answers):
            names.insert(position, name)
        return names


def _combined_status(statuses: Mapping[str, str], step: str) -> str:
    """Return the status of a step, or of its instances if it is inside a map or a loop."""
    return statuses.get(step) or min(statuses.values(), key=_PRECEDENCE.index, default="pending")
