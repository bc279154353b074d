"""A member's background tasks: tracking peer addresses, announcing itself and logging cluster changes."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from logging import INFO, WARNING
from typing import Final

import trio
from attrs import Factory, evolve, field, frozen, mutable

from graft.engine.commands import FLOOR_VERSION
from graft.errors import UsageError
from graft.member.cluster.member import ClusterMember
from graft.member.server import configuration
from graft.member.server.identity import check_not_fenced
from graft.member.server.prober import EMPTY_HINT, Peers, Prober
from graft.service.finalization import UNFINALIZED, awaits_finalization
from graft.transport.peers import PeerHub

BACKOFF_RESET_SECONDS: Final = 60.0  # the backoff resets after this long with a stable leader
INITIAL_BACKOFF: Final = 1.0  # seconds between leader messages; doubles each time
MAX_BACKOFF: Final = 32.0

POLL_SECONDS: Final = 0.5
REMINDER_SECONDS: Final = 86_400.0
WAIT_SECONDS: Final = 10.0  # between log messages while waiting to join
ANNOUNCE_SECONDS: Final = 2.0
REMOVAL_GRACE_SECONDS: Final = 1.0  # lets a removed member respond to the request that removed it

LogSink = Callable[[int, str], None]
"""A sink for operator messages with the signature of `Logger.log`."""


@frozen
class Registration:
    """A member's registration in the engine."""

    incarnation: int
    live: bool
    draining: bool = False
    stopping: bool = False


@frozen
class ClusterSample:
    """A sample of the cluster's state. `servers` maps ids to (incarnation, role), and `leader` is "" if unknown."""

    member: str
    term: int = 0
    leader: str = ""
    servers: Mapping[str, tuple[int, str]] = Factory(dict)
    registered: Mapping[str, Registration] = Factory(dict)
    holds_lease: bool = True
    snapshots: int = 0  # installed since start-up
    applied: int = 0


def observe(member: ClusterMember) -> ClusterSample:
    host = member.host
    status = host.driver.status()
    return ClusterSample(
        member.id,
        status.term,
        status.leader or "",
        {peer.id: (peer.incarnation, peer.role) for peer in status.configuration.members},
        {
            peer.id: Registration(peer.incarnation, peer.live, peer.draining, peer.stopping)
            for peer in host.engine.state.members.values()
        },
        member.lease.holds,
        host.snapshots_installed,
        status.applied,
    )


def leader_line(before: ClusterSample, after: ClusterSample) -> str:
    """Describe a change of leader, or return "" if there was none."""
    if (before.leader, before.term) == (after.leader, after.term) or before.leader == after.leader == "":
        return ""
    if after.leader == after.member:
        return f"{after.member} became leader in term {after.term}"
    if after.leader:
        return f"following {after.leader} in term {after.term}"
    lost = "this member stepped down" if before.leader == before.member else f"lost contact with {before.leader}"
    return f"no leader is known ({lost}); writes are blocked until there is a quorum"


def other_lines(before: ClusterSample, after: ClusterSample) -> Iterator[str]:
    """Describe changes to snapshots, membership and the lease."""
    if after.snapshots != before.snapshots:
        yield f"installed a snapshot at log index {after.applied}"
    yield from _membership_lines(before, after)
    for name in sorted(after.registered.keys() & after.servers.keys()):
        yield from _registration_lines(name, before.registered.get(name), after.registered[name])
    if after.holds_lease and not before.holds_lease:
        yield "lease reacquired; accepting steps again"


def _membership_lines(before: ClusterSample, after: ClusterSample) -> Iterator[str]:
    for name in sorted(before.servers.keys() | after.servers.keys()):
        old, new = before.servers.get(name), after.servers.get(name)
        if old == new:
            continue
        if new is None:
            yield f"{name} was removed from the cluster"
        elif old is None:
            yield f"{name} joined as {new[1]}"
        elif old[0] != new[0]:
            yield f"{name} rejoined as {new[1]} with a new data directory"
        else:
            yield f"{name} changed from {old[1]} to {new[1]}"


