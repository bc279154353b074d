"""The policy of the host pool: which attempts may share a host, and how many hosts they get.

Hosts with equal keys are interchangeable, and form a group. The key's `sharing` selects one of four policies:

===========  =====================================  ==================================================================
general      any attempts                           `hosts` of them
shared       any attempts of one version's runs     one, and up to `hosts` once its threads could all be taken
private      the attempts of one run at a time      up to `hosts` at once, and more for as long as runs wait
exclusive    one attempt at a time                  one for each attempt
===========  =====================================  ==================================================================

The functions of async flows have general and shared hosts of their own (`HostKey.runs_flows`). A function that freezes
or crashes its host then loses only what a replay restores, and no task's work.

A process has one working directory and one module of each name, which is why a bundled run needs a private or a shared
host. A working directory per thread (`unshare(CLONE_FS)`) was rejected: it covers neither coroutines, thread pools nor
`sys.modules`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterator
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from attrs import evolve

from graft.namespaces import DEFAULT_NAMESPACE
from graft.plan.calls import needs_coroutine
from graft.platform.system import memory_bytes
from graft.utilities.caches import BoundedDict
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.environment import HostUser
from graft.worker.settings import HostSettings

if TYPE_CHECKING:
    from graft.worker.assignment import Assignment
    from graft.worker.hosts.process import HostedAttempt, HostProcess

GROW_SECONDS: Final = 0.1  # time without a free private host before another one starts
BYTES_PER_HOST: Final = 128 << 20  # machine memory budgeted per private host
REPLACE_SECONDS: Final = 3.0  # a host that is unresponsive for this long is replaced
MAX_FAILED_STARTS: Final = 3
MAX_COROUTINES: Final = 10_000  # whose host is remembered

Sharing = Literal["general", "shared", "private", "exclusive"]


class HostKey(NamedTuple):
    """Everything that an attempt requires of its host."""

    sharing: Sharing = "general"
    namespace: str = DEFAULT_NAMESPACE  # determines the user and the configured variables
    environment: CallerEnvironment | None = None  # the interpreter and variables; None for the configured ones
    code: str = ""  # identifies the code whose modules stay imported
    runs_flows: bool = False  # it serves the functions and inline steps of async flows, and nothing else
    quarantined_from: Sharing | None = None  # set for the private hosts of runs that were in hosts which kept crashing

    @property
    def is_quarantine(self) -> bool:
        return self.quarantined_from is not None


class HostGroup:
    """The hosts of one key, and the attempts that wait for them."""

    def __init__(self, key: HostKey, settings: HostSettings, user: HostUser | None) -> None:
        self.key, self.user = key, user
        self.is_dedicated = key.sharing in ("private", "exclusive")  # a host has one tenant at a time
        # The one step of an exclusive host or a job reports the failure of its process itself.
        self.reports_failures = key.sharing != "exclusive" and not settings.worker.is_job
        self.width = settings.hosts if key.environment is None or key.sharing == "shared" else 1
        worker = settings.worker
        if key.sharing == "shared":  # a further host would import everything again, so one gets the threads of all
            worker = evolve(worker, threads=worker.threads * self.width)
        if "shared" in (key.sharing, key.quarantined_from):
            worker = evolve(worker, is_read_only=True)
        if key.sharing != "general":
            worker = evolve(worker, serves_one_run=True, is_isolated=key.sharing == "exclusive")
        self.settings = evolve(settings, worker=worker)
        self._max_private = max(self.width, min(self.width * worker.threads, memory_bytes() // BYTES_PER_HOST))
        self.hosts: list[HostProcess] = []
        self.waiting: dict[Hashable, deque[HostedAttempt]] = {}  # by tenant, oldest first
        self.unsettled = 0  # attempts, whether waiting or in a host
        self.runs: set[str] = set()  # the unfinished runs that have used it, if the key has an environment
        self.minimum = 0  # hosts that stay while it is idle
        self.spawning = self.backing_off = 0  # hosts that have no process yet
        self.backoff_seconds = 0.0
        self.failed_starts = 0  # since a host last became ready
        self.start_error = ""
        self.freed_at = 0.0  # when waiting for a private host was last quicker than starting one
        self.grows_after = 0.0  # no private host is added until then, because the machine is short of CPU
        self._unserved = 0  # waiting tenants that found no host
        # This holds the PID of each scope's latest host.
        self._coroutines = BoundedDict[tuple[int, int], int | None](limit=MAX_COROUTINES)

    def tenant_of(self, attempt: HostedAttempt) -> Hashable:
        """Return a value that is equal for the attempts that may be in one host together."""
        if self.key.sharing == "private":
            return attempt.assignment.run_id if self.key.is_quarantine else attempt.assignment.base
        return attempt if self.is_dedicated else None

    def take_waiting(self) -> list[HostedAttempt]:
        waiting, self.waiting, self._unserved = self.waiting, {}, 0
        return [attempt for queue in waiting.values() for attempt in queue]

    def put_back(self, attempt: HostedAttempt) -> None:
        """Queue an attempt first, and its tenant too."""
        tenant = self.tenant_of(attempt)
        self.waiting = {tenant: deque(), **self.waiting}
        self.waiting[tenant].appendleft(attempt)

    def drop_cancelled(self, attempt: HostedAttempt) -> None:
        """Remove the cancelled attempts at the front of an attempt's queue, so that they do not acquire a host."""
        queue = self.waiting.get(tenant := self.tenant_of(attempt), deque())
        while queue and queue[0].cancelled:
            queue.popleft()
        if not queue:
            self.waiting.pop(tenant, None)

    def failure(self, now: float) -> str:
        """Return the reason why hosts keep failing to start, or an empty string."""
        if self.failed_starts < MAX_FAILED_STARTS or any(h.is_responsive(now, REPLACE_SECONDS) for h in self.hosts):
            return ""
        return self.start_error

    # Size

    def _starting(self) -> int:
        return self.spawning + sum(not host.ready.is_set() for host in self.hosts)

    def shortfall(self, now: float) -> int:
        """Return the number of hosts to start, which is negative if a temporary replacement is no longer needed."""
        hosts = [host for host in self.hosts if not host.is_retiring]
        size = len(hosts) + self.spawning + self.backing_off
        if self.key.sharing == "exclusive":
            return max(0, self.unsettled - size)
        if self.key.sharing == "private":
            target = max(self.minimum, min(self.width, self.unsettled))
            may_grow = now >= max(self.freed_at + GROW_SECONDS, self.grows_after)  # short steps take turns
            if self.waiting and self._unserved and may_grow:
                running = size - self._starting() - self.backing_off
                target = max(target, min(self._max_private, running + min(self.width, self._unserved)))
            return max(0, target - size)
        spares = min(self.width, sum(host.is_hung(now, REPLACE_SECONDS) for host in hosts))
        if len(hosts) > self.width + spares:
            return -1
        demand = -(-self.unsettled // self.settings.worker.threads)
        if demand and self.key.sharing == "general":
            demand = self.width
        return max(0, max(self.minimum, min(self.width, demand)) + spares - size)

    # Placement

    def placements(self, now: float) -> Iterator[tuple[HostedAttempt, HostProcess]]:
        """Take waiting attempts, each with a host that may run it. Tenants are served in order."""
        hang_seconds = self.settings.hang_seconds
        is_alone = len(self.waiting) == 1  # A tenant may spread over several hosts only while no other waits.
        owned: dict[Hashable, list[HostProcess]] = {}
        for host in self.hosts:
            if host.ready.is_set() and not host.is_retiring:
                owned.setdefault(host.tenant, []).append(host)
        idle = [host for host in self.hosts if not host.attempts and host.is_responsive(now, hang_seconds)]
        self._unserved = 0
        for tenant, queue in list(self.waiting.items()):
            # An earlier tenant may have acquired one of this tenant's idle hosts.
            hosts = [host for host in owned.get(tenant, ()) if host.tenant == tenant]
            if self.is_dedicated:
                self._acquire(tenant, hosts, idle, self.width if is_alone else 1, now)
            capacity = self.settings.attempts_per_host
            if hosts and is_alone and (starting := self._starting()):
                # Leave an equal share, rounded up, to the hosts that are still starting.
                total = len(queue) + sum(map(_load, hosts))
                capacity = min(capacity, -(-total // (len(hosts) + starting)))
            hosts = [host for host in hosts if host.is_responsive(now, hang_seconds)]
            while queue and (free := [host for host in hosts if host.has_capacity(capacity)]):
                attempt = queue.popleft()
                if not queue:
                    del self.waiting[tenant]
                yield attempt, self._choose(attempt.assignment, free)

    def _choose(self, assignment: Assignment, free: list[HostProcess]) -> HostProcess:
        """Return the least loaded host, or for an async flow's function the one that has its coroutine."""
        if not needs_coroutine(assignment.node):
            return min(free, key=_load)
        previous = self._coroutines.pop(scope := assignment.key[:2], None)
        host = next((host for host in free if host.pid == previous), None) or min(free, key=_load)
        self._coroutines[scope] = host.pid
        return host

    def _acquire(
        self, tenant: Hashable, hosts: list[HostProcess], idle: list[HostProcess], width: int, now: float
    ) -> None:
        """Move hosts from `idle` to a tenant's `hosts`, until it has `width` of them or one for each attempt."""
        queue = self.waiting[tenant]
        if hosts:
            idle[:] = [host for host in idle if host.tenant != tenant]
        quota = min(width, len(queue) + sum(map(_load, hosts)))
        quota += min(quota, sum(host.is_hung(now, REPLACE_SECONDS) for host in hosts))
        while idle and len(hosts) < quota:
            hosts.append(host := idle.pop(0))
            host.tenant, host.switches = tenant, host.switches + 1
        if len(hosts) < quota and all(host.is_hung(now, REPLACE_SECONDS) for host in hosts):
            self._unserved += 1
            could_share = self.key.sharing == "private" and not self.key.is_quarantine
            if could_share and queue[0].queued_at is None and not hosts and any(map(_load, self.hosts)):
                queue[0].queued_at = now


def _load(host: HostProcess) -> int:
    return len(host.attempts)
