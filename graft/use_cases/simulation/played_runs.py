"""A run for a unit test, with functions as mocks, real tasks and scripted answers (`graft.testing.play`).

A function is called on the test's thread when its attempt starts, and the attempt then takes its latency in virtual
time. So patches, fixtures and debuggers work as they do in any other test.
"""

from __future__ import annotations

import asyncio
import inspect
import math
import os
import re
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FunctionType
from typing import Any, NamedTuple

import msgspec
import trio
from attrs import Factory, evolve, frozen
from msgspec.structs import replace

from graft.async_flows.exceptions import StepFailed, from_record
from graft.async_flows.values.flow_values import restore_flow_result
from graft.engine import Applied
from graft.engine.calls import function_of as flow_function_of
from graft.engine.operations.parking import parked_scope
from graft.engine.records import Run
from graft.errors import GraftError, UsageError
from graft.ids import HOOK_MARK
from graft.plan import ErrorRecord, Plan
from graft.plan.actions import PythonAction
from graft.plan.calls import is_async, needs_coroutine
from graft.plan.durations import Duration
from graft.plan.hooks import step_name as hook_name
from graft.plan.peers import ALIAS_PREFIX
from graft.plan.sim_settings import Expectation, OtherFlow, OtherRunSpec, Services, Simulation
from graft.plan.validators import is_validator, without_validators
from graft.programs.task_plans import compile_task
from graft.sim.flow.cases import CaseResult, CaseWorld, finish_case, prepare_case
from graft.sim.flow.cooperation.calls import Missing
from graft.sim.flow.cooperation.coordinator import DEADLOCK, MISSING_RUN
from graft.sim.flow.interfaces import NOTHING_KNOWN
from graft.sim.flow.invariants import Finding
from graft.sim.flow.models import Declined
from graft.sim.flow.runs import SimulatedRun
from graft.sim.flow.steps import MockAttempt, failed, is_call, known_name, task_name
from graft.sim.flow.world import FlowTrial, Scenario
from graft.sim.heap import MICRO
from graft.sim.in_process.attempts import InlineAttempt
from graft.sim.in_process.histories import Problem
from graft.sim.in_process.program import Program, function_of
from graft.statuses import REQUEST_PREFIX
from graft.use_cases.flows.flow_objects import base_of, compile_in_process
from graft.use_cases.simulation.app_settings import AppSettings, table_header
from graft.use_cases.simulation.flow_mocks import FlowReplacer, MockableFlow, stand_in_flow, stand_in_task
from graft.use_cases.simulation.isolation import isolated, services_to_hide
from graft.use_cases.simulation.mocked_flows import CallingLine, NamedFlow, compile_mocked, to_flow_value, validated
from graft.use_cases.simulation.other_flows import OtherRun, compile_other_flow, with_other_flows
from graft.use_cases.simulation.played_apps import PlayedApp
from graft.use_cases.simulation.scripted_answers import Answer, Approval, ScriptedAnswers, microseconds
from graft.use_cases.simulation.service_literals import valid_services
from graft.usercode.calling_step import simulated_starts
from graft.usercode.context import Context
from graft.usercode.event_loops import uses_asyncio
from graft.usercode.functions import PythonFunction, inspect_function
from graft.utilities.coroutines import run_sync
from graft.utilities.exception_groups import unwrap_group
from graft.utilities.suggestions import closest
from graft.utilities.type_hints import signature
from graft.values import CodecError, Decoder
from graft.values.hints import is_json
from graft.worker.assignment import Assignment, Outcome
from graft.worker.failures import StepFailure
from graft.worker.kinds.functions import bind_arguments, make_context, unpack_result
from graft.worker.python.current_step import starts_of
from graft.worker.python.exceptions import classify_exception
from graft.worker.python.invocation import WrappedFunction, Wrappers
from graft.worker.results import encode_result
from graft.worker.workspace import Workspace
from graft_dsl.python.app_tasks import TaskFlow, as_flow
from graft_dsl.python.steps import FlowFile, FlowFunction, Task

StepName = str | Callable[..., Any]
"""The name of a step, a task, or a mocked flow."""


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


