"""A run for a unit test, with functions as mocks, real tasks and scripted answers (`graft.testing.play`).

A function is called on the test's thread when its attempt starts, and the attempt then takes its latency in virtual
time. So patches, fixtures and debuggers work as they do in any other test.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FunctionType
from typing import Any, NamedTuple

import msgspec
import trio
from attrs import Factory, evolve, field, frozen
from msgspec.structs import replace

from graft.app.analysis.suggestions import closest
from graft.app.simulation.mocked_flows import CallingLine, NamedFlow, compile_mocked, to_flow_value, validated
from graft.async_flows.exceptions import StepFailed, from_record
from graft.async_flows.scopes import to_seconds
from graft.async_flows.values.flow_values import restore_flow_result
from graft.engine import Applied
from graft.engine.commands import AnswerWait
from graft.engine.driver.state.answers import check_signal, form_answer
from graft.engine.records import NONE
from graft.errors import GraftError, UsageError
from graft.plan.actions import PythonAction, WaitAction
from graft.plan.calls import is_async, needs_coroutine, signal_text
from graft.plan.hooks import step_name as hook_name
from graft.plan.sim_settings import Expectation
from graft.plan.tags import escape_input
from graft.plan.validators import is_validator, without_validators
from graft.sim.flow.cases import CaseResult, CaseWorld, finish_case, prepare_case
from graft.sim.flow.interfaces import NOTHING_KNOWN, KnownOutcome
from graft.sim.flow.models import Declined
from graft.sim.flow.runs import SimulatedRun
from graft.sim.flow.steps import MockAttempt, failed, is_call, known_name, task_name
from graft.sim.flow.world import FlowTrial, Scenario
from graft.sim.heap import MICRO
from graft.sim.in_process.attempts import InlineAttempt, run_inline
from graft.sim.in_process.program import Program, function_of
from graft.usercode.event_loops import uses_asyncio
from graft.usercode.functions import PythonFunction, inspect_function
from graft.values import CodecError, Decoder
from graft.values.hints import is_json
from graft.worker.assignment import Assignment, Outcome
from graft.worker.failures import StepFailure
from graft.worker.kinds.functions import bind_arguments, unpack_result
from graft.worker.python.exceptions import classify_exception, unwrap_group
from graft.worker.results import encode_result
from graft.worker.workspace import Workspace
from graft_dsl.python.steps import FlowFunction, Task

Duration = float | str | timedelta
StepName = str | Callable[..., Any]
"""The name of a step, or a task."""


@frozen
class Signal:
    """A signal for `play` to send. One that arrives early is buffered, as in production.

    Attributes:
        name: The signal's name, or a UUID.
        data: Its payload.
        at: When it is sent, counted from the start of the run: seconds, a `timedelta` or a string such as "3d".
    """

    name: str = field(converter=signal_text)
    data: Any = None
    at: Duration = field(default=0, kw_only=True)


@frozen
class Approval:
    """An answer for `play` to give to the next approval with this name.

    Attributes:
        name: The name of the step.
        fields: The values for its form.
        approved: False rejects it.
        at: When it is answered, counted from the start of the run. If it is requested later, that happens at once.
    """

    name: str = "approval"
    fields: Mapping[str, Any] = Factory(dict)
    approved: bool = field(default=True, kw_only=True)
    at: Duration = field(default=0, kw_only=True)


class StepCall(NamedTuple):
    """An attempt of a task, a command or a request.

    Attributes:
        step: The name of the step.
        arguments: The arguments of a task by name. A command has `command` and `env`, and a request has `method`,
            `url`, `headers`, `query`, and `json` or `body`.
        seconds: When it started, in virtual time.
        target: The function of a task as `module:name`, or "".
    """

    step: str
    arguments: dict[str, Any]
    seconds: float
    target: str


def _microseconds(duration: Duration) -> int:
    try:
        return max(0, round(to_seconds(duration) * MICRO))
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(f"invalid time: {error}") from None


@frozen(eq=False)
class Mocks:
    """The mocks of a test. `tables` are for the compiler, and `results` holds the functions and values that are not."""

    tables: dict[str, Any] = Factory(dict)
    results: dict[Any, Any] = Factory(dict)
    names: list[str] = Factory(list)  # the keys that may be misspelled
    tasks: dict[Any, Any] = Factory(dict)  # like `results`, by the task's function

    @classmethod
    def of(cls, mock: Mapping[Any, Any]) -> Mocks:
        mocks = cls()
        for key, entry in mock.items():
            if not isinstance(key, (str, Task)):
                raise UsageError(f"cannot mock {key!r}", hint="a key of `mock` is the name of a step, or a task")
            if not (callable(entry) or isinstance(entry, Mapping)):
                hint = 'use a function, or a dict such as {"returns": VALUE}'
                raise UsageError(f"invalid mock for `{getattr(key, '__name__', key)}`: {entry!r}", hint=hint)
            name = key if isinstance(key, str) else key.function.__name__
            table = {"returns": entry} if callable(entry) else dict(entry)
            mocks.names.extend([key] if isinstance(key, str) else [])
            if "returns" in table:
                (mocks.results if isinstance(key, str) else mocks.tasks)[function_of(key)] = table["returns"]
            if callable(table.get("returns")):
                del table["returns"]
            if table or not (callable(entry) or entry):
                mocks.tables[name] = table
        return mocks

    @property
    def has_functions(self) -> bool:
        return any(map(callable, (*self.results.values(), *self.tasks.values())))


class PlayedWorld(CaseWorld):
    """The simulation behind `play`. It is its own `KnownSteps`, for the scripted answers.

    Attributes:
        calls: The attempts so far.
        failure: An error of the test itself, which the flow must not be able to catch.
    """

    def __init__(
        self,
        scenario: Scenario,
        program: Program,
        mocks: Mocks,
        answers: Sequence[Signal | Approval] | None,
        *,
        real: bool,
        is_in_process: bool,
        scratch: str,
    ) -> None:
        super().__init__(evolve(scenario, known=NOTHING_KNOWN if answers is None else self), FlowTrial(0))
        self._program, self._mocks, self._is_real, self._is_in_process = program, mocks, real, is_in_process
        self._signals = [answer for answer in answers or () if isinstance(answer, Signal)]
        self._approvals = [answer for answer in answers or () if isinstance(answer, Approval)]
        self._raised: dict[str, BaseException] = {}  # by path
        self.calls: list[StepCall] = []
        self.failure: BaseException | None = None
        self.steps.call = self._call
        self._scratch = scratch
        if self.steps.functions is not None:
            self.steps.functions.is_controlled = False

    # Answers

    def _started(self, run: SimulatedRun, applied: Applied) -> None:
        super()._started(run, applied)
        for number, signal in enumerate(self._signals):
            data = escape_input(to_flow_value(signal.data))
            check_signal(self.scenario.cluster.graph.plan, signal.name, data)
            answer = AnswerWait(run.no, f"test-{number}", NONE, NONE, signal.name, msgspec.json.encode(data))
            self.cluster.after(self._delay_us(signal.at), self._send, answer)

    def _send(self, answer: AnswerWait) -> None:
        self.log(f"the test sends the signal `{answer.signal}`")
        self.cluster.submit(answer, lambda applied: None)

    def _delay_us(self, at: Duration) -> int:
        return max(0, self.started_us + _microseconds(at) - self.cluster.now_us)

    def attempt(self, assignment: Assignment, number: int) -> None: ...

    def answer(self, path: str, wait: WaitAction, wall: int) -> KnownOutcome:
        name = known_name(path, self.scenario.simulation.results)
        approval = next((approval for approval in self._approvals if approval.name == name), None)
        if wait.signal or approval is None:
            return KnownOutcome(None, Outcome("cancelled"))
        self._approvals.remove(approval)
        delay_us = self._delay_us(approval.at)
        if not approval.approved:
            return KnownOutcome(delay_us, Outcome("failed", source="rejected by the test"))
        try:
            form = form_answer(wait, path, to_flow_value(approval.fields), "test", wall + delay_us // 1000)
        except GraftError as error:
            raise UsageError(error.message) from None
        return KnownOutcome(delay_us, Outcome("succeeded", msgspec.json.encode(form), source="approved by the test"))

    def _poll(self) -> None:
        if self.failure is not None or self.cluster.now_us - self.started_us > self.max_flow_us:
            self._abandon("its time is up")
        super()._poll()

    def _stop_waiting(self, reason: str, *, is_limit: bool = False) -> None:
        self._abandon(self._stuck_reason())

    # Calls

    def _call(self, mocked: MockAttempt) -> Outcome | None:
        """Record an attempt, and return its outcome if a function decides that."""
        assignment = replace(self._program.locate(mocked.assignment), workspace=Workspace(os.fsencode(self._scratch)))
        attempt = InlineAttempt(replace(assignment, lookup=mocked.lookup, secrets={}))
        try:
            if isinstance(action := assignment.node.action, PythonAction) and self._is_in_process:
                return self._call_task(mocked, attempt, action, assignment)
            return self._call_builtin(mocked, attempt)
        except UsageError as error:
            self.failure = self.failure or error
            return failed("python.UsageError")
        except (StepFailed, Declined) as error:
            if assignment.node.kind != "python" or isinstance(error, Declined):
                return failed(error.type, getattr(error, "title", ""), path=assignment.path)
            return attempt.failed(classify_exception(error, assignment.base, attempt.cause))
        except Exception as error:
            self._raised[assignment.path] = unwrap_group(error)
            return attempt.failed(classify_exception(error, assignment.base, attempt.cause))

    def _record(self, mocked: MockAttempt, arguments: dict[str, Any]) -> None:
        node, seconds = mocked.assignment.node, (self.cluster.now_us - self.started_us) / MICRO
        if not is_validator(node.name):
            self.calls.append(StepCall(mocked.name, arguments, seconds, getattr(node.action, "target", "")))

    def _call_builtin(self, mocked: MockAttempt, attempt: InlineAttempt) -> Outcome | None:
        node = mocked.assignment.node
        try:
            arguments = self.steps.inputs(mocked)
        except GraftError:  # the mock reports it
            return None
        arguments = arguments.pop("with_") if node.kind == "python" else arguments
        arguments |= {name: getattr(node.action, name) for name in ("command", "method") if hasattr(node.action, name)}
        self._record(mocked, arguments)
        if mocked.error or not callable(mock := self._mocks.results.get(mocked.name)):
            return None
        params = inspect.signature(mock).parameters
        if not any(param.kind is param.VAR_KEYWORD for param in params.values()):
            absent = dict.fromkeys(("json", "body")) if node.kind == "http" else {}
            arguments = {name: value for name, value in (absent | arguments).items() if name in params}
        value = self._call_mock(mocked.name, mock, (), arguments, attempt.assignment.base)
        return Outcome("succeeded", encode_result(value, node.returns, attempt.assignment.max_result_bytes))

    def _call_task(
        self, mocked: MockAttempt, attempt: InlineAttempt, action: PythonAction, assignment: Assignment
    ) -> Outcome | None:
        node, base = assignment.node, assignment.base
        if self.steps.functions is not None and needs_coroutine(node):
            function, name = self.steps.functions.closure(assignment), node.name
            action = evolve(action, with_=("dict",))  # the params are for the flow
        else:
            function = self._program.resolve(node, base)
            name = getattr(function.function, "__name__", "")
        mock = self._mock_of(mocked.name, function, name)
        settings = self.scenario.simulation.mocks.get(mocked.name)
        if (
            settings is None
            and name not in self.scenario.planned
            and self._mocks.tables.get(name, {}).keys() - {"returns"}
        ):
            raise UsageError(f"the mock of `{name}` does not apply to its step", hint=f'use the key "{mocked.name}"')
        is_real = mock is msgspec.UNSET and (
            is_validator(node.name)
            or (settings is not None and settings.real)
            or (self._is_real and (settings is None or (settings.returns is None and not settings.model)))
        )
        attempt = InlineAttempt(assignment) if is_real else attempt
        mocked.heartbeat_value = lambda: attempt.heartbeat_value
        try:  # twice, because the function may mutate its arguments
            (recorded, _), (bound, context) = (run_inline(bind_arguments(attempt, action, function)) for _ in "ab")
        except StepFailure:
            if is_real or callable(mock):
                raise
            return self._call_builtin(mocked, attempt)  # a generated result need not suit the annotations
        self._record(mocked, recorded)
        if mocked.error:
            return None
        if is_real:
            value = _complete(function.call(bound, context), lambda: uses_asyncio(function, base, action.event_loop))
        elif callable(mock):
            args, kwargs = _arguments_for(mock, function, bound, context)
            value = self._call_mock(mocked.name, mock, args, kwargs, base)
        elif mock is not msgspec.UNSET and (settings is None or (is_call(node) and not is_json(mock))):
            value = mock
        else:
            return None
        value = run_inline(unpack_result(attempt, function, value))
        returns = None if assignment.is_check and (value is False or value is None) else node.returns
        data = encode_result(value, returns, assignment.max_result_bytes)
        return Outcome("succeeded", data, state=attempt.state, adds=attempt.adds)

    def _mock_of(self, step: str, function: PythonFunction, name: str) -> Any:
        """Return the function or the value that replaces the task `name`, or `UNSET`."""
        candidates = ((self._mocks.results, step), (self._mocks.tasks, function.function), (self._mocks.results, name))
        return next((table[key] for table, key in candidates if key in table), msgspec.UNSET)

    def _call_mock(self, step: str, mock: Any, args: tuple[Any, ...], kwargs: dict[str, Any], base: Path) -> Any:
        mock = function_of(mock)
        try:
            inspect.signature(mock).bind(*args, **kwargs)
        except TypeError as error:
            raise UsageError(f"the mock of `{step}` does not accept the step's arguments: {error}") from None
        except ValueError:  # a built-in function without a signature
            pass
        try:
            return _complete(mock(*args, **kwargs), partial(_mock_uses_asyncio, mock, base))
        except AssertionError as error:
            self.failure = self.failure or error
            raise

    # Results

    def exception(self) -> BaseException | None:
        """Return what the run has failed with, or None."""
        functions, root = self.steps.functions, self.scenario.cluster.graph.plan.root
        if self.error is None:
            return None
        if functions is not None and is_async(root):
            key = (self.run, 0, len(root.nodes) - 1)
            return functions.errors.get(key) or from_record(self.error)
        raised = (self._raised.get(leaf.node) for leaf in self.error.leaves() if leaf.type.startswith("python."))
        return next(filter(None, raised), None) or from_record(self.error)

    def calls_of(self, step: StepName) -> list[StepCall]:
        if isinstance(step, str):
            self.check_name(step)
            return [call for call in self.calls if call.step == step]
        if not isinstance(step, Task):
            raise UsageError(f"{step!r} is neither a task nor the name of a step")
        return [call for call in self.calls if call.target == self._program.target_of(step)]

    def check_mock(self, name: str) -> None:
        """Raise UsageError if a mock cannot have applied."""
        self.check_name(name, of_function=name not in self._mocks.tables)
        nodes = [planned.node for step, planned in self.scenario.planned.items() if step == name]
        waits = {known_name(path, self.scenario.simulation.results) for path in self.prompted}
        if name in waits and callable(self._mocks.results.get(name)):
            raise UsageError(f"a function cannot mock the wait `{name}`", hint="pass `answers`")
        if any(node.action.is_scope for node in nodes) or name in self._program.sub_flows:
            raise UsageError(f"cannot mock `{name}`, which is a flow or a group", hint="mock the steps inside it")

    def check_name(self, step: str, *, of_function: bool = False) -> str:
        """Return `step`, or raise UsageError if the flow has no such step or, with `of_function`, task."""
        hooks = (hook_name(hook.name) for hook in self.scenario.cluster.graph.plan.hooks)
        names = {*self.scenario.planned, *hooks, *self.checker.measures.started_steps}
        if of_function:
            targets = [getattr(planned.node.action, "target", "") for planned in self.scenario.planned.values()]
            names.update(re.split("[:.]", target)[-1] for target in (*targets, *(call.target for call in self.calls)))
        if step in names or (self.scenario.program and task_name(step) in names | self._program.mentioned_names()):
            return step
        suggestions = closest(step, sorted(names))
        raise UsageError(f"unknown step `{step}`", hint=f"did you mean `{suggestions[0]}`?" if suggestions else None)


def _arguments_for(
    mock: Any, function: PythonFunction, bound: dict[str, Any], context: Any
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the arguments of a task for its mock: by position where possible, and with `ctx` only if it takes that."""
    if isinstance(function.function, type) or function.config is not None:
        return (), bound
    args = [bound.pop(name) for name in list(bound) if name.isdigit()]
    for param in () if args else inspect.signature(function.function).parameters.values():
        if param.name in bound and param.kind in (param.POSITIONAL_ONLY, param.POSITIONAL_OR_KEYWORD):
            args.append(bound.pop(param.name))
        elif param.name != function.context:
            break
    if function.context is not None and function.context in inspect.signature(mock).parameters:
        names = list(inspect.signature(mock).parameters)
        if (position := names.index(function.context)) < len(args):
            args.insert(position, context)
        else:
            bound[function.context] = context
    return tuple(args), bound


