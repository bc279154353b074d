"""The lifetime of a member's job runner. Nothing of `graft.executors` is imported until there is a job."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import trio

from graft.dispatch.jobs.settings import JobSettings
from graft.engine import Happened
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.ids import StepKey
from graft.worker.heartbeat import ProgressNote

if TYPE_CHECKING:
    from graft.dispatch.jobs.runner import ExternalRunner


class JobService(MemberObserver):
    """The host's `JobRunner`, which starts the real one on demand."""

    def __init__(self, host: Host, settings: JobSettings, nursery: trio.Nursery) -> None:
        self._host, self._settings, self._nursery = host, settings, nursery
        self._runner: ExternalRunner | None = None

    def runner(self) -> ExternalRunner:
        if self._runner is None:
            from graft.dispatch.jobs.runner import ExternalRunner

            self._runner = ExternalRunner(self._host, self._settings, self._nursery)
        return self._runner

    def cancel(self, key: StepKey, token: int) -> None:
        if self._runner is not None:
            self._runner.cancel(key, token)

    def limit_slots(self, count: int | None) -> None:
        """Do nothing, because jobs take no slots on this member."""

    def detach(self, key: StepKey, token: int) -> None:
        if self._runner is not None:
            self._runner.detach(key, token)

    def progress(self, run_no: int) -> list[tuple[StepKey, ProgressNote]]:
        return [] if self._runner is None else self._runner.progress(run_no)

    def run_changed(self, batch: Happened) -> None:
        self.state_replaced()

    def state_replaced(self) -> None:
        if self._host.engine.state.jobs:  # this member may have to remove them
            self.runner()

    def close(self) -> None:
        if self._runner is not None:
            self._runner.close()


@asynccontextmanager
async def open_jobs(host: Host, settings: JobSettings) -> AsyncIterator[JobService]:
    """Run the host's jobs. On exit, remove those that have settled and leave the others running."""
    async with trio.open_nursery() as nursery:
        service = host.job_runner = JobService(host, settings, nursery)
        host.observers.append(service)
        service.state_replaced()
        try:
            yield service
        finally:
            host.observers.remove(service)
            service.close()