@frozen(eq=False)
class Mocks:
    """The mocks of a test. `tables` are for the compiler, and `results` holds the functions and values that are not."""

    tables: dict[str, Any] = Factory(dict)
    results: dict[Any, Any] = Factory(dict)
    names: list[str] = Factory(list)  # the keys that may be misspelled
    tasks: dict[Any, Any] = Factory(dict)  # like `results`, by the task's function
    flows: dict[MockableFlow, FlowFunction] = Factory(dict)  # the async flow that replaces each mocked one
    stand_ins: dict[Any, Task[..., Any]] = Factory(dict)  # the task that such a flow awaits, unless it is the test's

    @classmethod
    def of(cls, mock: Mapping[Any, Any]) -> Mocks:
        mocks = cls()
        for key, entry in mock.items():
            if not isinstance(key, (str, Task, FlowFunction, FlowFile)):
                hint = "a key of `mock` is the name of a step, a task or a flow"
                raise UsageError(f"cannot mock {key!r}", hint=hint)
            if not (callable(entry) or isinstance(entry, Mapping)):
                hint = 'use a function, or a dict such as {"returns": VALUE}'
                raise UsageError(f"invalid mock for `{getattr(key, '__name__', key)}`: {entry!r}", hint=hint)
            if isinstance(key, MockableFlow):
                mocks._add_flow(key, entry)
                continue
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

    def _add_flow(self, flow: MockableFlow, entry: Any) -> None:
        task = stand_in_task(flow)
        name = task.function.__name__
        if isinstance(entry, FlowFunction):
            if not entry.is_async or entry.params.keys() != set(flow.params or ()):
                raise UsageError(f"a flow that replaces `{name}` must be async, and have the same params")
            self.flows[flow] = entry
            return

        self.flows[flow] = stand_in_flow(flow, task)
        self.stand_ins[flow] = task
        table = {"returns": entry} if callable(entry) else dict(entry)
        if "returns" in table:
            returns = table.pop("returns")
            self.tasks[task.function] = returns if callable(returns) else lambda *args, **kwargs: returns
        if table:
            self.tables[name] = table

    @property
    def has_functions(self) -> bool:
        return any(map(callable, (*self.results.values(), *self.tasks.values())))


