"""A simulated app: its workers, their connections to members, and the releases that they run.

The engine sees only what a member proposes. That is the workers' capacity as slots, slightly late, an outcome for each
attempt, and the confirmations that `once` functions have ended.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from attrs import Factory, define, evolve
from msgspec.structs import replace

from graft.engine import Applied, StartAttempt
from graft.engine.commands import (
    AttemptId,
    ClaimAttempt,
    Command,
    ConfirmEnded,
    ConfirmStopped,
    RegisterMember,
    RegisterPlan,
    RegisterRelease,
    RetryRun,
    StartRun,
)
from graft.engine.records import ReleaseFlow, Step, decode_record, step_key
from graft.ids import KeyParts, StepKey
from graft.plan import ErrorRecord, encode
from graft.plan.apps import NO_WORKER, REPLAY, VACANCY_MS, WORKER_LEFT, app_base, schedules_slot, slot_kind
from graft.plan.calls import encode_activation, is_async, is_function
from graft.plan.deployment import DeclaredSchedule, encode_schedule
from graft.reasons import parse_reason
from graft.sim.rng import SplitMix, stream
from graft.statuses import LOST_MEMBER
from tests.simulators.engine.apps.checks import APP, BudgetModel, ReleaseModel
from tests.simulators.engine.apps.effects import WorkerEffects
from tests.simulators.engine.apps.queues import QueueModel
from tests.simulators.engine.apps.scripts import Report, activate, draw_script, made_by
from tests.simulators.engine.effects import ABSENT, LATE, role_of
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import AttemptResult, EngineWorld

FIRST_RELEASE: Final = "r0"
"""A release that can run everything."""

FUNCTION_SLOTS: Final = 2
LEASE_MS: Final = 150
"""The silence after which a member gives up on a worker."""

CANCELLED: Final[AttemptResult] = ("cancelled", "", b"")


def vacancy_ms(trial: Trial) -> int:
    """Return how long the current release may lack a worker. The real time ends only after a trial's last fault."""
    return stream(trial.seed, "vacancy").choice((VACANCY_MS, 100, 600))


@define(eq=False)
class Execution:
    """An attempt on a worker."""

    worker: AppWorker
    is_once: bool
    is_function: bool
    # False once the connection over which it came has ended. Its outcome then reaches no member.
    is_connected: bool = True


@define(eq=False)
class AppWorker:
    """A process of the app. It has at most one connection, to the `incarnation` of a `member`."""

    release: str
    max_steps: int
    member: str = ""
    incarnation: int = 0
    is_leaving: bool = False
    is_frozen: bool = False
    # The events that are due, but wait until it is no longer frozen.
    overdue: list[Callable[[], None]] = Factory(list)
    # The `once` attempts whose functions have ended without the engine knowing.
    unconfirmed: list[StartAttempt] = Factory(list)


