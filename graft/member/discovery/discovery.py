"""The discovery loop, which runs a peer source and retries it after a failure."""

from __future__ import annotations

import logging
import os
import random
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager

import trio

from graft.config import Settings
from graft.errors import DiscoveryError
from graft.member.discovery.kinds import make_source
from graft.member.discovery.records import DiscoveryContext, Peer, PeerSource

INITIAL_BACKOFF_SECONDS = 0.2
MAX_BACKOFF_SECONDS = 30.0
BACKOFF_RESET_SECONDS = 60.0  # the backoff resets after this long without a failure

log = logging.getLogger("graft.discovery")


class RunningDiscovery:
    """A handle returned by `open_discovery`. `peers` holds the currently known peers."""

    def __init__(self, source: PeerSource) -> None:
        self.about = source.about
        self.peers: frozenset[Peer] = frozenset()
        self.problem: str | None = None  # the last lookup's error, if any
        self._source = source
        self._replaced = trio.Event()
        self._first_lookup_done = trio.Event()

    async def first_look(self) -> frozenset[Peer]:
        """Wait for the first lookup to succeed or fail, and return the peers."""
        await self._first_lookup_done.wait()
        return self.peers

    def use(self, source: PeerSource) -> None:
        """Switch to `source`. The known peers remain until its first report."""
        self._source, self.about = source, source.about
        self._replaced.set()
        log.info("discovering members via %s", source.about)

    def _report(self, peers: Iterable[Peer]) -> None:
        current = frozenset(peers)
        self.problem = None
        self._first_lookup_done.set()
        if current != self.peers:
            log.info("%s: %d peers (%s)", self.about, len(current), ", ".join(sorted(peer.address for peer in current)))
            self.peers = current

    def _record_failure(self, problem: str) -> None:
        if problem != self.problem:
            log.warning("%s: %s; keeping the known peers", self.about, problem)
        self.problem = problem
        self._first_lookup_done.set()


@asynccontextmanager
async def open_discovery(
    settings: Settings,
    *,
    address: str = "",
    environ: Mapping[str, str] | None = None,
    source: PeerSource | None = None,
    jitter: Callable[[], float] = random.random,
) -> AsyncIterator[RunningDiscovery]:
    """Discover members in the background for the duration of the block.

    Args:
        settings: The member's settings. `settings.discovery` selects the method.
        address: This member's advertised `host:port`, which mDNS announces.
        environ: Environment variables. Defaults to `os.environ`.
        source: A source to use instead of the configured one.
        jitter: Returns random numbers between 0 and 1 for the retry backoff.

    Raises:
        DiscoveryUnfit: If the method is unknown, or lacks a required extra or setting.
    """
    if source is None:
        source = make_source(DiscoveryContext(settings, address, dict(os.environ) if environ is None else environ))
    discovery = RunningDiscovery(source)
    log.info("discovering members via %s", source.about)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_run, discovery, jitter)
        try:
            yield discovery
        finally:
            discovery._first_lookup_done.set()
            nursery.cancel_scope.cancel()


async def _run(discovery: RunningDiscovery, jitter: Callable[[], float]) -> None:
    while True:
        discovery._replaced = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_watch_with_retries, discovery._source, discovery, jitter)
            await discovery._replaced.wait()
            nursery.cancel_scope.cancel()


async def _watch_with_retries(source: PeerSource, discovery: RunningDiscovery, jitter: Callable[[], float]) -> None:
    backoff = INITIAL_BACKOFF_SECONDS
    while True:
        started_at = trio.current_time()
        try:
            await source.watch(discovery._report)
        except Exception as error:  # All members poll the same source, so one bad response could end them all.
            discovery._record_failure(str(error) if isinstance(error, DiscoveryError) else repr(error))
        else:
            return
        if trio.current_time() - started_at > BACKOFF_RESET_SECONDS:
            backoff = INITIAL_BACKOFF_SECONDS
        await trio.sleep(backoff * (0.5 + jitter() / 2))
        backoff = min(backoff * 2, MAX_BACKOFF_SECONDS)
