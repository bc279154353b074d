"""Detection of peers that belong to another cluster, where they may run the same steps.

A starting member exits in two cases:

- Its cluster was recovered. `graft recover` keeps a directory's incarnation, so a member of this configuration then
  answers for another cluster. If the original still serves this one, that is a copy in a drill, and is ignored.
- It would serve a restored directory for the first time, beside a configured peer of another cluster.

Neither is recorded, unlike fencing (`graft.member.server.fencing`), which would let a drill stop production for good.
A member that has joined only warns, so that nobody can stop it by running another cluster.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from logging import WARNING
from typing import Final

import trio
from attrs import evolve

from graft.errors import GraftError, UsageError
from graft.member.cluster.member import ClusterMember
from graft.member.server.background import ANNOUNCE_SECONDS, known_addresses
from graft.member.server.identity import check_not_fenced
from graft.member.server.lifecycle import MemberProcess
from graft.member.server.prober import EMPTY_HINT, PROBE_TIMEOUT_SECONDS, RUNNING, Prober, duplicate_error
from graft.transport.peers import PeerHub
from graft.transport.proto import graft_pb2 as pb

SHORT_WAIT_SECONDS: Final = 0.25  # for silent peers, if the member is needed at once
MAX_WAIT_SECONDS: Final = PROBE_TIMEOUT_SECONDS + 0.5  # leaves time for a discovery lookup
SERVING_INTERVAL_SECONDS: Final = 10.0

ConfiguredPeers = Callable[[], Awaitable[Collection[str]]]
"""A function that returns the addresses that the settings designate, once they have been looked up."""


class OtherClusters:
    """A member's watch for other clusters. Start `run`, and then call `admit` before the member runs."""

    def __init__(
        self, serving: MemberProcess, member: ClusterMember, prober: Prober, hub: PeerHub, peers: ConfiguredPeers
    ) -> None:
        self._serving = serving
        self._member = member
        self._prober = prober
        self._hub = hub
        self._peers = peers
        self._replies: dict[str, pb.ProbeReply] = {}  # the latest from each address that responds
        self._drills: set[str] = set()  # the clusters that were recovered from a copy
        self._checked = trio.Event()
        self._started_at = trio.current_time()

    async def run(self) -> None:
        """Probe the peers periodically. Raises UsageError if this member must not start."""
        while True:
            is_starting = not self._serving.has_joined
            configured = await self._probe_peers(is_starting=is_starting)
            foreign = [
                f"{reply.member} at {address} belongs to another cluster, {reply.cluster}"
                for address, reply in sorted(self._replies.items())
                if address in configured and self._prober.is_foreign(reply)
            ]
            if is_starting and not self._prober.identity.fenced_by:  # fencing has its own error
                self._check_start(foreign)
            self._checked.set()
            advice = "clusters cannot be merged, and may run the same steps: stop one, or correct `discovery`"
            warnings = tuple(f"{text}; {advice}" for text in foreign)
            for text in warnings:
                if text not in self._serving.peer_warnings:
                    self._serving.log(WARNING, text)
            self._serving.peer_warnings = warnings
            await trio.sleep(SERVING_INTERVAL_SECONDS if self._serving.has_joined else ANNOUNCE_SECONDS)

    async def admit(self) -> None:
        """Wait until the member may vote and run steps, and record that it is about to."""
        await self._wait_for_probes()
        check_not_fenced(self._prober.identity)
        self._prober.is_starting = False
        if self._prober.identity.is_imported:
            self._serving.identity = self._prober.identity = evolve(self._prober.identity, is_imported=False)
            await self._prober.save()

    async def _wait_for_probes(self) -> None:
        """Wait for the first probes. If silent peers only delay an ordinary restart, they finish in the background."""
        while not self._checked.is_set():
            with trio.move_on_after(SHORT_WAIT_SECONDS):
                await self._checked.wait()
            if self._prober.identity.is_imported or self._successors():
                continue
            is_needed = self._member.host.driver.identity.sole or self._running()
            if is_needed or trio.current_time() - self._started_at >= MAX_WAIT_SECONDS:
                return

    async def _probe_peers(self, *, is_starting: bool) -> Collection[str]:
        """Update the replies, and return the configured addresses."""
        recorded = set[str]()
        if is_starting:
            recorded = {*self._prober.identity.met, *known_addresses(self._member).values()}
        async with trio.open_nursery() as nursery:
            for address in recorded:
                nursery.start_soon(self._probe, address, is_starting)
            configured = await self._peers()
            for address in set(configured) - recorded:
                nursery.start_soon(self._probe, address, is_starting)
        for address in self._replies.keys() - {*recorded, *configured}:
            del self._replies[address]
        return configured

    async def _probe(self, address: str, is_starting: bool) -> None:
        if address == self._serving.address or (not is_starting and self._is_connected(address)):
            return
        try:
            self._replies[address] = await self._prober.send_probe(address, is_passive=not is_starting)
        except GraftError:  # `Prober.announce` reports the rejections that matter
            self._replies.pop(address, None)

    def _is_connected(self, address: str) -> bool:
        reply = self._replies.get(address)
        if reply is None or reply.cluster != self._prober.identity.cluster:
            return False
        return any(peer.connected and peer.member == reply.member for peer in self._hub.statuses())

    def _running(self) -> set[int]:
        """Return the incarnations of the peers in this cluster that have passed their own check."""
        cluster = self._prober.identity.cluster
        replies = self._replies.values()
        return {reply.incarnation for reply in replies if reply.cluster == cluster and reply.state == RUNNING}

    def _successors(self) -> list[tuple[str, pb.ProbeReply]]:
        """Return the members of this configuration that answer for another cluster, with their addresses."""
        members = {(peer.id, peer.incarnation) for peer in self._member.configuration.members}
        return [
            (address, reply)
            for address, reply in sorted(self._replies.items())
            if self._prober.is_foreign(reply) and (reply.member, reply.incarnation) in members
        ]

    def _check_start(self, foreign: list[str]) -> None:
        identity = self._prober.identity
        originals = self._running()
        if originals:  # the cluster is alive, so this directory is an original too
            originals.add(identity.incarnation)
        for address, reply in self._successors():
            if reply.incarnation in originals:
                self._drills.add(reply.cluster)
            if reply.cluster in self._drills:
                continue
            if reply.incarnation == identity.incarnation:
                raise duplicate_error(identity.member, f"the process at {address} serves {reply.cluster}")
            raise UsageError(
                f"{identity.member} would resume a lost cluster: "
                f"{reply.member} at {address} was recovered as {reply.cluster}",
                hint=f"{EMPTY_HINT}; if that is only a drill on a copy, stop the drill and start this member again",
            )
        if identity.is_imported and foreign:
            raise UsageError(
                f"{identity.member} would found a second cluster with restored or local data: {'; '.join(foreign)}",
                hint=f"{EMPTY_HINT} that cluster, or remove those peers from `discovery` to run a separate one; "
                "to restore the whole cluster, stop them and move their data aside first",
            )
