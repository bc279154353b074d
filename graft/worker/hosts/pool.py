"""The host pool: a worker that runs attempts in host processes, keeping user code out of the process that runs Raft.

Each attempt names the kind of host that it needs with a `HostKey`. `groups` decides which attempts share a host and how
many hosts there are; this module starts, supervises and stops them, in the same way for every key.

A step that blocks, holds the GIL or crashes affects only its host. When a host exits, its attempts settle as `lost` and
it is replaced. Hosts stop their attempts when the lease expires. The process supervisor kills them and their
descendants `lease_grace_ms` later, or when the member dies.

An unresponsive host gets no new attempts and a temporary replacement. It is killed only if one of its attempts must
stop, or an async flow has frozen it (`flow_table`). That attempt settles as cancelled, timed out or failed, and the
others as lost (`losses`).

Hosts that fail to start are retried indefinitely, but attempts do not wait for that: see `HostedWorker.failure`.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence, Set
from functools import partial
from typing import TYPE_CHECKING

import attrs
import trio
import trio.lowlevel
from msgspec.structs import replace

from graft.ids import HOOK_MARK, StepKey
from graft.namespaces import DEFAULT_NAMESPACE
from graft.plan import ErrorRecord
from graft.plan.actions import PythonAction
from graft.plan.calls import needs_coroutine
from graft.platform.clocks import boottime
from graft.platform.launcher import python_command
from graft.statuses import HOST_WAIT
from graft.utilities.exception_groups import raise_unwrapped, unwrap_group
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.environment import HostUser, host_environment, resolve_user, with_graft_on_path
from graft.worker.hosts.groups import GROW_SECONDS, MAX_FAILED_STARTS, HostGroup, HostKey, Sharing
from graft.worker.hosts.losses import Suspects, describe_runs, lease_outcome, outcome_without_host, run_ids
from graft.worker.hosts.run_directory import needs_new_host
from graft.worker.hosts.spares import Spares
from graft.worker.logs.store import LogStore
from graft.worker.processes.supervisor_client import SpawnFailed, SupervisorClient, SupervisorLost, open_supervisor
from graft.worker.settings import HostSettings

if TYPE_CHECKING:  # most local runs start no host, so the protocol is imported with the first one
    from graft.worker.hosts.process import HostedAttempt, HostProcess, Launch
    from graft.worker.hosts.wire import Hello

log = logging.getLogger("graft.hosts")

ARGUMENTS = ("-u", "-m", "graft.worker.hosts")
BUSY_PING_SECONDS = 0.1
IDLE_PING_SECONDS = 1.0
DISPATCH_SECONDS = 0.005  # time spent dispatching before yielding
START_SECONDS = 60.0  # a host that is not ready by then is killed
FIRST_BACKOFF_SECONDS = 0.05
LAST_BACKOFF_SECONDS = 10.0
HEALTHY_SECONDS = 30.0  # uptime after which the restart backoff resets
STOP_SLACK_SECONDS = 2.0  # added to the grace period before a hung host is killed
IDLE_SECONDS = 60.0  # before an unused host exits
LINGER_SECONDS = 1.0  # the same for a command's hosts once its runs have finished: time to start its next run
QUEUED_SECONDS = 1.0  # a longer wait for a private host is reported
STARVED_SECONDS = 0.05  # if the member's timers are this late, it is short of CPU
GROWTH_PAUSE_SECONDS = 2.0  # after a private host was freed while the member was short of CPU
MAX_SWITCHES = 1000  # between tenants; bounds what unloaded modules leak in a host
REPORT_SECONDS = 10.0  # a host that is unresponsive for this long is reported; an import often blocks it for less
MAX_ENVIRONMENTS = 8  # beyond this, commands with the same flow and identical environments share hosts


def sharing_of(assignment: Assignment) -> Sharing:
    """Return the kind of host that an attempt needs."""
    node, workspace = assignment.node, assignment.workspace
    if workspace.is_read_only:  # commands too, which inherit the host's lack of privileges
        return "shared"
    if not workspace.bundle or not isinstance(node.action, PythonAction):
        return "general"
    return "general" if node.requests_process and node.cache is None else "private"  # keys may have relative paths


class HostedWorker:
    """A `Worker` equivalent backed by hosts. Its methods must be called on the Trio thread, and never block.

    Its own hosts run as `user`, in the environment of `caller` or else the configured one. They start at once, unless
    `on_demand` is set. If hosts keep failing to start, attempts fail. With `defers`, those for its own hosts are
    deferred instead, for another member to run them.
    """

    def __init__(
        self,
        settings: HostSettings,
        guardians: SupervisorClient,
        user: HostUser | None,
        caller: CallerEnvironment | None = None,
        *,
        defers: bool = False,
        on_demand: bool = False,
    ) -> None:
        self.settings = settings
        self._supervisor, self._user, self._caller, self._defers = guardians, user, caller, defers
        self._is_on_demand = on_demand
        self._logs = LogStore(settings.worker.log_dir)
        self._grace_seconds = settings.worker.stop_grace_ms / 1000
        self._attempts: dict[tuple[StepKey, int], tuple[HostGroup, HostedAttempt]] = {}
        self._groups: dict[HostKey, HostGroup] = {}
        self._suspects = Suspects()
        self._spares = Spares(guardians) if defers and not on_demand else None  # only on a server
        self._lease: float | None = None
        self._slots: int | None = None  # None uses the configured limit
        self._last_error: str | None = None
        self._busy = trio.Event()
        self._work = trio.Event()  # an attempt was queued, or a host has capacity
        self._is_starved = False  # the latest round of pings was late
        self._closing = False
        self._trio_token = trio.lowlevel.current_trio_token()
        self._tasks = trio.CancelScope(shield=True)
        self._nursery: trio.Nursery | None = None  # set by `run`
        self._finished = trio.Event()
        if not on_demand:
            group = self._group_for(HostKey(environment=caller), "")
            group.minimum = group.width

    @property
    def logs(self) -> LogStore:
        return self._logs

    @property
    def _hosts(self) -> list[HostProcess]:
        return [host for group in self._groups.values() for host in group.hosts]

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
        """The reason why its own hosts keep failing to start, including the private ones, or an empty string."""
        now = trio.current_time()
        return next(filter(None, (group.failure(now) for group in self._groups.values() if group.minimum)), "")

    def start(self, assignment: Assignment, settle: Settle, key: HostKey | None = None) -> None:
        """Run an attempt and call `settle(assignment, outcome)` when it finishes. Duplicate starts are ignored."""
        from graft.worker.hosts.process import HostedAttempt

        if key is None:
            sharing = "general" if self.settings.worker.serves_one_run else sharing_of(assignment)
            key = HostKey(sharing, environment=self._caller, code=str(assignment.base) if sharing == "shared" else "")
        self.submit(HostedAttempt(assignment, settle), key)

    def submit(self, attempt: HostedAttempt, key: HostKey) -> None:
        """Like `start`, for a caller that observes the attempt."""
        identity = (attempt.assignment.key, attempt.assignment.token)
        if self._closing or identity in self._attempts:
            return
        group = self._group_for(self._separate(key, attempt.assignment), attempt.assignment.run_id)
        self._attempts[identity] = group, attempt
        group.unsettled += 1
        if not group.waiting:
            group.freed_at = trio.current_time()
        group.waiting.setdefault(group.tenant_of(attempt), deque()).append(attempt)
        self._busy.set()
        if not self._work.is_set():  # send the first immediately and batch the rest
            self._dispatch(0.0)
        self._work.set()

    def cancel(self, key: StepKey, token: int) -> None:
        """Cancel an attempt. It settles as cancelled once all of its code has stopped."""
        _, attempt = self._attempts.get((key, token), (None, None))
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
        grace = self.settings.lease_grace_ms / 1000
        self._supervisor.lease(None if until_boottime_seconds is None else until_boottime_seconds + grace)
        self._lease = until_boottime_seconds
        for host in self._hosts:
            host.lease(until_boottime_seconds)
        self._busy.set()
        self._work.set()

    def limit_slots(self, count: int | None) -> None:
        """Limit concurrent attempts across the hosts of a key to roughly `count`, or remove the limit with None."""
        self._slots = count
        for group in self._groups.values():
            for host in group.hosts:
                host.limit_slots(self._slots_per_host(group))

    def _slots_per_host(self, group: HostGroup) -> int | None:
        return None if self._slots is None else -(-self._slots // group.width)

    def running(self) -> int:
        """Return the number of unsettled attempts."""
        return len(self._attempts)

    def progress(self, run_no: int) -> list[tuple[StepKey, ProgressNote]]:
        """Return the latest progress of each attempt of a run, which may be that it waits for a host."""
        notes = ((key, _progress(attempt)) for (key, _), (_, attempt) in self._attempts.items() if key[0] == run_no)
        return [(key, note) for key, note in notes if note is not None]

    @property
    def has_runs(self) -> bool:
        """True if some hosts are reserved for runs, so that `retain_runs` should be called."""
        return any(group.runs for group in self._groups.values())

    def retain_runs(self, run_ids: Set[str]) -> None:
        """Report the unfinished runs, so that the hosts of other commands can exit."""
        for group in self._groups.values():
            group.runs &= run_ids

    def stop(self, grace_ms: int | None = None) -> None:
        """Stop all attempts without settling them. Closing the worker waits for them to exit."""
        self._closing = True
        if grace_ms is not None:
            self._grace_seconds = grace_ms / 1000
        for group in self._groups.values():
            for attempt in group.take_waiting():
                self._settle(attempt, Outcome("cancelled"))
        for host in self._hosts:
            host.stop(grace_ms)

    # Dispatch

    def _separate(self, key: HostKey, assignment: Assignment) -> HostKey:
        """Return the key that keeps an attempt away from the work of other runs that it could harm."""
        if key.sharing not in ("general", "shared"):
            return key
        is_python = isinstance(assignment.node.action, PythonAction)
        if (is_python or key.sharing == "shared") and self._suspects.is_quarantined(assignment.key):
            return key._replace(sharing="private", quarantined_from=key.sharing)
        # Outside a server, a general host serves one command, for which a second one is not worth its start.
        if needs_coroutine(assignment.node) and (key.sharing == "shared" or not self._is_on_demand):
            return key._replace(runs_flows=True)
        return key

    def _task_group(self, group: HostGroup) -> HostGroup:
        """Return the group that runs the tasks of a group's async flows, if there is one, or else the group itself."""
        return self._groups.get(group.key._replace(runs_flows=False), group) if group.key.runs_flows else group

    def _group_for(self, key: HostKey, run_id: str) -> HostGroup:
        run_id = run_id.partition(HOOK_MARK)[0]
        group = self._groups.get(key) or next(self._equivalent_groups(key, run_id), None)
        if group is None:
            settings, is_default = self.settings.for_namespace(key.namespace), key.namespace == DEFAULT_NAMESPACE
            user = self._user if is_default else resolve_user(settings.user, settings.group)
            group = self._groups[key] = HostGroup(key, settings, user)
            group.minimum = int(key == HostKey("private"))
        if key.environment is not None:
            group.runs.add(run_id)
        return group

    def _equivalent_groups(self, key: HostKey, run_id: str) -> Iterator[HostGroup]:
        """Yield the groups of other commands that a run may use, to bound memory.

        Otherwise each command has its own hosts, so that its steps see freshly imported modules.
        """
        if key.environment is None:
            return
        is_crowded = sum(other.environment is not None for other in self._groups) >= MAX_ENVIRONMENTS
        for other, group in self._groups.items():
            may_share = (is_crowded or run_id in group.runs) and other._replace(environment=key.environment) == key
            if may_share and other.environment is not None and other.environment.equals_apart_from_pid(key.environment):
                yield group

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
        """Send queued attempts to hosts. Return False if the time slice ran out."""
        if self._closing or not self._is_leased():
            return True
        now = trio.current_time()
        for group in [group for group in self._groups.values() if group.waiting]:
            self._resize(group, now)
            try:
                for attempt, host in group.placements(now):
                    if not attempt.cancelled:
                        self._send(attempt, host, now)
                    if time.perf_counter() > until:
                        self._groups[group.key] = self._groups.pop(group.key)  # the others go first next time
                        return False
            finally:
                for host in group.hosts:
                    host.flush()
        return True

    def _send(self, attempt: HostedAttempt, host: HostProcess, now: float) -> None:
        assignment = attempt.assignment
        attempt.heartbeat_at = now
        if attempt.queued_at is not None:
            attempt.queued_seconds, attempt.queued_at = now - attempt.queued_at, None
        try:
            host.start(attempt)
        except Exception as error:
            title = f"the inputs cannot be sent to a worker host: {error}"
            problem = ErrorRecord("expression", title, type(error).__name__, assignment.path, assignment.attempt)
            self._trio_token.run_sync_soon(self._settle, attempt, Outcome("failed", error=problem))
            return
        if attempt.observer is not None:
            attempt.observer.start_timeout()
            attempt.observer.mark_started()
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
        if attempt.observer is not None:
            attempt.observer.set_waiting(is_waiting)
            if not is_waiting:
                attempt.observer.mark_started()

    def _must_stop_by(self, attempt: HostedAttempt, when: float) -> None:
        attempt.give_up_at = min(attempt.give_up_at, when + self._grace_seconds + STOP_SLACK_SECONDS)

    def _requeue(self, group: HostGroup, attempts: list[HostedAttempt]) -> None:
        """Requeue attempts that a host did not start, and reset their timeouts."""
        for attempt in reversed(attempts):
            attempt.overdue_at = attempt.give_up_at = float("inf")
            attempt.missed_heartbeat, attempt.host = False, None
            if attempt.observer is not None:
                attempt.observer.suspend_timeout()
            if attempt.cancelled:
                self._trio_token.run_sync_soon(self._settle, attempt, Outcome("cancelled"))
            else:
                group.put_back(attempt)
        self._work.set()

    def _wake(self, group: HostGroup) -> None:
        if group.waiting:
            self._work.set()

    # Settling

    def _on_outcome(self, group: HostGroup, host: HostProcess, attempt: HostedAttempt, outcome: Outcome) -> None:
        now = trio.current_time()
        if not host.attempts and now < host.used_at + GROW_SECONDS:
            group.freed_at = now
        # More hosts would take yet more CPU from the member. If no host is freed, their runs may wait for queued ones.
        if not host.attempts and self._is_starved:
            group.grows_after = now + GROWTH_PAUSE_SECONDS
        host.used_at = now
        if needs_new_host(outcome) and group.key.sharing != "general":
            host.retire()
            self._requeue(group, [attempt])
            return
        # A stopped step may leave a thread behind, which must not find itself in the directory of another run.
        was_stopped = outcome.status in ("cancelled", "timed_out", "lost") and not outcome.lacks
        if group.is_dedicated and (was_stopped or (host.switches >= MAX_SWITCHES and not host.attempts)):
            host.retire()
        if attempt.queued_seconds >= QUEUED_SECONDS and outcome.status == "succeeded" and not outcome.source:
            outcome = replace(outcome, source=f"{HOST_WAIT}{attempt.queued_seconds:.1f} s")
        self._settle(attempt, outcome)

    def _settle(self, attempt: HostedAttempt, outcome: Outcome) -> None:
        """Settle an attempt, unless it has settled, and reuse its capacity."""
        identity = (attempt.assignment.key, attempt.assignment.token)
        group, current = self._attempts.get(identity, (None, None))
        if group is None or current is not attempt:
            return
        del self._attempts[identity]
        group.unsettled -= 1
        if attempt.cancelled and attempt.host is None:
            group.drop_cancelled(attempt)
        if not self._closing:
            attempt.report(outcome)
        self._wake(group)

    # Host lifecycle

    async def run(self) -> None:
        """Keep the hosts running until `close` is called."""
        try:
            with self._tasks:
                async with trio.open_nursery() as self._nursery:
                    self._nursery.start_soon(self._dispatch_loop)
                    if self._spares is not None:
                        self._nursery.start_soon(self._spares.run)
                    await self._supervise()
        finally:
            self._finished.set()

    async def close(self) -> None:
        """Wait for the hosts to exit after `stop`, and kill those that take too long."""
        with trio.move_on_after(self._grace_seconds + self.settings.worker.stop_seconds, shield=True):
            while hosts := self._hosts:
                await hosts[-1].finished.wait()
                await trio.lowlevel.checkpoint()
        await self.kill()

    async def kill(self) -> None:
        """Kill all hosts, and wait until their processes are gone."""
        self._closing = True
        self._tasks.cancel()
        await self._finished.wait()

    def _resize(self, group: HostGroup, now: float) -> None:
        if self._nursery is None or self._closing or not self._is_leased():
            return
        shortfall = group.shortfall(now)
        if shortfall < 0:
            next(host for host in reversed(group.hosts) if not host.is_retiring).retire()
        for _ in range(shortfall):
            group.spawning += 1
            self._nursery.start_soon(self._maintain_host, group)

    async def _maintain_host(self, group: HostGroup) -> None:
        """Run a host until it exits. If that was a failure, delay its successor with exponential backoff."""
        started_at, host = trio.current_time(), None
        try:
            host = await self._start_host(group)
        except (SpawnFailed, SupervisorLost, OSError) as error:
            self._last_error = f"a worker host could not be started: {error}"
            self._start_failed(group, str(error))
        finally:
            group.spawning -= 1
        if host is not None:
            try:
                await self._serve(group, host)
            except BaseException:
                await host.terminate()  # noqa: ASYNC102 - it is shielded
                raise
        is_expected = host is not None and (host.is_retiring or (group.is_dedicated and host.ready.is_set()))
        if is_expected or trio.current_time() - started_at > HEALTHY_SECONDS:
            group.backoff_seconds = 0.0
        else:
            group.backoff_seconds = min(2 * (group.backoff_seconds or FIRST_BACKOFF_SECONDS), LAST_BACKOFF_SECONDS)
        group.backing_off += 1
        if host is not None:
            await host.terminate()
            self._settle_lost(group, host)
        await trio.sleep(group.backoff_seconds)
        group.backing_off -= 1
        self._resize(group, trio.current_time())

    async def _serve(self, group: HostGroup, host: HostProcess) -> None:
        """Serve a host until it is down, or this task is cancelled."""
        host.on_settled, host.on_response = partial(self._on_outcome, group, host), partial(self._wake, group)
        host.on_returned = partial(self._requeue, group)
        host.on_progress, host.on_waiting = _record_heartbeat, self._set_waiting
        host.lease(self._lease)
        if self._slots is not None:
            host.limit_slots(self._slots_per_host(group))
        if self._closing:
            host.stop(0)
        group.hosts.append(host)
        with trio.move_on_after(START_SECONDS) as starting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_when_ready, group, host, starting)
                await host.run()
                nursery.cancel_scope.cancel()
        host.mark_down("it did not start in time")
        group.hosts.remove(host)
        self._last_error = f"the last worker host terminated: {host.down_reason}"
        if not host.ready.is_set():
            self._start_failed(group, host.down_reason or "", MAX_FAILED_STARTS if starting.cancelled_caught else 1)

    def _settle_lost(self, group: HostGroup, host: HostProcess) -> None:
        """Settle the attempts of a host that has exited."""
        attempts = list(host.attempts.values())
        host.attempts.clear()
        runs = run_ids(attempts)
        is_leased = self._is_leased()
        # Without a lease, the host was killed by its own supervisor.
        if attempts and is_leased and group.reports_failures and not self._closing:
            log.warning(
                "worker host %s terminated with steps of %s: %s", host.pid, describe_runs(runs), host.down_reason
            )
            self._suspects.add_crash(attempts, None if host.freeze is None else host.freeze.attempt)
        now = trio.current_time()
        for attempt in attempts:
            attempt.has_lost_host = True
            self._settle(attempt, outcome_without_host(attempt, host, runs, now, is_leased))

    async def _start_host(self, group: HostGroup) -> HostProcess:
        from graft.worker.hosts.process import start_host

        launch, hello = _describe_host(group)
        # The other hosts stay when they are idle, or belong to a local command.
        caller = group.key.environment
        is_deployed = group.key.sharing in ("shared", "private") and (caller is None or caller.pid == os.getpid())
        spare = self._spares.take(launch) if self._spares and is_deployed and not group.minimum else None
        host = spare or await start_host(self._supervisor, launch)
        host.send(hello)
        return host

    def _start_failed(self, group: HostGroup, reason: str, count: int = 1) -> None:
        if self._is_leased():  # otherwise the supervisor has killed it
            group.failed_starts, group.start_error = group.failed_starts + count, reason or "it exited"

    async def _supervise(self) -> None:
        while True:
            started_at = trio.current_time()
            for group in list(self._groups.values()):
                self._check_hosts(group, trio.current_time())
                self._check_waiting(group, trio.current_time())
            if self._attempts:
                await trio.sleep(BUSY_PING_SECONDS)
                self._is_starved = trio.current_time() > started_at + BUSY_PING_SECONDS + STARVED_SECONDS
            else:
                self._is_starved = False
                self._busy = trio.Event()
                with trio.move_on_after(IDLE_PING_SECONDS if self._groups else float("inf")):
                    await self._busy.wait()

    def _check_hosts(self, group: HostGroup, now: float) -> None:
        """Ping a group's hosts, handle those that are hung or idle, and forget the group once it is empty."""
        is_finished = group.key.environment is not None and not group.runs and group.key.sharing != "shared"
        idle_seconds = LINGER_SECONDS if is_finished else IDLE_SECONDS
        hosts = [host for host in group.hosts if not host.is_retiring]
        # The coroutines of async flows stay cached while their tasks run.
        is_needed = group.waiting or (group.key.runs_flows and self._task_group(group).unsettled)
        for host in hosts[group.minimum :]:
            if host.ready.is_set() and not (host.attempts or is_needed) and now > host.used_at + idle_seconds:
                host.retire()
        slack = self._grace_seconds + STOP_SLACK_SECONDS
        for host in group.hosts:
            host.ping(now)
            if group.reports_failures:
                _report_hang(host, now)
            if host.is_hung(now, self.settings.hang_seconds):
                host.reclaim()
                host.check_flows(now)
                if host.mark_missed_heartbeats(now, slack) or _has_overdue(host, now):
                    host.mark_down("it hung, and one of its attempts had to stop")
                elif (host.is_retiring or group.is_dedicated) and not host.attempts and host.is_hung(now, slack):
                    host.mark_down("it hung while it was idle")
        self._resize(group, now)
        if not (group.minimum or group.unsettled or group.hosts or group.spawning or group.backing_off):
            del self._groups[group.key]

    def _check_waiting(self, group: HostGroup, now: float) -> None:
        """Settle the waiting attempts if no host can start or the lease has expired."""
        if group.waiting and (cause := group.failure(now)):
            caller = group.key.environment
            interpreter = sys.executable if caller is None else os.fsdecode(caller.interpreter)
            user = "" if group.user is None else f" as the user {group.user.variables['USER']}"
            title = f"no worker host can be started with the interpreter {interpreter!r}{user}: {cause}"
            may_defer = self._defers and self._task_group(group).minimum
            for attempt in group.take_waiting():
                error = ErrorRecord("shortage", title, "", attempt.assignment.path, attempt.assignment.attempt)
                self._settle(attempt, Outcome("deferred" if may_defer else "failed", error=error))
        for attempt in () if self._is_leased() else group.take_waiting():
            reason = "the member's lease expired before the step started"
            self._settle(attempt, lease_outcome(attempt.assignment, reason))
        self._wake(group)


