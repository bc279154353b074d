"""A member's background tasks: tracking peer addresses, announcing itself and logging cluster changes."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from logging import INFO
from typing import Final

import trio

from graft.cluster.member import ClusterMember
from graft.errors import UsageError
from graft.server.change_log import ChangeLog, observe
from graft.server.identity import check_not_fenced
from graft.server.prober import EMPTY_HINT, Peers, Prober
from graft.transport.peers import PeerHub

POLL_SECONDS: Final = 0.5
WAIT_SECONDS: Final = 10.0  # between log messages while waiting to join
ANNOUNCE_SECONDS: Final = 2.0
REMOVAL_GRACE_SECONDS: Final = 1.0  # lets a removed member respond to the request that removed it

LogSink = Callable[[int, str], None]
"""A sink for operator messages with the signature of `Logger.log`."""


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
    if leader is not None:
        return f"waiting for the leader, {leader}"
    if not members:
        address = member.host.orchestrator.offer.address
        return f"waiting for the leader, which must reach this member at {address} (`transport.advertise_address`)"
    if member.id not in members:
        return (
            f"waiting for a leader; {member.id} is not one of the members ({others}): if it was removed, {EMPTY_HINT}"
        )
    return f"waiting for a leader; members: {others}"
