"""Disk space monitoring and admission control.

Each member polls its own store. Past a threshold it logs a warning, compacts its log and notifies the other members, so
that any of them can report it.

A write needs only a majority of the voters, so the emptiest majority determines the cluster's level. As that rises, the
leader first rejects new work, before proposing it so that applying a command never depends on a disk, and then pauses
active runs. Cancelling and removing runs is always allowed (see `docs/reference/retention.md`).

A member whose disk is fuller than that *withdraws*: it offers no slots, and hands over its leadership. Once it cannot
store the log any more, it also lets its lease expire (`graft.member.cluster.leases`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio
from attrs import frozen
from msgspec.structs import replace

from graft.engine.commands import (
    AddLogChunks,
    DeployFlow,
    FireSchedule,
    FireTrigger,
    PauseRun,
    PutSchedule,
    RegisterPlan,
    RetryRun,
    StartRun,
    UnpauseRun,
)
from graft.engine.driver.host import Host
from graft.engine.records import id_key
from graft.errors import FREE_SPACE_HINT, NoRoom, StorageError
from graft.interfaces import Counter, Usage
from graft.plan.quantities import render_size
from graft.service.maintenance.blob_collector import referenced_values
from graft.service.maintenance.early_compaction import EarlyCompaction
from graft.service.maintenance.retention import IDLE_FACTOR, removes_early
from graft.statuses import FINAL, STORE_FULL
from graft.storage.batches import mebibytes
from graft.storage.blobs import BlobDirectory
from graft.storage.space import (
    EARLY_REMOVAL_WARNING_FRACTION,
    EARLY_WARNING_FRACTION,
    Level,
    capacity_bytes,
    describe,
    disk_level,
    level_of,
)

INTERVAL_SECONDS: Final = 1.0
MIN_BLOB_BYTES: Final = 1 << 20  # less than this in total is not worth a scan


class ValueUsage:
    """A periodic measurement. Telling values from artifacts takes a scan, so that waits until blobs add up."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._bytes = 0

    def usage(self) -> Usage:
        """Return the usage of the store and the values together."""
        usage = self._host.environment.store.usage()
        return replace(usage, used_bytes=usage.used_bytes + self._bytes)

    async def run(self) -> None:
        """Measure after changes, until cancelled."""
        host, blobs, applied = self._host, self._host.environment.blobs, 0
        while isinstance(blobs, BlobDirectory):
            started_at = trio.current_time()
            if applied != host.driver.applied:
                applied = host.driver.applied
                with suppress(StorageError):
                    sizes = await trio.to_thread.run_sync(blobs.sizes)
                    values = await referenced_values(host) if sum(sizes.values()) >= MIN_BLOB_BYTES else ()
                    self._bytes = sum(sizes.get(sha256, 0) for sha256 in values)
            await trio.sleep(max(INTERVAL_SECONDS, IDLE_FACTOR * (trio.current_time() - started_at)))


if TYPE_CHECKING:
    from graft.transport.rpc import PeerRpc
    from graft.transport.rpc_endpoint import RpcRequest

KIND: Final = "room"
POLL_SECONDS: Final = 0.2  # large results fill a small store fast
IDLE_SECONDS: Final = 1.0  # poll interval while nothing is being written
USAGE_TTL_SECONDS: Final = 0.02  # how long admission checks reuse a reading, which costs a tenth of a start
REPORT_SECONDS: Final = 1.0  # before repeating an unchanged report
REPORT_TTL_SECONDS: Final = 5.0  # after this, the sender is assumed to be down or healthy
DEBOUNCE_SECONDS: Final = 30.0  # delay before logging an improvement, since compaction makes usage flap

STARTS_REJECTED: Final = Counter("graft_starts_rejected_total", "Starts that this leader rejected for lack of space.")

RETENTION_HINT: Final = (
    'to delete finished runs, set or shorten `App(retention={"age": "7d"})`, or use `graft prune --older-than 7d`; '
    "only without a policy are the runs of tasks removed early to make space"
)

_encode = msgspec.msgpack.Encoder().encode


@frozen
class SpaceReport:
    """A member's usage level and its description."""

    level: int
    text: str


_FREE: Final = SpaceReport(Level.FREE, "")  # a member with enough space sends no reports

_decode = msgspec.msgpack.Decoder(tuple[int, str]).decode