def _describe_host(group: HostGroup) -> tuple[Launch, Hello]:
    """Return how to start a host of a group, and its first message."""
    from graft.usercode.importer import is_flow_directory
    from graft.worker.hosts.process import Launch, make_hello, working_directory

    settings, caller, user = group.settings, group.key.environment, group.user
    worker = settings.worker
    command: Sequence[str] = python_command(*ARGUMENTS) if caller is None else caller.host_command()
    if worker.is_isolated:  # it stands in for this process
        hello = make_hello(worker, [entry for entry in sys.path if entry and not is_flow_directory(entry)])
        return Launch(command, with_graft_on_path(os.environ), working_directory(), is_silent=True), hello
    if user is not None:
        worker = attrs.evolve(worker, file_dir=worker.file_dir and user.blob_directory(worker.file_dir))
        command = user.command(command)
    umask = None if caller is None else caller.umask
    hello = make_hello(worker, umask=umask, oom_score_increase=settings.oom_score_increase)
    if caller is None:
        variables = host_environment(os.environ, settings.pass_environment, settings.environment, user)
        return Launch(command, variables, working_directory()), hello
    added = {**({} if user is None else user.variables), **settings.environment}
    added.pop("PATH", None)  # the caller's may activate a Python environment
    variables = caller.variables | {os.fsencode(name): os.fsencode(value) for name, value in added.items()}
    return Launch(command, variables, caller.host_directory()), hello


