"""The surroundings of one run's real tasks: their sandbox, HTTP services and state, and a record of their calls."""

from __future__ import annotations

import errno
import os
import random
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import cached_property, partial
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isgeneratorfunction
from pathlib import Path
from traceback import extract_tb
from typing import Any, Final

import msgspec
import trio
from attrs import Factory, frozen

from graft.errors import UsageError
from graft.expressions.trees import walk
from graft.ids import HOOK_MARK
from graft.plan.actions import PythonAction
from graft.plan.sim_settings import LOST_REPLY, OVERLAPPING_RUNS, TASK_CRASH, TASK_FAULTS
from graft.sim.apps import enter_lifespan
from graft.sim.flow.arrivals import Arrivals
from graft.sim.flow.cooperation.outbox import is_outbox
from graft.sim.flow.coverage import Gap
from graft.sim.flow.interfaces import NotSimulated
from graft.sim.flow.invariants import Finding
from graft.sim.flow.steps import known_name, task_name
from graft.sim.flow.task_faults import END, SLOW_EFFECTS
from graft.sim.flow.verdict.invented import invented_params, unmatched_params_gap
from graft.sim.flow.world import FlowWorld
from graft.sim.full.asyncio_loop import virtual_loop
from graft.sim.full.calls import TaskCall, Wait
from graft.sim.full.changes import MAX_CALLS, ChangeRecorder
from graft.sim.full.effects import EffectObserver
from graft.sim.full.fakes import FakeObserver
from graft.sim.full.http.clients import client_replacements
from graft.sim.full.http.router import HttpRouter
from graft.sim.full.imports import import_callable
from graft.sim.full.memory import TaskMemory
from graft.sim.full.overlap import Overlap
from graft.sim.full.protection import SERVICES_HINT, Refusals, denied_by_kernel, is_supervised
from graft.sim.full.real_files import find_open_database, is_ignored
from graft.sim.full.sandbox import OperationBlocked, Sandbox, project_modules, unconfined
from graft.sim.full.scratch import MAX_COPY_BYTES, MAX_ENTRIES, ScratchView, Stamp, stamp_of
from graft.sim.full.snapshots import Snapshot, snapshot_file, snapshot_files, snapshot_value, written_files
from graft.sim.full.sources import Sources, TaskClock
from graft.sim.full.start_up import StartUp, hook_error
from graft.sim.full.tables import MAX_TEXT_BYTES, read_tables
from graft.sim.full.task_threads import TaskThread
from graft.sim.in_process.nondeterminism import ModuleState, imported_sources
from graft.sim.patches import patched
from graft.sim.rng import stream
from graft.sim.services.proxy import start_proxy
from graft.sim.services.runs import Sequences, ServiceRun
from graft.statuses import BAD
from graft.worker.assignment import Assignment

DENIED_HINT: Final = (
    "the kernel lets a real task write only to `tempfile` and to the copy of the working directory (by relative paths, "
    f"up to {MAX_COPY_BYTES >> 20} MiB and {MAX_ENTRIES:,} entries, without virtual environments)"
)
OPEN_HINT: Final = "open it inside the task, which then gets a copy; if no task writes to it, list it in [sim] ignore"
SAMPLE_MS: Final = 3_661_111  # between the clocks of two samples, which then differ in every field of the time
MAX_START_SECONDS: Final = 0.02  # a random delay, which varies the order of concurrent steps
MAX_TURN_SECONDS: Final = 10.0  # the wait for a step that a script puts first, and that may never come
OVERLAP_PAUSES: Final = (0, 0, 0.002, 0.03, 0.2)  # in seconds, before each effect
TURN_SECONDS: Final = 0.1  # before each effect, so that all tasks that run together reach theirs

CallKey = tuple[str, str]


