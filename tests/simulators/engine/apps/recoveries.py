"""Trials in which a forced failover leaves the runs of an app on disk, perhaps several times before they wake.

The lost log tail may have started any `once` step of a run that existed. So the oracle needs no second history: it
allows such a step only after an operator's verdict or its check, or if the run was still delayed when the cluster
stopped. The operator sees only what readers show, which must be what each run does when it wakes.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from graft.engine import Applied, StartAttempt
from graft.engine.backlog import rows
from graft.engine.commands import (
    ChooseKeys,
    ClearRun,
    Command,
    ResolveStep,
    ResumeFirings,
    ShelveRuns,
    StartRun,
    UnpauseRun,
    WakeRuns,
)
from graft.engine.driver.state.view import StateView
from graft.engine.failover import protection_for
from graft.engine.records import NONE, Run, Step
from graft.engine.suspects import is_held
from graft.interfaces import WriteBatch
from graft.plan.calls import OLD_KEYS
from graft.sim.faults import Fault
from graft.sim.rng import SplitMix, stream
from graft.statuses import MAY_BE_UNDONE, NEEDS_KEYS
from graft.storage.memory import MemoryStore
from tests.simulators.engine.apps.backlog import BacklogWorld
from tests.simulators.engine.effects import Position, role_of
from tests.simulators.engine.harness import load, load_and_apply
from tests.simulators.engine.injectors import EVERYTHING
from tests.simulators.engine.trial import Trial

REVIEW_MS: Final = 500
"""The time until an operator continues a run that has paused in memory."""

NEVER_PAUSED: Final = -2
"""The `paused_at` of an `UnpauseRun` that only wakes its run."""


class RecoveryWorld(BacklogWorld):
    """A world with a backlog that supports the fault `recover`."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self._operator = stream(trial.seed, "operator")
        # The wall time at which each run's start delay ends.
        self._due: dict[int, int] = {}
        self._suspects: set[int] = set()
        # The `once` steps that have had a verdict or a check since the latest failover.
        self._reviewed: set[Position] = set()
        self._pauses: set[tuple[int, int, int]] = set()

    def apply(self, command: Command) -> Applied:
        state = self.engine.state
        if isinstance(command, StartRun) and not (command.reused or command.excluded) and self._operator.chance(250):
            command = replace(command, delay_ms=self._operator.between(1, 2000), decided=())
        # The attempts that a command starts are checked while it is applied.
        if isinstance(command, ClearRun):
            self._suspects.discard(command.run)
        if isinstance(command, ResolveStep) and (key := (command.run, command.scope, command.ordinal)) in state.steps:
            self._reviewed.add(self.effects.subject_of(state, key))
        applied = super().apply(command)
        if isinstance(command, StartRun) and applied.refused is None and command.delay_ms:
            self._due[applied.result] = self.engine.state.meta.wall + command.delay_ms
        for run in self.engine.state.live_runs():
            pause = (run.no, run.generation, run.paused_at)
            if run.pause_note in (MAY_BE_UNDONE, NEEDS_KEYS) and pause not in self._pauses:
                self._pauses.add(pause)
                self.call_later(REVIEW_MS, self._continue, run.no)
        return applied

    def _run(self, effect: StartAttempt) -> None:
        state = self.engine.state
        position = self.effects.subject_of(state, effect.key)
        node = state.node_of(state.steps[effect.key])
        if role_of(state, effect.key) == "check":
            self._reviewed.add(position)
        elif node.effect == "once" and state.scopes[effect.key[:2]].of == NONE and effect.key[0] in self._suspects:
            assert position in self._reviewed, f"the `once` step {node.name} may repeat without a review"
            self.fired["reviewed_once"] += 1
        super()._run(effect)

    def recover(self, fault: Fault) -> None:
        """Stop the cluster with most of its waiting runs on disk, and continue from its state."""
        rng = fault.rng()
        releases = sorted({worker.release for worker in self.workers})
        self.submit(ShelveRuns(tuple(run.no for run in self.engine.state.live_runs() if rng.chance(900))))
        for worker in list(self.workers):
            self.kill(worker)
        self.reload()
        members = sorted(self.incarnations)
        self.crashed.update(self.incarnations.values())
        for member in members:
            self._lose(member)
        for _ in range(rng.choice((1, 1, 2))):
            self._fail_over(rng)
        self.reload()
        self.take_over()
        self._check_readers()
        for member in members:
            self.register(member, None, **EVERYTHING)
        self._check_readers()
        for release in releases:
            self.call_later(rng.below(300), self.add_worker, release)
        self.call_later(rng.below(2000), self._review)

    def _fail_over(self, rng: SplitMix) -> None:
        state = self.engine.state
        is_stated = rng.chance(700)
        stopped_at = self.wall + state.meta.clock_offset if is_stated else 0
        self._suspects = {no for no in range(state.meta.next_run) if not is_stated or self._due.get(no, 0) <= self.wall}
        self._reviewed.clear()
        on_disk = sum(lane.runs for lane in state.lanes.values())
        assert self.submit(protection_for(state, stopped_at, is_restore=rng.chance(500))).refused is None
        self.fired["left_on_disk"] += on_disk

    def _view(self) -> StateView:
        self.drain()
        store = MemoryStore()
        store.commit(WriteBatch(changes=[(table, key, value) for (table, key), value in self.stored.items()]))
        return StateView(store)

    def _check_readers(self) -> None:
        """Wake each shelved run in a copy of the engine, and compare it with what a reader is shown."""
        view = self._view()
        for no in view.shelved_runs():
            engine = load(self.stored, self.engine.applied)
            load_and_apply(engine, self.stored, engine.applied + 1, UnpauseRun(no, NEVER_PAUSED))
            state = engine.state
            shown = view.run(no)
            assert shown is not None
            assert _review_of(shown) == _review_of(state.runs[no]), f"{shown} wakes as {state.runs[no]}"
            for step in view.live_steps(no):
                woken = state.steps[no, step.scope, step.ordinal]
                if state.node_of(woken).check is None:
                    assert _doubt_of(step) == _doubt_of(woken), f"{step} wakes as {woken}"

    def _review(self) -> None:
        """Do what the bulk commands do."""
        view = self._view()
        for no in view.live_runs():
            if self._operator.chance(300):
                self.submit(ClearRun(no))
            run = view.run(no)
            if run is not None and run.pause_note == MAY_BE_UNDONE:
                self.submit(UnpauseRun(no, run.paused_at))
            if run is not None and run.key_choice is not None:
                self.submit(ChooseKeys(no, OLD_KEYS))
        self.submit(ResumeFirings())

    def _continue(self, no: int) -> None:
        run = self.engine.state.unfinished_run(no)
        if run is not None and run.pause_note == NEEDS_KEYS:
            self.submit(ChooseKeys(no, OLD_KEYS))
        elif run is not None and run.pause_note == MAY_BE_UNDONE:
            self.submit(UnpauseRun(no))

    def wake_blocked(self) -> None:
        state = self.engine.state
        in_doubt = [lane.name for lane in state.lanes.values() if lane.kind == "doubt"]
        self.submit(
            WakeRuns(tuple(rows.run_of(row) for name in in_doubt for row in state.shelf.index(rows.by_age(name))))
        )
        super().wake_blocked()


def _review_of(run: Run) -> tuple[object, ...]:
    return run.paused, run.pause_note, run.paused and run.paused_at, run.key_choice and run.key_choice.keys


def _doubt_of(step: Step) -> tuple[object, ...]:
    return is_held(step) and step.reason, step.awaits_answer and step.wake