def _registration_lines(name: str, old: Registration | None, new: Registration) -> Iterator[str]:
    is_new = old is None or old.incarnation != new.incarnation
    if new.live and (is_new or (old is not None and not old.live)):
        lost = old is not None and old.live
        yield f"{name} has registered" + (" again; its previous steps will be rescheduled" if lost else "")
    elif old is not None and old.live and not new.live:
        dead = f"{name} was declared dead; its steps will be rescheduled"
        yield f"{name} has stopped" if new.stopping else dead
    draining = old is not None and old.draining
    if new.draining != draining:
        yield f"{name} is draining and accepts no new steps" if new.draining else f"{name} accepts new steps again"
    if new.live and new.stopping and (is_new or (old is not None and not old.stopping)):
        yield f"{name} is stopping"


@mutable
class ChangeLog:
    """A source of log lines that compares each sample with the previous one.

    Polling coalesces the many intermediate states of a member that is catching up or a cluster that is flapping.
    Messages about leader changes also back off exponentially.
    """

    _previous: ClusterSample
    _leader: ClusterSample = field(init=False)  # the last sample whose leader was logged
    _logged_at: float = field(default=float("-inf"), init=False)
    _backoff: float = field(default=0.0, init=False)

    def __attrs_post_init__(self) -> None:
        self._leader = evolve(self._previous, leader="")

    def update(self, now: float, after: ClusterSample) -> list[str]:
        """Return the log lines for a sample taken at `now`, in seconds."""
        lines = [*self._leader_lines(now, after), *other_lines(self._previous, after)]
        self._previous = after
        return lines

    def _leader_lines(self, now: float, after: ClusterSample) -> Iterator[str]:
        since = now - self._logged_at
        line = leader_line(self._leader, after)
        if not line or since < self._backoff:
            return
        self._backoff = (
            INITIAL_BACKOFF
            if since >= BACKOFF_RESET_SECONDS
            else min(MAX_BACKOFF, max(INITIAL_BACKOFF, 2 * self._backoff))
        )
        self._leader, self._logged_at = after, now
        yield line


def known_addresses(member: ClusterMember) -> dict[str, str]:
    """Return the members' registered addresses."""
    return {peer.id: peer.address for peer in member.host.engine.state.members.values() if peer.address}


async def track_addresses(member: ClusterMember, hub: PeerHub) -> None:
    """Keep the hub in sync with the registered addresses. Raises UsageError if this member is removed.

    A member that is catching up replays old entries, in which it may be absent and addresses may be stale. The log
    therefore never overrides a live connection, and each logged address is applied only once, so that it does not
    replace a newer one from a probe.

    A removal takes effect only after it has committed, plus a grace period. Until then it can be rolled back, and the
    removed member needs its connections to learn the outcome.
    """
    drop_at: dict[str, float] = {}  # of current and recently removed members
    applied: dict[str, str] = {}
    while True:
        members = {peer.id for peer in member.configuration.members}
        is_in, now = member.id in members, trio.current_time()
        if is_in:
            drop_at |= dict.fromkeys(members, math.inf)
        if member.changes.is_committed:
            drop_at |= {id: min(at, now + REMOVAL_GRACE_SECONDS) for id, at in drop_at.items() if id not in members}
        for id in [id for id, at in drop_at.items() if at <= now]:
            if id == member.id:
                raise UsageError(f"{id} was removed from the cluster", hint=EMPTY_HINT)
            del drop_at[id]
            hub.forget(id)
            applied.pop(id, None)
        connected = {peer.member for peer in hub.statuses() if peer.connected}
        for id, address in known_addresses(member).items():
            if (id in members or not is_in) and id not in connected and applied.get(id) != address:
                applied[id] = address
                hub.set_address(id, address)
        await trio.sleep(POLL_SECONDS)


def _has_standby(member: ClusterMember) -> bool:
    return any(peer.role == "standby" for peer in member.configuration.members)