class PlayedWorld(CaseWorld):
    """The simulation behind `play`.

    Attributes:
        calls: The attempts so far, each with the id of its run.
        failure: An error of the test itself, which the flow must not be able to catch.
    """

    def __init__(
        self,
        scenario: Scenario,
        program: Program,
        options: PlayOptions,
        answers: ScriptedAnswers | None,
        *,
        is_in_process: bool,
        scratch: str,
        app: PlayedApp,
    ) -> None:
        super().__init__(evolve(scenario, known=answers or NOTHING_KNOWN), FlowTrial(options.seed))
        self._program = program
        self._app = app
        self.operators.retries_exceptions = False
        self._mocks = options.mocks
        self._is_real = options.real
        self._is_in_process = is_in_process
        self.answers = answers
        if answers is not None:
            answers.world = self
        self._raised: dict[tuple[str, str], BaseException] = {}  # by the run's id and the path
        self.calls: list[tuple[str, StepCall]] = []
        self.failure: BaseException | None = None
        self.steps.call = self._call
        self._scratch = scratch

    def _load_program(self) -> Program:
        program = super()._load_program()
        assert self.steps.functions is not None
        self.steps.functions.is_controlled = False
        return program

    # Answers

    def _started(self, run: SimulatedRun, applied: Applied) -> None:
        super()._started(run, applied)
        if self.answers is not None:
            self.answers.schedule()

    def other_run_started(self, run: SimulatedRun, record: Run) -> None:
        super().other_run_started(run, record)
        if self.answers is not None:
            self.answers.send_due()

    def _poll(self) -> None:
        if self.failure is not None or self.cluster.now_us - self.started_us > self.max_flow_us:
            self._abandon("its time is up")
        super()._poll()

    def _stop_waiting(self, *, is_limit: bool = False) -> None:
        description, _ = self._describe_waits()
        self._abandon(description)

    def report(self, problem: Problem) -> None:
        if not self.is_abandoned:
            super().report(problem)
            # A test sees no findings. It has the trace, whose last line `PlayedRun.result` repeats.
            self.log(f"{problem.text}; {problem.hint}" if problem.hint else problem.text)

    # Calls

    def _call(self, mocked: MockAttempt) -> Outcome | None:
        """Record an attempt, and return its outcome if a function decides that."""
        assignment = replace(self._program.locate(mocked.assignment), workspace=Workspace(os.fsencode(self._scratch)))
        attempt = InlineAttempt(
            replace(assignment, lookup=mocked.lookup, secrets={}), self.steps.streams.emitter(assignment)
        )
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
            self._raised[assignment.run_id, assignment.path] = unwrap_group(error)
            return attempt.failed(classify_exception(error, assignment.base, attempt.cause))

    def _record(self, mocked: MockAttempt, arguments: dict[str, Any]) -> None:
        node, seconds = mocked.assignment.node, (self.cluster.now_us - self.started_us) / MICRO
        if not is_validator(node.name):
            call = StepCall(mocked.name, arguments, seconds, getattr(node.action, "target", ""))
            self.calls.append((mocked.assignment.run_id.partition(HOOK_MARK)[0], call))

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
        params = signature(mock).parameters
        if not any(param.kind is param.VAR_KEYWORD for param in params.values()):
            absent = dict.fromkeys(("json", "body")) if node.kind == "http" else {}
            arguments = {name: value for name, value in (absent | arguments).items() if name in params}
        value = self._call_mock(mocked.name, mock, (), arguments, attempt.assignment.base)
        return Outcome("succeeded", encode_result(value, node.returns, attempt.assignment.max_result_bytes))

    def _call_task(
        self, mocked: MockAttempt, attempt: InlineAttempt, action: PythonAction, assignment: Assignment
    ) -> Outcome | None:
        """Call a Python task, or the test's mock for it. Return None to leave the outcome to the simulator."""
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
        if is_real:
            # Unlike a mock, a real task gets its secrets.
            attempt.assignment = assignment
        mocked.heartbeat_value = lambda: attempt.heartbeat_value

        def resolve_task(target: str) -> PythonFunction:
            return self._program.resolve(evolve(node, action=PythonAction(target)), base)

        bind = partial(bind_arguments, attempt, action, function, resolve_task)
        try:  # twice, because the function may mutate its arguments
            (recorded, _), (bound, context) = (run_sync(bind()) for _ in "ab")
        except StepFailure:
            if is_real or callable(mock):
                raise
            return self._call_builtin(mocked, attempt)  # a generated result need not suit the annotations
        self._record(mocked, recorded)
        # The call is recorded first, so that a test also sees the attempts that were planned to fail.
        if mocked.error:
            return None
        with simulated_starts.set(starts_of(assignment)):
            if is_real and self._app.is_needed and not is_validator(node.name):
                context = context or run_sync(make_context(attempt, function, bound))
                value = self._call_in_app(attempt, function, action, bound, context)
            elif is_real:
                returned = function.call(bound, context)
                value = _complete(returned, lambda: uses_asyncio(function, base, action.event_loop))
            elif callable(mock):
                args, kwargs = _arguments_for(mock, function, bound, context)
                value = self._call_mock(mocked.name, mock, args, kwargs, base)
            elif mock is not msgspec.UNSET and (settings is None or (is_call(node) and not is_json(mock))):
                value = mock
            else:
                return None
        value = run_sync(unpack_result(attempt, function, value, resolve_task))
        returns = None if assignment.is_check and (value is False or value is None) else node.returns
        data = encode_result(value, returns, assignment.max_result_bytes)
        return Outcome("succeeded", data, state=attempt.state, adds=attempt.adds)

    def _call_in_app(
        self,
        attempt: InlineAttempt,
        function: PythonFunction,
        action: PythonAction,
        bound: dict[str, Any],
        context: Context,
    ) -> Any:
        """Call a real task as a worker of its app does, except that a `def` function stays in the test's thread."""
        try:
            loop = self._app.start()
        except Exception as error:
            self.failure = self.failure or error
            raise
        with self._app.wrappers() as functions:
            wrappers = Wrappers(functions, context, attempt.record_late_error)
            wrapped = WrappedFunction(partial(function.call, bound, context), wrappers, loop)
            if not function.is_async:
                return copy_context().run(wrapped.run_in_thread)
            if not uses_asyncio(function, attempt.assignment.base, action.event_loop, is_in_app=True, is_wrapped=True):
                return _complete(wrapped.run_on_loop(), lambda: False)
            call = loop.start(wrapped.run_on_loop)
            call.block()
            return call.result().unwrap()

    def _mock_of(self, step: str, function: PythonFunction, name: str) -> Any:
        """Return the function or the value that replaces the task `name`, or `UNSET`."""
        candidates = ((self._mocks.results, step), (self._mocks.tasks, function.function), (self._mocks.results, name))
        return next((table[key] for table, key in candidates if key in table), msgspec.UNSET)

    def _call_mock(self, step: str, mock: Any, args: tuple[Any, ...], kwargs: dict[str, Any], base: Path) -> Any:
        mock = function_of(mock)
        try:
            signature(mock).bind(*args, **kwargs)
        except TypeError as error:
            raise UsageError(f"the mock of `{step}` does not accept the step's arguments: {error}") from None
        try:
            return _complete(mock(*args, **kwargs), partial(_mock_uses_asyncio, mock, base))
        except AssertionError as error:
            self.failure = self.failure or error
            raise

    # Results

    def plan_of(self, run: SimulatedRun) -> Plan:
        (member,) = self.cluster.processes.values()
        return member.orchestrator.values.plan(run.no).plan

    def parking_error(self, run: SimulatedRun) -> ErrorRecord | None:
        """Return the error of the exception that has parked a run, or None."""
        (member,) = self.cluster.processes.values()
        state = member.orchestrator.engine.state
        scope = parked_scope(state, run.no)
        function = None if scope is None else flow_function_of(state, scope)
        return None if function is None else function.error

    def exception(self, run: SimulatedRun) -> BaseException | None:
        """Return what has failed or parked a run, or None."""
        if (error := self.run_errors.get(run.start.id) or self.parking_error(run)) is None:
            return None
        root = self.plan_of(run).root
        if self.steps.functions is not None and is_async(root):
            return self.steps.functions.errors.get((run.no, 0, len(root.nodes) - 1)) or from_record(error)
        paths = (leaf.node for leaf in error.leaves() if leaf.type.startswith("python."))
        raised = (self._raised.get((run.start.id, path)) for path in paths)
        return next(filter(None, raised), None) or from_record(error)

    def check_others(self, findings: Sequence[Finding], *, allow_failed_runs: bool) -> None:
        """Raise GraftError if the other runs make the result misleading."""
        for mailbox in sorted(self.others.signals.mistakes):
            name = mailbox.signal.removeprefix(REQUEST_PREFIX)
            hint = "list the signals that come from outside in `answers`, which may be empty"
            raise UsageError(f"`play` has answered a wait for `{name}`, which a run sends too", hint=hint)
        for finding in findings:
            if finding.rule == MISSING_RUN:
                raise UsageError(finding.text, hint=self._supply_hint(finding.subject))
            # A bug in another run's function would show in nothing else, if the main run has already finished.
            if finding.rule == DEADLOCK or (finding.rule == "replay" and self.others.runs):
                raise GraftError(finding.text, hint=finding.hint or None)
        if allow_failed_runs:
            return
        hint = "if the test expects that, pass allow_failed_runs=True"
        for run in self.others.runs.values():
            if (error := self.parking_error(run)) is not None:
                problem = f"a run of `{run.flow}` is parked by an exception: {error.title}"
                raise GraftError(problem, hint=hint) from self.exception(run)
        for run in self.others.unawaited_failures():
            raise GraftError(self.others.unawaited_failure(run).text, hint=hint) from self.exception(run)

    def _supply_hint(self, name: str) -> str:
        if Missing(name, is_flow=True) in self.others.calls.missing:
            return f"pass deployed=[FLOW] with a flow named `{name}`, or deployed=[] if there is to be none"
        key = "alias" if name.startswith(ALIAS_PREFIX) else "id"
        run = f'OtherRun(FLOW, {key}="{name.removeprefix(ALIAS_PREFIX)}")'
        return f"pass others=[{run}], or others=[] if there is to be none"

    def calls_of(self, step: StepName, calls: Sequence[StepCall]) -> list[StepCall]:
        """Select the attempts of a step among `calls`."""
        if isinstance(step, str):
            self.check_name(step)
            return [call for call in calls if call.step == step]
        step = self._mocks.stand_ins.get(step, step)
        if not isinstance(step, Task):
            raise UsageError(f"{step!r} is not a task, the name of a step, or a flow that a function mocks")
        return [call for call in calls if call.target == self._program.target_of(step)]

    def check_mock(self, name: str) -> None:
        """Raise UsageError if a mock cannot have applied."""
        self.check_name(name, of_function=name not in self._mocks.tables)
        nodes = [planned.node for step, planned in self.scenario.planned.items() if step == name]
        waits = {known_name(path, self.scenario.simulation.results) for path in self.prompted}
        if name in waits and callable(self._mocks.results.get(name)):
            raise UsageError(f"a function cannot mock the wait `{name}`", hint="pass `answers`")
        if any(node.action.is_scope for node in nodes) or name in self._program.sub_flows:
            hint = "use the flow itself as the key, or mock the steps inside it"
            raise UsageError(f"cannot mock `{name}`, which is a flow or a group", hint=hint)

    def check_name(self, step: str, *, of_function: bool = False) -> str:
        """Return `step`, or raise UsageError if the flow has no such step or, with `of_function`, task."""
        hooks = (hook_name(hook.name) for hook in self.scenario.cluster.graph.plan.hooks)
        names = {*self.scenario.planned, *hooks, *self.checker.measures.started_steps}
        if of_function:
            targets = [getattr(planned.node.action, "target", "") for planned in self.scenario.planned.values()]
            names.update(
                re.split("[:.]", target)[-1] for target in (*targets, *(call.target for _, call in self.calls))
            )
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
    for param in () if args else signature(function.function).parameters.values():
        if param.name in bound and param.kind in (param.POSITIONAL_ONLY, param.POSITIONAL_OR_KEYWORD):
            args.append(bound.pop(param.name))
        elif param.name != function.context:
            break
    if function.context is not None and function.context in signature(mock).parameters:
        names = list(signature(mock).parameters)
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


