"""In-memory execution of a flow with mocked steps and virtual time."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, cast

from attrs import Factory, evolve, field, frozen

from graft.errors import GraftError, UsageError
from graft.plan.durations import Duration
from graft.programs.app_objects import as_flow
from graft.sim.flow.cases import CaseResult
from graft.sim.flow.cooperation.interaction import Reply
from graft.sim.flow.invariants import StepMeasures
from graft.sim.flow.runs import SimulatedRun
from graft.statuses import PARKED
from graft.testing.inherited import INHERITED_ENVIRONMENT
from graft.use_cases.simulation.mocked_flows import CallingLine, NamedFlow
from graft.use_cases.simulation.other_flows import OtherRun
from graft.use_cases.simulation.played_runs import (
    Mocks,
    PlayedWorld,
    PlayOptions,
    StepCall,
    StepName,
    play_flow,
    restore_result,
)
from graft.use_cases.simulation.scripted_answers import (
    Approval,
    Request,
    RunName,
    Signal,
    describe_name,
    is_named,
)


class _Source(NamedTuple):
    flow: NamedFlow | None
    world: PlayedWorld
    run: SimulatedRun


@frozen
class PlayedRun:
    """The result of `play`.

    Methods accept a task, or a step name as `graft test` does (`charge`, `ship/label`, `charge.undo`). They raise
    `UsageError` for an unknown name. The calls and counts of the run that `play` returns include those of its `others`.

    Attributes:
        status: The status of the run, which is `running` if it has not finished, or `parked` by an exception.
        outputs: The outputs of the run.
        errors: The error types that the run failed with.
        steps: The final status of each step, by path.
        seconds: The duration in virtual time.
        story: The lines of the trace.
        calls: Each attempt of a task, a command or a request, in the order of starting.
        id: The id of the run.
        alias: Its alias, or "".
        flow: The name of its flow.
        state: The fields that it has published, as JSON data.
        replies: The outcome of each request to it, in the order of arrival.
        stream: The chunks that its tasks and their mocks have emitted, without those of attempts that were repeated.
        others: The runs that were supplied or started, at any depth, in the order of starting.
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
    _played: _Source | None = field(default=None, repr=False, eq=False)
    id: str = ""
    alias: str = ""
    flow: str = ""
    state: Mapping[str, Any] = Factory(dict)
    replies: tuple[Reply, ...] = ()
    stream: tuple[Any, ...] = ()
    others: tuple[PlayedRun, ...] = field(default=(), repr=False)

    def _source(self) -> _Source:
        if self._played is None:
            raise UsageError("only a run that `play` has returned knows this")
        return self._played

    def result(self) -> Any:
        """Return what the flow has returned, or raise the exception that it has failed with.

        Raises:
            GraftError: If the run has not finished, or has neither a result nor an error.
        """
        flow, world, run = self._source()
        if (error := world.exception(run)) is not None:
            raise error
        if self.status != "succeeded":
            raise GraftError(f"the run is {self.status}, so it has no result", hint=self.story[-1])
        return restore_result(flow, world.plan_of(run), self.outputs)

    def other(self, name: RunName | Callable[..., Any]) -> PlayedRun:
        """Return one of `others` by its id, its `"@alias"` or its flow. An alias names the newest run that has it.

        Raises:
            UsageError: If there is no such run, or the flow has several.
        """
        name = cast("RunName", as_flow(name))
        found = [other for other in self.others if is_named(name, other._source().run)]
        if not found or (len(found) > 1 and not isinstance(name, str)):
            ids = ", ".join(other.id for other in found or self.others) or "none"
            problem = "there are several runs" if found else "there is no run"
            raise UsageError(f"{problem} {describe_name(name)}", hint=f"`others` has: {ids}")
        if isinstance(name, str):
            return found[-1]
        return evolve(found[0], played=found[0]._source()._replace(flow=name))

    def arguments(self, step: StepName) -> list[dict[str, Any]]:
        """Return the arguments of each attempt of a step. See `StepCall`."""
        return [call.arguments for call in self._source().world.calls_of(step, self.calls)]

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
            return [step if step in self._names else self._source().world.check_name(step)]
        return sorted({call.step for call in self._source().world.calls_of(step, self.calls)})