def _all_addresses(member: ClusterMember, prober: Prober, peers: Peers) -> set[str]:
    return {*peers(), *prober.identity.met, *known_addresses(member).values()}


async def check_not_superseded(member: ClusterMember, prober: Prober, peers: Peers) -> None:
    """Raise UsageError if another member has taken over. Call this before the member votes, serves or runs steps."""
    if _has_standby(member) or any(record.region for record in member.host.engine.state.members.values()):
        await prober.announce(_all_addresses(member, prober, peers))
    check_not_fenced(prober.identity)


async def announce(
    member: ClusterMember, prober: Prober, hub: PeerHub, peers: Peers, has_joined: Callable[[], bool]
) -> None:
    """Probe the peers until this member has joined, and whenever it has no leader.

    A leader probes disconnected peers instead, including discovered addresses, since either side may have moved. So do
    followers if a standby could have taken over. Raises UsageError like `Prober.announce`.
    """
    while True:
        if not has_joined() or member.host.driver.leader is None:
            await prober.announce(_all_addresses(member, prober, peers))
        elif member.host.driver.leads or _has_standby(member):
            statuses = hub.statuses()
            if not all(peer.connected for peer in statuses):
                connected = {peer.address for peer in statuses if peer.connected}
                await prober.announce({*peers(), *(peer.address for peer in statuses if peer.address)} - connected)
        await trio.sleep(ANNOUNCE_SECONDS)


async def log_changes(member: ClusterMember, log: LogSink) -> None:
    changes = ChangeLog(observe(member))
    while True:
        for line in changes.update(trio.current_time(), observe(member)):
            log(INFO, line)
        await trio.sleep(POLL_SECONDS)


async def ask_to_finalize(member: ClusterMember, log: LogSink) -> None:
    """Ask for `finalize-upgrade` once every member has been upgraded, and again each day."""
    while member.host.driver.version < configuration.VERSION:
        if awaits_finalization(member.host):
            log(WARNING, f"{UNFINALIZED}: take a backup, and run `graft member finalize-upgrade`")
            await trio.sleep(REMINDER_SECONDS)
        await trio.sleep(POLL_SECONDS)


async def log_waiting(member: ClusterMember, foreign_members: Mapping[str, str], log: LogSink) -> None:
    """Periodically log why the member has not joined yet."""
    while True:
        await trio.sleep(WAIT_SECONDS)
        log(INFO, "; ".join([describe_wait(member), *_describe_foreign_members(foreign_members)]))


def _describe_foreign_members(foreign_members: Mapping[str, str]) -> list[str]:
    """Describe members of other clusters. They are not fatal, or anyone running one could stop this member."""
    lines = sorted(foreign_members.values())
    return [*lines, f"clusters cannot be merged; if this member is from the old one, {EMPTY_HINT}"] if lines else []


def describe_wait(member: ClusterMember) -> str:
    """Explain why the member has not joined yet."""
    members = [peer.id for peer in member.configuration.members]
    others = ", ".join(peer for peer in members if peer != member.id)
    leader = member.host.driver.leader
    record = member.host.engine.state.members.get(leader or "")
    if member.host.driver.version < FLOOR_VERSION and record is not None and record.version == FLOOR_VERSION:
        # A leader of this release would have raised the version itself.
        return (
            f"waiting for cluster version {FLOOR_VERSION}, since an earlier upgrade was never finalized: take a "
            f"backup, and run `graft member finalize-upgrade --server {record.address}` with this release"
        )
    if leader is not None:
        return f"waiting for the leader, {leader}"
    if not members:
        address = member.host.orchestrator.capacity.address
        return f"waiting for the leader, which must reach this member at {address} (`transport.advertise_address`)"
    if member.id not in members:
        return (
            f"waiting for a leader; {member.id} is not one of the members ({others}): if it was removed, {EMPTY_HINT}"
        )
    return f"waiting for a leader; members: {others}"
