"""The leader's periodic assessment of runs, for `anomaly` hooks and metrics. Without either, it assesses nothing.

Hooks and metrics have separate tasks and time budgets. Under load, hooks are delayed but never dropped, while metrics
cover a sample of the runs.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from attrs import asdict

from graft.engine.commands import ReportAnomalies
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.effects import Happened
from graft.engine.records import UNASSESSED, Run, anomaly_key, digest
from graft.errors import Rejected
from graft.plan.hooks import ANOMALY_EVENT
from graft.service.queries.history import RunReader
from graft.statuses import FINAL
from graft.utilities.caches import LruCache

if TYPE_CHECKING:
    from graft.api.inspection import Anomaly

log = logging.getLogger("graft.cluster")

POLL_SECONDS: Final = 1.0
BURST_SECONDS: Final = 0.02  # of work between two pauses
HOOK_SHARE: Final = 0.2  # of the leader's time
METRIC_SHARE: Final = 0.02
MAX_BACKLOG: Final = 1000  # finished runs that wait to be counted
REMEMBERED_ANOMALIES: Final = 10_000


def unassessed_runs(host: Host) -> list[int]:
    """Return the finished runs whose `anomaly` hook may yet start. Some may have been removed or retried."""
    return [
        int.from_bytes(number, "big") for _, number in host.view.pages("keys", *UNASSESSED, group=UNASSESSED[0][:8])
    ]


class AnomalyHooks:
    """The reporter of anomalies in the runs that have an `anomaly` hook."""

    def __init__(self, host: Host, reader: RunReader) -> None:
        self._host = host
        self._reader = reader
        self._active = _ActiveRuns(host, self._has_hook)

    async def run(self) -> None:
        """Report anomalies whenever this member is the leader, until cancelled."""
        await _poll(self._host, self._due_runs, self._submit, HOOK_SHARE)

    async def flush(self) -> None:
        """Start the hooks of the finished runs now, because the process is about to exit."""
        with _logging_errors("runs"), suppress(Rejected):  # the next owner reports them
            for number in unassessed_runs(self._host):
                if (report := await self._report(number)) is not None:
                    await self._host.propose(report)

    def _has_hook(self, number: int) -> bool:
        state = self._host.engine.state
        run = state.runs.get(number)
        return run is not None and ANOMALY_EVENT in state.plans[run.plan].hooks

    def _due_runs(self) -> list[int]:
        return [*self._active.take(), *unassessed_runs(self._host)]

    async def _submit(self, number: int) -> None:
        if (report := await self._report(number)) is not None:
            self._active.add(number)  # so that the next poll repeats a lost report
            self._host.driver.propose(report, refused=lambda error: None)

    async def _report(self, number: int) -> ReportAnomalies | None:
        """Assess a run, and return a command if there is anything to record."""
        host = self._host
        if (run := host.view.run(number)) is None:
            return ReportAnomalies(number, 0, "", (), True, **host.stamp())
        new = tuple(
            (_id_of(anomaly), msgspec.json.encode(asdict(anomaly)))
            for anomaly in await _find_anomalies(host, self._reader, run)
            if host.view.get("keys", anomaly_key(number, _id_of(anomaly))) is None
        )
        if not new and run.status not in FINAL:
            return None
        return ReportAnomalies(number, run.generation, run.plan, new, run.status in FINAL, **host.stamp())


class AnomalyCounter(MemberObserver):
    """An observer that calls `count` with the flow and the kind of each anomaly, once per process."""

    def __init__(self, host: Host, reader: RunReader, count: Callable[[str, str], None]) -> None:
        self._host = host
        self._reader = reader
        self._count = count
        self._active = _ActiveRuns(host, lambda number: True, MAX_BACKLOG)
        self._finished = deque[int](maxlen=MAX_BACKLOG)
        self._counted = LruCache[tuple[int, int], bool](REMEMBERED_ANOMALIES)

    def run_finished(self, number: int) -> None:
        if self._host.leads:
            self._finished.append(number)

    async def run(self) -> None:
        """Count anomalies whenever this member is the leader, until cancelled."""
        self._host.observers.append(self)
        await _poll(self._host, self._due_runs, self._check, METRIC_SHARE)

    def _due_runs(self) -> list[int]:
        due = [*self._active.take(), *self._finished]
        self._finished.clear()
        return due

    async def _check(self, number: int) -> None:
        if (run := self._host.view.run(number)) is not None:
            for anomaly in await _find_anomalies(self._host, self._reader, run):
                if not self._counted.get(key := (number, _id_of(anomaly))):
                    self._counted.put(key, True)
                    log.warning("run %s has an anomaly: %s", run.id, f"{anomaly.kind} {anomaly.node}".strip())
                    self._count(run.name, anomaly.kind)


class _ActiveRuns(MemberObserver):
    """The wanted runs that have a running attempt, and up to `limit` with new events since the previous poll."""

    def __init__(self, host: Host, is_wanted: Callable[[int], bool], limit: float = math.inf) -> None:
        self._host = host
        self._is_wanted = is_wanted
        self._limit = limit
        self._changed: set[int] | None = None  # None if it has missed events, as a follower does
        host.observers.append(self)

    def run_changed(self, batch: Happened) -> None:
        if self._host.leads:
            self.add(batch.run)
        else:
            self._changed = None

    def state_replaced(self) -> None:
        self._changed = None

    def add(self, number: int) -> None:
        if self._changed is not None and len(self._changed) < self._limit and self._is_wanted(number):
            self._changed.add(number)

    def take(self) -> list[int]:
        """Return those that have started and are unfinished, and begin the next period."""
        state = self._host.engine.state
        numbers = set(filter(self._is_wanted, state.runs)) if self._changed is None else self._changed
        self._changed = set()
        numbers.update(key[0] for attempts in state.attempts.values() for key in attempts if self._is_wanted(key[0]))
        return [no for no in sorted(numbers) if (run := state.unfinished_run(no)) and run.status != "queued"]


async def _poll(
    host: Host, due: Callable[[], list[int]], check: Callable[[int], Awaitable[None]], share: float
) -> None:
    """Check the runs that are due, forever, using at most `share` of the time."""
    while True:
        await trio.sleep(POLL_SECONDS)
        resumed_at, numbers = trio.current_time(), list[int]()
        with _logging_errors("runs"):
            numbers = due() if host.leads else []
        for number in numbers:
            if (worked := trio.current_time() - resumed_at) > BURST_SECONDS:
                await trio.sleep(worked / share - worked)
                resumed_at = trio.current_time()
            with _logging_errors(f"run number {number}"):
                await check(number)


@contextmanager
def _logging_errors(subject: str) -> Iterator[None]:
    try:
        yield
    except Exception:  # detection is optional, so it must not stop the member
        log.exception("cannot check %s for anomalies", subject)


async def _find_anomalies(host: Host, reader: RunReader, run: Run) -> Sequence[Anomaly]:
    try:
        return (await reader.assessor.assess(run, host.environment.flow_clock.wall())).anomalies
    except Exception:  # one unreadable run must not stop every leader in turn
        if host.view.run(run.no) is not None:  # otherwise it was removed during the scan
            log.exception("cannot check run %s for anomalies", run.id)
        return ()


def _id_of(anomaly: Anomaly) -> int:
    return digest(f"{anomaly.kind} {anomaly.node}".encode())
