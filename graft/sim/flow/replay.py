"""Replay of a recorded run in virtual time, for `graft replay`.

Steps keep their recorded durations and outcomes, and external operations are repeated (`graft.sim.flow.operations`).
The engine recomputes everything else.

An edit changes one step's outcome while the others keep theirs. The result flags the two cases in which that is a
guess: steps whose inputs changed, and steps that never ran in the recording.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import cached_property, partial
from hashlib import blake2b
from typing import Any, Final

import msgspec
from attrs import Factory, evolve, frozen
from msgspec.structs import replace

from graft.api.runs import EventView, RunView
from graft.engine import Applied, Happened
from graft.engine.commands import UnpauseRun
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.driver.state.answers import form_answer
from graft.engine.records import NONE
from graft.engine.retries import delay_ms
from graft.errors import AbsentValue, ExpressionError, GraftError
from graft.ids import LOCAL_MEMBER, StepKey
from graft.plan import ErrorRecord, Node, Plan
from graft.plan.actions import WaitAction, evaluated_fields
from graft.plan.sim_settings import Simulation
from graft.service.queries.run_views import event_views, run_view
from graft.service.queries.waits import WaitInspector
from graft.sim.flow.cluster import ClusterSetup
from graft.sim.flow.interfaces import FlowMember, KnownOutcome
from graft.sim.flow.invariants import planned_steps
from graft.sim.flow.operations import OperationSequence, RecordedOperation
from graft.sim.flow.runs import SimulatedRun
from graft.sim.flow.scenarios import prepare_scenario
from graft.sim.flow.steps import LATENCY_US, MockAttempt, failed, known_name, step_name, without_secrets
from graft.sim.flow.world import FlowTrial, FlowWorld, Scenario
from graft.statuses import CHECK_DELAYED, FINAL, OutcomeStatus
from graft.worker.assignment import Assignment, Outcome
from graft.worker.inputs import evaluate_input

BOOTSTRAP_MS: Final = 60_000  # the cluster is bootstrapped this long before the run
LEAD_MS: Final = 1  # the time that a start takes to reach the leader
MEDIAN_JITTER: Final = 0x7FFFFFFF  # the midpoint of the jitter range
NEVER_STARTED: Final = ("skipped", "cancelled")  # first events of a step that never starts
STILL_RUNNING: Final = KnownOutcome(None, Outcome("lost"))  # an attempt that runs until it is stopped
NO_ANSWER: Final = KnownOutcome(None, Outcome("timed_out"))
NOT_STARTED: Final = KnownOutcome(0, Outcome("deferred", error=ErrorRecord("deferred", "it had not started yet")))


@frozen(eq=False)
class RecordedAttempt:
    """An attempt in a recorded run.

    Attributes:
        took_us: The duration, or None if it ran until it was stopped.
        outcome: The outcome, with `retry_after_ms` set if the step then backed off.
        operations: The number of external operations before it finished.
        helped_ms: The time that the step then waited for an operator or for its check.
        outlasts_stop: True if it succeeded despite being cancelled.
        was_delayed: True if it repeated a negative check after `check_delay`.
    """

    took_us: int | None
    outcome: Outcome
    operations: int = 0
    helped_ms: int = 0
    outlasts_stop: bool = False
    was_delayed: bool = False


@frozen(eq=False)
class RunRecording:
    """The recorded history of a run, keyed by step path.

    `arrived_at` is the wall time in milliseconds before any queueing. `results` holds the JSON results that a replay
    does not recompute. `reused` and `excluded` are those of `StartRun`.
    """

    view: RunView
    arrived_at: int
    attempts: Mapping[str, tuple[RecordedAttempt, ...]]
    answers: Mapping[str, KnownOutcome]
    operations: tuple[RecordedOperation, ...] = ()
    results: Mapping[str, bytes] = Factory(dict)
    reused: tuple[tuple[int, bytes], ...] = ()
    excluded: tuple[int, ...] = ()
    slots: tuple[tuple[str, int], ...] = ()

    @property
    def is_cancelled(self) -> bool:
        """True if a user cancelled the run or one of its steps."""
        return any(operation.kind == "cancel" for operation in self.operations)


@frozen
class StepEdit:
    """A hypothetical outcome for a step path, or for all steps of a node."""

    step: str
    status: OutcomeStatus
    value: Any = None
    error: str = ""  # the error type

    def applies_to(self, path: str) -> bool:
        return self.step in (path, step_name(path))

    def __str__(self) -> str:
        outcome = self.status if self.status != "succeeded" else msgspec.json.encode(self.value).decode()
        return f"{self.step}={outcome}{f':{self.error}' if self.status == 'failed' and self.error else ''}"


@frozen
class Breakpoint:
    """A breakpoint at the start or end of a step."""

    step: str
    is_before: bool = False

    def is_met(self, event: EventView) -> bool:
        path = event.path
        matches = path == self.step or (step_name(path) == self.step and not path.endswith("]"))
        return matches and (event.what not in NEVER_STARTED if self.is_before else event.what in FINAL)


@frozen(eq=False)
class ReplayedRun:
    """The result of a replay.

    Attributes:
        inputs: A digest of each step's inputs, by path.
        reused: The steps that kept their recorded outcome although their inputs changed.
        mocked: The steps that were mocked because they have no recording.
        is_stopped: True if the replay reached its breakpoint.
        stuck: The reason why the run cannot finish, or "".
    """

    view: RunView
    events: tuple[EventView, ...]
    results: Mapping[str, Any]
    inputs: Mapping[str, bytes]
    reused: tuple[str, ...]
    mocked: tuple[str, ...]
    is_stopped: bool
    stuck: str


class RunReplayer:
    """A reusable replayer for one recorded run."""

    def __init__(self, recording: RunRecording) -> None:
        self._recording = recording
        view = recording.view
        plan = _without_jitter(view.plan)
        secret = {param.name for param in plan.root.params if param.secret}
        simulation = Simulation(
            params={name: value for name, value in view.params.items() if name not in secret},
            results={name: step.node.returns or "any" for name, step in planned_steps(plan).items()},
            base=view.flow_base if os.path.isabs(view.flow_base) else ".",  # for the functions of async flows
        )
        setup = ClusterSetup((LOCAL_MEMBER,), recording.slots, view.started_at - BOOTSTRAP_MS)
        scene = prepare_scenario(plan, simulation, setup)
        epoch_ms = view.started_at - LEAD_MS - scene.cluster.at_us // 1000
        (first,) = scene.starts
        command = replace(first.command, run_id=view.run_id, reused=recording.reused, excluded=recording.excluded)
        self._scene = evolve(
            scene,
            cluster=evolve(scene.cluster, setup=evolve(setup, epoch_ms=epoch_ms)),
            starts=(evolve(first, command=command),),
        )

    @cached_property
    def baseline(self) -> ReplayedRun:
        """The complete replay without edits."""
        return self.replay()

    def replay(self, edits: Sequence[StepEdit] = (), stop: Breakpoint | None = None) -> ReplayedRun:
        before = self.baseline.inputs if edits else {}
        known = RecordedSteps(self._recording, edits, before)
        world = _ReplayWorld(evolve(self._scene, known=known), self._recording, known, stop)
        result = world.simulate()
        errors = [finding.text for finding in result.findings if finding.rule == "internal"]
        if errors:
            raise GraftError(errors[0])
        stuck = next((finding.text for finding in result.findings if finding.rule == "no_end"), "")
        view = world.view or world.current_view()
        return ReplayedRun(
            view=view,
            events=tuple(world.events),
            results=world.results,
            inputs=known.inputs,
            reused=tuple(known.reused),
            mocked=tuple(known.mocked),
            is_stopped=world.view is not None and stop is not None,
            stuck="" if world.view is not None else stuck,
        )


def _without_jitter(plan: Plan) -> Plan:
    """Remove computed backoff, because recorded attempts carry their own delays."""

    def eager(node: Node) -> Node:
        retry = None if node.retry is None else evolve(node.retry, initial_ms=0, jitter=False)
        undo, check = (None if attached is None else eager(attached) for attached in (node.undo, node.check))
        return evolve(node, retry=retry, undo=undo, check=check)

    blocks = [
        evolve(block, nodes=tuple(map(eager, block.nodes)), finals=tuple(map(eager, block.finals)))
        for block in plan.blocks
    ]
    return evolve(plan, blocks=tuple(blocks))


class RecordedSteps:
    """The `KnownSteps` of one replay.

    `started` hands newly started attempts to the world, which finishes them in order with the external operations.
    """

    def __init__(self, recording: RunRecording, edits: Sequence[StepEdit], before: Mapping[str, bytes]) -> None:
        self._recording, self._edits, self._before = recording, edits, before
        self._planned = planned_steps(recording.view.plan)
        self._typical = {
            step_name(path): KnownOutcome(end.took_us, end.outcome)
            for path, ends in recording.attempts.items()
            for end in ends
            if end.outcome.status == "succeeded"
        }
        self.started: dict[str, RecordedAttempt] = {}
        self.delayed_checks: set[str] = set()
        self._extra_checks = Counter[str]()
        self.inputs: dict[str, bytes] = {}
        self.reused: dict[str, None] = {}
        self.mocked: dict[str, None] = {}

    @property
    def is_branch(self) -> bool:
        return bool(self._edits)

    def attempt(self, assignment: Assignment, number: int) -> KnownOutcome | None:
        path = assignment.path
        if assignment.run_id != self._recording.view.run_id:
            return None  # a hook
        try:
            inputs = self.inputs[path] = _inputs(assignment)
        except ExpressionError as error:
            return KnownOutcome(0, Outcome("failed", error=ErrorRecord("expression", error.message, error.where or "")))
        known = _trim_retries(self._recording.attempts.get(path, ()), assignment.node)
        if (edit := self._edit_of(path)) is not None:
            return self._edited(edit, assignment.node, known, number)
        if known:
            if self._before.get(path, inputs) != inputs:
                self.reused[path] = None
            self.started[path] = self._recorded(path, known, number)
            return STILL_RUNNING
        if self._recording.view.status not in FINAL and not self._edits:
            return STILL_RUNNING
        if self._recording.is_cancelled and not self._edits and number == 1:
            return NOT_STARTED  # it was still queued, so there is nothing to undo
        self.mocked[path] = None
        return self._typical.get(step_name(path))

    def _recorded(self, path: str, known: Sequence[RecordedAttempt], number: int) -> RecordedAttempt:
        """Return an attempt's recording. A check that only the replay has had to repeat gives its last answer again."""
        number -= self._extra_checks[path]
        if path in self.delayed_checks and 1 < number <= len(known) and not known[number - 1].was_delayed:
            self._extra_checks[path] += 1
            number -= 1
        self.delayed_checks.discard(path)
        return known[min(number, len(known)) - 1]

    def _edit_of(self, path: str) -> StepEdit | None:
        return next((edit for edit in reversed(self._edits) if edit.applies_to(path)), None)

    def _edited(self, edit: StepEdit, node: Node, known: Sequence[RecordedAttempt], number: int) -> KnownOutcome:
        """Return the edited outcome, with the recorded duration if there is one."""
        likely: list[RecordedAttempt | KnownOutcome] = [
            *known,
            *filter(None, [self._typical.get(step_name(edit.step))]),
        ]
        duration_us = next((end.took_us for end in reversed(likely) if end.took_us is not None), LATENCY_US)
        if edit.status == "succeeded":
            return KnownOutcome(duration_us, Outcome("succeeded", msgspec.json.encode(edit.value)))
        if edit.status == "skipped":
            return KnownOutcome(duration_us, Outcome("skipped", error=ErrorRecord("skipped", "")))
        planned = self._planned.get(known_name(edit.step, self._planned))
        retry = (node if planned is None else planned.node).retry
        backoff_ms = None if retry is None else delay_ms(retry, number, MEDIAN_JITTER)
        return KnownOutcome(duration_us, replace(failed(edit.error, "what if"), retry_after_ms=backoff_ms))

    def answer(self, path: str, wait: WaitAction, wall: int) -> KnownOutcome | None:
        known, edit = self._recording.answers.get(path), self._edit_of(path)
        if edit is None:
            if known is None and self._edits:
                self.mocked[path] = None
            return known if known or self._edits else NO_ANSWER
        duration_us = LATENCY_US if known is None or known.took_us is None else known.took_us
        if edit.status == "timed_out":
            return NO_ANSWER
        if edit.status == "failed":
            return KnownOutcome(duration_us, Outcome("failed", source="rejected: what if"))
        value = edit.value if wait.signal else form_answer(wait, path, edit.value, "what if", wall)
        return KnownOutcome(duration_us, Outcome("succeeded", msgspec.json.encode(value), source="what if"))