def _minority_hint(member: str) -> str:
    return (
        f"the other members continue, so give {member} more disk space or a larger quota, "
        f"or remove it with `graft member rm {member}`"
    )


class SpaceMonitor:
    """A member's disk space monitor. `rpc` is None for an embedded engine."""

    def __init__(self, host: Host, rpc: PeerRpc | None = None) -> None:
        self._host, self._rpc = host, rpc
        self._values, self._clock = ValueUsage(host), host.environment.clock
        self._logged_level, self._improved_at = Level.FREE, math.inf
        self._reports: dict[str, tuple[SpaceReport, float]] = {}  # by peer, with the time of receipt
        self._sent_level, self._sent_at = 0, 0.0  # the last report sent
        self._paused: set[int] = set()  # runs that this process paused
        self._polled, self._checked_at = trio.Event(), -math.inf
        self._compaction = EarlyCompaction(host)
        self._own = self._report(self.usage())
        host.environment.instruments.add(STARTS_REJECTED, 0)  # Prometheus sees no increase in a series' first sample.
        host.admission_check = self.check_admission
        host.space_warning = self.warning_for_apps
        if rpc is not None:
            rpc.on(KIND, self._receive_report)

    # Usage

    def usage(self) -> Usage:
        """Return what counts toward the quota: the store and, on a member, its large values."""
        return self._compaction.without_held_log(self._values.usage())

    def _report(self, usage: Usage) -> SpaceReport:
        full = self._host.driver.full
        if full is not None:
            return SpaceReport(Level.PAUSING, full.message)
        level = level_of(usage)
        if level == Level.WARNING and self._is_steady(usage):
            level = Level.FREE
        return SpaceReport(level, describe(usage))

    def _is_steady(self, usage: Usage) -> bool:
        """Return whether early removal keeps the usage in check, so that it needs no warning."""
        has_disk_space = disk_level(usage) == Level.FREE and capacity_bytes(usage) == usage.quota_bytes
        is_in_range = usage.used_bytes < EARLY_REMOVAL_WARNING_FRACTION * usage.quota_bytes
        return has_disk_space and is_in_range and removes_early(self._host)

    def _current_reports(self) -> dict[str, SpaceReport]:
        now = self._clock.monotonic()
        known = {member: report for member, (report, at) in self._reports.items() if now - at < REPORT_TTL_SECONDS}
        known[self._host.member] = self._own
        return known

    def _limiting(self) -> tuple[str, SpaceReport]:
        """Return the member that determines the cluster's level: the fullest of the emptiest majority of voters."""
        host, reports = self._host, self._current_reports()
        if len(reports) == 1 and not self._own.level:
            return host.member, self._own
        member = self.deciding_voters({})[-1]
        return member, reports.get(member, _FREE)

    def deciding_voters(self, fractions: Mapping[str, float]) -> list[str]:
        """Return the emptiest majority of the live voters, fullest last. `fractions` of the quota break ties."""
        voters = self.voters()
        reports = self._current_reports()
        available = [voter for voter in voters if voter in reports or self._is_live(voter)] or [self._host.member]
        available.sort(key=lambda voter: (reports.get(voter, _FREE).level, fractions.get(voter, 0.0), voter))
        return available[: len(voters) // 2 + 1]

    def voters(self) -> list[str]:
        return [member.id for member in self._host.driver.configuration.members if member.role == "voter"]

    def _is_live(self, member: str) -> bool:
        record = self._host.engine.state.members.get(member)
        return record is None or record.live  # a voter without a record is about to register

    @property
    def level(self) -> Level:
        """The level at which the cluster operates."""
        return Level(self._limiting()[1].level)

    def is_short(self, member: str) -> bool:
        """Return whether a member has less space than the cluster, and too little for new work."""
        level = self._current_reports().get(member, _FREE).level
        return level >= Level.REFUSING and level > self.level

    def warnings(self) -> tuple[str, ...]:
        """Return warnings about the store that limits the cluster, and about those that are fuller."""
        limiting, limit = self._limiting()
        warnings = [self._describe(limiting, limit)] if limit.level else []
        for member, report in sorted(self._current_reports().items()):
            if report.level > limit.level:
                hint = f"; {_minority_hint(member)}" if self.is_short(member) else ""
                warnings.append(self._describe(member, report) + hint)
        return tuple(warnings)

    def warning_for_apps(self) -> tuple[int, str] | None:
        """Return the cluster's level and a warning, if one is due. It comes early, since the remedy is a release."""
        member, report = self._limiting()
        if report.level:
            return report.level, f"{self._describe(member, report)}; {RETENTION_HINT}"
        usage = self.usage()
        capacity = capacity_bytes(usage)
        if usage.used_bytes < EARLY_WARNING_FRACTION * capacity or self._is_steady(usage):
            return None
        used = f"{mebibytes(usage.used_bytes)} of {mebibytes(capacity)} are used"
        return Level.FREE, f"the store is filling up: {used}, and a full one rejects new runs; {RETENTION_HINT}"

    def _describe(self, member: str, report: SpaceReport) -> str:
        where = "the store" if self._rpc is None else f"the store of {member}"
        full = "full" if report.level == Level.PAUSING else "nearly full"
        consequence = _CONSEQUENCES[self.level] if report.level == self.level else ""
        return f"{where} is {full}: {report.text}{consequence}"

    # Admission control

    def check_admission(self, command: Any) -> NoRoom | None:
        """Return an error if there is no space for `command`. The leader checks this before proposing."""
        threshold = _LIMITS.get(type(command))
        if threshold is None:
            return None
        if isinstance(command, RegisterPlan) and command.keeps_pools:
            # This is a plan of an app. Its release must register, to finish the active runs and to bring retention.
            return None
        now = self._clock.monotonic()
        if now - self._checked_at >= USAGE_TTL_SECONDS:  # many runs may have started since the last poll
            self._checked_at, self._own = now, self._report(self.usage())
            self._log_change()  # compaction may hide the cause of a rejection from the next poll
        member, report = self._limiting()
        if report.level < threshold or self._is_existing_work(command):
            return None
        if isinstance(command, StartRun | FireSchedule | FireTrigger | RetryRun):
            self._host.environment.instruments.add(STARTS_REJECTED)
        hint = FREE_SPACE_HINT
        if size := self._host.engine.state.meta.final_file_bytes:
            hint = f"the final files of successful runs take {render_size(size)}, and are deleted with them; {hint}"
        return NoRoom(self._describe(member, report), hint=hint)

    def _is_existing_work(self, command: Any) -> bool:
        """Return whether the command is a duplicate start, or continues a run that is still active or is ending."""
        if isinstance(command, UnpauseRun):
            return self._is_ending(command.run)
        if isinstance(command, StartRun):
            return self._host.view.get("keys", id_key(command.run_id)) is not None
        if isinstance(command, RetryRun):
            run = self._host.engine.state.runs.get(command.run)
            return run is not None and run.status not in FINAL
        return False

    def _is_ending(self, run: int) -> bool:
        """Return whether a run has nothing left to do but to clean up, as after a cancellation."""
        root = self._host.engine.state.scopes.get((run, 0))
        return root is None or root.status not in ("running", "concluding")

    # Every member

    async def run(self) -> None:
        """Poll the store and report changes until cancelled."""
        async with trio.open_nursery() as nursery:
            if self._rpc is not None:  # an embedded engine's quota is fixed, so only the disk limits its values
                nursery.start_soon(self._values.run)
            await self._poll_forever()

    async def _poll_forever(self) -> None:
        applied = 0
        while True:
            usage = self._values.usage()
            if self._host.driver.full is not None or level_of(usage) >= Level.WARNING:
                self._compaction.compact()
            usage = self._compaction.without_held_log(usage)
            self._own = self._report(usage)
            self._log_change()
            self._update_withdrawal(usage)
            if max(self._own.level, self._sent_level) >= Level.WARNING:  # includes one report after recovery
                self._broadcast()
            self._polled.set()
            self._polled = trio.Event()
            applied, seen = self._host.driver.applied, applied
            await trio.sleep(IDLE_SECONDS if applied == seen else POLL_SECONDS)

    def _log_change(self) -> None:
        level, now = Level(self._own.level), self._clock.monotonic()
        if level >= self._logged_level:
            self._improved_at = math.inf
        else:
            self._improved_at = min(self._improved_at, now)
        if level <= self._logged_level and now - self._improved_at < DEBOUNCE_SECONDS:
            return
        self._logged_level, self._improved_at = level, math.inf
        if level > Level.FREE:
            member = self._host.member
            is_exception = self.is_short(member) and self.level == Level.FREE
            text = f"{self._describe(member, self._own)}; {_minority_hint(member) if is_exception else FREE_SPACE_HINT}"
        else:
            text = f"the store has free space again: {self._own.text}"
        for observer in self._host.observers:
            observer.space_changed(text, is_short=level > Level.FREE)

    def _update_withdrawal(self, usage: Usage) -> None:
        """Offer no slots while this member's disk is too full for steps, and the cluster can do without it."""
        host = self._host
        is_disk_full = host.driver.full is not None or disk_level(usage) >= Level.REFUSING
        is_withdrawn = is_disk_full and self.is_short(host.member)
        if is_withdrawn != host.orchestrator.is_withdrawn:
            host.orchestrator.is_withdrawn = is_withdrawn
            if host.member in host.engine.state.members:  # otherwise its first registration is yet to come
                host.submitter.submit(host.registration())  # the lease repeats it if necessary

    def _broadcast(self) -> None:
        level, now = self._own.level, self._clock.monotonic()
        if self._rpc is None or (level == self._sent_level and now - self._sent_at < REPORT_SECONDS):
            return
        self._sent_level, self._sent_at = level, now
        for member in self._host.driver.configuration.members:
            if member.id != self._host.member:
                self._rpc.notify(member.id, KIND, _encode((int(level), self._own.text)))

    def _receive_report(self, request: RpcRequest) -> None:
        try:
            level, text = _decode(request.body)
            report = SpaceReport(Level(level), text)
        except ValueError:
            return  # an unknown level from a newer release
        self._reports[request.source] = (report, self._clock.monotonic())

    # The leader

    async def lead(self) -> None:
        """Pause runs when space runs out and resume them when it recovers, while this member is the leader.

        Scanning for paused runs is expensive, so it happens once for earlier leaders' pauses, and then only after this
        leader has paused some.
        """
        may_be_paused = True
        while True:
            level = self.level
            if self._host.orchestrator.is_withdrawn:
                await self._hand_over()
            if level >= Level.PAUSING:
                may_be_paused = True
                # Pausing the shelved runs would write to each of them, so they just stay on disk.
                self._host.orchestrator.backlog.is_stopped = True
                await self._pause_runs()
            elif level < Level.REFUSING and may_be_paused:
                await self._resume_runs()
                self._host.orchestrator.backlog.is_stopped = False
                may_be_paused = False
            await self._polled.wait()

    async def _hand_over(self) -> None:
        """Transfer leadership to the most current voter that has space. Raises Rejected."""
        driver = self._host.driver
        voters = self.voters()
        candidates = [
            follower
            for follower in driver.status().followers
            if follower.id in voters and self._is_live(follower.id) and not self.is_short(follower.id)
        ]
        if candidates:
            target = max(candidates, key=lambda follower: (follower.match, -follower.heard_seconds))
            await driver.transfer_leadership(target.id)

    async def _pause_runs(self) -> None:
        """Pause the active runs, except those that are ending: only a finished run can be removed."""
        host = self._host
        for run in host.engine.state.live_runs():
            is_ending = self._is_ending(run.no)
            if not run.paused and not is_ending:
                self._paused.add(run.no)
                await host.propose(PauseRun(run.no, STORE_FULL, **host.stamp()))
            elif run.paused == STORE_FULL and run.no in self._paused and is_ending:  # the pause overtook a cancellation
                await host.propose(UnpauseRun(run.no, run.paused_at, **host.stamp()))

    async def _resume_runs(self) -> None:
        """Resume the runs paused for space. An embedded engine leaves those paused by an earlier process."""
        for run in self._host.engine.state.live_runs():
            if run.paused == STORE_FULL and (self._rpc is not None or run.no in self._paused):
                await self._host.propose(UnpauseRun(run.no, run.paused_at, **self._host.stamp()))
        self._paused.clear()


_LIMITS: Final[dict[type, Level]] = {
    RegisterPlan: Level.REFUSING,
    DeployFlow: Level.REFUSING,
    PutSchedule: Level.REFUSING,
    StartRun: Level.REFUSING,
    FireSchedule: Level.REFUSING,
    FireTrigger: Level.REFUSING,
    RetryRun: Level.REFUSING,
    AddLogChunks: Level.REFUSING,
    UnpauseRun: Level.PAUSING,
}
"""The level at which each command that starts new work, or can wait, is rejected."""

_CONSEQUENCES: Final = {
    Level.FREE: "",
    Level.WARNING: "",
    Level.REFUSING: "; new runs are rejected",
    Level.PAUSING: "; new runs are rejected, and active runs start no new steps",
}
