"""One seed: workers that crash or overlap while they track a few jobs, and the invariants.

The replicated state is modelled by `verdicts` and `epoch`: only the newest worker can commit a verdict.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio
import trio.testing
from attrs import frozen
from trio._core import _run

from graft.executors.interface import Job, Unavailable
from graft.executors.layout import claim_name, request_name
from graft.executors.tracking.driver import Tracker, open_tracker
from graft.executors.tracking.records import TrackerConfig, Verdict
from graft.plan.error_types import is_definite
from graft.sim.patches import patched
from graft.sim.rng import stream
from graft.sim.trace import Record
from graft.utilities.exception_groups import first_error
from tests.simulators.executors.conditions import RATES, SCALES, Conditions, Violation
from tests.simulators.executors.engine import SimulatedExecutor, SimulatedJobStore

OWNER: Final = "sim"
MAX_WORKERS: Final = 5
SWEEP_SECONDS: Final = 20
FAULT_SECONDS: Final = 60  # no fault starts later
LONG_TIMEOUT_SECONDS: Final = 120  # a `confirm_seconds` that outlasts every fault
LIMIT_SECONDS: Final = 600
DESTRUCTIVE: Final = frozenset({"rejection", "unschedulable", "preemption", "cancellation"})
"""The faults that may leave a job without an outcome."""


@frozen
class SeedResult:
    """The result of a seed. `violation` is "" if all invariants held."""

    seed: int
    violation: str
    fired: Counter[str]
    verdicts: Counter[str]
    trace: list[Record]


def draw_faults(seed: int) -> list[str]:
    """Return the kinds of faults that a seed enables."""
    rng = stream(seed, "faults")
    return [fault for fault in RATES if rng.chance(400)]


def run_seed(seed: int, faults: Collection[str] | None = None) -> SeedResult:
    """Simulate a seed, by default with the faults that it draws."""
    conditions = Conditions(seed, {fault: RATES[fault] for fault in (draw_faults(seed) if faults is None else faults)})
    verdicts: dict[str, Verdict] = {}
    violation = ""

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await World(nursery, conditions, verdicts).run()
            nursery.cancel_scope.cancel()

    try:
        with patched([(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True), (_run, "_r", stream(seed, "tasks"))]):
            trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    except ExceptionGroup as group:
        error = first_error(group)
        violation = str(error) if isinstance(error, Violation) else f"no exception: {error!r}"
    kinds = Counter[str](verdict.kind for verdict in verdicts.values())
    return SeedResult(seed, violation, conditions.fired, kinds, conditions.trace.records())


class World:
    """The jobs of a seed, and the workers that take turns to track them."""

    def __init__(self, nursery: trio.Nursery, conditions: Conditions, verdicts: dict[str, Verdict]) -> None:
        self._nursery, self._conditions, self._verdicts, rng = nursery, conditions, verdicts, conditions.rng
        self._store = SimulatedJobStore()
        self._engine = SimulatedExecutor(nursery, conditions, self._store)
        self._config = TrackerConfig(
            max_jobs=rng.choice((None, None, 1, 2)),
            confirm_seconds=rng.choice((8, LONG_TIMEOUT_SECONDS)),
            pending_seconds=rng.choice((2, LONG_TIMEOUT_SECONDS)),
            keeps_claims="failover" in conditions.rates,
        )
        keys = [f"{OWNER}-{number}" for number in range(rng.between(1, 4))]
        self._jobs = [Job(key, OWNER, key, (), options={"seconds": conditions.delay()}) for key in keys]
        self._starts_at = {key: rng.choice((0, conditions.delay())) for key in keys}
        self._cancels_at = {
            key: self._starts_at[key] + conditions.delay() for key in keys if conditions.injects("cancellation", key)
        }
        self._assigned: set[str] = set()
        self._epoch = 0
        self._resumes_at: dict[int, float] = {}

    async def run(self) -> None:
        conditions = self._conditions
        while True:
            self._epoch += 1
            scope = trio.CancelScope()
            self._nursery.start_soon(self._work, self._epoch, scope)
            await trio.sleep(conditions.delay() / 2)
            if self._epoch == MAX_WORKERS:
                break
            if conditions.injects("failover"):  # the old worker is suspended, and then continues for a while
                self._resumes_at[self._epoch] = trio.current_time() + conditions.delay()
                scope.deadline = self._resumes_at[self._epoch] + conditions.delay()
            elif conditions.injects("crash"):
                scope.cancel()
            else:
                break
        await trio.sleep_until(FAULT_SECONDS)
        conditions.rates.clear()
        await trio.sleep(2 * SCALES[-1])  # old workers and late submissions
        while problem := self._remaining_work():
            if trio.current_time() > LIMIT_SECONDS:
                raise Violation(problem)
            await trio.sleep(SWEEP_SECONDS)
        for key, verdict in self._verdicts.items():
            self._check(key, verdict)

    async def _work(self, epoch: int, scope: trio.CancelScope) -> None:
        async def call[T](function: Callable[..., T], /, *args: Any) -> T:
            await trio.sleep_until(self._resumes_at.get(epoch, 0))
            return await self._conditions.request("store", function, *args)

        async def live() -> set[str]:
            await trio.lowlevel.checkpoint()
            return self._assigned - self._verdicts.keys()

        with scope:
            async with (
                open_tracker(self._engine, self._store, OWNER, self._config, call=call) as tracker,
                trio.open_nursery() as nursery,
            ):
                for job in self._jobs:
                    stage = partial(call, self._store.put, request_name(OWNER, job.key), b"request")
                    nursery.start_soon(self._attempt, tracker, epoch, job, stage)
                while True:
                    with suppress(Unavailable):
                        await tracker.remove_orphans(live)
                    await trio.sleep(SWEEP_SECONDS)

    async def _attempt(self, tracker: Tracker, epoch: int, job: Job, stage: Callable[[], Any]) -> None:
        key, verdict = job.key, None
        await trio.sleep_until(self._starts_at[key])
        if epoch != self._epoch or key in self._verdicts:
            return
        adopt = key in self._assigned
        self._assigned.add(key)
        with trio.move_on_at(self._cancels_at.get(key, float("inf"))):
            verdict = await tracker.run(job, stage, adopt=adopt)
        verdict = verdict or await tracker.cancel(key)
        self._conditions.log(f"worker {epoch}", key, repr(verdict))
        if epoch == self._epoch:
            self._check(key, verdict)
        await trio.sleep(self._conditions.delay() / 30)
        if epoch != self._epoch:
            tracker.detach(key)
            return
        self._verdicts[key] = verdict
        self._conditions.log(f"worker {epoch}", key, "commits")
        await trio.sleep(self._conditions.delay() / 30)
        tracker.release(key)

    def _check(self, key: str, verdict: Verdict) -> None:
        """Compare a verdict with what really happened, both when it is reached and at the end."""
        engine, config = self._engine, self._config
        if verdict.kind != "uncertain" and key in engine.executing:
            raise Violation(f"no false confirmation: {key} is {verdict.kind} but still runs")
        is_excused = not verdict.started or (verdict.kind == "failed" and is_definite(verdict.error_type))
        if is_excused and key in engine.executed:
            raise Violation(f"no false confirmation: {key} ran, but is reported as never started")
        if verdict.kind == "outcome":
            if key not in engine.completed or verdict.outcome != key.encode():
                raise Violation(f"no false confirmation: {key} has an outcome that its runner did not store")
            return
        if verdict.kind != "uncertain" and key in engine.completed:
            raise Violation(f"no lost outcome: {key} completed, but is {verdict.kind}")
        outlasts_faults = config.confirm_seconds == config.pending_seconds == LONG_TIMEOUT_SECONDS
        if outlasts_faults and DESTRUCTIVE.isdisjoint(self._conditions.fired):
            raise Violation(f"exactly once: {key} is {verdict.kind} after faults that were all transient")

    def _remaining_work(self) -> str:
        if undecided := [job.key for job in self._jobs if job.key not in self._verdicts]:
            return f"progress: {undecided[0]} has no verdict"
        retained = {claim_name(OWNER, job.key) for job in self._jobs if self._config.keeps_claims}
        remains = [*self._engine.listed, *(process.job.key for process in self._engine.alive)]
        remains += [name for name in self._store.objects if name not in retained]
        return f"no orphan: {remains[0]} remains" if remains else ""
