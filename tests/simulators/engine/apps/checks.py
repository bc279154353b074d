"""Models of an app's releases, and of its steps' retry budgets and outcomes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from graft.engine import Applied, StartAttempt
from graft.engine.commands import (
    AttemptSettled,
    ChooseRelease,
    Command,
    ForgetMember,
    MemberDown,
    MoveRun,
    RegisterMember,
    RegisterRelease,
    RetryRun,
)
from graft.engine.operations.ramps import is_ramped
from graft.engine.records import Run, Step
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.plan.apps import NO_WORKER, REPLAY, WORKER_LEFT, app_base, slot_kind
from graft.plan.calls import is_function
from graft.statuses import BAD, FINAL, SUSPENDED

APP: Final = "shop"


def is_parked_by_release(state: State, step: Step) -> bool:
    return state.is_parked(step) and step.error is not None and step.error.type == REPLAY


class ReleaseModel:
    """The current release, the advertised slots, and the release of each run. Call `prepare` before each command."""

    def __init__(self, vacancy_ms: int, fired: Counter[str]) -> None:
        self._vacancy_ms = vacancy_ms
        self._fired = fired
        self._current = ""
        self._known: dict[str, int] = {}  # the time of each release's first registration
        self._candidate = ""
        self._percent = 0
        self._unproven: set[str] = set()
        self._withdrawn: set[str] = set()
        # The wall time since which the candidate has had no worker.
        self._awaited_since: int | None = None
        # The wall time since which the current release has had no worker.
        self._vacant_since: int | None = None
        self._slots: dict[str, dict[str, int]] = {}  # by member and kind
        # These describe the state before the command.
        self._owners: dict[int, str] = {}
        self._parked_runs: set[int] = set()
        self._next_run = 0

    def prepare(self, state: State) -> None:
        self._owners = {run.no: state.release_name(run) for run in state.runs.values()}
        self._parked_runs = {step.run for step in state.steps.values() if is_parked_by_release(state, step)}
        self._next_run = state.meta.next_run

    def observe(
        self, state: State, command: Command, applied: Applied, running: Mapping[StepKey, StartAttempt]
    ) -> None:
        """Check a command's effect on the app. `running` holds the attempts in progress."""
        if applied.refused is None:
            self._update(state, command)
        self._check_current(state)
        for run in state.live_runs():
            if state.release_name(run):
                self._check_owner(state, run, command, is_accepted=applied.refused is None)
        for effect in applied.effects:
            if isinstance(effect, StartAttempt) and not state.steps[effect.key].is_reclaimed:
                self._check_start(state, effect, running)

    def check_idle(self) -> None:
        """Check that no promotion is outstanding once all timers have fired."""
        assert self._has_worker(self._current), f"{self._current} stays current without a worker"

    def _has_worker(self, release: str) -> bool:
        return any(slot_kind(APP, release, is_function=False) in slots for slots in self._slots.values())

    def _update(self, state: State, command: Command) -> None:
        match command:
            case RegisterMember():
                self._slots[command.member] = dict(command.slots)
            case MemberDown() | ForgetMember():
                self._slots.pop(command.member, None)
            case RegisterRelease() if command.release not in self._known:
                self._known[command.release] = state.meta.clock
                if command.is_candidate and self._current:
                    self._set_candidate(command.release, 0)
                else:
                    self._current = command.release
                    self._vacant_since = None
            case ChooseRelease():
                self._choose(command)
        if self._has_worker(self._candidate):
            self._awaited_since = None
        elif self._awaited_since is None:
            self._awaited_since = state.meta.wall
        if self._has_worker(self._current):
            self._vacant_since = None
        elif self._vacant_since is None:
            self._vacant_since = state.meta.wall

    def _set_candidate(self, release: str, percent: int) -> None:
        if release != self._candidate:
            self._awaited_since = None
        self._candidate = release
        self._percent = percent
        self._unproven.add(release)
        self._withdrawn.discard(release)

    def _choose(self, command: ChooseRelease) -> None:
        release = command.release
        assert self._has_worker(release), f"{release} is chosen without a worker"
        if command.percent is not None:
            self._set_candidate(release, command.percent)
            return
        if release != self._candidate and self._candidate:
            self._fired["abandoned"] += 1
            self._withdrawn.add(self._candidate)
        if release != self._candidate and self._known[release] < self._known[self._current]:
            self._fired["withdrawn"] += 1
            self._withdrawn.add(self._current)
        self._set_candidate("", 0)
        self._current = release
        self._unproven.discard(release)
        self._withdrawn.discard(release)

    def _check_current(self, state: State) -> None:
        """Check that a known release takes over only if it has a worker, after the current one has long had none."""
        current = state.apps[APP].current if APP in state.apps else ""
        if current == self._current:
            return
        assert self._vacant_since is not None, f"{current} replaces {self._current}, which has a worker"
        assert state.meta.wall - self._vacant_since >= self._vacancy_ms, f"{current} replaces {self._current} too early"
        assert self._has_worker(current), f"{current} becomes current without a worker"
        assert current not in self._unproven | self._withdrawn, f"a vacancy promotes {current}"
        self._fired["promoted"] += 1
        self._current = current
        self._vacant_since = None

    def _check_owner(self, state: State, run: Run, command: Command, *, is_accepted: bool) -> None:
        """Check that a run starts on the current release, and moves only for a reason."""
        release = state.release_name(run)
        is_requested = is_accepted and isinstance(command, RetryRun | MoveRun) and command.run == run.no
        is_new = run.no >= self._next_run and not run.caller
        if is_new and self._candidate:
            is_in_share = self._has_worker(self._candidate) and is_ramped(run.id, self._percent)
            # A start of the simulator has no release's plan, so that of a candidate looks as if only it accepted it.
            starts = getattr(command, "starts", [command])
            is_own = any(getattr(start, "base", "") == app_base(APP, self._candidate) for start in starts)
            if is_in_share or (is_own and release == self._candidate):
                assert release == self._candidate, f"{run} is not ramped"
                self._fired["ramped"] += 1
                return
        if is_requested or is_new:
            assert self._current in (release, ""), f"{run} does not belong to the current release {self._current}"
            return
        before = self._owners.get(run.no, release)
        if release == before:
            return
        self._fired["moved"] += 1
        assert self._has_worker(release), f"{run} has moved to a release without a worker"
        assert release not in self._withdrawn, f"{run} has moved to a withdrawn release"
        is_returning = release == self._candidate == run.candidate
        assert release not in self._unproven or is_returning, f"{run} has moved to a candidate"
        is_refused = isinstance(command, AttemptSettled) and command.error is not None and command.error.type == REPLAY
        if not is_refused and run.no not in self._parked_runs:
            assert not self._has_worker(before), f"{run} has left {before}, which has a worker"
            assert release == self._current, f"{run} has not moved to the current release {self._current}"
            if before == self._candidate:
                assert self._awaited_since is not None
                assert state.meta.wall - self._awaited_since >= self._vacancy_ms, f"{run} leaves the candidate early"

    def _check_start(self, state: State, attempt: StartAttempt, running: Mapping[StepKey, StartAttempt]) -> None:
        """Check that an attempt starts on its run's release, in a free slot of that release."""
        step = state.steps[attempt.key]
        owners = (state.release_name(state.run_of(step)), self._owners.get(step.run))
        assert step.release in owners, f"{attempt} starts on {step.release!r}, but its run belongs to {owners[0]!r}"
        if step.release:
            kind = _slot_of(state, step)
            neighbors = [state.steps[key] for key, other in running.items() if other.incarnation == attempt.incarnation]
            used = sum(_slot_of(state, other) == kind for other in neighbors)
            assert used <= self._slots[attempt.member].get(kind, 0), f"{attempt} has no free slot of {kind}"