@frozen(eq=False, kw_only=True)
class PlayOptions:
    """The keyword arguments of `graft.testing.play`."""

    params: Mapping[str, Any]
    mocks: Mocks
    real: bool
    answers: Sequence[Answer] | None
    until: Duration | None
    others: Sequence[OtherRun] | None
    deployed: Sequence[NamedFlow] | None
    seed: int
    allow_failed_runs: bool
    inherited: Mapping[str, str]  # the environment before any test changed it


def play_flow(flow: NamedFlow, options: PlayOptions, caller: CallingLine) -> tuple[PlayedWorld, CaseResult]:
    """Run a flow for a test. See `graft.testing.play`."""
    if type(options.seed) is not int or options.seed < 0:
        raise UsageError(f"invalid seed: {options.seed!r}", hint="pass an integer from 0 up")
    answers = None if options.answers is None else ScriptedAnswers(options.answers)
    if _has_real_tasks(options):
        _require_test_services(flow, options, os.environ)
    program = Program()
    program.owner = flow.app if isinstance(flow, FlowFunction) else None
    with (
        isolated(_real_services(flow, options), partial(_prepare, flow, options, caller, program)) as prepared,
        TemporaryDirectory(prefix="graft-play-") as scratch,
        PlayedApp(prepared.value[0].simulation, getattr(flow, "app", None)) as app,
    ):
        scenario, is_in_process = prepared.value
        if _has_real_tasks(options) and (owner := program.app_in(scenario.simulation)) is not None:
            _require_test_services(flow, options, owner._environment_at_import)
        world = PlayedWorld(scenario, program, options, answers, is_in_process=is_in_process, scratch=scratch, app=app)
        if options.until is not None:
            world.max_flow_us = microseconds(options.until)
            world.max_late_timers = math.inf
        result = finish_case(world, Expectation())
    if prepared.contacted and (options.real or world.latest.status != "succeeded"):
        raise UsageError(
            f"a task connects to {min(prepared.contacted)}, a service of the flow that the test has not provided",
            hint="change that variable to a test database, as with `monkeypatch.setenv`, or mock the task",
        )
    if world.failure is not None:
        raise world.failure
    for finding in (finding for finding in result.run.findings if finding.rule == "internal"):
        raise GraftError(finding.text)
    world.check_others(result.run.findings, allow_failed_runs=options.allow_failed_runs)
    for name in options.mocks.names:
        world.check_mock(name)
    if answers is not None:
        answers.finish()
        for answer in (answer for answer in answers.all if isinstance(answer, Approval)):
            world.check_name(answer.name)
    return world, result