def play(
    flow: NamedFlow | Callable[..., Any],
    *,
    params: Mapping[str, Any] | None = None,
    mock: Mapping[Any, Any] | None = None,
    real: bool = False,
    answers: Sequence[Signal | Request | Approval] | None = None,
    until: Duration | None = None,
    others: Sequence[OtherRun] | None = None,
    deployed: Sequence[NamedFlow] | None = None,
    seed: int = 0,
    allow_failed_runs: bool = False,
) -> PlayedRun:
    """Run a flow once in this process, on the real engine and in virtual time, with the runs that it starts.

    Args:
        flow: The flow or background task to run.
        params: Values for the flow's params.
        mock: A mock for each task, flow or step name. It is a function, or a dict in the form of `[sim.mock]`, such as
            `{"returns": "ch_1", "latency": "2m"}`, whose `returns` may be a function too. The function gets a task's
            arguments, a flow's params, or those keys of `StepCall.arguments` that it names. A flow can also be replaced
            by an async flow.
        real: Call the tasks that have no mock, instead of generating their results. Commands and requests never run.
        answers: The only signals, requests and approvals that come from outside. By default, every wait is answered,
            except those that are left to other runs.
        until: Stop after this much virtual time, if the run has not finished. The default is 400 days.
        others: The runs that already exist. With this argument, addressing any other raises `UnknownRun` in the flow.
        deployed: The flows that can be started by name. With this argument, any other name raises `UnknownFlow`.
        seed: Any other than 0 delays some calls between runs, and so varies their order.
        allow_failed_runs: Accept that another run fails and no run awaits it.

    Raises:
        InvalidFlow: If the flow does not compile, or a mock does not match it.
        UsageError: If a mock or an answer is invalid, or names an unknown step or run, or if the flow needs a run or a
            deployed flow that was not supplied.
        GraftError: If runs wait for each other forever, or another run fails and no run awaits it.
        AssertionError: If an assertion in a mock fails. The flow cannot catch that.

    Example::

        run = play(order, params={"item": "pen"}, mock={charge: lambda card, cents: "ch_1"}, answers=[Signal("card")])
        assert run.result() == "ch_1"
    """
    frame = sys._getframe(1)
    caller = CallingLine(frame.f_code.co_filename, frame.f_lineno)
    options = PlayOptions(
        params=params or {},
        mocks=Mocks.of(mock or {}),
        real=real,
        answers=answers,
        until=until,
        others=others,
        deployed=deployed,
        seed=seed,
        allow_failed_runs=allow_failed_runs,
        inherited=INHERITED_ENVIRONMENT,
    )
    played = cast("NamedFlow", as_flow(flow))
    world, result = play_flow(played, options, caller)
    played_others = tuple(_played_run(None, world, result, run) for run in world.others.runs.values())
    return evolve(_played_run(played, world, result, world.latest), others=played_others)


def _played_run(flow: NamedFlow | None, world: PlayedWorld, result: CaseResult, run: SimulatedRun) -> PlayedRun:
    report = world.report_of(run)
    labels = world.cluster.labels
    prefix = labels.path(report.id, "")
    if prefix:
        paths = [path for path in result.steps if path.startswith(prefix)]
    else:
        prefixes = tuple(labels.path(id, "") for id in world.others.runs)
        paths = [path for path in result.steps if not path.startswith(prefixes)]
    return PlayedRun(
        status=report.status if world.parking_error(run) is None else PARKED,
        outputs=report.outputs or {},
        errors=tuple(world.error_types(report.id)),
        steps={path.removeprefix(prefix): result.steps[path].status for path in paths},
        seconds=result.seconds,
        story=tuple(line.text for line in result.run.story),
        calls=tuple(call for run_id, call in world.calls if not prefix or run_id == report.id),
        deeds=world.checker.measures.of_run(report.id, prefix) if prefix else world.checker.measures,
        names=frozenset(world.scenario.planned),
        played=_Source(flow, world, run),
        id=report.id,
        alias=report.alias,
        flow=report.flow,
        state=report.state,
        replies=report.replies,
        stream=report.stream,
    )