def _slot_of(state: State, step: Step) -> str:
    return slot_kind(APP, step.release, is_function=is_function(state.node_of(step)))


class OutcomeModel:
    """The committed outcome of each step. Only a retry of its run, which starts a new generation, may change it."""

    def __init__(self) -> None:
        self._outcomes: dict[tuple[int, StepKey], tuple[str, int]] = {}

    def observe(self, state: State) -> None:
        for key, step in state.steps.items():
            identity = (state.run_of(step).generation, key)
            # An unsuccessful `once` step may still receive a late result, for a retry to use.
            outcome = (step.status, step.out if step.status == "succeeded" else 0)
            committed = self._outcomes.get(identity, outcome)
            assert outcome == committed, f"{step} had finished as {committed}"
            if step.status in FINAL and not step.earlier:
                self._outcomes[identity] = outcome


class BudgetModel:
    """Upper bounds on the retries and the losses that each step may have been charged."""

    def __init__(self) -> None:
        self._attempts = Counter[StepKey]()
        self._losses = Counter[StepKey]()

    def record(self, key: StepKey, status: str, error: ErrorRecord | None) -> None:
        if status == SUSPENDED or (error is not None and error.type in (NO_WORKER, WORKER_LEFT, REPLAY)):
            return
        self._losses[key] += 1
        if status in BAD:
            self._attempts[key] += 1

    def check_start(self, step: Step, attempt: StartAttempt) -> None:
        assert attempt.attempt <= self._attempts[attempt.key] + 1, f"{attempt} has been charged a retry too many"
        assert step.lost <= self._losses[attempt.key], f"{step} has been charged a loss too many"
