"""The observer that reviews one simulation, and injects the variations that its checks need."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from graft.engine.records import Run
from graft.ids import StepKey
from graft.plan.calls import FUNCTION_NAME
from graft.plan.sim_settings import Mock, Simulation
from graft.reasons import parse_reason
from graft.sim.faults import Fault
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.invariants import Finding, InvariantChecker
from graft.sim.flow.review.cleanup import cancelled_cleanup
from graft.sim.flow.review.compensations import CompensationReview
from graft.sim.flow.review.messages import MessageLog
from graft.sim.flow.review.records import AwaitedStep, Leftover, Remark, StateHistory
from graft.sim.flow.review.undos import check_undos, skipped_undos
from graft.sim.flow.runs import SimulatedRun
from graft.sim.flow.steps import MockAttempt, MockWorker
from graft.sim.flow.task_faults import (
    LATE_SIGNAL,
    SLOW_BRANCH,
    SLOW_EFFECTS,
    SLOW_END,
    SLOW_START,
    TIMING,
    Pause,
    timing_fault,
)
from graft.sim.heap import MICRO
from graft.statuses import BAD, FINAL, RESTARTED

SLOW_US: Final = 10 * MICRO  # enough for other steps to finish, and for the next message to arrive
MAX_MESSAGES: Final = 2  # of each name, when the outcomes of an endless flow are compared
_EFFECT_RULES: Final = ("not_undone", "partial_undo", "skipped_undo")  # which `may_stay` turns off for a step


class Reviewer:
    """The review of one simulation.

    Args:
        simulation: The settings.
        steps: The worker, which must have its cluster.
        checker: The receiver of findings.
        faults: The enabled faults of the trial.
        log: Adds a line to the trace.

    Attributes:
        is_enabled: False in a unit test, which makes its own assertions, and in a run that is only a reference.
        history: The changes of real steps, which the tier supplies before `finish`.
        timing: The fault that varies the timing of a step, if the trial has one.
        limits_messages: Only the first messages of each name are sent, so that an endless flow comes to rest.
        events: The number of timers that have fired and of waits that were answered, by source line.
        points: The timing faults that could matter in a run like this one, each with its site.
        cleanup_paths: The steps that were awaited as cleanup, once it has finished.
    """

    def __init__(
        self,
        simulation: Simulation,
        steps: MockWorker,
        checker: InvariantChecker,
        faults: Iterable[Fault],
        log: Callable[..., None],
    ) -> None:
        self._simulation = simulation
        self._steps = steps
        self._cluster: FlowCluster = steps.cluster
        self._checker = checker
        self._log = log
        self.is_enabled = True
        self.history = StateHistory()
        self.timing = next((fault for fault in faults if fault.kind == TIMING), None)
        self.limits_messages = False
        self.events = Counter[str]()
        self.points: dict[Fault, str] = {}
        self.cleanup_paths: list[str] = []
        self.messages = MessageLog(checker.locations)
        self._remarks: dict[Remark, None] = {}
        self._statuses: dict[str, str] = {}
        self._live = set[str]()
        self._waits = set[str]()
        self._sent = Counter[str]()
        self._cancelled_runs = set[int]()
        # The first step since the latest wait for a signal, if the run reads signals in a loop.
        self._after_stream = ""

    @property
    def remarks(self) -> tuple[Remark, ...]:
        return tuple(self._remarks)

    def has_succeeded(self, path: str) -> bool:
        return self._statuses.get(path) == "succeeded"

    def add(self, result: Finding | Remark) -> None:
        if not self.is_enabled:
            return
        is_about_effect = isinstance(result, Leftover) or getattr(result, "rule", "") in _EFFECT_RULES
        name = result.subject if isinstance(result, Finding) else result.step
        if is_about_effect and self._simulation.mocks.get(name, Mock()).may_stay:
            return
        if isinstance(result, Finding):
            self._checker.add(result)
        else:
            self._remarks[result] = None

    # Events

    def step_changed(self, member: FlowMember, key: StepKey, path: str, status: str, reason: str) -> None:
        if path.endswith(FUNCTION_NAME):
            if reason == RESTARTED and status == "succeeded":
                self._check_requests(member, member.orchestrator.values.run(key[0]), restarted=key[1])
            return
        if status == "answered":
            return
        self._statuses[path] = status
        self.messages.step_changed(key, path, status)
        (self._live.discard if status in FINAL else self._live.add)(path)
        if status == "waiting":
            self._waits.add(path)
        if status == "waiting" and parse_reason(reason).kind == "signal":
            self.messages.wait_started(key[0], parse_reason(reason).detail, path)
            self._after_stream = ""
        if status == "succeeded" and path in self._waits:
            self.events[self._checker.locations.get(path, path)] += 1

    def run_changed(self, member: FlowMember, run: Run, status: str) -> None:
        if status == "cancelling":
            self._cancelled_runs.add(run.no)
        if status == "succeeded":
            self._check_requests(member, run)
            for tip in self.messages.unread_signals(run) if self._steps.functions is not None else ():
                self.add(tip)

    def _check_requests(self, member: FlowMember, run: Run, restarted: int | None = None) -> None:
        if run.no not in self._cancelled_runs:
            for finding in self.messages.dropped_requests(member, run, restarted):
                self.add(finding)

    # Variations

    def allows_message(self, signal: str) -> bool:
        """Count a message that the simulator is about to send, and return whether it may."""
        self._sent[signal] += 1
        return not self.limits_messages or self._sent[signal] <= MAX_MESSAGES

    def attempt_started(self, attempt: MockAttempt) -> None:
        """Note the timing faults that could matter for an attempt, and inject the one that aims at it."""
        assignment = attempt.assignment
        if attempt.number > 1 or assignment.undoes_key or assignment.is_check:
            return
        if not self._after_stream and self.messages.further_signals(assignment.key[0]):
            self._after_stream = attempt.path
        if self.timing is not None and self.timing.step == attempt.path:
            self._inject(self.timing, attempt)
        elif self._delayed_branch in self._live and any(status in BAD for status in self._statuses.values()):
            self._log(f"`{attempt.path}` will take effect, and be slow to return")
            attempt.end_delay_us = _within_timeout(SLOW_US + MICRO, attempt)

    @property
    def _delayed_branch(self) -> str:
        """The path of the step that the trial lets the cleanup overtake, or ""."""
        return self.timing.step if self.timing is not None and self.timing.operation == SLOW_BRANCH else ""

    def took_effect(self, attempt: MockAttempt) -> None:
        """Note the ways to slow a real step down, if anything else is in progress that could overtake it."""
        path = attempt.path
        if attempt.name not in self._steps.called or attempt.assignment.undoes_key or attempt.assignment.is_check:
            return
        others = [other for other in self._live if other != path and not path.startswith((f"{other}/", f"{other}["))]
        site = f"{attempt.name} {self._checker.locations.get(path, '')}"
        for operation in (SLOW_END, SLOW_START) if others else ():
            self.points[timing_fault(path, operation)] = f"{site} {operation}"
        if not self._waits.issuperset(others):
            self.points[timing_fault(path, SLOW_EFFECTS)] = SLOW_EFFECTS

    def _inject(self, fault: Fault, attempt: MockAttempt) -> None:
        path = attempt.path
        if fault.operation == LATE_SIGNAL:
            for answer in self.messages.further_signals(attempt.assignment.key[0]):
                self._log(f"another signal `{answer.signal}` arrives during `{path}`", fault=fault.name)
                self._cluster.submit(answer, lambda applied: None)
        elif (pause := Pause.parse(fault.name)) is not None:
            self._log(f"`{path}` will pause while `{pause.second}` runs", fault=fault.name)
        elif fault.operation == SLOW_EFFECTS:
            self._log("the tasks that run together take turns at each effect", fault=fault.name)
        elif fault.operation in (SLOW_START, SLOW_BRANCH):
            self._log(f"`{path}` will be slow to start", fault=fault.name)
            attempt.start_delay_us = _within_timeout(SLOW_US, attempt)
        else:
            self._log(f"`{path}` will take effect, and be slow to return", fault=fault.name)
            functions = self._steps.functions
            timer_us = 0 if functions is None else functions.next_timer_us()
            attempt.end_delay_us = _within_timeout(max(SLOW_US, timer_us + MICRO), attempt)

    # The end

    def finish(self, runs: Sequence[SimulatedRun]) -> None:
        """Review the runs that have finished. Nothing may be in progress in them."""
        if not self.is_enabled:
            return
        if self._after_stream and runs and runs[0].status == "succeeded":
            self.points[timing_fault(self._after_stream, LATE_SIGNAL)] = LATE_SIGNAL
        ledger = self._steps.effects
        locations = self._checker.locations
        if runs and all(run.is_finished for run in runs if _has_undone(run, self._steps)):
            for result in check_undos(ledger, self.history, locations, self._statuses):
                self.add(result)
        if runs and runs[0].status == "failed":
            for tip in skipped_undos(ledger, self.history, locations):
                self.add(tip)
        if (functions := self._steps.functions) is not None:
            for run in runs:
                self._review_function(run, functions.awaited_steps(run.start.id, self._cluster.labels.path))

    def _review_function(self, run: SimulatedRun, awaited: Sequence[AwaitedStep]) -> None:
        ledger = self._steps.effects
        self.cleanup_paths += (step.path for step in awaited if step.handler is not None and step.path)
        if run.status == "cancelled":
            for finding in cancelled_cleanup(awaited, ledger, self._statuses):
                self.add(finding)
        review = CompensationReview(awaited, ledger, self.history, self._statuses)
        for compensation in review.compensations():
            self.add(compensation)
        for path in review.cleaned_up():
            # Only a step that has run alongside others can be overtaken.
            if site := self.points.get(timing_fault(path, SLOW_START)):
                self.points[timing_fault(path, SLOW_BRANCH)] = f"{site} {SLOW_BRANCH}"
        is_explained = any(rule in ("cancelled_cleanup", "left_behind") for rule, _ in self._checker.findings)
        if run.is_finished and not is_explained:
            for leftover in review.leftovers(run, self._checker.committed, self._delayed_branch):
                self.add(leftover)


def _has_undone(run: SimulatedRun, steps: MockWorker) -> bool:
    return any(effect.undoes and effect.run == run.start.id for effect in steps.effects.all)


def _within_timeout(delay_us: int, attempt: MockAttempt) -> int:
    timeout_ms = attempt.assignment.node.timeout_ms
    return delay_us if timeout_ms is None else min(delay_us, timeout_ms * 500)
