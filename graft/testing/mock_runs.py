"""In-memory execution of a flow with mocked steps and virtual time."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any

from attrs import field, frozen

from graft.app.simulation.mocked_flows import CallingLine, NamedFlow
from graft.app.simulation.played_runs import (
    Approval,
    Duration,
    Mocks,
    PlayedWorld,
    Signal,
    StepCall,
    StepName,
    play_flow,
    restore_result,
)
from graft.errors import GraftError, UsageError
from graft.sim.flow.invariants import StepMeasures


@frozen
class PlayedRun:
    """The result of `play`.

    Methods accept a task, or a step name as `graft test` does (`charge`, `ship/label`, `charge.undo`). They raise
    `UsageError` for an unknown name.

    Attributes:
        status: The status of the run, which is `running` if it has not finished.
        outputs: The outputs of the run.
        errors: The error types that the run failed with.
        steps: The final status of each step, by path.
        seconds: The duration in virtual time.
        story: The lines of the trace.
        calls: Each attempt of a task, a command or a request, in the order of starting.
    """

    status: str
    outputs: Mapping[str, Any]
    errors: tuple[str, ...]
    steps: Mapping[str, str]
    seconds: float
    story: tuple[str, ...]
    _deeds: StepMeasures = field(repr=False, eq=False)
    _names: frozenset[str] = field(repr=False, eq=False)
    calls: tuple[StepCall, ...] = ()
    _played: tuple[NamedFlow, PlayedWorld] | None = field(default=None, repr=False, eq=False)

    def _source(self) -> tuple[NamedFlow, PlayedWorld]:
        if self._played is None:
            raise UsageError("only a run that `play` has returned knows this")
        return self._played

    def result(self) -> Any:
        """Return what the flow has returned, or raise the exception that it has failed with.

        Raises:
            GraftError: If the run has not finished, or has neither a result nor an error.
        """
        flow, world = self._source()
        if (error := world.exception()) is not None:
            raise error
        if self.status != "succeeded":
            raise GraftError(f"the run is {self.status}, so it has no result", hint=self.story[-1])
        return restore_result(flow, world, self.outputs)

    def arguments(self, step: StepName) -> list[dict[str, Any]]:
        """Return the arguments of each attempt of a step. See `StepCall`."""
        return [call.arguments for call in self._source()[1].calls_of(step)]

    def count(self, step: StepName) -> int:
        """Count a step's side effects. Effects with the same idempotency key count once."""
        return sum(map(self._deeds.count, self._steps(step)))

    def effects(self, step: StepName) -> int:
        """Count a step's side effects, including repeats."""
        return sum(map(self._deeds.effects, self._steps(step)))

    def attempts(self, step: StepName) -> int:
        """Count a step's attempts."""
        return sum(map(self._deeds.attempts, self._steps(step)))

    def in_order(self, first: StepName, second: StepName) -> bool:
        """Return whether `first` took effect before `second`, or `second` never took effect."""
        is_in_order, earlier = self._deeds.is_in_order, self._steps(first) or [""]
        return all(any(is_in_order(name, later) for name in earlier) for later in self._steps(second))

    def _steps(self, step: StepName) -> list[str]:
        if isinstance(step, str):
            return [step if step in self._names else self._source()[1].check_name(step)]
        return sorted({call.step for call in self._source()[1].calls_of(step)})


def play(
    flow: NamedFlow,
    *,
    params: Mapping[str, Any] | None = None,
    mock: Mapping[Any, Any] | None = None,
    real: bool = False,
    answers: Sequence[Signal | Approval] | None = None,
    until: Duration | None = None,
) -> PlayedRun:
    """Run a flow once in this process, on the real engine and in virtual time.

    Args:
        flow: The flow to run.
        params: Values for the flow's params.
        mock: A mock for each task or step name. It is a function, or a dict in the form of `[sim.mock]`, such as
            `{"returns": "ch_1", "latency": "2m"}`, whose `returns` may be a function too. The function gets a task's
            arguments, or those keys of `StepCall.arguments` that it names.
        real: Call the tasks that have no mock, instead of generating their results. Commands and requests never run.
        answers: The only signals and approvals that the run gets. By default, every wait is answered.
        until: Stop after this much virtual time, if the run has not finished. The default is 400 days.

    Raises:
        InvalidFlow: If the flow does not compile, or a mock does not match it.
        UsageError: If a mock or an answer is invalid, or names an unknown step.
        AssertionError: If an assertion in a mock fails. The flow cannot catch that.

    Example::

        run = play(order, params={"item": "pen"}, mock={charge: lambda card, cents: "ch_1"}, answers=[Signal("card")])
        assert run.result() == "ch_1"
    """
    frame = sys._getframe(1)
    caller = CallingLine(frame.f_code.co_filename, frame.f_lineno)
    world, result = play_flow(flow, params or {}, Mocks.of(mock or {}), answers, caller, real=real, until=until)
    return PlayedRun(
        status=result.run.status,
        outputs=result.outputs,
        errors=result.errors,
        steps={path: end.status for path, end in result.steps.items()},
        seconds=result.seconds,
        story=tuple(line.text for line in result.run.story),
        calls=tuple(world.calls),
        deeds=world.checker.measures,
        names=frozenset(world.scenario.planned),
        played=(flow, world),
    )
