"""The member's record of one worker's abandoned threads. See `graft.engine.threads`."""

from __future__ import annotations

import math
from typing import Final

import trio

from graft.engine import threads
from graft.engine.commands import RenewHolds
from graft.engine.driver.host import Host
from graft.engine.records import NONE, attempt_marker
from graft.ids import StepKey
from graft.plan.apps import release_of
from graft.worker.hosts import app_wire, wire

MAX_THREADS: Final = 100_000  # of one worker


class AbandonedThreads:
    """The functions that have outlived their attempts on a worker of `app`."""

    def __init__(self, host: Host, app: str) -> None:
        self._host = host
        self._app = app
        self._reports: dict[tuple[StepKey, int], app_wire.Abandoned] = {}
        self._renew_at = -math.inf

    def __len__(self) -> int:
        return len(self._reports)

    def update(self, report: app_wire.Abandoned) -> None:
        """Add or remove a thread. Raises ProtocolError."""
        if not report.is_running:
            self._reports.pop((report.key, report.token), None)
        elif len(self._reports) < MAX_THREADS:
            self._reports[report.key, report.token] = report
        else:
            raise wire.ProtocolError("too many abandoned threads")

    def marker_of(self, key: StepKey, token: int) -> int:
        """Return the `Outcome.thread` of an attempt. A `once` step has none, because it becomes uncertain instead."""
        report = self._reports.get((key, token))
        return 0 if report is None or report.is_once else attempt_marker(*key, token)

    def repeatable(self) -> list[tuple[StepKey, int]]:
        """Return the attempts that are not `once`. Nothing waits for those after their worker has gone."""
        return [attempt for attempt, report in self._reports.items() if not report.is_once]

    def renew_holds(self) -> None:
        """Renew the holds of the steps and runs that wait for these threads, if that is due."""
        if not self._reports or trio.current_time() < self._renew_at:
            return
        self._renew_at = trio.current_time() + threads.RENEWAL_MS / 1000
        held = self._held_steps()
        for offset in range(0, len(held), app_wire.MAX_LISTED):
            batch = tuple(held[offset : offset + app_wire.MAX_LISTED])
            self._host.submitter.submit(RenewHolds(batch, **self._host.stamp()))

    def _held_steps(self) -> list[StepKey]:
        state = self._host.engine.state
        markers = {attempt_marker(*key, token) for key, token in self._reports}
        held: list[StepKey] = []
        for number in sorted({key[0] for key, _ in self._reports}):
            run = state.runs.get(number)
            release = None if run is None else release_of(run.name, run.base)
            if run is None or release is None or release.app != self._app:
                continue
            if threads.is_holding_end(state, run) and not markers.isdisjoint(run.threads):
                held.append((number, 0, NONE))
            for step in state.steps_of_run(number):
                if step.awaits_thread and not markers.isdisjoint(step.threads):
                    held.append((step.run, step.scope, step.ordinal))
        return held
