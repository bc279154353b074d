"""An in-process cluster member, used by `graft serve` and by programs that embed Graft.

::

    async with Factory(graft.config.load(["member.toml"]).settings).open() as cluster:
        run_id = await cluster.runs.start_run(Start(plan, {"n": 3}, base="flows"))
        await cluster.operators.drain("b")

Do not block the Trio thread, which also sends heartbeats. Blocking it for a third of a second costs the member its
leadership, and a few seconds cost it its steps. Put heavy work in steps, which run in separate processes.
"""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager

import trio

from graft.config import Settings
from graft.config.consistency import is_single_node
from graft.member.cluster.member import ClusterRuns
from graft.member.cluster.operators import ClusterOperators
from graft.member.discovery.discovery import RunningDiscovery, open_discovery
from graft.member.discovery.kinds import is_configured, make_source
from graft.member.discovery.records import DiscoveryContext
from graft.member.server.background import LogSink
from graft.member.server.configuration import member_capacity
from graft.member.server.lifecycle import MemberProcess
from graft.member.server.process import open_member_process
from graft.member.server.transports import OpenTransport, open_relay
from graft.member.server.web import OpenWeb
from graft.observability.audit import Audit, log_audit_record
from graft.stored_names import keep_released_names

log = logging.getLogger("graft.cluster")


class Cluster:
    """A handle to the cluster through the local member, which forwards requests to the leader as needed.

    Attributes:
        runs: Starts, watches and inspects runs.
        operators: Manages the membership.
    """

    def __init__(self, serving: MemberProcess) -> None:
        assert serving.member is not None
        assert serving.operators is not None
        self._serving, self._member = serving, serving.member
        self.runs: ClusterRuns = serving.member.runs
        self.operators: ClusterOperators = serving.operators

    @property
    def id(self) -> str:
        return self._serving.identity.cluster

    @property
    def member(self) -> str:
        """The name of this member."""
        return self._member.id

    @property
    def address(self) -> str:
        """This member's advertised address."""
        return self._serving.address

    @property
    def leader(self) -> str | None:
        """The current leader, if known."""
        return self._member.host.driver.leader

    @property
    def running(self) -> int:
        """The number of steps running on this member."""
        return self._member.host.running

    async def offer(self, settings: Settings) -> None:
        """Advertise `settings.resources` as this member's capacity. Takes effect once there is a leader."""
        await self._member.set_capacity(member_capacity(settings, self.address))

    async def stop(self) -> None:
        """Shut down gracefully. Call this before leaving the `Factory.open` block.

        The member stops accepting work, transfers leadership, waits up to `engine.drain_timeout` for running steps and
        releases the rest.
        """
        await self._serving.stop()


class Factory:
    """A factory that runs one cluster member at a time.

    Args:
        settings: The member's settings.
        tell: Receives operator messages as `(level, message)`, like `Logger.log`.
        audit: Receives audit records.
        web: Serves `web.listen`. Pass `graft.web.member.open_member_web` if that is set.
        transport: Opens a custom transport, given the settings. Overrides `transport.kind`.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        tell: LogSink = log.log,
        audit: Audit = log_audit_record,
        web: OpenWeb | None = None,
        transport: OpenTransport | None = None,
    ) -> None:
        self._settings, self._log, self._audit, self._web = settings, tell, audit, web
        self._transport = transport
        self._address = ""  # the advertised address, once listening
        self._discovery: RunningDiscovery | None = None
        self._is_discovering = trio.Event()
        self.cluster: Cluster | None = None  # set while open

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Cluster]:
        """Run the member for the duration of the block. Entering waits until it has founded or joined a cluster.

        Errors may be wrapped in an exception group.

        Raises:
            StorageError: If the data directory is unusable.
            UsageError: If the settings are invalid.
            OSError: If an address is in use.
        """
        async with open_relay(self._settings, self._transport) as relay, trio.open_nursery() as nursery:

            def on_listening(address: str) -> None:
                """Start discovery now that the port to announce is known."""
                self._address = address
                self._is_discovering = trio.Event()
                if not is_single_node(self._settings):
                    nursery.start_soon(self._discover)

            async with open_member_process(
                self._settings,
                peers=self._peers,
                log=self._log,
                audit=self._audit,
                on_listening=on_listening,
                web=self._web,
                relay=relay,
                configured_peers=self._configured_peers,
            ) as serving:
                self.cluster = Cluster(serving)
                try:
                    yield self.cluster
                finally:
                    self.cluster = None
            nursery.cancel_scope.cancel()

    async def _discover(self) -> None:
        async with open_discovery(self._settings, address=self._address) as self._discovery:
            self._is_discovering.set()
            await trio.sleep_forever()

    async def _configured_peers(self) -> list[str]:
        if is_single_node(self._settings) or not is_configured(self._settings, os.environ):
            await trio.lowlevel.checkpoint()
            return []
        await self._is_discovering.wait()
        assert self._discovery is not None
        return [peer.address for peer in await self._discovery.first_look()]

    def _peers(self) -> Iterable[str]:
        return [peer.address for peer in self._discovery.peers] if self._discovery else []

    async def use(self, settings: Settings, changed: Collection[str]) -> None:
        """Apply reloaded `settings`, in which the keys in `changed` have new values.

        Raises:
            DiscoveryError: If the new discovery settings are unusable.
        """
        self._settings = settings
        if self._discovery is not None and any(key.startswith("discovery.") for key in changed):
            self._discovery.use(make_source(DiscoveryContext(settings, self._address)))
        if self.cluster is not None and any(key.startswith(("resources.", "engine.leader_region")) for key in changed):
            await self.cluster.offer(settings)


keep_released_names(__name__)