class AppWorld(EngineWorld):
    """A world in which the trial's flow belongs to an app. Flows with other names still run on the members."""

    effects: WorkerEffects

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self.effects = WorkerEffects()
        self.release_model = ReleaseModel(vacancy_ms(trial), self.fired)
        self.budgets = BudgetModel()
        self.queue_model = QueueModel(self.fired)
        # The releases that have been built, oldest first.
        self.releases = [FIRST_RELEASE]
        # The releases that cannot run everything.
        self.flawed: set[str] = set()
        # The releases whose workers ask to be the candidate.
        self.candidates: set[str] = set()
        self.workers: list[AppWorker] = []
        self.executions: dict[StartAttempt, Execution] = {}
        # The `once` attempts that no worker has claimed yet.
        self._unclaimed: set[StartAttempt] = set()
        # Each of these is applied to the worker that next starts a `once` function.
        self.pending_faults: list[Callable[[AppWorker], None]] = []
        # Each of these is applied to the member that is next given a `once` attempt.
        self.customers: dict[str, bytes] = {}  # the rule of each dynamic schedule that should exist
        self.customer_times: set[tuple[str, int]] = set()  # the firings that were accepted
        self.pending_crashes: list[Callable[[str], None]] = []
        self._script = draw_script(stream(trial.seed, "script"))
        self._draws = stream(trial.seed, "workers")
        # The latest registration of each incarnation, without the slots of its workers.
        self._registrations: dict[int, RegisterMember] = {}
        # The steps that have succeeded, by generation and path.
        self._recorded: set[tuple[int | str, ...]] = set()

    # The member's side

    def apply(self, command: Command) -> Applied:
        command = self._complete(command)
        self.release_model.prepare(self.engine.state)
        applied = super().apply(command)
        self.release_model.observe(self.engine.state, command, applied, self.attempts)
        self.queue_model.observe(self.engine, command, applied)
        for worker in self.workers:
            if worker.member and not self._is_live(worker.member, worker.incarnation):
                self.disconnect(worker)
            elif not worker.member and isinstance(command, RegisterMember):
                self._connect_later(worker)
        return applied

    def submit(self, command: Command) -> Applied:
        """Apply a command with the current time."""
        return self.apply(replace(command, **self.stamp()))

    def _complete(self, command: Command) -> Command:
        """Add the app's part to a command of the ordinary injectors."""
        state = self.engine.state
        if isinstance(command, RegisterMember):
            command = replace(command, origin=f"machine-{command.member}")
            self._registrations[command.incarnation] = command
            # A restarted member vouches for its own processes, which must not count for those of an app.
            self.call_later(self._draws.below(100), self._confirm_stopped, command.member)
            return replace(command, slots=command.slots + self._worker_slots(command.incarnation))
        if isinstance(command, StartRun):
            plan = state.plans[command.plan].plan
            if is_async(plan.root):
                command = replace(command, reused=(), excluded=(), decided=())
            if plan.name == self.trial.plan.name:
                return replace(command, base=app_base(APP, self._draws.choice(self.releases)))
        if isinstance(command, RetryRun):
            self.effects.forget_confirmations(command.run)
            for step in state.steps_of_run(command.run):
                if state.is_parked(step) and parse_reason(step.reason).kind == "worker_may_still_run":
                    self.effects.stop_functions(state, (step.run, step.scope, step.ordinal))
        return command

    def _confirm_stopped(self, member: str) -> None:
        for incarnation, owner, _ in self.engine.state.meta.unconfirmed:
            if owner == member:
                self.apply(ConfirmStopped(incarnation, **self.stamp()))

    def _is_live(self, member: str, incarnation: int) -> bool:
        return self.incarnations.get(member) == incarnation and incarnation not in self.crashed

    def _worker_slots(self, incarnation: int) -> tuple[tuple[str, int], ...]:
        slots = Counter[str]()
        for worker in self.workers:
            if worker.incarnation == incarnation and not worker.is_leaving:
                slots[slot_kind(APP, worker.release, is_function=False)] += worker.max_steps
                slots[slot_kind(APP, worker.release, is_function=True)] += FUNCTION_SLOTS
                slots[schedules_slot(APP, worker.release, [self.trial.plan.name])[0]] = 0
        return tuple(sorted(slots.items()))

    def _advertise_later(self, worker: AppWorker) -> None:
        self.call_later(self._draws.below(30), self._advertise, worker.member, worker.incarnation)

    def _advertise(self, member: str, incarnation: int) -> None:
        if self._is_live(member, incarnation):
            assert self.submit(self._registrations[incarnation]).refused is None

    def _report_loss(self, attempt: StartAttempt, error_type: str) -> None:
        if self.attempts.get(attempt.key) == attempt and attempt.incarnation not in self.crashed:
            self.fired[error_type] += 1
            assert self.settle(attempt.key, "lost", ErrorRecord(error_type, "its worker is gone")).refused is None

    # Connections

    def add_worker(self, release: str, member: str = "") -> None:
        worker = AppWorker(release, max_steps=self._draws.between(1, self.trial.slots))
        self.workers.append(worker)
        self._connect(worker, member)

    def _connect_later(self, worker: AppWorker) -> None:
        self.call_later(self._draws.between(1, 200), self._connect, worker)

    def _connect(self, worker: AppWorker, member: str = "") -> None:
        """Attach a worker to a member. If none is up, the next one to register makes it try again."""
        members = [name for name, incarnation in sorted(self.incarnations.items()) if incarnation not in self.crashed]
        if (
            worker.member
            or worker.is_frozen
            or worker not in self.workers
            or not (members and self._may_connect(worker))
        ):
            return
        self._register_release(worker.release)
        worker.member = member or self._draws.choice(members)
        worker.incarnation = self.incarnations[worker.member]
        self._on_connected(worker)

    def _may_connect(self, worker: AppWorker) -> bool:
        return not worker.is_leaving

    def _on_connected(self, worker: AppWorker) -> None:
        self._advertise_later(worker)
        self._confirm_ended(worker)

    def _register_release(self, release: str) -> None:
        plan = self.trial.plan
        plan = evolve(plan, blocks=(evolve(plan.root, directory=release), *plan.blocks[1:]))
        plan_hash = self.apply(RegisterPlan(encode(plan), **self.stamp())).result
        schedule = encode_schedule(DeclaredSchedule(plan.name, "@daily", overlap="queue"))
        flow = ReleaseFlow(plan_hash, (schedule,))
        refused = self.submit(RegisterRelease(APP, release, (flow,), is_candidate=release in self.candidates)).refused
        assert refused is None, f"{release} cannot register: {refused}"

    def _confirm_ended(self, worker: AppWorker) -> None:
        if worker.unconfirmed and self._is_live(worker.member, worker.incarnation):
            attempts = tuple(AttemptId(*attempt.key, attempt.token) for attempt in worker.unconfirmed)
            for attempt in worker.unconfirmed:
                self.effects.confirm(attempt)
            worker.unconfirmed.clear()
            self.fired["confirmed"] += len(attempts)
            assert self.apply(ConfirmEnded(APP, attempts, **self.stamp())).refused is None

    def disconnect(self, worker: AppWorker) -> None:
        """End a worker's connection. Its functions keep running, and the member reports their attempts as lost."""
        if not worker.member:
            return
        self._advertise_later(worker)
        worker.member = ""
        worker.incarnation = 0
        for attempt in self._attempts_on(worker):
            self.executions[attempt].is_connected = False
        self._on_disconnected(worker)
        self._connect_later(worker)

    def _on_disconnected(self, worker: AppWorker) -> None:
        for attempt in self._attempts_on(worker):
            # The delay lets the worker's confirmation overtake the loss.
            self.call_later(self._draws.below(LEASE_MS), self._report_loss, attempt, LOST_MEMBER)

    def kill(self, worker: AppWorker) -> None:
        if worker not in self.workers:
            return
        self.disconnect(worker)
        self.workers.remove(worker)
        for attempt in self._attempts_on(worker):
            del self.executions[attempt]
            self.effects.end_function(attempt, had_effect=self._draws.chance(500))

    def freeze(self, worker: AppWorker, milliseconds: int) -> None:
        if worker.is_frozen:
            return
        worker.is_frozen = True
        if milliseconds > LEASE_MS:
            self.call_later(LEASE_MS, self.disconnect, worker)
        self.call_later(milliseconds, self._thaw, worker)

    def _thaw(self, worker: AppWorker) -> None:
        worker.is_frozen = False
        while worker.overdue:
            worker.overdue.pop(0)()
        self._connect_later(worker)

    def leave(self, worker: AppWorker, drain_ms: int) -> None:
        """Withdraw a worker's slots, and cancel what it still runs after `drain_ms`."""
        if not worker.is_leaving:
            worker.is_leaving = True
            self._advertise_later(worker)
            self.call_later(drain_ms, self._exit, worker)

    def _exit(self, worker: AppWorker) -> None:
        if worker.is_frozen:
            worker.overdue.append(lambda: self._exit(worker))
            return
        for attempt in self._attempts_on(worker):
            execution = self.executions.get(attempt)
            # A `once` function in a thread cannot be cancelled, so it is lost with the process.
            if execution is not None and execution.is_connected and not (execution.is_once and self._draws.chance(300)):
                del self.executions[attempt]
                self.effects.end_function(attempt, had_effect=self._draws.chance(500))
                self._report_loss(attempt, WORKER_LEFT)
        self.kill(worker)

    def _attempts_on(self, worker: AppWorker) -> list[StartAttempt]:
        return [attempt for attempt, execution in self.executions.items() if execution.worker is worker]

    # Attempts

    def _run(self, effect: StartAttempt) -> None:
        state = self.engine.state
        step = state.steps[effect.key]
        node = state.node_of(step)
        self.budgets.check_start(step, effect)
        assert self._identify(effect.key) not in self._recorded, f"{effect} repeats a recorded step"
        if step.release and node.effect == "once":
            self._unclaimed.add(effect)
            if self.pending_crashes:
                self.pending_crashes.pop(0)(effect.member)
            self.call_later(self._draws.below(3), self._claim, effect)
        else:
            self._execute(effect)

    def _claim(self, attempt: StartAttempt) -> None:
        """Claim and start a `once` attempt, unless its member has crashed."""
        if attempt.incarnation in self.crashed:
            return
        self._unclaimed.discard(attempt)
        applied = self.submit(ClaimAttempt(AttemptId(*attempt.key, attempt.token)))
        assert (applied.refused is None) == (self.attempts.get(attempt.key) == attempt), f"{attempt}: {applied.refused}"
        if applied.refused is None:
            self._execute(attempt)

    def _execute(self, effect: StartAttempt) -> None:
        state = self.engine.state
        step = state.steps[effect.key]
        node = state.node_of(step)
        if step.release:
            worker = self._pick_worker(effect, step.release, is_function=is_function(node))
            if worker is None:
                self.call_later(self._draws.between(5, 20), self._report_loss, effect, NO_WORKER)
                return
            can_run = self._can_run(worker.release, step)
            is_once = can_run and node.effect == "once" and role_of(state, effect.key) == "body"
            self.executions[effect] = Execution(worker, is_once, is_function(node))
            if not can_run:
                self.call_later(self._draws.below(20), self.end_attempt, effect, ("failed", REPLAY, b""), 0)
                return
            if is_once:
                self.effects.start_function(state, effect)
            if is_once and self.pending_faults:
                self.call_later(self._draws.below(3), self.pending_faults.pop(0), worker)
        if is_function(node):
            self.call_later(0, self._activate, effect)
        else:
            super()._run(effect)

    def _identify(self, key: StepKey) -> tuple[int | str, ...]:
        return (self.engine.state.runs[key[0]].generation, *self.path_of(key))

    def _pick_worker(self, attempt: StartAttempt, release: str, *, is_function: bool) -> AppWorker | None:
        busy = Counter(
            execution.worker
            for execution in self.executions.values()
            if execution.is_connected and execution.is_function == is_function
        )
        candidates = [
            worker
            for worker in self.workers
            if (worker.incarnation, worker.release) == (attempt.incarnation, release) and not worker.is_leaving
        ]
        return min(candidates, key=lambda worker: busy[worker], default=None)

    def _can_run(self, release: str, step: Step) -> bool:
        """Return False if a release lacks a step's task, or diverges from the history of a function."""
        if release not in self.flawed:
            return True
        state = self.engine.state
        node = state.node_of(step)
        rng = stream(self.trial.seed, "flaw", release, node.name)
        if is_function(node):
            return len(state.journal_of(state.scope_of(step)).calls) < rng.below(6)
        return rng.chance(600)

    def _end_later(
        self, effect: StartAttempt, outcome: AttemptResult, duration_ms: int, rng: SplitMix, key: KeyParts = ()
    ) -> None:
        """Give a check the true verdict as of its start, unless it fails or is inconclusive."""
        state = self.engine.state
        status, error_type, value = outcome
        is_verdict = error_type in ABSENT or status == "skipped" or (status == "succeeded" and value != b"null")
        if is_verdict and effect in self.executions and role_of(state, effect.key) == "check":
            has_happened = self.effects.subject_of(state, effect.key) in self.effects.happened
            outcome = ("succeeded", "", b"1" if has_happened else b"false")
        super()._end_later(effect, outcome, duration_ms, rng, key)

    def end_attempt(self, effect: StartAttempt, outcome: AttemptResult, jitter: int, key: KeyParts = ()) -> None:
        report = super().end_attempt
        self._end_execution(effect, outcome[0], lambda: report(effect, outcome, jitter, key))

    def _end_execution(self, attempt: StartAttempt, status: str, report: Callable[[], None]) -> None:
        """End a function, and call `report` unless its outcome cannot reach the member."""
        execution = self.executions.get(attempt)
        if execution is None:
            # A duplicate outcome is reported to test the fencing, and so is that of a run outside the app.
            if self.attempts.get(attempt.key) != attempt or not self.engine.state.steps[attempt.key].release:
                report()
            return
        worker = execution.worker
        if worker.is_frozen:
            worker.overdue.append(lambda: self._end_execution(attempt, status, report))
            return

        had_effect = self._remove_execution(attempt, status)
        is_delivered = execution.is_connected and self._is_live(attempt.member, attempt.incarnation)
        if is_delivered or self.attempts.get(attempt.key) != attempt:
            report()
        if execution.is_once and (status == "lost" or not is_delivered):
            self.fired["late_effects"] += had_effect
            worker.unconfirmed.append(attempt)
            self._confirm_ended(worker)

    def _remove_execution(self, attempt: StartAttempt, status: str) -> bool:
        """Record that a function has ended, and return whether it had its effect."""
        del self.executions[attempt]
        had_effect = status == "succeeded" or (status in LATE and self._draws.chance(500))
        self.effects.end_function(attempt, had_effect=had_effect)
        return had_effect

    def settle(
        self,
        key: StepKey,
        status: str = "succeeded",
        error: ErrorRecord | None = None,
        value: bytes = b"1",
        **more: object,
    ) -> Applied:
        state = self.engine.state
        self.budgets.record(key, status, error)
        self.fired[REPLAY] += error is not None and error.type == REPLAY
        is_task = role_of(state, key) == "body" and not is_function(state.node_of(state.steps[key]))
        if status == "succeeded" and is_task:
            self._recorded.add(self._identify(key))
        return super().settle(key, status, error, value, **more)

    def _lose(self, member: str) -> dict[StepKey, StartAttempt]:
        for key, attempt in list(self.attempts.items()):
            if attempt.member == member and attempt in self._unclaimed:
                self.fired["unclaimed"] += 1
                del self.attempts[key]  # It can have had no effect, and counts against no limit.
        lost = super()._lose(member)
        for key in lost:
            self.budgets.record(key, "lost", None)
        return lost

    # Async flows

    def _activate(self, attempt: StartAttempt) -> None:
        """Read a function's journal now, and report its activation a little later."""
        if self.attempts.get(attempt.key) != attempt:
            self.executions.pop(attempt, None)
            return
        state = self.engine.state
        scope = state.scopes[attempt.key[:2]]
        assert scope.history is not None, f"{scope} is not an async flow"
        report = activate(
            self._script,
            state.journal_of(scope),
            scope.history.epoch,
            lambda ordinal: self._has_succeeded((scope.run, scope.no, ordinal)),
        )
        report = made_by(report, state.steps[attempt.key].release)
        delay_ms = self._draws.exponential(15)
        self.call_later(delay_ms, self._end_execution, attempt, "", lambda: self._report_activation(attempt, report))

    def _has_succeeded(self, key: StepKey) -> bool:
        step = self.engine.state.steps.get(key)
        if step is None and (data := self.stored.get(("steps", step_key(*key)))) is not None:
            record = decode_record("steps", data)
            assert isinstance(record, Step)
            step = record
        return step is not None and step.status == "succeeded" and not step.earlier

    def _report_activation(self, attempt: StartAttempt, report: Report) -> None:
        if self.attempts.get(attempt.key) == attempt and attempt.incarnation not in self.crashed:
            self.fired["activation"] += 1
            adds = encode_activation(report.activation)
            assert self.settle(attempt.key, report.status, report.error, adds=adds).refused is None