def _inputs(assignment: Assignment) -> bytes:
    """Return a digest of a step's inputs. Raises `ExpressionError`."""
    action, lookup = assignment.node.action, without_secrets(assignment.lookup)
    trees = [getattr(action, name) for name in evaluated_fields(type(action))]
    values = [evaluate_input(assignment, tree, lookup) if isinstance(tree, tuple) else tree for tree in trees]
    return blake2b(msgspec.json.encode(values), digest_size=16).digest()


def _trim_retries(ends: Sequence[RecordedAttempt], node: Node) -> Sequence[RecordedAttempt]:
    """Drop retries beyond the node's limit, which a cluster default or an earlier plan may have allowed."""
    allowed, consecutive, retained = 1 if node.retry is None else node.retry.attempts, 0, list[RecordedAttempt]()
    for end in reversed(ends):
        backed_off = end.outcome.retry_after_ms is not None
        if end.outcome.status not in ("deferred", "lost"):
            consecutive = consecutive + 1 if backed_off else 0
        if consecutive < allowed or not retained:
            retained.append(end)
    return retained[::-1]


class _ReplayWorld(FlowWorld):
    """The world of a replay. `view` is set if the replay stops early."""

    def __init__(self, scene: Scenario, recording: RunRecording, known: RecordedSteps, stop: Breakpoint | None) -> None:
        super().__init__(scene, FlowTrial(0))
        self._recording, self._known, self._stop = recording, known, stop
        self._sequence = OperationSequence(
            recording.operations,
            lambda operation: self.cluster.after(operation.delay_us, self._apply_operation, operation),
        )
        self.view: RunView | None = None
        self.events: list[EventView] = []
        self.results: dict[str, Any] = {}

    @property
    def _orchestrator(self) -> Orchestrator:
        process = self.cluster.leader
        assert process is not None, "a single member is always the leader"
        return process.orchestrator

    def current_view(self) -> RunView:
        """Return the current view of the run."""
        orchestrator, recorded = self._orchestrator, self._recording.view
        wait_reason = WaitInspector(orchestrator.engine, orchestrator.paths).step_reason
        view = run_view(
            orchestrator.view, orchestrator.values, orchestrator.paths, orchestrator.values.run(self.run), wait_reason
        )
        return evolve(view, params=recorded.params, plan=recorded.plan, plan_hash=recorded.plan_hash)

    def _started(self, run: SimulatedRun, applied: Applied) -> None:
        super()._started(run, applied)
        self._sequence.start()

    def attempt_started(self, attempt: MockAttempt) -> str:
        known = self._known.started.pop(attempt.path, None)
        if known is not None and known.took_us is not None:
            attempt.outlasts_stop = known.outlasts_stop
            end = partial(self.steps.finish, attempt, known.outcome)
            self.cluster.after(known.took_us, self._sequence.call_after, known.operations, end)
        return super().attempt_started(attempt)

    def _apply_operation(self, operation: RecordedOperation) -> None:
        key: StepKey | None = (
            self._orchestrator.paths.resolve(self.run, operation.path) if operation.path else (self.run, NONE, NONE)
        )
        command = None if key is None else operation.command(key)
        if operation.kind == "now" and self._known.is_branch:
            command = UnpauseRun(self.run)  # continue past the end of the recording
        elif operation.kind == "now" and self.view is None:
            self._halt()
        if command is None:
            self._sequence.finish()
        else:
            self.cluster.submit(command, lambda applied: self._sequence.finish())

    def _waits_for_unpause(self, leader: FlowMember) -> bool:
        """Return False: in a replay, unpausing is scheduled in flow time and can be skipped to."""
        return False

    def _halt(self) -> None:
        self.is_finished, self.view = True, self.current_view()

    def _on_report(self, process: FlowMember, report: Happened) -> None:
        if self.view is not None:
            return
        super()._on_report(process, report)
        orchestrator = process.orchestrator
        if orchestrator.values.run(report.run).caller:
            return
        events = list(event_views(report, orchestrator.paths))
        self.events += events
        self._sequence.observe(events)
        for event in events:
            if event.what == "waiting" and event.reason == CHECK_DELAYED:
                self._known.delayed_checks.add(event.path)
            if event.what == "succeeded" and event.path:
                self._record_result(orchestrator, event.path)
        if self._stop is not None and any(map(self._stop.is_met, events)):
            self._halt()

    def _record_result(self, orchestrator: Orchestrator, path: str) -> None:
        key = orchestrator.paths.find(self.run, path)
        step = None if key is None else orchestrator.values.step(*key)
        if key is None or step is None:
            return
        child = None if step.child == NONE else orchestrator.values.scope(key[0], step.child)
        if child is not None and not child.added and orchestrator.values.graph(child).role != "check":
            return  # composed of other steps' results
        try:
            self.results[path] = orchestrator.values.out(*key)
        except AbsentValue:
            return

    def _help(self) -> bool:
        """Unblock an idle replay without inventing operator actions.

        First force the waiting operation. Failing that, finish the attempts that were cancelled only in the recording.
        """
        if self._sequence.force():
            return True
        waiting = list(self.steps.running.values())
        for attempt in waiting:
            self._known.mocked[attempt.assignment.path] = None
            self.steps.finish(attempt)
        return bool(waiting)