def _has_real_tasks(options: PlayOptions) -> bool:
    return options.real or any(isinstance(table, dict) and table.get("real") for table in options.mocks.tables.values())


def _require_test_services(flow: NamedFlow, options: PlayOptions, environment: Mapping[str, str]) -> None:
    """Raise UsageError if an app's service has its real URL. A decoy comes too late for the modules that read it."""
    # Django's test runners create this attribute, and replace the databases themselves.
    is_django_test = hasattr(sys.modules.get("django.core.mail"), "outbox")
    for name, kind in AppSettings.of_flow(flow).services():
        url = environment.get(name)
        if url and url == options.inherited.get(name) and not (is_django_test and kind == "postgresql"):
            raise UsageError(
                f"real tasks could reach {name}, a service in {table_header()} that the test has not provided",
                hint="change that variable to a test database before the app is imported, "
                "at the top of pytest's conftest.py, or use `simulate`, which starts a disposable one",
            )


def _real_services(flow: NamedFlow, options: PlayOptions) -> Services:
    """Return the services of a flow, except those whose variables the test has changed."""
    if isinstance(flow, FlowFunction):
        settings = flow.options().get("sim")
        services = valid_services(settings.get("services") if isinstance(settings, Mapping) else None)
        services = AppSettings.of_flow(flow).services(services)
    else:
        services = services_to_hide(str(flow))
    return tuple((name, kind) for name, kind in services if os.environ.get(name) == options.inherited.get(name))