@frozen
class Script:
    """How a reference run differs from an ordinary one. Its simultaneous runs take turns.

    Attributes:
        sample: Selects other random numbers, clocks and orders.
        calls: The order of the calls, and the attempt whose random numbers and start time each one gets.
        retry_seconds: The time that passes on the clocks of tasks before a repeat.
        sequences: The generated ids that are used up when each call starts.
        keeps_order: The order is that of sample 0, and the run gets the messages of one with a slow step.
        arrivals: The results and messages whose order and times it repeats.
        loses_memory: What a task leaves in the variables of modules is lost when it ends.
        deletes_once: A repeated DELETE gets a 404.
    """

    sample: int = 0
    calls: Mapping[CallKey, tuple[int, float]] = Factory(dict)
    retry_seconds: float = 2.0
    sequences: Mapping[CallKey, Sequences] = Factory(dict)
    keeps_order: bool = False
    arrivals: Arrivals = Factory(Arrivals)
    loses_memory: bool = False
    deletes_once: bool = False


@frozen(eq=False)
class FinishedRun:
    """The final state of a run. Runs are comparable only if they have the same, non-empty `course`.

    `ending` is the part of the course that the order of steps should not change, and `events` counts the timers that
    have fired and the messages that have arrived. `expiring` names the keys that `state` omits for their expiry time.
    `errors` has the exceptions of last attempts, and `order` the names of the real steps as they first started.
    """

    course: tuple[object, ...]
    state: Snapshot
    outputs: Any
    returned: frozenset[CallKey]
    has_crashed: bool
    origins: Mapping[str, str]
    transient: set[str]
    is_ignored: Callable[[str], bool]
    status: str
    ending: tuple[object, ...]
    events: Counter[str]
    published: Any
    expiring: frozenset[str]
    arrivals: Arrivals
    errors: Mapping[CallKey, str]
    order: tuple[str, ...]
    overlap: Overlap | None


