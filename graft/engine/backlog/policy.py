"""The leader's choice of the runs to shelve and to wake.

The choices reach the other members as commands, so this module can change without new replay rules. Nothing in it
needs to survive a term: a new leader examines the runs in memory, a slice at a time, which also converts the backlog of
an earlier version. After that it examines only the runs that entries have changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice, takewhile
from typing import Final, NamedTuple

from graft.engine.backlog import rows
from graft.engine.backlog.waits import Waits, waits_of
from graft.engine.backlog.window import BATCH_FRACTION, Waiter, Window
from graft.engine.calls import function_of
from graft.engine.commands import ShelveRuns, StartRun, WakeRuns
from graft.engine.engine import TICK_MS
from graft.engine.graph import Requirements, Uses
from graft.engine.operations import releases
from graft.engine.records import Lane, Run
from graft.engine.replay_rules import SHELF_RULES
from graft.engine.state import State, app_requirements
from graft.plan.apps import AppRelease, slot_kind
from graft.plan.named_queues import DEFAULT_QUEUE, serving_kinds
from graft.statuses import FINAL

WINDOW: Final = 128
"""The size of a `Window`. Twice as many runs of a flow may wait in memory for something other than a slot."""

MAX_EXAMINED: Final = 1024  # runs per round
MAX_ENTRIES: Final = 4  # per round, of shelvings and of refills
MAX_SHELVED: Final = 256  # runs per entry
MAX_WOKEN: Final = 128  # runs per entry
MAX_WEIGHT: Final = 4096  # the sum of `Waits.weight` at which an entry takes no further run

SOON_MS: Final = 1000
"""A sleep or a backoff that ends sooner than this is not worth the trip to disk."""

STALL_MS: Final = 2000
"""A window whose runs have not advanced for this long stops holding back runs for which a slot is free."""

REVIEW_MS: Final = 1000
"""The interval at which stalls are detected, and at which a run with over `WIDE_STEPS` steps is examined again."""

WIDE_STEPS: Final = 256


class Queue(NamedTuple):
    """The identity of a window.

    Flow functions share one with the default queue's tasks that use no pool. Otherwise every run would be woken to
    begin, only to be shelved again at its first task, and no run would finish until all had begun.
    """

    flow: str
    release: str
    uses: Uses
    is_cancelling: bool
    name: str  # as in `Node.queue`


class Placed(NamedTuple):
    """The location of a waiting run: in these windows, or else among the idle runs of its flow."""

    flow: str
    queues: tuple[Queue, ...]
    weight: int


class Policy:
    """One leader's view of the waiting runs. Each round of `commands` must be applied or rejected before the next."""

    def __init__(self, state: State, window: int = WINDOW) -> None:
        self.state = state
        self._size = window
        self._reset()

    def _reset(self) -> None:
        self.state.shelf.touched = None
        self._windows: dict[Queue, Window] = {}
        # By flow, the runs that wait for no slot, least recently changed first.
        self._idle: dict[str, dict[int, None]] = {}
        self._placed: dict[int, Placed] = {}
        # An admission lasts while the run is in memory, so that it finishes before later ones begin.
        self._admissions: dict[int, set[Queue]] = {}
        self._leaving: dict[int, None] = {}
        # The wide runs that were examined since the last review, and whether each has changed again.
        self._wide: dict[int, bool] = {}
        self._review_at = 0
        self._has_tenants = False  # among the runs that were examined

    @property
    def is_needed(self) -> bool:
        """True if `commands` should be called after each entry. With few runs, it costs nothing."""
        return self.state.shelf.touched is not None or self._has_many_runs()

    def may_overlook(self, start: StartRun, count: int) -> bool:
        """Return whether a start can wait for a later round, if it follows `count` others since the last one.

        Its run stays in memory meanwhile. That lets it overtake no run on disk, because the window holds older ones
        of at least the same priority, and any entry that starts one of those causes a round. But tenants take turns.
        """
        return count + 1 < self._size // BATCH_FRACTION and not (start.tenant or self._has_tenants)

    def _has_many_runs(self) -> bool:
        s = self.state
        return bool(s.lanes) or (len(s.runs) > self._size and bool(s.apps) and s.meta.rules >= SHELF_RULES)

    def commands(self, now: int, wall: int) -> list[ShelveRuns | WakeRuns]:
        """Return the next round of commands."""
        s = self.state
        if not self._has_many_runs():
            self._reset()
            return []
        if s.shelf.touched is None:
            s.shelf.touched = dict.fromkeys(sorted(s.runs))
        touched = s.shelf.touched
        if now >= self._review_at:
            self._review_at = now + REVIEW_MS
            touched.update({no: None for no, has_changed in self._wide.items() if has_changed})
            self._wide.clear()

        backlogs = self._backlogs()
        for no in list(islice(touched, MAX_EXAMINED)):
            del touched[no]
            self._examine(no, backlogs, now)
        self._trim(backlogs)

        commands: list[ShelveRuns | WakeRuns] = []
        commands += [ShelveRuns(runs, now=now, wall=wall) for runs in islice(self._shelvings(), MAX_ENTRIES)]
        due = self._affordable(self._due(now, wall))
        # An empty command records the engine time, of which a failover would otherwise lose too much.
        if due or (now >= s.meta.now + TICK_MS and s.shelf.first(rows.ENGINE_TIMERS) is not None):
            commands.append(WakeRuns(due, now=now, wall=wall))
        for runs in islice(self._refills(backlogs, now), MAX_ENTRIES):
            commands.append(WakeRuns(runs, now=now, wall=wall))
        for command in commands:
            # The log may reject it, or the engine may skip a run.
            touched.update(dict.fromkeys(command.runs))
        return commands

    def idle_ms(self, now: int, wall: int) -> int | None:
        """Return the time until the next round is due if no entry comes first, or None if there is none."""
        s = self.state
        waits = [0] if s.shelf.touched else []
        if self._wide or any(lane.kind == "slot" for lane in s.lanes.values()):
            waits.append(self._review_at - now)
        for index, time in self._clocks(now, wall):
            if (first := s.shelf.first(index)) is not None:
                waits.append(rows.time_of(first) - time)
        if s.shelf.first(rows.ENGINE_TIMERS) is not None:
            waits.append(s.meta.now + TICK_MS - now)
        return max(0, min(waits)) if waits else None

    # The runs in memory

    def _examine(self, no: int, backlogs: dict[Queue, list[Lane]], now: int) -> None:
        """Track a run according to what it waits for now."""
        for queue in self._admissions.get(no, ()):
            if queue in self._windows:
                self._windows[queue].advanced_at = now
                self._windows[queue].activating.pop(no, None)
        run = self.state.runs.get(no)
        if run is None or run.status in FINAL:
            self._forget(no)
            self._admissions.pop(no, None)
            self._wide.pop(no, None)
            return
        if no in self._wide:
            self._wide[no] = True
            return
        self._forget(no)
        waits = waits_of(self.state, run)
        if waits is None:
            self._keep_place(run)
            return
        if len(waits.steps) > WIDE_STEPS:
            self._wide[no] = False

        self._has_tenants |= bool(run.tenant)
        waiters = _waiters(run, waits)
        if not waiters and self._size and not run.paused and self._ends_soon(waits):
            return
        self._placed[no] = Placed(run.name, tuple(waiters), waits.weight)
        if not waiters:
            self._idle.setdefault(run.name, {})[no] = None
        for queue, waiter in waiters.items():
            was_admitted = queue in self._admissions.get(no, ())
            lanes = backlogs.get(queue, ())
            if self._window(queue, now).add(self.state.shelf, lanes, no, waiter, was_admitted=was_admitted):
                self._admissions.setdefault(no, set()).add(queue)

    def _keep_place(self, run: Run) -> None:
        """Keep counting an admitted run while its flow function runs, since it is about to queue its next step."""
        root = self.state.scopes[run.no, 0]
        function = None if root.history is None else function_of(self.state, root)
        if function is None or function.status != "running":
            return
        for queue in self._admissions.get(run.no, ()):
            if queue in self._windows and not queue.uses:
                self._windows[queue].activating[run.no] = rows.priority_part(function.priority)

    def _ends_soon(self, waits: Waits) -> bool:
        meta = self.state.meta
        remaining = [time - meta.now for time in waits.engine_timers()]
        remaining += [step.wake - meta.wall for step in waits.steps if step.wake]
        return min(remaining, default=SOON_MS) < SOON_MS

    def _window(self, queue: Queue, now: int) -> Window:
        if queue not in self._windows:
            self._windows[queue] = Window(self._size, now)
        return self._windows[queue]

    def _forget(self, no: int) -> None:
        if (placed := self._placed.pop(no, None)) is None:
            return
        self._leaving.pop(no, None)
        self._idle.get(placed.flow, {}).pop(no, None)
        for queue in placed.queues:
            self._windows[queue].remove(no)

    def _trim(self, backlogs: dict[Queue, list[Lane]]) -> None:
        """Choose the runs that are to leave. One with parallel steps stays while any of its windows has room for it."""
        for queue, window in list(self._windows.items()):
            for no in window.trim(self.state.shelf, backlogs.get(queue, ())):
                if all(no in self._windows[other].surplus for other in self._placed[no].queues):
                    self._leaving[no] = None
            if window.is_empty and queue not in backlogs:
                del self._windows[queue]
        for idle in self._idle.values():
            if (excess := len(idle) - 2 * self._size) > 0:
                for no in list(islice(idle, excess + self._size // BATCH_FRACTION)):
                    del idle[no]
                    self._leaving[no] = None

    def _shelvings(self) -> Iterator[tuple[int, ...]]:
        while self._leaving:
            runs = _within_weight((no, self._placed[no].weight) for no in islice(self._leaving, MAX_SHELVED))
            for no in runs:
                self._forget(no)
            yield runs

    # The runs on disk

    def _clocks(self, now: int, wall: int) -> tuple[tuple[bytes, int], ...]:
        """Return each index of timers with the current time on its clock."""
        clock = wall + self.state.meta.clock_jumps
        return (rows.ENGINE_TIMERS, now), (rows.WALL_TIMERS, wall), (rows.CLOCK_TIMERS, clock)

    def _due(self, now: int, wall: int) -> Iterator[int]:
        """Yield the runs with a timer that is due, and those that have missed news of another run."""
        shelf = self.state.shelf
        for index, time in self._clocks(now, wall):
            limit = rows.number_part(time + 1)
            if (shelf.first(index) or limit) < limit:
                yield from map(rows.run_of, takewhile(limit.__gt__, shelf.index(index)))
        if (news := shelf.first(rows.NEWS)) is not None:
            yield from map(rows.run_of, shelf.index(rows.callers(rows.run_of(news))))

    def _affordable(self, runs: Iterable[int]) -> tuple[int, ...]:
        """Return as many of these shelved runs as one entry may wake."""
        return _within_weight((no, self.state.shelf.weight(no)) for no in islice(runs, MAX_WOKEN))

    def _backlogs(self) -> dict[Queue, list[Lane]]:
        """Group the slot lanes by the window that their runs would join, which may be that of a later release."""
        backlogs: dict[Queue, list[Lane]] = {}
        for lane in self.state.lanes.values():
            if lane.kind != "slot":
                continue
            release = lane.release
            if not self._has_worker(lane, release):
                own = AppRelease(lane.app, release)
                release = releases.fallback(self.state, own, lane.queue, is_function=lane.is_function).release
            backlogs.setdefault(Queue(lane.flow, release, lane.uses, lane.is_cancelling, lane.queue), []).append(lane)
        return backlogs

    def _has_worker(self, lane: Lane, release: str) -> bool:
        s = self.state
        return s.placement.peek(_requirements(lane, release), s.members, s.meta.config).is_placeable

    def _has_free_slot(self, lane: Lane, release: str) -> bool:
        s = self.state
        requirements = _requirements(lane, release)
        return s.placement.peek(requirements, s.members, s.meta.config).has_slot(s.ledger, requirements.kind)

    def _has_dedicated_workers(self, app: str, release: str) -> bool:
        """Return whether some workers skip the default queue. Only a run's function can tell if it needs them."""
        kind = slot_kind(app, release, is_function=False)
        slots = [entry for member in self.state.members.values() if member.live for entry in member.slots]
        return serving_kinds(slots, kind) != serving_kinds(slots, kind, DEFAULT_QUEUE)

    def _refills(self, backlogs: dict[Queue, list[Lane]], now: int) -> Iterator[tuple[int, ...]]:
        """Yield the runs to wake for each window that needs any, the least recently refilled first."""
        shelf = self.state.shelf
        for queue in sorted(backlogs, key=lambda queue: (self._window(queue, now).refilled_at, queue)):
            window = self._windows[queue]
            lanes = backlogs[queue]
            if runs := self._affordable(window.refill(shelf, lanes)):
                window.refilled_at = now
                for no in runs:
                    self._admissions[no] = {queue}
                yield runs
            elif not any(self._has_worker(lane, queue.release) for lane in lanes):
                window.advanced_at = now
            elif not queue.uses and (
                now - window.advanced_at >= STALL_MS or self._has_dedicated_workers(lanes[0].app, queue.release)
            ):
                # The window is full of runs that wait for the other kind of slot, which these may never need.
                unblocked = [lane for lane in lanes if self._has_free_slot(lane, queue.release)]
                if unblocked:
                    yield self._affordable(window.pick(shelf, unblocked, window.batch))


def _requirements(lane: Lane, release: str) -> Requirements:
    return app_requirements(AppRelease(lane.app, release), lane.flow, lane.queue, is_function=lane.is_function)


def _waiters(run: Run, waits: Waits) -> dict[Queue, Waiter]:
    """Return a run's place in each window in which it waits."""
    waiters: dict[Queue, Waiter] = {}
    for line, priority in waits.lines.items():
        if line.kind == "slot":
            queue = Queue(run.name, State.release_name(run), line.uses, run.status == "cancelling", line.queue)
            waiter = Waiter(rows.priority_part(priority), rows.tenant_part(run.tenant), line.is_function)
            waiters[queue] = min(waiter, waiters.get(queue, waiter))
    return waiters


def _within_weight(weighted: Iterable[tuple[int, int]]) -> tuple[int, ...]:
    """Return the first runs, until their weights add up to `MAX_WEIGHT`."""
    runs = []
    total = 0
    for no, weight in weighted:
        runs.append(no)
        total += weight
        if total >= MAX_WEIGHT:
            break
    return tuple(runs)