def _prepare(flow: NamedFlow, options: PlayOptions, caller: CallingLine, program: Program) -> tuple[Scenario, bool]:
    """Return the scenario, and whether the flow's functions are loaded into this process."""
    mocks = options.mocks
    is_in_process = _has_real_tasks(options) or mocks.has_functions or getattr(flow, "is_async", False)
    is_in_process |= bool(mocks.tasks or mocks.flows) or isinstance(flow, TaskFlow)
    compiled = compile_mocked(flow, options.params, mocks.tables, caller, program.target_of if is_in_process else None)
    is_in_process |= any(map(is_async, compiled.plan.blocks))
    program.base = Path(compiled.simulation.base).resolve()
    if not is_in_process:
        return prepare_case(without_validators(compiled.plan), validated(compiled)), False
    if mocks.flows:
        program.replace_flows = FlowReplacer(program, mocks.flows).replace
    plan = program.replace_flows(compiled.plan, keeps_root=True)
    return prepare_case(plan, _with_supplied(compiled.simulation, options, program), program), True


def _with_supplied(simulation: Simulation, options: PlayOptions, program: Program) -> Simulation:
    """Add the other runs and the deployed flows of a test, which replace those in the flow's `[sim]`."""
    flows: dict[str, OtherFlow] = {}

    def reference(flow: NamedFlow) -> str:
        if isinstance(task := as_flow(flow), TaskFlow):
            compiled = compile_task(task, base_of(task), program.target_of, is_simulated=True)
            key = program.target_of(task.task)
        elif isinstance(flow, FlowFunction):
            compiled = compile_in_process(flow, base_of(flow), program.target_of)
            key = program.target_of(flow)
        else:
            key = str(flow)
            compiled = compile_other_flow(key)
        flows[key] = OtherFlow(compiled.plan, compiled.simulation, compiled.triggers)
        return key

    if options.others is not None:
        others = []
        for run in options.others:
            if not isinstance(run, OtherRun):
                raise UsageError(f"invalid other run: {run!r}", hint='pass a list such as [OtherRun(stock, id="pens")]')
        others = [
            OtherRunSpec(reference(run.flow), run.id, run.alias, to_flow_value(run.params)) for run in options.others
        ]
        simulation = evolve(simulation, others=tuple(others))
    if options.deployed is not None:
        simulation = evolve(simulation, deployed=tuple(map(reference, options.deployed)))
    return with_other_flows(evolve(simulation, flows=flows))


def restore_result(flow: NamedFlow | None, plan: Plan, outputs: Mapping[str, Any]) -> Any:
    """Return what the flow's function has returned. For a DAG flow that is not given as one, that is its outputs."""
    try:
        if isinstance(flow, FlowFunction) and not plan.root.is_task:
            return restore_flow_result(flow, outputs, Decoder(pickle=True))
        decoded = Decoder(pickle=True).decode(outputs)
    except CodecError as error:
        raise UsageError(f"the result cannot be restored: {error.message}") from None
    return decoded.get("result", decoded) if is_async(plan.root) or plan.root.is_task else decoded
