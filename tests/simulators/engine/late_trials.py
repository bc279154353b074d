"""Trials whose flow has a `late` hook. The harness compares every trial with `tests.simulators.engine.lateness`."""

from __future__ import annotations

from collections import Counter

from attrs import evolve

from graft.engine.commands import FireTrigger, RegisterPlan
from graft.plan import Node, encode
from graft.plan.actions import PythonAction
from graft.sim.faults import Fault
from graft.sim.rng import stream
from tests.simulators.engine import joins
from tests.simulators.engine.apps.backlog import draw_backlog
from tests.simulators.engine.regions import draw_regional
from tests.simulators.engine.trial import Trial, draw

RUN_KINDS = ("start", "retry", "remove", "sweep", "reload", "store")
SCHEDULE_KINDS = ("fire", "miss", "backfill")


def draw_late(seed: int) -> Trial:
    """Draw an ordinary trial, one with forced failovers or one with a backlog, and add the hook and more runs."""
    trial = (draw, draw_regional, draw_backlog)[seed % 3](seed)
    rng = stream(seed, "late")
    hook = Node("late", PythonAction("shop:tell"), late_after_ms=rng.choice((20, 150, 700)))
    hooks = tuple(sorted((*trial.plan.hooks, hook), key=lambda node: node.name))
    kinds = RUN_KINDS[1:] if trial.is_app else RUN_KINDS + SCHEDULE_KINDS
    added = [Fault(rng.choice(kinds), rng.below(1500) * 1000, seed=rng.u64() >> 32) for _ in range(12)]
    faults = tuple(sorted((*trial.faults, *added), key=lambda fault: fault.delay_us))
    return evolve(trial, plan=evolve(trial.plan, hooks=hooks), faults=faults, is_flat=False)


class LateJoinTrial(joins.Trial):
    """A history of a join whose flow has the hook. The join's own model says when a value arrives and has fired."""

    AFTER_MS = 12

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        hook = Node("late", PythonAction("shop:tell"), late_after_ms=self.AFTER_MS)
        plan = evolve(joins.plan_named("report"), hooks=(hook,))
        self.harness.plans["report"] = self.harness.apply(RegisterPlan(encode(plan))).result
        self.harness.deploy(joins.UPSTREAM[:2], ("day", "shop"))
        self.model.deploy(joins.UPSTREAM[:2], ("day", "shop"))
        self._arrived: set[str] = set()
        self._complete: set[str] = set()  # as of their latest upstream end
        self._failed: set[str] = set()  # whose latest firing has failed

    def run(self, steps: int = 150) -> Counter[str]:
        weights = {
            self.start: 8,
            self.finish: 16,
            self.retry: 2,
            self.poll: 6,
            self.remove: 6,
            self.tick: 6,
            self.harness.drain: 1,
            self.harness.restart: 1,
        }
        for action in self.rng.choices(list(weights), list(weights.values()), k=steps):
            action()
            self.check()
        return self.seen + self.harness.lateness.seen

    def tick(self) -> None:
        self.harness.timers(self.rng.randrange(8))
        for hook in sorted(self.harness.engine.state.live_hooks):
            self.harness.finish(hook)

    def finish(self) -> None:
        model = self.model
        unfinished = [no for no, run in model.runs.items() if run.flow in model.flows and not run.status]
        super().finish()
        for no in [no for no in unfinished if model.runs[no].status]:
            value = model.value_of(model.runs[no])
            is_backfill = bool(self.harness.engine.state.runs[no].schedule)
            if (value not in self._arrived or value in model.waiting()) and not is_backfill:
                self.harness.lateness.expect_value("report", value, self.harness.wall, self.AFTER_MS)
            self._arrived.add(value)
            holders = [model.holder(name, value) for name in model.flows]
            self._complete.discard(value)
            if all(holder and model.runs[holder].status == "succeeded" for holder in holders):
                self._complete.add(value)

    def _fire(self, command: FireTrigger) -> None:
        owed = set(self.model.owed)
        super()._fire(command)
        for value in owed - self.model.owed:
            (self._failed.add if command.outcome == "failed" else self._failed.discard)(value)

    def check(self) -> None:
        super().check()
        model = self.model
        self._failed = {value for value in self._failed if not model.is_reporting(value)}
        busy = {model.value_of(run) for run in model.runs.values() if run.flow in model.flows and not run.status}
        for value in self._complete - busy - self._failed - model.waiting().keys():
            self.harness.lateness.withdraw_value(value)

    def remove(self) -> None:
        super().remove()
        model = self.model
        remaining = {model.value_of(run) for run in model.runs.values() if run.flow in model.flows}
        for value in self._arrived - remaining - set(model.reports.values()):
            self._arrived.remove(value)
            self._complete.discard(value)
            self._failed.discard(value)
            self.harness.lateness.withdraw_value(value)
