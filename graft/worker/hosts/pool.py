"""A worker that runs attempts in host processes, keeping user code out of the process that runs Raft.

A step that blocks, holds the GIL or crashes affects only its host. When a host exits, its attempts settle as `lost` and
it is replaced. Hosts stop their attempts when the lease expires. The process supervisor kills them and their
descendants `lease_grace_ms` later, or when the member dies.

An unresponsive host gets no new attempts and a temporary replacement. It is killed only if one of its attempts must
stop: that attempt settles as cancelled or timed out, and the others as lost.

Hosts that fail to start are retried indefinitely, but attempts do not wait for that: see `HostedWorker.failure`.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections import deque
from collections.abc import AsyncIterator

import attrs
import trio
import trio.lowlevel

from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.platform.clocks import boottime
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.attempt import render_seconds
from graft.worker.heartbeat import ProgressNote, describe_missed_heartbeat
from graft.worker.hosts import wire
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.environment import HostUser, host_environment, resolve_user
from graft.worker.hosts.process import (
    COMMAND,
    HostedAttempt,
    HostProcess,
    lost_outcome,
    make_hello,
    start_host,
    working_directory,
)
from graft.worker.hosts.run_hosts import RunHosts, needs_run_host
from graft.worker.logs.store import LogStore
from graft.worker.processes.supervisor_client import SpawnFailed, SupervisorClient, SupervisorLost, open_supervisor
from graft.worker.python.exceptions import unwrap_group
from graft.worker.settings import HostSettings

BUSY_PING_SECONDS = 0.1
IDLE_PING_SECONDS = 1.0
DISPATCH_SECONDS = 0.005  # time spent dispatching before yielding
START_SECONDS = 60.0  # a host that is not ready by then is killed
FIRST_BACKOFF_SECONDS = 0.05
LAST_BACKOFF_SECONDS = 10.0
MAX_FAILED_STARTS = 3
HEALTHY_SECONDS = 30.0  # uptime after which the restart backoff resets
REPLACE_SECONDS = 3.0  # a host that is unresponsive for this long is replaced
STOP_SLACK_SECONDS = 2.0  # added to the grace period before a hung host is killed


class HostedWorker:
    """A `Worker` equivalent backed by hosts. Its methods must be called on the Trio thread, and never block.

    With a `caller`, hosts use its environment and interpreter instead of the configured ones. If hosts keep failing to
    start, attempts fail. With `defers`, they are deferred instead, for another member to run them.
    """

    def __init__(
        self,
        settings: HostSettings,
        guardians: SupervisorClient,
        user: HostUser | None,
        caller: CallerEnvironment | None = None,
        *,
        defers: bool = False,
    ) -> None:
        self._caller, self._defers = caller, defers
        self._settings = settings
        self._supervisor = guardians
        self._user = user
        self._logs = LogStore(settings.worker.log_dir)
        self._grace_seconds = settings.worker.stop_grace_ms / 1000
        self._attempts: dict[tuple[StepKey, int], HostedAttempt] = {}
        self._waiting: deque[HostedAttempt] = deque()
        self._hosts: list[HostProcess] = []
        self._failed_starts = 0  # since a host last became ready
        self._start_error = ""
        self._extras = 0  # temporary replacements for hung hosts
        self._lease: float | None = None
        self._slots: int | None = None  # per host; None uses the configured limit
        self._last_error: str | None = None
        self._leased = trio.Event()
        self._busy = trio.Event()
        self._work = trio.Event()  # an attempt was queued, or a host has capacity
        self._closing = False
        self._trio_token = trio.lowlevel.current_trio_token()
        self._tasks = trio.CancelScope(shield=True)
        self._finished = trio.Event()
        self._run_hosts = RunHosts(settings, self._make_run_host)

    @property
    def logs(self) -> LogStore:
        return self._logs

    @property
    def guardian_pid(self) -> int | None:
        """The PID of the process supervisor."""
        return self._supervisor.pid

    @property
    def host_pids(self) -> list[int]:
        """The PIDs of the hosts that are ready."""
        return [host.pid for host in self._hosts if host.pid is not None and host.ready.is_set()]

    @property
    def problem(self) -> str | None:
        """The reason why no host is available, or None."""
        return None if self.host_pids else self._last_error or "no worker host has started yet"

    @property
    def failure(self) -> str:
        """The reason why hosts keep failing to start, including those of bundled runs, or an empty string."""
        return next(filter(None, (worker._own_failure() for worker in (self, *self._run_hosts.workers))), "")

    def _own_failure(self) -> str:
        if self._failed_starts < MAX_FAILED_STARTS:
            return ""
        now = trio.current_time()
        return "" if any(host.is_responsive(now, REPLACE_SECONDS) for host in self._hosts) else self._start_error

    def start(self, assignment: Assignment, settle: Settle) -> None:
        """Run an attempt and call `settle(assignment, outcome)` when it finishes. Duplicate starts are ignored."""
        identity = (assignment.key, assignment.token)
        if self._closing or identity in self._attempts:
            return
        if needs_run_host(assignment) and not self._settings.worker.serves_one_run:
            self._run_hosts.start(assignment, settle)
            return
        attempt = self._attempts[identity] = HostedAttempt(assignment, settle)
        self._busy.set()
        self._waiting.append(attempt)
        if not self._work.is_set():  # send the first immediately and batch the rest
            self._dispatch(0.0)
        self._work.set()

    def cancel(self, key: StepKey, token: int) -> None:
        """Cancel an attempt. It settles as cancelled once all of its code has stopped."""
        self._run_hosts.cancel(key, token)
        for worker in self._run_hosts.workers:
            worker.cancel(key, token)
        attempt = self._attempts.get((key, token))
        if attempt is None or attempt.cancelled:
            return
        attempt.cancelled = True
        if attempt.host is None:
            self._trio_token.run_sync_soon(self._settle, attempt, Outcome("cancelled"))
        else:
            self._must_stop_by(attempt, trio.current_time())
            attempt.host.cancel(attempt)

    def lease(self, until_boottime_seconds: float | None) -> None:
        """Set the lease deadline in CLOCK_BOOTTIME seconds, or remove it with None.

        On expiry, attempts are stopped and settle as lost, and none start until the lease is renewed.
        """
        grace = self._settings.lease_grace_ms / 1000
        self._supervisor.lease(None if until_boottime_seconds is None else until_boottime_seconds + grace)
        for worker in (self, *self._run_hosts.workers):
            worker._renew(until_boottime_seconds)

    def _renew(self, until_boottime_seconds: float | None) -> None:
        self._lease = until_boottime_seconds
        for host in self._hosts:
            host.send(wire.Lease(until_boottime_seconds))
        self._leased.set()
        self._work.set()

    def limit_slots(self, count: int | None) -> None:
        """Limit concurrent attempts across all hosts to roughly `count`, or remove the limit with None."""
        self._slots = None if count is None else -(-count // self._settings.hosts)
        for host in self._hosts:
            host.send(wire.Limit(self._slots))
        for worker in self._run_hosts.workers:
            worker.limit_slots(self._slots)

    def running(self) -> int:
        """Return the number of unsettled attempts."""
        return len(self._attempts) + self._run_hosts.running()

    def progress(self, run_no: int) -> list[tuple[StepKey, ProgressNote]]:
        """Return the latest progress of each attempt of a run."""
        attempts = ((key, attempt.progress) for (key, _), attempt in self._attempts.items() if key[0] == run_no)
        others = [note for worker in self._run_hosts.workers for note in worker.progress(run_no)]
        return [(key, progress) for key, progress in attempts if progress is not None] + others

    def stop(self, grace_ms: int | None = None) -> None:
        """Stop all attempts without settling them. Closing the worker waits for them to exit."""
        self._closing = True
        if grace_ms is not None:
            self._grace_seconds = grace_ms / 1000
        for attempt in self._waiting:
            self._forget(attempt)
        self._waiting.clear()
        for host in self._hosts:
            host.send(wire.Stop(grace_ms))
        self._run_hosts.stop()
        for worker in self._run_hosts.workers:
            worker.stop(grace_ms)

    def _make_run_host(self) -> HostedWorker:
        single = attrs.evolve(self._settings, hosts=1, worker=attrs.evolve(self._settings.worker, serves_one_run=True))
        worker = HostedWorker(single, self._supervisor, self._user, self._caller, defers=self._defers)
        worker._lease, worker._slots = self._lease, self._slots
        return worker

    # Dispatch

    def _is_leased(self) -> bool:
        return self._lease is None or boottime() < self._lease

    async def _dispatch_loop(self) -> None:
        """Dispatch queued attempts in time slices, because loading and encoding their inputs can be slow."""
        while True:
            await self._work.wait()
            self._work = trio.Event()
            if not self._dispatch(time.perf_counter() + DISPATCH_SECONDS):
                self._work.set()
                await trio.lowlevel.checkpoint()

    def _dispatch(self, until: float) -> bool:
        """Send queued attempts to the least loaded hosts. Return False if the time slice ran out."""
        if not self._waiting or self._closing or not self._is_leased():
            return True
        now = trio.current_time()
        capacity = self._settings.attempts_per_host
        hosts = [host for host in self._hosts if host.is_responsive(now, self._settings.hang_seconds)]
        if any(not host.ready.is_set() for host in self._hosts):  # leave a share to the hosts that are starting
            capacity = min(capacity, -(-len(self._attempts) // len(self._hosts)))
        try:
            while self._waiting:
                free = [host for host in hosts if host.has_capacity(capacity)]
                if not free:
                    return True
                attempt = self._waiting.popleft()
                if not attempt.cancelled:
                    self._submit(attempt, min(free, key=_load), now)
                if time.perf_counter() > until:
                    return False
            return True
        finally:
            for host in hosts:
                host.flush()

    def _submit(self, attempt: HostedAttempt, host: HostProcess, now: float) -> None:
        assignment = attempt.assignment
        attempt.heartbeat_at = now
        try:
            host.start(attempt)
        except Exception as error:
            title = f"the inputs cannot be sent to a worker host: {error}"
            problem = ErrorRecord("expression", title, type(error).__name__, assignment.path, assignment.attempt)
            self._trio_token.run_sync_soon(self._settle, attempt, Outcome("failed", error=problem))
            return
        if assignment.node.timeout_ms is not None:
            attempt.overdue_at = now + assignment.node.timeout_ms / 1000
            self._must_stop_by(attempt, attempt.overdue_at)

    def _set_waiting(self, attempt: HostedAttempt, is_waiting: bool) -> None:
        """Suspend or restart the backstop for a timeout. The host enforces the exact deadline."""
        attempt.heartbeat_at, timeout_ms = trio.current_time(), attempt.assignment.node.timeout_ms
        if timeout_ms is not None and not attempt.cancelled:
            attempt.give_up_at = float("inf")
            attempt.overdue_at = float("inf") if is_waiting else attempt.heartbeat_at + timeout_ms / 1000
            self._must_stop_by(attempt, attempt.overdue_at)

    def _must_stop_by(self, attempt: HostedAttempt, when: float) -> None:
        attempt.give_up_at = min(attempt.give_up_at, when + self._grace_seconds + STOP_SLACK_SECONDS)

    def _requeue(self, attempts: list[HostedAttempt]) -> None:
        """Requeue attempts that a host did not start, and reset their timeouts."""
        for attempt in reversed(attempts):
            attempt.overdue_at = attempt.give_up_at = float("inf")
            attempt.missed_heartbeat = False
            if attempt.cancelled:
                self._trio_token.run_sync_soon(self._settle, attempt, Outcome("cancelled"))
            else:
                self._waiting.appendleft(attempt)
        self._work.set()

    def _on_response(self) -> None:
        if self._waiting:
            self._work.set()

    # Settling

    def _settle(self, attempt: HostedAttempt, outcome: Outcome) -> None:
        """Settle an attempt and reuse its capacity."""
        if self._forget(attempt) and not self._closing:
            attempt.settle(attempt.assignment, outcome)
        if self._waiting:
            self._work.set()

    def _forget(self, attempt: HostedAttempt) -> bool:
        return self._attempts.pop((attempt.assignment.key, attempt.assignment.token), None) is not None

    def _settle_lost(self, host: HostProcess) -> None:
        """Settle the attempts of a host that has exited."""
        attempts = list(host.attempts.values())
        host.attempts.clear()
        now = trio.current_time()
        for attempt in attempts:
            self._settle(attempt, _outcome_without_host(attempt, now, host.down_reason or ""))

    # Host lifecycle

    async def run(self) -> None:
        """Keep the hosts running until `close` is called."""
        try:
            with self._tasks:
                async with trio.open_nursery() as nursery:
                    for _ in range(self._settings.hosts):
                        nursery.start_soon(self._maintain_host)
                    nursery.start_soon(self._dispatch_loop)
                    nursery.start_soon(self._run_hosts.run)
                    await self._supervise(nursery)
        finally:
            self._finished.set()

    async def close(self) -> None:
        """Wait for the hosts to exit after `stop`, and kill those that take too long."""
        async with trio.open_nursery() as nursery:
            for worker in self._run_hosts.workers:
                nursery.start_soon(worker.close)
            with trio.move_on_after(self._grace_seconds + self._settings.worker.stop_seconds, shield=True):
                while self._hosts:
                    await self._hosts[-1].finished.wait()
                    await trio.lowlevel.checkpoint()
            self._tasks.cancel()
        await self._finished.wait()

    async def _maintain_host(self) -> None:
        """Keep one host running, restarting it with exponential backoff."""
        backoff = FIRST_BACKOFF_SECONDS
        while not self._closing:
            await self._wait_for_lease()
            started_at = trio.current_time()
            await self._run_host()
            healthy = trio.current_time() - started_at > HEALTHY_SECONDS
            backoff = FIRST_BACKOFF_SECONDS if healthy else min(backoff * 2, LAST_BACKOFF_SECONDS)
            await trio.sleep(backoff)

    async def _run_host(self, is_extra: bool = False) -> bool:
        """Run a host until it exits, and return whether it was retired."""
        try:
            host = await self._start_host()
        except (SpawnFailed, SupervisorLost, OSError) as error:
            self._last_error = f"a worker host could not be started: {error}"
            self._start_failed(str(error))
            return False  # retried after the backoff
        host.is_replacement = is_extra
        host.on_settled, host.on_response, host.on_returned = self._settle, self._on_response, self._requeue
        host.on_progress, host.on_waiting = _record_heartbeat, self._set_waiting
        host.send(wire.Lease(self._lease))
        if self._slots is not None:
            host.send(wire.Limit(self._slots))
        if self._closing:
            host.send(wire.Stop(0))
        self._hosts.append(host)
        try:
            with trio.move_on_after(START_SECONDS) as starting:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._when_ready, host, starting)
                    await host.run()
                    nursery.cancel_scope.cancel()
            host.mark_down("it did not start in time")
        finally:
            self._hosts.remove(host)
            self._last_error = f"the last worker host terminated: {host.down_reason}"
            with trio.CancelScope(shield=True):
                await host.terminate()
            self._settle_lost(host)
        if not host.ready.is_set():
            self._start_failed(host.down_reason or "", MAX_FAILED_STARTS if starting.cancelled_caught else 1)
        return host.is_retiring

    async def _when_ready(self, host: HostProcess, starting: trio.CancelScope) -> None:
        await host.ready.wait()
        starting.deadline, self._failed_starts = float("inf"), 0

    async def _start_host(self) -> HostProcess:
        settings, caller, user = self._settings, self._caller, self._user
        worker, command = settings.worker, COMMAND if caller is None else caller.host_command()
        if user is not None:
            worker = attrs.evolve(worker, file_dir=worker.file_dir and user.blob_directory(worker.file_dir))
            command = user.command(command)
        greeting = make_hello(worker, umask=None if caller is None else caller.umask)
        if caller is None:
            variables = host_environment(os.environ, settings.pass_environment, settings.environment, user)
            return await start_host(self._supervisor, variables, working_directory(), greeting, command=command)
        added = {**({} if user is None else user.variables), **settings.environment}
        added.pop("PATH", None)  # the caller's may activate a Python environment
        variables = caller.variables | {os.fsencode(name): os.fsencode(value) for name, value in added.items()}
        return await start_host(self._supervisor, variables, caller.host_directory(), greeting, command=command)

    def _start_failed(self, reason: str, count: int = 1) -> None:
        if self._is_leased():  # otherwise the supervisor has killed it
            self._failed_starts, self._start_error = self._failed_starts + count, reason or "it exited"

    def _reject_waiting(self, cause: str) -> None:
        interpreter = COMMAND[0] if self._caller is None else os.fsdecode(self._caller.interpreter)
        user = "" if self._user is None else f" as the user {self._user.variables['USER']}"
        title = f"no worker host can be started with the interpreter {interpreter!r}{user}: {cause}"
        waiting, self._waiting = self._waiting, deque()
        for attempt in waiting:
            error = ErrorRecord("shortage", title, "", attempt.assignment.path, attempt.assignment.attempt)
            self._settle(attempt, Outcome("deferred" if self._defers else "failed", error=error))

    async def _wait_for_lease(self) -> None:
        while not self._is_leased():
            self._leased = trio.Event()
            await self._leased.wait()

    async def _supervise(self, nursery: trio.Nursery) -> None:
        """Ping the hosts, and handle hung hosts, overdue attempts and lease expiry."""
        while True:
            now = trio.current_time()
            for host in self._hosts:
                host.ping(now)
                if host.is_hung(now, self._settings.hang_seconds):
                    host.reclaim()
                    slack = self._grace_seconds + STOP_SLACK_SECONDS
                    if host.mark_missed_heartbeats(now, slack) or _has_overdue(host, now):
                        host.mark_down("it hung, and one of its attempts had to stop")
            self._replace_hung(nursery, now)
            if self._waiting and (cause := self._own_failure()):
                self._reject_waiting(cause)
            if self._waiting:
                self._work.set() if self._is_leased() else self._lose_waiting()
            if self._attempts:
                await trio.sleep(BUSY_PING_SECONDS)
            else:
                self._busy = trio.Event()
                with trio.move_on_after(IDLE_PING_SECONDS):
                    await self._busy.wait()

    def _replace_hung(self, nursery: trio.Nursery, now: float) -> None:
        """Start a temporary replacement for each hung host, up to the configured number of hosts."""
        hung = sum(host.is_hung(now, REPLACE_SECONDS) for host in self._hosts)
        needed = min(hung, self._settings.hosts) if self._is_leased() and not self._closing else 0
        if self._extras < needed:
            self._extras += 1
            nursery.start_soon(self._run_replacement)
        elif self._extras > needed:
            surplus = [host for host in self._hosts if host.is_replacement and not host.is_retiring]
            if surplus:
                self._extras -= 1
                surplus[0].retire()

    async def _run_replacement(self) -> None:
        if not await self._run_host(is_extra=True):
            self._extras -= 1

    def _lose_waiting(self) -> None:
        waiting, self._waiting = list(self._waiting), deque()
        for attempt in waiting:
            self._settle(
                attempt, lost_outcome(attempt.assignment, "the member's lease expired before the step started")
            )


def _record_heartbeat(attempt: HostedAttempt, _: ProgressNote) -> None:
    attempt.heartbeat_at = trio.current_time()


def _load(host: HostProcess) -> int:
    return len(host.attempts)


def _has_overdue(host: HostProcess, now: float) -> bool:
    return any(attempt.give_up_at < now for attempt in host.attempts.values())


def _outcome_without_host(attempt: HostedAttempt, now: float, reason: str) -> Outcome:
    assignment = attempt.assignment
    if attempt.cancelled:
        return Outcome("cancelled")
    if attempt.missed_heartbeat:
        title, detail = describe_missed_heartbeat((assignment.node.heartbeat_ms or 0) / 1000, attempt.progress)
        return Outcome(
            "timed_out",
            error=ErrorRecord("heartbeat", title, f"{detail}\n{reason}", assignment.path, assignment.attempt),
        )
    if attempt.overdue_at <= now:
        title = f"timed out after {render_seconds(assignment.node.timeout_ms or 0)}"
        return Outcome("timed_out", error=ErrorRecord("timeout", title, reason, assignment.path, assignment.attempt))
    return lost_outcome(assignment, reason)


@contextlib.asynccontextmanager
async def open_hosted_worker(settings: HostSettings | None = None) -> AsyncIterator[HostedWorker]:
    """Open a hosted worker. On exit, stop all hosts and attempts without settling them.

    An exception from the block propagates as is. Raises UsageError if hosts cannot run as the configured user.
    """
    try:
        async with _open(settings or HostSettings()) as worker:
            yield worker
    except BaseExceptionGroup as group:
        error = unwrap_group(group)
        if error is group:
            raise
        raise error from error.__cause__


@contextlib.asynccontextmanager
async def _open(settings: HostSettings) -> AsyncIterator[HostedWorker]:
    identity = resolve_user(settings.user, settings.group)
    async with open_supervisor() as supervisor, trio.open_nursery() as nursery:
        worker = HostedWorker(settings, supervisor, identity, defers=True)
        nursery.start_soon(worker.run)  # noqa: ASYNC113 - it waits for attempts anyway
        try:
            yield worker
        finally:
            worker.stop()
            with trio.CancelScope(shield=True):
                await worker.close()