class RunEnvironment:
    """The environment of one run. Raises `UsageError` if something in `[sim]` cannot be loaded.

    Attributes:
        calls: The calls, in starting order.
        latest: The last call for each `TaskCall.key`.
        sequences: The generated ids that were used up when each call started.
        paused: The threads of the calls that are paused.
        spent_seconds: The real time that the executions of each command have taken.
        services: The run's use of PostgreSQL and Redis, if the flow declares any.
        memory: The module variables of the tasks, if the trial aims to crash one after its last line.
        overlap: The schedule of the two steps that the trial overlaps, if it does.
        is_surveyed: Whether the run may be searched for further faults, because it has none inside a task.
        finished: The final state of the run. Call `finish` first.
    """

    finished: FinishedRun

    def __init__(self, world: FlowWorld, sandbox: Sandbox, real_files: dict[str, Stamp], script: Script | None) -> None:
        self.world, self.sandbox, self._real_files = world, sandbox, real_files
        self._is_reference, self._script = script is not None, script or Script()
        self._simulation = world.scenario.simulation
        self._settings, self._base = self._simulation.environment, Path(self._simulation.base).resolve()
        self.start_up = StartUp(self._simulation)
        self._setup = import_callable(self._settings.setup, self._base) if self._settings.setup else None
        self._snapshot = self._import_snapshot(self._settings.snapshot)
        for clock in world.cluster.clocks.values():
            clock.ahead_ms += self._script.sample * SAMPLE_MS
        self.clock, self._variables = TaskClock(lambda: clock.wall() / 1000), ModuleState()
        self._rng = partial(stream, world.trial.seed, self._script.sample)
        self.router = HttpRouter(world, sandbox, Sources(self.clock, self._rng("apps")), self._variables)
        self.router.deletes_once = self._script.deletes_once
        self.memory = self._task_memory()
        self.overlap = None
        if (pause := world.trial.pause) is not None:
            self.overlap = Overlap(pause, world, partial(self._capture, is_early=True), self.clock.now)
        has_task_fault = any(fault.kind in TASK_FAULTS for fault in world.trial.faults)
        self.is_surveyed = world.trial.only is not None and not has_task_fault
        self._patches = client_replacements(imports=bool(self._settings.routes))
        self._cleanup = ExitStack()
        self.calls: list[TaskCall] = []
        self.latest: dict[CallKey, TaskCall] = {}
        self.sequences: dict[TaskCall, Sequences] = {}
        self.paused: list[TaskThread] = []
        self.spent_seconds = defaultdict[str, float](float)
        self._refusals: dict[CallKey, Refusals] = {}
        self.services = self._open_services()
        self.start_up.start_process()
        self._turns = {key: trio.Event() for key in self._script.calls}
        self._prepared: dict[str, Stamp] = {}  # the files that imports and `setup` have written
        self._modules = 0  # how many were loaded when the effects of imports were last examined
        world.read_state = self._read_state
        self._invented_params = invented_params(world.scenario)
        self._changes = self._change_recorder()
        self._undo_fakes = set[Gap]()
        if script is not None:
            world.review.is_enabled = False
            world.review.limits_messages |= script.keeps_order and world.scenario.is_endless
            world.pacer.follow(script.arrivals)
        if script is not None and world.run_fault:
            world.takes_turns, world.runs = True, world.runs[:: -1 if script.sample % 2 else 1]

    def _task_memory(self) -> TaskMemory | None:
        trial = self.world.trial
        crashes_at_end = any(fault.operation == END and trial.takes(fault.name) for fault in trial.faults)
        if trial.only is None or not crashes_at_end or not self._simulation.runs_all:
            return None
        return TaskMemory(self._simulation, partial(self._capture, is_early=True), is_lost=self._script.loses_memory)

    def _change_recorder(self) -> ChangeRecorder | None:
        """Return a recorder if the run may compensate a step, or has invented params.

        The trials of crash points are many, and do without.
        """
        scenario, trial = self.world.scenario, self.world.trial
        may_compensate = scenario.program is not None or any(step.node.undo for step in scenario.planned.values())
        is_crash_point = trial.only is not None and {fault.kind for fault in trial.faults} == {TASK_CRASH}
        is_needed = may_compensate or bool(self._invented_params)
        if self._is_reference or not (is_needed and self.world.review.is_enabled) or is_crash_point:
            return None
        # Mocked steps change models, and the keys of Redis expire.
        has_other_writers = bool(scenario.models) or "redis" in dict(self._settings.services).values()
        return ChangeRecorder(partial(self._capture, is_early=True), has_other_writers=has_other_writers)

    @contextmanager
    def _watch_undo(self, call: TaskCall) -> Iterator[None]:
        """Note an undo that uses a fake. Its work may then be done although no snapshot shows that."""
        fakes = FakeObserver(project_modules(self._base), lambda: None, self._undo_fakes)
        self.sandbox.enter_context(patched(fakes.replacements()))
        with fakes.watch(call):
            yield

    def _import_snapshot(self, target: str) -> Callable[[], Any] | None:
        function = import_callable(target, self._base) if target else None
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            raise UsageError(f"`{target}` in [sim] is `async`", hint="define it with a plain `def`")
        return function

    def _open_services(self) -> ServiceRun | None:
        if (proxy := start_proxy()) is None:
            return None
        # What a module writes when it is imported belongs to every run, so it must not happen in the middle of one.
        for name, step in self.world.scenario.planned.items() if not proxy.has_imported_tasks else ():
            if isinstance(step.node.action, PythonAction) and self._simulation.is_real(name, step.node.kind):
                with suppress(UsageError):  # the step reports it
                    import_callable(step.node.action.target, self._base)
        proxy.has_imported_tasks = True
        return ServiceRun(proxy, self.world.cluster, self.sandbox, self.clock.now, self.paused)

    @cached_property
    def observer(self) -> EffectObserver:
        assert self.sandbox.view is not None
        return EffectObserver(self.sandbox.view)

    @cached_property
    def _fakes(self) -> FakeObserver | None:
        """The observer of the user's fakes, if the run has no faults and there may be any."""
        if self._is_reference or self.world.trial.only != frozenset() or not (self._setup or self._snapshot):
            return None
        names = [getattr(function, "__module__", "") for function in (self._setup, self._snapshot) if function]
        modules = [sys.modules[name] for name in names if name in sys.modules]
        fakes = FakeObserver(modules, self._early_snapshot, self.world.covered.gaps)
        self.sandbox.enter_context(patched(fakes.replacements()))
        return fakes

    def _early_snapshot(self) -> Any:
        """Return the user's snapshot, or None if it fails, as it may before the tasks have created its state."""
        name = self._settings.snapshot
        with suppress(Exception), self.sandbox.confine(name, None, Sources(self.clock, stream(0, name))):
            return None if self._snapshot is None else _plain(self._snapshot())
        return None

    # Calls

    async def start_call(self, assignment: Assignment, member: str, is_host_alive: Callable[[], bool]) -> TaskCall:
        """Wait for a call's turn, and record it."""
        path = self.world.cluster.labels.path(assignment.run_id, assignment.path)
        trial = self.world.trial
        call = TaskCall(assignment, path, known_name(path, self._simulation.results), member, is_host_alive)
        sample = 0 if self._script.keeps_order else self._script.sample
        await trio.sleep(MAX_START_SECONDS * stream(trial.seed, sample, "start", path).random())
        with trio.move_on_after(MAX_TURN_SECONDS):
            for key in list(self._turns)[: list(self._turns).index(call.key)] if call.key in self._turns else ():
                await self._turns[key].wait()
        if self.overlap is not None:
            await self.overlap.take_turn(call)
        faults = (fault for fault in trial.faults if fault.kind in TASK_FAULTS and trial.takes(fault.name))
        call.fault = next(
            (fault for fault in faults if fault.step == path and fault.name not in self.world.injected), None
        )
        if (previous := self.latest.get(call.key)) is not None:
            call.repeat(previous)
            self.clock.ahead_seconds += self._script.retry_seconds
        call.number, started_at = self._script.calls.get(call.key, (call.number, 0.0))
        self.clock.ahead_seconds += max(0.0, started_at - self.clock.now())
        call.started_at, call.on_strike = self.clock.now(), partial(self._struck, call)
        if self.world.run_fault == OVERLAPPING_RUNS and not self._is_reference:
            call.draw_pause = partial(self._rng("pauses", path).choice, OVERLAP_PAUSES)
        if (timing := self.world.review.timing) is not None and timing.operation == SLOW_EFFECTS:
            call.draw_pause = lambda: TURN_SECONDS
        call.on_effect = partial(self._before_effect, call)
        if self.overlap is not None or (self.is_surveyed and not self._is_reference):
            call.on_access = partial(self._before_access, call)
        self.calls.append(call)
        self.latest[call.key] = call
        with unconfined():
            self._refusals[call.key] = Refusals()
        return call

    @contextmanager
    def enter(self, call: TaskCall, imported: ScratchView | None) -> Iterator[ScratchView]:
        """Confine the block and route its requests. The first call of a run also sets the environment up."""
        assignment, is_first = call.assignment, self.sandbox.view is None
        if is_first and self.services is not None:
            self._start_services(self.services)
        with self.sandbox.confine(assignment.path, assignment.base) as view:
            if is_first:
                self.sandbox.observe = self._observe
                self.sandbox.enter_context(patched([*self._patches, *self.observer.replacements()]))
            if self._modules != len(sys.modules):
                self._modules = len(sys.modules)
                self._examine_imports(view, imported, assignment.path)
        if is_first:
            self._set_up()
            self._prepared = {name: stamp_of((view.cwd / name).stat()) for name in written_files(view)}
        else:
            self._note_left_files(call, view)
        if self.services is not None:
            with unconfined():
                self.services.advance_sequences(self._script.sequences.get(call.key, {}))
                self.sequences[call] = self.services.read_sequences()
        rng = self._rng("task", call.path, call.number)
        random.seed(rng.u64())
        sources, send = Sources(self.clock, rng, call), partial(self.router.send, call)
        try:
            with (
                nullcontext() if self.memory is None else self.memory.watch(),
                nullcontext() if self._changes is None else self._changes.recording(call),
                self._watch_undo(call) if self._changes and assignment.undoes_key else nullcontext(),
                nullcontext() if self._fakes is None else self._fakes.watch(call),
                self.sandbox.confine(assignment.path, None, sources, call, send),
            ):
                yield view
        finally:
            self.observer.stamp(self.clock.now())
            self._turns.get(call.key, trio.Event()).set()
            if self.overlap is not None:
                self.overlap.finish(call)
            if (call.has_returned or call.disturbance) and (refusal := self._refusals[call.key].describe()):
                self.world.covered.gaps.add(
                    Gap("real", call.name, f"`{call.name}` carried on after {refusal}", SERVICES_HINT)
                )

    def _start_services(self, services: ServiceRun) -> None:
        try:
            services.start()
        except UsageError as error:
            self.sandbox.violation = self.sandbox.violation or error
            raise OperationBlocked(error.message) from error

    def _examine_imports(self, view: ScratchView, imported: ScratchView | None, path: str) -> None:
        with unconfined():
            if imported is not None:
                view.inherit(imported)
                self.sandbox.relocations[imported.cwd] = view.cwd
            if database := find_open_database(self._real_files):
                self.sandbox.block(path, f"could change the open file {database}", OPEN_HINT)
        modules = {module.__name__: module for module in project_modules(self._base)}
        if self.services is not None:
            with unconfined():
                self.services.note_modules(modules.values())
        self._variables.add(modules if self._simulation.runs_all else {})  # otherwise that is left to `setup`
        self.sandbox.enter_context(
            patched([*imported_sources(modules.values()), *self.observer.library_replacements()])
        )

    def _observe(self, call: TaskCall | None, event: str, args: tuple[Any, ...]) -> None:
        if call is not None:
            self.observer.audit(call, event, args)
        elif event in ("open", "sqlite3.connect") and self.router.is_in_app and not isinstance(args[0], int):
            self.router.app_files.add(self.observer.name(args[0]))

    def _before_effect(self, call: TaskCall) -> None:
        if seconds := call.draw_pause():
            self.observer.stamp(self.clock.now())
            call.pause(seconds)

    def _before_access(self, call: TaskCall, wait: Wait) -> None:
        def stamp_and_wait(seconds: float) -> bool:
            self.observer.stamp(self.clock.now())
            return wait(seconds)

        if self.overlap is not None:
            self.overlap.reach(call, stamp_and_wait)

    def _struck(self, call: TaskCall) -> None:
        assert call.fault is not None
        assert self.sandbox.view is not None
        self.world.fired.update([call.fault.kind, *[LOST_REPLY] * (call.fault.operation == END)])
        self.world.covered.task_faults.add(call.fault.name)
        text = self.sandbox.view.hide_location(call.disturbance)
        self.world.log(f"fault in `{call.path}`: {text}", call.member, fault=call.fault.name)

    def note_error(self, call: TaskCall, error: BaseException, text: str) -> None:
        """Record an error. Abort if the kernel caused it, which is no failure of the task."""
        assert self.sandbox.view is not None
        call.error = self.sandbox.view.hide_location(" ".join(text.split()))
        if not call.disturbance and (refusal := self._refusals[call.key].describe()):
            problem = NotSimulated(call.assignment.path, refusal, SERVICES_HINT)
            self.sandbox.violation = self.sandbox.violation or problem
        # Landlock does not report what it denies, and not all libraries keep `errno`. Go uses lower case.
        reason = f"{'' if isinstance(error, OSError) else ': '}{os.strerror(errno.EACCES)}"
        if denied_by_kernel() and reason.lower() in text.lower() and not call.disturbance:
            # A supervisor would have reported a denied connection above.
            hint = DENIED_HINT if is_supervised() else f"{DENIED_HINT}, and denies it the network\n{SERVICES_HINT}"
            self.sandbox.violation = self.sandbox.violation or NotSimulated(call.assignment.path, call.error, hint)

    # The user's setup

    def _set_up(self) -> None:
        self.sandbox.callback(random.setstate, random.getstate())
        self.sandbox.callback(self._tear_down)
        random.seed(0)
        self.start_up.start_run(self._cleanup, self._user_code)
        with self._user_code(self._settings.setup):
            setup = self._setup
            if isgeneratorfunction(self._setup):
                setup = contextmanager(self._setup)
            elif isasyncgenfunction(self._setup):
                setup = asynccontextmanager(self._setup)
            result = None if setup is None else setup()
            if iscoroutine(result):
                virtual_loop().enter(self.sandbox).complete(result)
            elif isinstance(result, AbstractContextManager | AbstractAsyncContextManager):
                enter_lifespan(self._cleanup, self._settings.setup, result, virtual_loop().enter(self.sandbox).hold)

    def _tear_down(self) -> None:
        self.router.close()
        with self._user_code(self._settings.setup or self._settings.lifespan):
            try:
                self._cleanup.close()
            except AssertionError as error:
                frame = extract_tb(error.__traceback__)[-1]
                line = f"{os.path.basename(frame.filename)}:{frame.lineno}"
                if not self.world.is_abandoned:
                    self.world.checker.add(
                        Finding("assertion", line, f"assertion failed at {line}: {error or frame.line}")
                    )

    def restore(self) -> None:
        """Undo the run's changes to the project's modules and to services, on which the next one must not depend."""
        self._variables.restore()
        if self.services is not None:
            self.services.finish()

    @contextmanager
    def _user_code(self, name: str) -> Iterator[None]:
        """Confine the block. An error aborts the simulation, rather than counting as a failure of the task."""
        with unconfined():
            refusals = Refusals()
        try:
            with self.sandbox.confine(name, None, Sources(self.clock, stream(0, name))):  # the same input in every run
                yield
        except Exception as error:
            problem = hook_error(name, error, refusals)
            self.sandbox.violation = self.sandbox.violation or problem
            raise OperationBlocked(problem.message) from error

    # State

    def _user_state(self) -> Any:
        if self._snapshot is None or self.sandbox.view is None:
            return {}
        with self._user_code(self._settings.snapshot):
            if (value := self._snapshot()) is None:
                raise TypeError("it returned None instead of the state")
            return _plain(value)

    def _read_state(self, variable: str) -> Any:
        """Return one of the `STATE_VARIABLES`. It covers the written files, and those that invariants name."""
        if variable == "snapshot":
            return self._user_state()
        view, state = self.sandbox.view, dict[str, Any]()
        parts = (part for rule in self._simulation.invariants for part in walk(rule.tree))
        named = [part[1].partition(":")[0] for part in parts if part[0] == "const" and isinstance(part[1], str)]
        with unconfined():
            for name in dict.fromkeys([*named, *([] if view is None else written_files(view))]):
                with suppress(OSError, ValueError):
                    file = (Path.cwd() if view is None else view.cwd) / name
                    if variable == "tables":
                        state |= {part: table.records() for part, table in (read_tables(file, name) or {}).items()}
                    elif file.stat().st_size <= MAX_TEXT_BYTES:
                        state[name] = file.read_text()
            if variable == "tables" and self.services is not None:
                state |= {name: table.records() for name, table in self.services.tables().items()}
        return _plain(state)

    def _is_ignored(self, name: str) -> bool:
        return is_ignored(name, self._settings.ignore) or name in self.observer.logs or is_outbox(name)

    def _capture(self, *, is_early: bool = False) -> Snapshot:
        """Return the current state, without the parts that `ignore` names. If it `is_early`, the run is not over."""
        if (view := self.sandbox.view) is None:
            return {}
        with unconfined():
            files = snapshot_files(view, self._is_ignored)
            databases = {} if self.services is None else self.services.snapshot()
        with self._user_code("snapshot"), unconfined():
            snapshot = files | self.router.snapshot() | databases
            snapshot |= snapshot_value("world", self.world.steps.world.facts(), depth=2)
        if self._snapshot is not None:
            state = (self._early_snapshot() or {}) if is_early else self._user_state()
            snapshot |= snapshot_value("snapshot", state, depth=1)
        return {name: contents.relocate(view) for name, contents in snapshot.items() if not self._is_ignored(name)}

    def _course(self) -> tuple[object, ...]:
        """Return what the faults of other kinds may have changed, or nothing if the run cannot be compared."""
        world, steps = self.world, self.world.steps
        checks = {name for name in steps.effects.nodes if name.endswith("/check") and name not in steps.called}
        is_guessed = world.operators.unblocked or any(task_name(name) in steps.called for name in checks)
        is_cut_off = any(not (call.has_returned or call.error) and call.effects for call in self.latest.values())
        if is_guessed or is_cut_off or world.fired["clock_jump"] or not world.is_finished:
            return ()
        modelled = {effect.path for effect in steps.effects.all if steps.world.model_of(effect.name)}
        repeats = sum(effect.path in modelled for effect in steps.effects.all) - len(modelled)
        # A start by a task is one of its effects, so a crash that loses it must not excuse the difference.
        others = [
            run for id, run in world.others.runs.items() if run.status in BAD or not world.library.has_started(id)
        ]
        return (
            {run.status for run in world.runs} | {f"{run.flow} {run.status}" for run in others},
            world.checker.measures.unsuccessful(),
            world.symptoms.expired,
            {call.name for call in self.calls if HOOK_MARK in call.assignment.run_id},
            repeats and [effect.path for effect in steps.effects.all if effect.path in modelled],
            world.is_abandoned and set(self.latest),
            self._unfinished_work(),
        )

    def _unfinished_work(self) -> set[str]:
        """Return the paths of the steps that failed or were cancelled after a possible effect, and were not undone.

        Even an idempotent task leaves a different state then, compared with a run in which it fails before its effect.
        """
        unsuccessful = {step for step, _ in self.world.checker.measures.unsuccessful()}
        undone = {call.assignment.undoes_key for call in self.calls}
        return {
            call.path
            for call in self.calls
            if call.effects or call.has_returned
            if unsuccessful & {call.path, call.name} and call.assignment.idempotency_key not in undone
        }

    def _ending(self) -> tuple[object, ...]:
        """Return how the runs have ended, or nothing if they were stopped in the midst of their work."""
        world, functions = self.world, self.world.steps.functions
        if not world.is_finished or (functions is not None and functions.rounds > world.scenario.max_rounds):
            return ()
        return [run.status for run in world.all_runs], world.checker.measures.unsuccessful(), world.symptoms.expired

    def review_changes(self) -> None:
        """Pass the changes of the steps to the run's review, once the sandbox is closed."""

        def original(file: str) -> Snapshot:
            parts = snapshot_file(Path.cwd(), file)
            return {name: part for name, part in parts.items() if not self.finished.is_ignored(name)}

        if self._changes is not None:
            self.world.review.history = self._changes.history(original, {gap.subject for gap in self._undo_fakes})
            if self._changes.is_exhausted and any(call.assignment.undoes_key for call in self.calls):
                text = f"the effects of undos were not checked in runs with more than {MAX_CALLS} calls of real tasks"
                self.world.covered.gaps.add(Gap("real", "", text, "use fewer items, with [sim] params or setup"))
            if self._invented_params:
                self._note_unmatched_params()

    def _note_left_files(self, call: TaskCall, view: ScratchView) -> None:
        """Record the files that earlier steps have written, at a step's first call in the run without faults."""
        if self.world.trial.only != frozenset() or sum(other.name == call.name for other in self.calls) > 1:
            return
        with unconfined():
            self.world.covered.left_files.update(
                name
                for name in written_files(view)
                if name not in self.router.app_files and not self._is_ignored(name)
                if self._prepared.get(name) != stamp_of((view.cwd / name).stat())
            )

    def _note_unmatched_params(self) -> None:
        """Report the steps that may have found no row for the invented params. A change in any run closes the gap."""
        for call in self.calls:
            # A check is meant to change nothing.
            if not call.uses_database or call.name.endswith("/check"):
                continue
            gap = unmatched_params_gap(call.name, self._invented_params)
            change = self.world.review.history.changes.get(call.path)
            if change is not None and change.parts and not change.is_shared:
                self.world.covered.closed_gaps.add(gap)
            elif call.has_returned:
                self.world.covered.gaps.add(gap)

    def finish(self) -> None:
        """Record the final state of the run, while the sandbox is still open."""
        is_disturbed = len(self.calls) > len(self.latest) or any(call.disturbance for call in self.calls)
        # An undisturbed run supplies the crash points for later ones. Its own state is captured only if its timing
        # was varied, since nothing else compares it.
        has_points = not (self._is_reference or is_disturbed or self.world.run_fault)
        is_compared = not has_points or self.world.review.timing is not None
        observer = None if self.sandbox.view is None else self.observer
        with unconfined():
            expiring = [] if self.services is None or observer is None else self.services.expiring_keys()
        self.finished = FinishedRun(
            self._course(),
            self._capture() if is_compared else {},
            [run.outputs and msgspec.json.decode(run.outputs) for run in self.world.runs][-1],
            frozenset(key for key, call in self.latest.items() if call.has_returned),
            any(not call.has_returned for call in self.calls),
            {} if observer is None else observer.origins,
            set() if observer is None else observer.transient,
            partial(is_ignored, patterns=self._settings.ignore),
            self.world.latest.status,
            self._ending(),
            self.world.review.events,
            self.world.report_of(self.world.latest).state,
            frozenset(expiring),
            self.world.pacer.arrivals,
            {key: call.error for key, call in self.latest.items() if call.error},
            tuple(dict.fromkeys(call.name for call in self.calls)),
            self.overlap,
        )
        self.world.covered.returned.update(call.name for call in self.calls if call.has_returned)
        self.world.covered.raised.update(call.name for call in self.latest.values() if call.error)
        for name in {call.name for call in self.calls if call.has_started_program}:
            text = f"`{name}` runs a program, which was interrupted only before and after"
            hint = (
                "only a `run` or `exec` step is crashed midway, and only where ptrace is allowed: to accept that, use "
                "--real without --strict, and --strict in a separate simulation with mocks"
            )
            self.world.covered.gaps.add(Gap("real", name, text, hint))
        if has_points and self.world.trial.only is not None and self.sandbox.view is not None:
            self._survey(self.sandbox.view)

    def _survey(self, view: ScratchView) -> None:
        """Report the ways to disturb the tasks of a run that was not disturbed, and the limits of that."""
        world, observer = self.world, self.observer
        programs = any(call.has_started_program for call in self.calls)
        native = [
            name
            for name in written_files(view)
            if name not in observer.written and name not in self.router.app_files and not self._is_ignored(name)
            if self._prepared.get(name) != stamp_of((view.cwd / name).stat())
            if not (observer.uses_duckdb and any(":" in part for part in read_tables(view.cwd / name, "") or ()))
        ]
        has_unseen_effects = bool(programs or native or self._snapshot)
        world.task_points = tuple(
            point for call in self.calls for point in call.points(has_unseen_effects=has_unseen_effects)
        )
        world.accesses = {call.path: call.accesses for call in self.calls}
        if native and not programs:
            text = "the native code that writes files was interrupted only before and after"
            world.covered.gaps.add(
                Gap("real", "", text, "to test partial writes, pass it a file that Python has opened")
            )
        if not self._snapshot:
            self.router.note_gaps()
        if name := min((name for name in self.finished.expiring if not self._is_ignored(name)), default=""):
            text = f"keys with an expiry time, such as {name}, were not compared"
            hint = "list locks and caches in [sim] ignore, and check other such keys with an invariant"
            world.covered.gaps.add(Gap("real", "", text, hint))


def _plain(value: Any) -> Any:
    return msgspec.to_builtins(value, str_keys=True, order="deterministic")
