"""Cluster bootstrap: how an empty member founds a cluster, joins one or waits, without split brain.

Members identify each other through probes. Requests and replies both describe their sender, which is how a member that
is waiting for `graft member add` learns about the cluster.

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

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NoReturn, Protocol

import trio
from attrs import evolve, frozen

from graft import raft
from graft.config import settings
from graft.errors import Denied, GraftError, Rejected, Unreachable, UsageError
from graft.member.server.identity import DirectoryIdentity, assign_cluster, check_not_fenced, cluster_id
from graft.observability.audit import Audit, AuditRecord, RepeatFilter
from graft.security.tls import ClientSecurity
from graft.transport.calls import Caller
from graft.transport.channel import open_channel
from graft.transport.compatibility import INCOMPATIBLE, member_conflict
from graft.transport.connections import with_address
from graft.transport.proto import graft_pb2 as pb

PROBE_TIMEOUT_SECONDS: Final = 2.0
JOIN_SECONDS: Final = 35.0
INITIAL_BACKOFF_SECONDS: Final = 0.2
MAX_BACKOFF_SECONDS: Final = 5.0
BACKOFF_FACTOR: Final = 1.3  # keeps the delay under a third of the time waited so far
MAX_INCARNATION: Final = (1 << 63) - 1
INCARNATION: Final = re.compile(r"[0-9]{1,19}")
MEMBER: Final = re.compile(settings.NAME)
ADDRESS: Final = re.compile(settings.ADDRESS)
MAX_ADDRESS: Final = 300  # characters
LOG_INTERVAL_SECONDS: Final = 5.0  # before repeating the same log message

DUPLICATE: Final = "duplicate"
REPLACED: Final = "replaced"
RUNNING: Final = "running"
EMPTY_HINT: Final = "empty the data directory to rejoin"
COPY_HINT: Final = (
    "stop whichever process runs on the copy; it can join with an empty data directory and a different node_id"
)

Peers = Callable[[], Iterable[str]]


# Decisions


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


# Probes


@frozen
class Profile:
    """The settings that a member advertises in probes.

    See the module docstring for `founders` and `expect`. `process` is a random process id, or 0 if absent.
    """

    cluster_name: str
    address: str
    version: int
    founders: tuple[str, ...] = ()
    expect: int = 0
    process: int = 0
    roles: Collection[str] = settings.ROLES


class ClusterView(Protocol):
    """The cluster state that the prober depends on."""

    @property
    def leader(self) -> str | None: ...

    def record_address(self, member: str, address: str) -> None:
        """Record that a cluster member is up at `address`."""
        ...

    async def find_duplicate(self, member: str, incarnation: int, process: int) -> str:
        """Describe the conflict if another process uses that data directory, or else return ""."""
        ...

    async def removal_reason(self, member: str, incarnation: int) -> str:
        """Explain why that data directory is no longer in the cluster, or return "" if it may still be."""
        ...


class NoCluster:
    """A `ClusterView` for a member that has no cluster."""

    leader: str | None = None

    def record_address(self, member: str, address: str) -> None:
        pass

    async def find_duplicate(self, member: str, incarnation: int, process: int) -> str:
        await trio.lowlevel.checkpoint()
        return ""

    async def removal_reason(self, member: str, incarnation: int) -> str:
        await trio.lowlevel.checkpoint()
        return ""


def duplicate_error(member: str, reason: str) -> UsageError:
    """Return the fatal error for a process whose data directory is in use by another."""
    return UsageError(f"{member} is already running with the same data directory: {reason}", hint=COPY_HINT)


def encode_founders(founders: Iterable[raft.RaftMember]) -> list[str]:
    return [f"{founder.id}={founder.incarnation}" for founder in founders]


def decode_founders(texts: Iterable[str]) -> tuple[raft.RaftMember, ...]:
    """Parse `id=incarnation` strings, or raise UsageError."""
    founders = []
    for text in texts:
        id, _, incarnation = text.rpartition("=")
        if MEMBER.fullmatch(id) is None or INCARNATION.fullmatch(incarnation) is None:
            raise UsageError(f"invalid founder {text[:80]!r}")
        founders.append(raft.RaftMember(id, int(incarnation)))
    return tuple(founders)


def check_sender(message: Any) -> None:
    """Raise UsageError unless the message has a valid member name, incarnation and address."""
    if MEMBER.fullmatch(message.member) is None or not 0 < message.incarnation <= MAX_INCARNATION:
        raise UsageError(f"invalid member name or incarnation: {message.member[:80]!r}, {message.incarnation}")
    if len(message.address) > MAX_ADDRESS or ADDRESS.fullmatch(message.address) is None:
        raise UsageError(f"invalid member address {message.address[:80]!r}", hint="expected HOST:PORT")


class Prober:
    """The sender and handler of a member's probes.

    `persist` is a blocking function that saves the identity. `foreign_members` describes, by address, the members of
    other clusters that responded. `is_starting` is set while a member checks that it may resume its cluster. A peer's
    claimed name must match its certificate.
    """

    def __init__(
        self,
        identity: DirectoryIdentity,
        profile: Profile,
        *,
        security: ClientSecurity | None = None,
        persist: Callable[[DirectoryIdentity], None] = lambda identity: None,
        audit: Audit = lambda record: None,
        cluster: ClusterView | None = None,
    ) -> None:
        self.identity, self.profile = identity, profile
        self._security, self._audit = security, audit
        self._cluster: ClusterView = NoCluster() if cluster is None else cluster
        self._seen: dict[str, PeerState] = {}
        self._persist, self._persist_lock = persist, trio.Lock()
        self._invited_as = ""
        self._repeats = RepeatFilter()
        self._changed = trio.Event()  # set on new peer state or an invitation
        self._fenced = trio.Event()
        self.foreign_members: dict[str, str] = {}
        self.is_starting = False

    async def save(self) -> None:
        """Persist the current identity. Raises StorageError."""
        async with self._persist_lock:
            await trio.to_thread.run_sync(self._persist, self.identity)

    async def _fence_if_superseded(self, message: Any) -> None:
        """Fence this member durably if the sender's cluster has replaced its own (`graft.member.server.fencing`)."""
        if message.cluster and self.identity.cluster and self.identity.cluster in message.superseded:
            self.identity = evolve(self.identity, fenced_by=message.address)
            with trio.CancelScope(shield=True):
                try:
                    await self.save()
                finally:
                    self._fenced.set()

    async def exit_when_fenced(self) -> None:
        """Raise UsageError once this member is fenced."""
        await self._fenced.wait()
        check_not_fenced(self.identity)

    # Incoming probes

    async def handle_probe(self, request: Any, caller: Caller) -> Any:
        """Handle `Cluster/Probe`.

        Raises:
            UsageError: If the cluster names differ.
            Denied: If the caller's name does not match its certificate.
            Rejected: If the caller is a duplicate process or has been replaced.
        """
        self.check(request, caller)
        await self._fence_if_superseded(request)
        await self._check_duplicate(request, caller)
        if self.identity.cluster and request.cluster == self.identity.cluster:
            reason = await self._cluster.removal_reason(request.member, request.incarnation)
            if reason:
                raise Rejected(reason, reason=REPLACED, hint=EMPTY_HINT)
        self._accept_invitation(request.role)
        if not self.identity.cluster and request.member != self.identity.member and not request.is_passive:
            self._record_peer(request)
        self._update_address(request)
        founders = await self._commit_proposal()
        return pb.ProbeReply(
            member=self.identity.member,
            incarnation=self.identity.incarnation,
            cluster=self.identity.cluster,
            founders=encode_founders(founders),
            version=self.profile.version,
            leader=self._cluster.leader or "",
            state=self._state(),
            address=self.profile.address,
            superseded=self.identity.superseded,
            process=0 if self.is_foreign(request) else self.profile.process,
        )

    def _state(self) -> str:
        if not self.identity.cluster:
            return "founding" if self._proposal() else "empty"
        return "starting" if self.is_starting else RUNNING

    def is_foreign(self, message: Any) -> bool:
        """Return whether this member and the sender belong to different clusters."""
        return bool(self.identity.cluster) and message.cluster not in ("", self.identity.cluster)

    async def _check_duplicate(self, request: Any, caller: Caller) -> None:
        if self.is_foreign(request):
            # A recovered copy must not stop its original as a duplicate, neither here nor by the `process` of a reply.
            # `graft.member.server.other_clusters` decides which of them exits.
            return
        same = (request.member, request.incarnation) == (self.identity.member, self.identity.incarnation)
        if same and request.process and self.profile.process not in (0, request.process):
            conflict = f"{self.identity.member} at {self.profile.address} is another process with this data directory"
        elif self.identity.cluster and request.cluster == self.identity.cluster:
            conflict = await self._cluster.find_duplicate(request.member, request.incarnation, request.process)
        else:
            return
        if conflict:
            self._audit(AuditRecord(DUPLICATE, conflict, caller.address, caller.identity, method="Cluster/Probe"))
            raise Rejected(conflict, reason=DUPLICATE, hint=COPY_HINT)

    def _accept_invitation(self, role: str) -> None:
        """Accept the role from `graft member add --role`. Raises UsageError if the settings do not allow it."""
        if not role or self.identity.cluster:
            return
        if role not in self.profile.roles:
            allowed = " and ".join(sorted(self.profile.roles))
            raise UsageError(
                f"{self.identity.member} cannot join as {role}: its settings only allow {allowed}",
                hint=f"change `resources.roles` on {self.identity.member}",
            )
        self._invited_as = role
        self._changed.set()

    def check(self, request: Any, caller: Caller) -> None:
        name = self.profile.cluster_name
        if request.cluster_name != name:
            raise UsageError(
                f"{request.member} has the cluster name {request.cluster_name}, expected {name}",
                hint="service_name must be the same on all members",
            )
        check_sender(request)
        if caller.identity and caller.identity != request.member:
            self._reject_impostor(f"{caller.identity} claims to be {request.member}", caller.address, caller.identity)

    def check_release(self, peer: pb.ProbeReply | pb.JoinRequest) -> None:
        """Raise UsageError if the peer runs a release that cannot share a cluster with this one."""
        if conflict := member_conflict(peer.member, peer.version, self.profile.version):
            if not self._repeats.is_repeat(conflict, trio.current_time()):
                self._audit(AuditRecord(INCOMPATIBLE, conflict, peer.address))
            raise UsageError(conflict)

    def _reject_impostor(self, text: str, address: str, identity: str) -> NoReturn:
        if not self._repeats.is_repeat(text, trio.current_time()):
            self._audit(AuditRecord("identity", text, address, identity, method="Cluster/Probe"))
        raise Denied(text, reason="identity", hint="each member needs a certificate issued for its own name")

    def _update_address(self, message: Any) -> None:
        if self.identity.cluster and message.cluster == self.identity.cluster:
            self._cluster.record_address(message.member, message.address)

    def _record_peer(self, message: Any) -> None:
        """Record a peer. If two addresses share a name, prefer the one in a cluster, to avoid founding a second."""
        if message.cluster in self.identity.superseded:
            return
        seen = PeerState(
            message.member, message.incarnation, message.address, message.cluster, decode_founders(message.founders)
        )
        known = self._seen.get(message.member)
        if known is not None and known.cluster and not seen.cluster and known.address != seen.address:
            return
        if known != seen:
            self._seen[message.member] = seen
            self._changed.set()

    def _forget_peer(self, address: str) -> None:
        """Forget the peer at an unreachable address."""
        self._seen = {name: seen for name, seen in self._seen.items() if seen.address != address}

    def _proposal(self) -> tuple[raft.RaftMember, ...]:
        if self.identity.cluster:
            return self.identity.founders
        return propose(self.identity, self.profile.founders, self.profile.expect, self._seen)

    async def _commit_proposal(self) -> tuple[raft.RaftMember, ...]:
        """Return the founder proposal, first persisting its names so that they survive a restart."""
        if self._proposal() and self.profile.founders and not self.identity.cluster and not self.identity.agreed:
            async with self._persist_lock:
                if not self.identity.cluster:
                    agreed = tuple(sorted(self.profile.founders))
                    await trio.to_thread.run_sync(self._persist, evolve(self.identity, agreed=agreed))
                    self.identity = evolve(self.identity, agreed=agreed)
        return self._proposal()

    # Outgoing probes

    async def send_probe(self, address: str, role: str = "", *, is_passive: bool = False) -> Any:
        """Probe `address` and return the reply. A `role` invites the peer to join. A passive probe has no effect.

        Raises Unreachable, UsageError, Rejected, or Denied (also if the peer's name does not match its certificate).
        """
        request = pb.ProbeRequest(
            cluster_name=self.profile.cluster_name,
            member=self.identity.member,
            incarnation=self.identity.incarnation,
            founders=encode_founders(await self._commit_proposal()),
            cluster=self.identity.cluster,
            address=self.profile.address,
            process=self.profile.process,
            superseded=() if is_passive else self.identity.superseded,
            role=role,
            is_passive=is_passive,
        )
        async with open_channel(address, security=self._security) as channel:
            reply = await channel.call("Cluster", "Probe", request, timeout=PROBE_TIMEOUT_SECONDS)
        check_sender(reply)
        if channel.peer not in ("", reply.member):
            text = f"the peer claims to be {reply.member}, but its certificate identifies {channel.peer}"
            self._reject_impostor(text, address, channel.peer)
        if not is_passive:
            await self._fence_if_superseded(reply)
        self.check_release(reply)
        return reply

    async def announce(self, addresses: Iterable[str]) -> None:
        """Probe peers after a restart, to cut their reconnection backoff short and learn their addresses.

        Raises UsageError if this member is a duplicate, or has been removed or replaced.
        """
        await self._probe_all([address for address in set(addresses) if address != self.profile.address])

    async def found_or_join(
        self, peers: Peers, role: str, log: Callable[[str], None]
    ) -> tuple[DirectoryIdentity, dict[str, str]]:
        """Probe until this member founds or joins a cluster, and return its new identity and the peers' addresses.

        Progress is logged periodically. Raises UsageError if retrying cannot help: there are two clusters, the join was
        permanently rejected, or this process is a duplicate.
        """
        logged, logged_at, backoff = "", -LOG_INTERVAL_SECONDS, INITIAL_BACKOFF_SECONDS
        while True:
            probed = set(peers())
            problems = await self._probe_all(list({*probed, *self.identity.met} - {self.profile.address}))
            self._changed = trio.Event()  # the decision below covers everything received so far
            decision = decide(
                self.identity, self.profile.cluster_name, self.profile.founders, self.profile.expect, self._seen
            )
            if isinstance(decision, FoundCluster):
                self.identity = assign_cluster(self.identity, decision.cluster, decision.founders)
                return self._remember_peers({peer.member: peer.address for peer in self._seen.values()})
            if isinstance(decision, JoinCluster):
                outcome = await self._join(decision, self._invited_as or self.identity.rejoins_as or role)
                if not isinstance(outcome, str):
                    return self._remember_peers(outcome)
            else:
                assert isinstance(decision, Wait)
                outcome = "; ".join([decision.reason, *problems])
            backoff = (
                INITIAL_BACKOFF_SECONDS if outcome != logged else min(backoff * BACKOFF_FACTOR, MAX_BACKOFF_SECONDS)
            )
            if outcome != logged or trio.current_time() - logged_at >= LOG_INTERVAL_SECONDS:
                log(outcome)
                logged, logged_at = outcome, trio.current_time()
            await self._wait_for_change(backoff, peers, probed)

    def _remember_peers(self, addresses: dict[str, str]) -> tuple[DirectoryIdentity, dict[str, str]]:
        self.identity = evolve(self.identity, met=tuple(sorted(addresses.values())))
        return self.identity, addresses

    async def _wait_for_change(self, seconds: float, peers: Peers, probed: set[str]) -> None:
        """Wait for an incoming probe with new information, a change in discovery, or the timeout."""
        await trio.sleep(INITIAL_BACKOFF_SECONDS)
        with trio.move_on_after(seconds - INITIAL_BACKOFF_SECONDS):
            while set(peers()) == probed:
                with trio.move_on_after(INITIAL_BACKOFF_SECONDS):
                    await self._changed.wait()
                    return

    async def _probe_all(self, addresses: list[str]) -> list[str]:
        """Probe all addresses concurrently and return the error messages. Raises UsageError like `announce`."""
        problems: list[str] = []
        duplicates: list[str] = []
        replaced: list[str] = []

        async def probe_one(address: str) -> None:
            try:
                reply = await self.send_probe(address)
                if reply.member == self.identity.member:  # possibly an alias of our own address
                    if reply.incarnation != self.identity.incarnation:
                        problems.append(f"{address}: also named {reply.member}, with another data directory")
                        if reply.cluster:
                            self._record_peer(reply)
                    elif self.profile.process and reply.process not in (0, self.profile.process):
                        duplicates.append(f"reported by the process at {address}")
                    return
                self._record_peer(reply)
                self._update_address(reply)
                self.foreign_members.pop(address, None)
                if self.is_foreign(reply):
                    self.foreign_members[address] = f"{reply.member} at {address} belongs to {reply.cluster}"
            except GraftError as error:
                if isinstance(error, Rejected) and error.reason == DUPLICATE:
                    duplicates.append(error.message)
                if isinstance(error, Rejected) and error.reason == REPLACED:
                    replaced.append(error.message)
                self._forget_peer(address)
                problems.append(with_address(address, error.message))

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(probe_one, address)
        if duplicates:
            raise duplicate_error(self.identity.member, min(duplicates))
        if replaced:
            raise UsageError(min(replaced), hint=EMPTY_HINT)
        return sorted(problems)

    async def _join(self, decision: JoinCluster, role: str) -> dict[str, str] | str:
        """Try to join, and return the members' addresses or an error message."""
        request = pb.JoinRequest(
            cluster_name=self.profile.cluster_name,
            member=self.identity.member,
            incarnation=self.identity.incarnation,
            address=self.profile.address,
            role=role,
            version=self.profile.version,
        )
        failure = ""
        for address in decision.addresses:
            try:
                probe = await self.send_probe(address)  # an invitation does not reveal the sender's release
                async with open_channel(address, security=self._security) as channel:
                    reply = await channel.call("Cluster", "Join", request, timeout=JOIN_SECONDS)
            except (Unreachable, Rejected) as error:
                if isinstance(error, Unreachable):
                    self._forget_peer(address)
                failure = with_address(address, error.message)
                continue
            if reply.cluster != decision.cluster:  # its data directory was replaced since the probe
                failure = f"{address}: its cluster changed from {decision.cluster} to {reply.cluster}"
                continue
            self.identity = evolve(assign_cluster(self.identity, reply.cluster), superseded=tuple(probe.superseded))
            return {member.id: member.address for member in reply.members if member.address}
        return failure