async def _when_ready(group: HostGroup, host: HostProcess, starting: trio.CancelScope) -> None:
    await host.ready.wait()
    starting.deadline, group.failed_starts, host.used_at = float("inf"), 0, trio.current_time()


def _record_heartbeat(attempt: HostedAttempt, progress: ProgressNote) -> None:
    attempt.heartbeat_at = trio.current_time()
    if attempt.observer is not None:
        attempt.observer.heartbeat_value = progress.value
        attempt.observer.beat(progress.text)


def _report_hang(host: HostProcess, now: float) -> None:
    """Log that a host with attempts has been unresponsive for long, and that it has recovered."""
    is_hung = host.is_hung(now, REPORT_SECONDS)
    if is_hung and host.attempts and not host.is_reported_hung:
        host.is_reported_hung = True
        runs = describe_runs(run_ids(list(host.attempts.values())))
        log.warning("worker host %s has been unresponsive for %g s, with steps of %s", host.pid, REPORT_SECONDS, runs)
    elif host.is_reported_hung and not is_hung:
        host.is_reported_hung = False
        log.info("worker host %s responds again", host.pid)


def _progress(attempt: HostedAttempt) -> ProgressNote | None:
    if attempt.host is not None and attempt.host.is_reported_hung:
        seconds = attempt.host.hung_seconds(trio.current_time())
        return ProgressNote(f"its worker host has been unresponsive for {seconds:.0f} s", time.time_ns() // 1_000_000)
    if attempt.queued_at is None or (seconds := trio.current_time() - attempt.queued_at) < QUEUED_SECONDS:
        return attempt.progress
    return ProgressNote(f"{HOST_WAIT}{seconds:.1f} s", time.time_ns() // 1_000_000)


def _has_overdue(host: HostProcess, now: float) -> bool:
    return any(attempt.give_up_at < now for attempt in host.attempts.values())


@contextlib.asynccontextmanager
async def open_hosted_worker(
    settings: HostSettings | None = None, *, on_demand: bool = False
) -> AsyncIterator[HostedWorker]:
    """Open a hosted worker. On exit, stop all hosts and attempts without settling them.

    An exception from the block propagates as is. Raises UsageError if hosts cannot run as the configured user.
    """
    settings = settings or HostSettings()
    user = resolve_user(settings.for_namespace(DEFAULT_NAMESPACE).user, settings.group)
    try:
        async with open_supervisor() as supervisor, trio.open_nursery() as nursery:
            worker = HostedWorker(settings, supervisor, user, defers=True, on_demand=on_demand)
            nursery.start_soon(worker.run)  # noqa: ASYNC113 - it waits for attempts anyway
            try:
                yield worker
            finally:
                worker.stop()
                with trio.CancelScope(shield=True):
                    await worker.close()
    except BaseExceptionGroup as group:
        raise_unwrapped(unwrap_group(group))
