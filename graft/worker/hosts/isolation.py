"""The process executor, which runs a synchronous function in a dedicated host that can be killed.

Hosts run one function at a time and are reused. The process supervisor ensures that they exit with Graft.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Protocol

import attrs
import trio

from graft.platform.processes import signal_name
from graft.usercode.importer import is_flow_directory
from graft.worker.assignment import Assignment, Outcome
from graft.worker.failures import AttemptLost, StepFailure
from graft.worker.heartbeat import HeartbeatMonitor
from graft.worker.hosts.environment import with_graft_on_path
from graft.worker.hosts.process import HostedAttempt, HostProcess, make_hello, start_host, working_directory
from graft.worker.hosts.run_directory import needs_new_host
from graft.worker.processes.supervisor_client import SpawnFailed, SupervisorClient, SupervisorLost
from graft.worker.settings import WorkerSettings

HEARTBEAT_SLACK_SECONDS = 1.0  # time for a healthy host to report a missed heartbeat
IDLE_SECONDS = 60.0  # before an unused host is stopped
KILL_SECONDS = 10.0  # time for a killed host and its processes to exit
IDLE_POLL_SECONDS = 10.0  # between checks for idle hosts


class Attempt(Protocol):
    """The subset of `RunningAttempt` that this module uses."""

    assignment: Assignment
    heartbeat: HeartbeatMonitor | None

    def suspend_timeout(self) -> None: ...

    def begin_timeout(self) -> None: ...

    def set_waiting(self, is_waiting: bool) -> None: ...

    def mark_started(self) -> None: ...

    def beat(self, text: str = "") -> None: ...


class IsolatedHosts:
    """A worker's pool of hosts for isolated functions. Its tasks run in `background`."""

    def __init__(self, settings: WorkerSettings, supervisor: SupervisorClient, background: trio.Nursery) -> None:
        self._settings = attrs.evolve(settings, is_isolated=True, serves_one_run=True)
        self._supervisor = supervisor
        self._background = background
        self._slots = trio.CapacityLimiter(settings.isolated_limit)
        self._idle: list[IsolatedHost] = []  # least recently used first
        self._all: set[IsolatedHost] = set()
        self._is_retiring = False  # `_retire` has been started

    async def run(self, attempt: Attempt) -> Outcome:
        """Run an attempt and return its outcome. Raises StepFailure if its process dies or cannot start."""
        if attempt.heartbeat is not None:
            attempt.heartbeat.extend(HEARTBEAT_SLACK_SECONDS)
        attempt.suspend_timeout()  # process start-up does not count towards the timeout
        async with self._slots:
            host = await self._acquire()
            try:
                outcome = await host.run(attempt)
            except BaseException:
                with trio.move_on_after(KILL_SECONDS, shield=True):
                    await host.kill()
                raise
            if outcome.status in ("succeeded", "failed", "skipped", "deferred"):
                host.idle_since = trio.current_time()
                self._idle.append(host)
            else:  # the function is still running
                with trio.move_on_after(KILL_SECONDS, shield=True):
                    await host.kill()
        return await self.run(attempt) if needs_new_host(outcome) else outcome

    async def _acquire(self) -> IsolatedHost:
        while self._idle:
            host = self._idle.pop()
            if host.process.down_reason is None:
                return host
        path = [entry for entry in sys.path if entry and not is_flow_directory(entry)]
        greeting = make_hello(self._settings, path)
        try:
            process = await start_host(
                self._supervisor, with_graft_on_path(os.environ), working_directory(), greeting, is_silent=True
            )
        except (SpawnFailed, SupervisorLost, OSError) as error:
            raise AttemptLost("shortage", f"cannot start a process for the step: {error}") from None
        host = IsolatedHost(process)
        if not self._is_retiring:
            self._is_retiring = True
            self._background.start_soon(self._retire)
        self._all.add(host)
        self._background.start_soon(self._serve, host)
        return host

    async def _serve(self, host: IsolatedHost) -> None:
        try:
            await host.serve()
        finally:
            self._all.discard(host)

    async def _retire(self) -> None:
        """Periodically stop idle hosts."""
        while True:
            await trio.sleep(IDLE_POLL_SECONDS)
            while self._idle and self._idle[0].idle_since < trio.current_time() - IDLE_SECONDS:
                self._idle.pop(0).process.mark_down("it was idle")

    async def close(self) -> None:
        """Kill all hosts. No attempt may be running."""
        hosts = list(self._all)
        for host in hosts:
            host.process.mark_down("the worker is closed")
        for host in hosts:
            await host.gone.wait()


class IsolatedHost:
    """A host that runs one attempt at a time."""

    def __init__(self, process: HostProcess) -> None:
        self.process = process
        self.gone = trio.Event()
        self.idle_since = 0.0
        self._changed = trio.Event()
        self._outcomes: list[Outcome] = []  # at most one
        self._was_returned = False  # the host read the attempt too late to start it
        process.on_settled, process.on_response, process.on_returned = self._settled, self._wake, self._returned

    async def serve(self) -> None:
        """Serve the host until it is down, then wait until all its processes are gone."""
        try:
            await self.process.run()
        finally:
            self.process.mark_down("the worker is closed")
            self._wake()
            with trio.CancelScope(shield=True):
                await self.process.terminate()
            self.gone.set()

    async def run(self, attempt: Attempt) -> Outcome:
        await self._wait_until(self.process.ready.is_set)
        attempt.begin_timeout()
        self._outcomes.clear()
        self.process.on_progress = lambda _, progress: attempt.beat(progress.text)
        self.process.on_waiting = lambda _, is_waiting: _set_waiting(attempt, is_waiting)
        while not self._outcomes:
            self._was_returned = False
            attempt.mark_started()
            self._submit(attempt.assignment)
            await self._wait_until(lambda: bool(self._outcomes) or self._was_returned)
        return self._outcomes[0]

    def _submit(self, assignment: Assignment) -> None:
        try:
            self.process.start(HostedAttempt(assignment, lambda *_: None))
        except Exception as error:
            raise StepFailure("expression", f"the inputs cannot be sent to the step's process: {error}") from None
        self.process.flush()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` holds. Raises StepFailure if the host exits first."""
        while not condition():
            if self.process.finished.is_set():
                raise _exit_failure(self.process)
            self._changed = trio.Event()
            await self._changed.wait()

    async def kill(self) -> None:
        """Kill the host and all its processes, and wait until they are gone."""
        self.process.mark_down("its step was stopped")
        await self.gone.wait()

    def _wake(self) -> None:
        self._changed.set()

    def _settled(self, attempt: HostedAttempt, outcome: Outcome) -> None:
        self._outcomes.append(outcome)
        self._changed.set()

    def _returned(self, _: list[HostedAttempt]) -> None:
        self._was_returned = True
        self._changed.set()


def _set_waiting(attempt: Attempt, is_waiting: bool) -> None:
    attempt.set_waiting(is_waiting)
    if not is_waiting:
        attempt.mark_started()


def _exit_failure(host: HostProcess) -> StepFailure:
    """Return the failure for a step whose process crashed, was killed or called `os._exit`."""
    status = host.process.status
    if status is None:
        return AttemptLost("lost_member", f"the step's process terminated: {host.down_reason}")
    if status < 0:
        name = signal_name(-status)
        return StepFailure(f"signal.{name}", f"the step's process was killed by {name}", is_trusted=True)
    return StepFailure(
        f"exit.{status}", f"the step's process exited with {status} before the function returned", is_trusted=True
    )
