"""In-memory execution of a flow with mocked steps and virtual time."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from attrs import field, frozen

from graft.app.analysis.suggestions import closest
from graft.app.simulation.mocked_flows import CallingLine, NamedFlow, compile_mocked, run_mocked
from graft.errors import UsageError
from graft.plan.hooks import step_name as hook_name
from graft.plan.sim_settings import Expectation
from graft.sim.flow.invariants import StepMeasures, planned_steps


@frozen
class PlayedRun:
    """The result of `play`.

    Methods accept step names as `graft test` does (`charge`, `ship/label`, `charge.undo`), and raise `UsageError` for
    an unknown name.

    Attributes:
        status: The status of the run.
        outputs: The outputs of the run.
        errors: The error types that the run failed with.
        steps: The final status of each step, by path.
        seconds: The duration in virtual time.
        story: The lines of the trace.
    """

    status: str
    outputs: Mapping[str, Any]
    errors: tuple[str, ...]
    steps: Mapping[str, str]
    seconds: float
    story: tuple[str, ...]
    _deeds: StepMeasures = field(repr=False, eq=False)
    _names: frozenset[str] = field(repr=False, eq=False)

    def count(self, step: str) -> int:
        """Count a step's side effects. Effects with the same idempotency key count once."""
        return self._deeds.count(self._check_name(step))

    def effects(self, step: str) -> int:
        """Count a step's side effects, including repeats."""
        return self._deeds.effects(self._check_name(step))

    def attempts(self, step: str) -> int:
        """Count a step's attempts."""
        return self._deeds.attempts(self._check_name(step))

    def in_order(self, first: str, second: str) -> bool:
        """Return whether `first` took effect before `second`, or `second` never took effect."""
        return self._deeds.is_in_order(self._check_name(first), self._check_name(second))

    def _check_name(self, step: str) -> str:
        if step not in self._names:
            suggestions = closest(step, sorted(self._names))
            raise UsageError(
                f"unknown step `{step}`", hint=f"did you mean `{suggestions[0]}`?" if suggestions else None
            )
        return step


def play(
    flow: NamedFlow, *, params: Mapping[str, Any] | None = None, mock: Mapping[str, Mapping[str, Any]] | None = None
) -> PlayedRun:
    """Run a flow once in memory, with mocked steps and virtual time.

    Args:
        flow: The flow to run.
        params: Values for the flow's params.
        mock: Step behavior in the form of `[sim.mock]`, such as `{"charge": {"returns": "ch_1"}}`.

    Raises:
        InvalidFlow: If the flow does not compile, or a mock does not match it.
    """
    frame = sys._getframe(1)
    caller = CallingLine(frame.f_code.co_filename, frame.f_lineno)
    compiled = compile_mocked(str(flow), params or {}, mock or {}, caller)
    result = run_mocked(compiled, Expectation())
    hooks = (hook_name(hook.name) for hook in compiled.plan.hooks)
    return PlayedRun(
        status=result.run.status,
        outputs=result.outputs,
        errors=result.errors,
        steps={path: end.status for path, end in result.steps.items()},
        seconds=result.seconds,
        story=tuple(line.text for line in result.run.story),
        deeds=result.effects,
        names=frozenset((*planned_steps(compiled.plan), *hooks, *result.effects.started_tasks)),
    )
