"""Early removal of successful task runs, so that the default retention does not fill the store.

A run is removed early only if nothing can rely on its existence. Its id was generated (`Run.has_generated_id`), so no
caller repeats it to deduplicate work, and it finished an hour ago, so its start is no longer resent and a waiting
caller has its result. The token of an outbox row outlives the run. The runs of scheduled times stay, because a backfill
skips those that exist.

Runs go in the order in which they finished, which is not that of their numbers. An index by that time was rejected,
because every run of every store would pay for it. Instead, the leader keeps a heap of *blocks* of consecutive numbers,
by the earliest time at which a candidate in each may have finished. It builds that with one scan when space gets short.
A block whose runs are spared is read again once an hour at most, and never if none of them has a generated id.
"""

from __future__ import annotations

import heapq
import math
import os
from typing import Final

import trio

from graft.engine.driver.host import Host
from graft.engine.operations.removal import may_remove_early
from graft.engine.records import Run, run_key
from graft.errors import UsageError
from graft.formatting import duration
from graft.plan.deployment import KEEP_ALL
from graft.plan.types import parse_duration_seconds
from graft.service.maintenance.quota_fill import IDLE_SECONDS, QuotaFill
from graft.service.maintenance.removal_pacer import RemovalPacer
from graft.service.maintenance.retention import REMOVAL_BATCH_SIZE, Pruner, removes_early
from graft.service.maintenance.store_space import POLL_SECONDS
from graft.storage.space import EARLY_REMOVAL_START_FRACTION, EARLY_REMOVAL_STOP_FRACTION

MIN_AGE_MS: Final = 3_600_000  # since the run finished
MIN_AGE_VARIABLE: Final = "GRAFT_TEST_EARLY_REMOVAL_AGE"
BLOCK_SIZE: Final = REMOVAL_BATCH_SIZE
LOG_INTERVAL_SECONDS: Final = 60.0

AGE_TOLERANCE: Final = 0.02
"""The relative difference in age within which runs are removed together. It limits the reads of a block."""


def _min_age_ms() -> int:
    """Return the age below which runs are spared. Raises UsageError."""
    if not (text := os.environ.get(MIN_AGE_VARIABLE)):
        return MIN_AGE_MS
    try:
        return max(1, round(parse_duration_seconds(text) * 1000))
    except ValueError, OverflowError:
        raise UsageError(f"{MIN_AGE_VARIABLE} is not a duration: {text[:80]!r}", hint="use one such as 10s") from None


def period_warnings(host: Host) -> tuple[str, ...]:
    """Return a warning with the effective period of the default retention, if early removal has shortened it."""
    if not removes_early(host):
        return ()
    period_ms = host.orchestrator.time.clock() - host.engine.state.meta.early_cutoff
    warning = (
        f"the default retention keeps successful task runs for {duration(period_ms)} instead of 7 days, because the "
        f"store reached {EARLY_REMOVAL_START_FRACTION:.0%} of its quota; raise `storage.quota` to keep them longer"
    )
    return (warning,)


class EarlyRemoval:
    """A member's task for early removal."""

    def __init__(self, host: Host, fill: QuotaFill, pruner: Pruner) -> None:
        self._host = host
        self._fill = fill
        self._pruner = pruner
        self._pacer = RemovalPacer(host)
        self._min_age_ms = _min_age_ms()
        self._is_removing = False
        # A heap of the surveyed blocks that may have candidates: the earliest end of those, and the first number.
        self._blocks: list[tuple[int, int]] = []
        self._surveyed_below = 0  # a multiple of BLOCK_SIZE
        self._logged_cutoff = 0
        self._logged_at = -math.inf

    async def lead(self) -> None:
        """Keep the store below the level at which starts are rejected, while this member leads. Raises Rejected."""
        self._logged_cutoff = self._host.engine.state.meta.early_cutoff
        try:
            while True:
                is_short = await self.free_space()
                self._log_period()
                await trio.sleep(POLL_SECONDS if is_short else IDLE_SECONDS)
        finally:
            self._blocks = []
            self._surveyed_below = 0

    async def free_space(self) -> bool:
        """Remove runs while that is necessary and possible. Return whether space is still short. Raises Rejected."""
        while True:
            await self._pacer.wait_rested()
            fraction = self._fill.fraction()
            if fraction <= EARLY_REMOVAL_STOP_FRACTION or not self._is_default_in_effect():
                self._is_removing = False
                return False
            if fraction >= EARLY_REMOVAL_START_FRACTION:
                self._is_removing = True
            # The survey starts before it is needed, since it takes minutes in a large and busy store.
            if not self._survey_block() and not (self._is_removing and await self._remove_oldest()):
                return True
            await trio.lowlevel.checkpoint()

    def _is_default_in_effect(self) -> bool:
        return self._pruner.is_enabled and self._pruner.default == KEEP_ALL

    def _is_complete(self, first: int) -> bool:
        """Return whether no new run can join a block."""
        return first + BLOCK_SIZE <= self._host.engine.state.meta.next_run

    def _survey_block(self) -> bool:
        """Add the next block that has runs to the heap, if any is a task's. Return False if there is no such block."""
        view = self._host.view
        row = next(view.pages("runs", run_key(self._surveyed_below)), None)
        if row is None:
            return False
        first = int.from_bytes(row[0], "big") // BLOCK_SIZE * BLOCK_SIZE
        self._surveyed_below = first + BLOCK_SIZE
        tasks = [head for head in view.heads(first + BLOCK_SIZE, first) if self._pruner.is_task(head.plan)]
        if tasks or not self._is_complete(first):
            ends = (head.ended_wall for head in tasks if head.status == "succeeded")
            heapq.heappush(self._blocks, (min(ends, default=self._host.orchestrator.time.clock()), first))
        return True

    async def _remove_oldest(self) -> bool:
        """Remove the oldest candidates of one block. Return False if no block has any that are old enough."""
        host = self._host
        now = host.orchestrator.time.clock()
        if not self._blocks or self._blocks[0][0] > now - self._min_age_ms:
            return False
        oldest, first = heapq.heappop(self._blocks)
        cutoff = min(now - self._min_age_ms, oldest + AGE_TOLERANCE * max(0, now - oldest))

        stored = map(host.view.run, range(first, first + BLOCK_SIZE))
        runs = [run for run in stored if run is not None and run.has_generated_id]
        candidates = [run for run in runs if self._is_candidate(run)]
        if runs or not self._is_complete(first):
            later_ends = (run.ended_wall for run in candidates if run.ended_wall > cutoff)
            heapq.heappush(self._blocks, (min(later_ends, default=now), first))
        if due := [run for run in candidates if run.ended_wall <= cutoff]:
            await self._pacer.finish_batch(await self._pruner.remove(due, is_early=True))
            self._log_period()
        return True

    def _is_candidate(self, run: Run) -> bool:
        """Return whether a run may go once it is old enough.

        A flow that has started it may still ask for its result, and after a retry would find it by its derived id.
        """
        if not may_remove_early(self._host.engine.state, run) or not self._pruner.is_task(run.plan):
            return False
        starter = self._host.view.run_by_id(run.starter) if run.starter else None
        return starter is None or starter.status == "succeeded"

    def _log_period(self) -> None:
        cutoff = self._host.engine.state.meta.early_cutoff
        if cutoff == self._logged_cutoff or trio.current_time() < self._logged_at + LOG_INTERVAL_SECONDS:
            return
        self._logged_cutoff = cutoff
        self._logged_at = trio.current_time()
        for warning in period_warnings(self._host):
            for observer in self._host.observers:
                observer.space_changed(warning, is_short=False)
