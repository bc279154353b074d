"""A simulated app whose workers keep their attempts when a stream ends, and reclaim them through any member.

An attempt appears in three places, which may disagree. `attempts` has what the engine must have recorded, with the
incarnation 0 while it is detached. `executions` has the functions that really run. `_kept` has what the workers
remember, which includes the outcomes that no member has acknowledged.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define
from msgspec.structs import replace

from graft.engine import Applied, CancelAttempt, StartAttempt, reclaims
from graft.engine.commands import AttemptId, AttemptSettled, Command, ReclaimAttempt, RecordLateResult, TimersDue
from graft.ids import KeyParts, StepKey
from graft.plan import ErrorRecord
from graft.plan.apps import WORKER_LEFT, grace_slot, slot_kind
from graft.plan.calls import is_function
from graft.sim.rng import stream
from graft.statuses import LOST_MEMBER
from tests.simulators.engine.apps.checks import APP, OutcomeModel
from tests.simulators.engine.apps.holders import Hold, check_holders, holds_of
from tests.simulators.engine.apps.world import CANCELLED, LEASE_MS, AppWorker, AppWorld
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import AttemptResult, EngineWorld

GRACES_MS: Final = (60, 300, 900)

GIVEN_UP: Final[AttemptResult] = ("lost", WORKER_LEFT, b"")
"""The outcome of a function that its own worker has stopped."""


@define(eq=False)
class KeptAttempt:
    """An attempt of a task, as its worker knows it."""

    worker: AppWorker
    first: StartAttempt
    # The assignment under which the worker last had it on a stream.
    latest: StartAttempt
    is_once: bool
    is_exclusive: bool
    is_attached: bool = True
    epoch: int = 0
    # The request to reclaim it that the worker has sent on its present stream.
    request: ReclaimAttempt | None = None
    # The result, the jitter and the cache key, once its function has ended.
    outcome: tuple[AttemptResult, int, KeyParts] | None = None

    @property
    def id(self) -> AttemptId:
        return AttemptId(*self.first.key, self.first.token)


class ReclaimWorld(AppWorld):
    """A world in which attempts outlive their streams, and every proposal of a member can be overtaken."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self.grace_ms = stream(trial.seed, "grace").choice(GRACES_MS)
        # Each of these is applied to the worker that next starts a task.
        self.pending_cuts: list[Callable[[AppWorker], None]] = []
        self._outcomes = OutcomeModel()
        self._kept: dict[StartAttempt, KeptAttempt] = {}
        self._holds: dict[StartAttempt, list[Hold]] = {}
        # The latest attempt of each step, until its outcome or an operator's verdict is committed.
        self._undecided: dict[StepKey, StartAttempt] = {}
        # The engine time at which each detached attempt is lost.
        self._deadlines: dict[StepKey, int] = {}
        self._partitioned_until: dict[AppWorker, int] = {}
        # The requests that members repeat once the engine can decide them.
        self._postponed: dict[ReclaimAttempt, KeptAttempt] = {}

    # What the engine must do

    def apply(self, command: Command) -> Applied:
        if isinstance(command, TimersDue):
            self._expire()
        applied = super().apply(command)
        state = self.engine.state
        self._outcomes.observe(state)
        detached = {key: step.grace_until for key, step in state.steps.items() if step.grace_until}
        assert detached == self._deadlines, f"the grace periods end at {detached} instead of {self._deadlines}"
        for request in list(self._postponed):
            if reclaims.check(state, request) != reclaims.NOT_YET:
                self._propose(self._reclaim, self._postponed.pop(request), request)
        return applied

    def resolve(self, key: StepKey, had_effect: bool, value: bytes | None = None) -> Applied:
        if self.engine.state.steps[key].status == "uncertain":
            self._undecided.pop(key, None)
        return super().resolve(key, had_effect, value)

    def _engine_time(self) -> int:
        return max(self.now, self.engine.state.meta.now)

    def _has_valid_token(self, attempt: StartAttempt) -> bool:
        return attempt.key in self.attempts and self.attempts[attempt.key].token == attempt.token

    def _is_task_of_app(self, key: StepKey) -> bool:
        step = self.engine.state.steps[key]
        return bool(step.release) and not is_function(self.engine.state.node_of(step))

    def _detach(self, attempt: StartAttempt, grace_ms: int) -> None:
        self.attempts[attempt.key] = replace(attempt, incarnation=0)
        self._deadlines.setdefault(attempt.key, self._engine_time() + grace_ms)

    def _expire(self) -> None:
        for key in [key for key, deadline in self._deadlines.items() if deadline <= self._engine_time()]:
            kept = self._kept.get(self._undecided[key])
            assert kept is None or not kept.is_attached, f"{kept.latest} is lost although its worker has reclaimed it"
            self.fired["expired"] += 1
            self.effects.settle(self.engine.state, key, "lost", None)
            self.budgets.record(key, "lost", None)
            del self.attempts[key]
            del self._deadlines[key]

    def _lose(self, member: str) -> dict[StepKey, StartAttempt]:
        surviving = [
            self.attempts.pop(key)
            for key, attempt in list(self.attempts.items())
            if attempt.member == member and attempt not in self._unclaimed and self._is_task_of_app(key)
        ]
        lost = super()._lose(member)
        for attempt in surviving:
            self._detach(attempt, self.grace_ms)
        return lost

    def _check_limits(self, started: list[StepKey]) -> None:
        # A limit may have been lowered since a reclaimed attempt started.
        super()._check_limits([key for key in started if not self.engine.state.steps[key].is_reclaimed])

    def _run(self, effect: StartAttempt) -> None:
        state = self.engine.state
        if state.steps[effect.key].is_reclaimed:
            return
        self._undecided[effect.key] = effect
        if self._is_task_of_app(effect.key):
            self._holds[effect] = holds_of(state, effect)
            running = [attempt for attempt, execution in self.executions.items() if not execution.worker.is_frozen]
            check_holders(self._holds[effect], [hold for attempt in running for hold in self._holds.get(attempt, ())])
        super()._run(effect)

    # Members

    def _worker_slots(self, incarnation: int) -> tuple[tuple[str, int], ...]:
        slots = dict(super()._worker_slots(incarnation))
        kinds = (slot_kind(APP, release, is_function=False) for release in self.releases)
        graces = {grace_slot(kind): self.grace_ms for kind in kinds if kind in slots}
        return tuple((slots | graces).items())

    def _propose(self, commit: Callable[..., None], *arguments: object) -> None:
        """Commit a proposal after a delay, and sometimes again, as after a lost response."""
        self.call_later(self._draws.exponential(self._draws.choice((2, 2, 50))), commit, *arguments)
        if self._draws.chance(50):
            self.call_later(self._draws.below(300), commit, *arguments)

    def _report_detached(self, attempt: StartAttempt, grace_ms: int) -> None:
        if attempt.incarnation in self.crashed:
            return
        is_valid = self._has_valid_token(attempt)
        if is_valid:
            self._detach(self.attempts[attempt.key], grace_ms)
        self.fired["detached" if is_valid else "late_loss"] += 1
        error = ErrorRecord(LOST_MEMBER, "its stream has ended")
        applied = self.submit(AttemptSettled(*attempt.key, attempt.token, "lost", error=error, reclaim_ms=grace_ms))
        assert (applied.refused is None) == is_valid, f"the loss of {attempt}: {applied.refused}"

    def _report_loss(self, attempt: StartAttempt, error_type: str) -> None:
        kept = self._kept.get(attempt)
        if kept is None:
            super()._report_loss(attempt, error_type)
        else:
            kept.outcome = (("lost", error_type, b""), 0, ())
            self._commit_outcome(kept, kept.latest)

    def _commit_outcome(self, kept: KeptAttempt, attempt: StartAttempt) -> None:
        assert kept.outcome is not None, f"{attempt} is still running"
        if attempt.incarnation in self.crashed:
            return
        if self._has_valid_token(attempt):
            attempt = self.attempts[attempt.key]
            assert self._undecided.pop(attempt.key) == kept.first, f"{attempt} gets the outcome of {kept.first}"
            self._deadlines.pop(attempt.key, None)
            self.call_later(self._draws.below(LEASE_MS), self._acknowledge, kept)
        EngineWorld.end_attempt(self, attempt, *kept.outcome)

    def _acknowledge(self, kept: KeptAttempt) -> None:
        if kept.is_attached:
            self._kept.pop(kept.first, None)

    def _reclaim(self, kept: KeptAttempt, request: ReclaimAttempt) -> None:
        if request.incarnation in self.crashed:
            return
        key = kept.first.key
        is_undecided = self._undecided.get(key) == kept.first
        is_awaited = kept.request == request and self._is_live(request.member, request.incarnation)
        was_lost = key not in self.attempts
        applied = self.submit(request)
        if applied.refused is None:
            assert is_undecided, f"{kept.first} is reclaimed after its outcome, a verdict or another attempt"
        elif is_awaited:
            assert was_lost or not is_undecided, f"{kept.first} is refused within its grace: {applied.refused}"

        if any(isinstance(effect, StartAttempt) and effect.key == key for effect in applied.effects):
            self.fired["revived" if was_lost else "reclaimed"] += 1
            if is_awaited:
                self._resume(kept, self.attempts[key])
            else:
                self._propose(self._report_detached, self.attempts[key], self.grace_ms)
        elif is_awaited and applied.refused == reclaims.NOT_YET:
            self._postponed[request] = kept
        elif is_awaited:
            self._abandon(kept)

    def _observe_start(self, effect: StartAttempt) -> None:
        state = self.engine.state
        if state.steps[effect.key].is_reclaimed:
            if effect.key not in self.attempts:
                self.effects.revive(state, effect.key)
            self._deadlines.pop(effect.key, None)
            self.attempts[effect.key] = effect
        else:
            super()._observe_start(effect)

    def _stop(self, effect: CancelAttempt) -> None:
        for kept in list(self._kept.values()):
            if kept.is_attached and (kept.latest.key, kept.latest.token) == (effect.key, effect.token):
                self._end_function(kept, CANCELLED)
        if effect.key in self.attempts and not self._is_task_of_app(effect.key):
            super()._stop(effect)

    # Streams

    def partition(self, worker: AppWorker, milliseconds: int) -> None:
        """Cut a worker off from all members. Its own member notices only the silence."""
        self._partitioned_until[worker] = self.elapsed_ms + milliseconds
        self.disconnect(worker)
        self.call_later(milliseconds, self._connect, worker)

    def _is_partitioned(self, worker: AppWorker) -> bool:
        return self.elapsed_ms < self._partitioned_until.get(worker, 0)

    def _may_connect(self, worker: AppWorker) -> bool:
        # A leaving worker reconnects too, to deliver its outcomes.
        return not self._is_partitioned(worker)

    def _kept_by(self, worker: AppWorker) -> list[KeptAttempt]:
        return [kept for kept in self._kept.values() if kept.worker is worker]

    def _on_connected(self, worker: AppWorker) -> None:
        super()._on_connected(worker)
        for kept in self._kept_by(worker):
            kept.epoch += 1
            origin = kept.first.incarnation
            kept.request = ReclaimAttempt(APP, kept.id, origin, kept.epoch, worker.member, worker.incarnation)
            self._propose(self._reclaim, kept, kept.request)

    def _on_disconnected(self, worker: AppWorker) -> None:
        is_silent = worker.is_frozen or self._is_partitioned(worker)
        delay_ms = LEASE_MS if is_silent else self._draws.choice((0, self._draws.below(LEASE_MS)))
        for attempt in self._attempts_on(worker):
            if attempt not in self._kept:
                self.call_later(delay_ms, self._report_loss, attempt, LOST_MEMBER)
        for kept in self._kept_by(worker):
            kept.request = None
            if not kept.is_attached:
                continue
            kept.is_attached = False
            grace_ms = self.grace_ms // 5
            if is_silent or kept.is_exclusive:
                grace_ms = max(1, self.grace_ms - delay_ms)
            self.call_later(delay_ms, self._propose, self._report_detached, kept.latest, grace_ms)
            if kept.is_exclusive:
                # This is the last moment at which the grace cannot have ended.
                self.call_later(self.grace_ms - 1, self._fence, kept, kept.latest)

    # Workers

    def kill(self, worker: AppWorker) -> None:
        super().kill(worker)
        for kept in self._kept_by(worker):
            del self._kept[kept.first]

    def _execute(self, effect: StartAttempt) -> None:
        super()._execute(effect)
        execution = self.executions.get(effect)
        if execution is None or execution.is_function:
            return
        is_exclusive = reclaims.is_exclusive(self.engine.state, self.engine.state.steps[effect.key])
        self._kept[effect] = KeptAttempt(execution.worker, effect, effect, execution.is_once, is_exclusive)
        if self.pending_cuts and not self.is_healed:
            self.call_later(self._draws.below(5), self.pending_cuts.pop(0), execution.worker)

    def _fence(self, kept: KeptAttempt, assignment: StartAttempt) -> None:
        """Stop an exclusive function, unless it has been reclaimed since it lost `assignment`."""
        if kept.latest is assignment and kept.first in self.executions:
            self.fired["fenced"] += 1
            self._end_function(kept, GIVEN_UP)

    def _resume(self, kept: KeptAttempt, assignment: StartAttempt) -> None:
        kept.latest = assignment
        kept.is_attached = True
        kept.request = None
        if kept.outcome is None:
            self.executions[kept.first].is_connected = True
        else:
            self.fired["resent"] += 1
            self._propose(self._commit_outcome, kept, assignment)

    def _abandon(self, kept: KeptAttempt) -> None:
        """Stop and forget an attempt that cannot be reclaimed, and report the end of a `once` function."""
        if kept.worker.is_frozen:
            kept.worker.overdue.append(lambda: self._abandon(kept))
            return
        if self._kept.pop(kept.first, None) is None:
            return
        self.fired["refused"] += 1
        kept.request = None
        self._end_function(kept, CANCELLED)
        if kept.is_once and kept.outcome is not None:
            status, _, value = kept.outcome[0]
            if status == "succeeded":
                self.submit(RecordLateResult(APP, kept.id, value))
            kept.worker.unconfirmed.append(kept.first)
            self._confirm_ended(kept.worker)

    def end_attempt(self, effect: StartAttempt, outcome: AttemptResult, jitter: int, key: KeyParts = ()) -> None:
        if effect in self._kept:
            self._end_function(self._kept[effect], GIVEN_UP if outcome[0] == "lost" else outcome, jitter, key)
        elif not (self._has_valid_token(effect) and self._is_task_of_app(effect.key)):
            super().end_attempt(effect, outcome, jitter, key)

    def _end_function(self, kept: KeptAttempt, result: AttemptResult, jitter: int = 0, key: KeyParts = ()) -> None:
        if kept.first not in self.executions:
            return
        if kept.worker.is_frozen:
            kept.worker.overdue.append(lambda: self._end_function(kept, result, jitter, key))
            return
        self._remove_execution(kept.first, result[0])
        kept.outcome = (result, jitter, key)
        if kept.is_attached:
            self._propose(self._commit_outcome, kept, kept.latest)