def _mock_uses_asyncio(mock: Any, base: Path) -> bool:
    return type(mock) is not FunctionType or uses_asyncio(inspect_function("mock:mock", mock), base, "auto")


def _complete(result: Any, on_asyncio: Callable[[], bool]) -> Any:
    """Return a function's result, awaited if necessary. That needs a thread, as the test may have an event loop."""
    if not inspect.iscoroutine(result):
        return result

    async def wait(awaitable: Awaitable[Any]) -> Any:
        return await awaitable

    run = partial(asyncio.run, result) if on_asyncio() else partial(trio.run, wait, result)
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(copy_context().run, run).result()


def play_flow(
    flow: NamedFlow,
    params: Mapping[str, Any],
    mocks: Mocks,
    answers: Sequence[Signal | Approval] | None,
    caller: CallingLine,
    *,
    real: bool,
    until: Duration | None,
) -> tuple[PlayedWorld, CaseResult]:
    """Run a flow for a test. See `graft.testing.play`."""
    for answer in answers or ():
        if not isinstance(answer, (Signal, Approval)):
            raise UsageError(f"invalid answer: {answer!r}", hint='pass a list such as [Signal("paid"), Approval()]')
    program = Program()
    has_real = any(isinstance(table, dict) and table.get("real") for table in mocks.tables.values())
    is_in_process = real or has_real or mocks.has_functions or bool(mocks.tasks) or getattr(flow, "is_async", False)
    compiled = compile_mocked(flow, params, mocks.tables, caller, program.target_of if is_in_process else None)
    is_in_process |= any(map(is_async, compiled.plan.blocks))
    program.base = Path(compiled.simulation.base).resolve()
    if is_in_process:
        scenario = prepare_case(compiled.plan, compiled.simulation, program)
    else:
        scenario = prepare_case(without_validators(compiled.plan), validated(compiled))
    with TemporaryDirectory(prefix="graft-play-") as scratch:
        world = PlayedWorld(scenario, program, mocks, answers, real=real, is_in_process=is_in_process, scratch=scratch)
        if until is not None:
            world.max_flow_us = _microseconds(until)
        result = finish_case(world, Expectation())
    if world.failure is not None:
        raise world.failure
    for finding in (finding for finding in result.run.findings if finding.rule == "internal"):
        raise GraftError(finding.text)
    for name in mocks.names:
        world.check_mock(name)
    for answer in (answer for answer in answers or () if isinstance(answer, Approval)):
        world.check_name(answer.name)
    return world, result


def restore_result(flow: NamedFlow, world: PlayedWorld, outputs: Mapping[str, Any]) -> Any:
    """Return what the flow's function has returned. For a DAG flow that is named by its file, that is its outputs."""
    try:
        if isinstance(flow, FlowFunction):
            return restore_flow_result(flow, outputs, Decoder(pickle=True))
        decoded = Decoder(pickle=True).decode(outputs)
    except CodecError as error:
        raise UsageError(f"the result cannot be restored: {error.message}") from None
    return decoded["result"] if is_async(world.scenario.cluster.graph.plan.root) else decoded
