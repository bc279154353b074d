"""Cluster bootstrap: deciding whether an empty member founds a cluster, joins one or waits, without split brain.

Founding requires unanimity among a named set of members. Each generates a random incarnation for its empty data
directory and probes the others. Once they all report the same list of (name, incarnation), they start with that
configuration at index 0 and Raft elects a leader.

A member that discovers a running cluster never founds a new one. It starts as a founder if the cluster's list has its
name and incarnation, and otherwise joins. Neither a lost disk (a new incarnation) nor a partition can therefore produce
a second cluster.

Settings can differ between members or change during bootstrap. A member persists the names that it proposes
(`DirectoryIdentity.agreed`) before announcing them, because others may act on the proposal. From then on it can join a
cluster, but cannot found one with different names.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import frozen

from graft import raft
from graft.errors import UsageError
from graft.server.identity import DirectoryIdentity, cluster_id


@frozen
class PeerState:
    """The state that another member reported in a probe.

    `cluster` is empty until it belongs to one. `founders` lists that cluster's founders, or else the member's proposal,
    which is empty until it has reached them all.
    """

    member: str
    incarnation: int
    address: str
    cluster: str = ""
    founders: tuple[raft.RaftMember, ...] = ()


@frozen
class FoundCluster:
    """The decision to start as one of `founders`."""

    cluster: str
    founders: tuple[raft.RaftMember, ...]


@frozen
class JoinCluster:
    """The decision to join `cluster` through one of `addresses`."""

    cluster: str
    addresses: tuple[str, ...]


@frozen
class Wait:
    """The decision to probe again, with a reason for the log."""

    reason: str


def propose(
    me: DirectoryIdentity, founders: Sequence[str], expect: int, seen: Mapping[str, PeerState]
) -> tuple[raft.RaftMember, ...]:
    """Return this member's sorted founder list, or () until it has reached all of them.

    If no `founders` are configured, use the first `expect` members to discover each other.
    """
    if me.superseded:  # former founders must wait for the cluster that replaced theirs
        return ()
    known = {peer.member: peer.incarnation for peer in seen.values()} | {me.member: me.incarnation}
    names = tuple(founders) or (tuple(known) if expect and len(known) == expect else ())
    if me.member not in names or any(name not in known for name in names) or _conflicts_with_agreement(me, names):
        return ()
    return tuple(raft.RaftMember(name, known[name]) for name in sorted(names))


def _conflicts_with_agreement(me: DirectoryIdentity, names: Sequence[str]) -> bool:
    return bool(me.agreed) and me.agreed != tuple(sorted(names))


def decide(
    me: DirectoryIdentity, name: str, founders: Sequence[str], expect: int, seen: Mapping[str, PeerState]
) -> FoundCluster | JoinCluster | Wait:
    """Decide the next step after probing. Raises UsageError if the peers belong to different clusters."""
    running = [peer for peer in seen.values() if peer.cluster]
    if running:
        return _enter_running_cluster(me, running)
    proposal = propose(me, founders, expect, seen)
    if not proposal:
        return Wait(_describe_wait(me, founders, expect, seen))
    for founder in proposal:
        other = seen.get(founder.id)
        if other is not None and other.founders != proposal:
            return Wait(_describe_mismatch(other, proposal))
    return FoundCluster(cluster_id(name, proposal), proposal)


def _describe_mismatch(other: PeerState, proposal: Sequence[raft.RaftMember]) -> str:
    theirs, ours = ([founder.id for founder in founders] for founders in (other.founders, proposal))
    if not theirs or theirs == ours:
        return f"{other.member} has not proposed the same founders yet"
    return (
        f"{other.member} proposes the founders {', '.join(theirs)} instead of {', '.join(ours)}: discovery.founders "
        "must be the same on all members"
    )


def _enter_running_cluster(me: DirectoryIdentity, running: Sequence[PeerState]) -> FoundCluster | JoinCluster:
    clusters = sorted({member.cluster for member in running})
    if len(clusters) > 1:
        raise UsageError(
            f"the discovered members belong to different clusters: {', '.join(clusters)}",
            hint="clusters cannot be merged; restrict `discovery` to the members of one cluster",
        )
    first = running[0]
    if any(member.id == me.member and member.incarnation == me.incarnation for member in first.founders):
        return FoundCluster(first.cluster, first.founders)
    return JoinCluster(first.cluster, tuple(member.address for member in running))


def _describe_wait(me: DirectoryIdentity, founders: Sequence[str], expect: int, seen: Mapping[str, PeerState]) -> str:
    if me.superseded:
        return "waiting for the cluster that took over in the forced failover"
    if _conflicts_with_agreement(me, founders):
        return (
            f"this directory already agreed to found with {', '.join(me.agreed)}, but the settings have changed: "
            "restore `discovery.founders`, or empty this directory if none of those members has started the cluster"
        )
    if founders:
        if me.member not in founders:
            return f"there is no cluster yet, and {me.member} is not one of its founders ({', '.join(founders)})"
        missing = [name for name in founders if name != me.member and name not in seen]
        return f"waiting for {', '.join(missing)}"
    if expect:
        return f"waiting for {expect} members, {len(seen) + 1} found"
    return "no cluster found, and discovery.founders is not set"
