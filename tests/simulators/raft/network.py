"""The simulated network, with the faults that only the Raft simulator injects.

A clogged link holds messages and releases them in a burst. A deaf link drops only responses, like a half-open
connection. A link with limited bandwidth carries one message at a time, in order, like a TCP connection.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from attrs import Factory, define

from graft.sim.heap import Heap
from graft.sim.network import RELIABLE, Deliver, Link, Network, Pair, Rates
from graft.sim.rng import SplitMix


@define
class _RaftLink(Link):
    rates: Rates | None = None  # overrides the network's rates
    cost_us: Callable[[Any], int] | None = None  # a message's transmission time, if bandwidth is limited
    busy_until_us: int = 0
    clogs: int = 0
    deaf: int = 0
    held: list[Any] = Factory(list)
    recent: deque[Any] | None = None  # set while recording


class RaftNetwork(Network):
    _links: Mapping[Pair, _RaftLink]

    def __init__(
        self, heap: Heap, rng: SplitMix, deliver: Deliver, fired: Counter[str], *, is_response: Callable[[Any], bool]
    ) -> None:
        super().__init__(heap, rng, deliver, fired)
        self._links = defaultdict(_RaftLink)
        self._is_answer = is_response

    def send(self, source: str, target: str, message: Any) -> None:
        link = self._links[source, target]
        rates, heap = link.rates or self.rates, self._heap
        if link.recent is not None:
            link.recent.append(message)
        noise = self._rng.u64()
        delay = link.distance_us + rates.floor_us + self._rng.exponential(rates.delay_us)
        if link.cuts:
            self._fired["net.cut"] += 1
        elif link.deaf and self._is_answer(message):
            self._fired["net.deaf"] += 1
        elif (noise & 0xFFFFF) * 1000 >> 20 < rates.drop:
            self._fired["net.drop"] += 1
        elif link.in_flight >= rates.queue:
            self._fired["net.overflow"] += 1
        else:
            if link.cost_us is not None:
                link.busy_until_us = max(link.busy_until_us, heap.now_us + delay) + link.cost_us(message)
                delay = link.busy_until_us - heap.now_us
            self._transmit(source, target, message, rates, delay, noise)

    def _arrive(self, link: Link, source: str, target: str, message: Any) -> None:
        assert isinstance(link, _RaftLink)
        if link.clogs and not link.cuts:
            link.in_flight -= 1
            self._fired["net.clog"] += 1
            link.held.append(message)
        else:
            super()._arrive(link, source, target, message)

    def limit_bandwidth(self, pair: Pair, bytes_per_second: int, size_of: Callable[[Any], int]) -> None:
        """Limit the bandwidth of a link. Healing does not remove the limit."""
        self._links[pair].cost_us = lambda message: size_of(message) * 1_000_000 // bytes_per_second

    def drop_responses(self, pairs: Iterable[Pair]) -> None:
        """Drop only responses on these links."""
        for pair in pairs:
            self._links[pair].deaf += 1

    def restore_responses(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._links[pair].deaf -= 1

    def clog(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._links[pair].clogs += 1

    def unclog(self, pairs: Iterable[Pair]) -> None:
        """Undo one `clog`, releasing the held messages in order."""
        for source, target in pairs:
            link = self._links[source, target]
            link.clogs -= 1
            if link.clogs == 0:
                held, link.held = link.held, []
                for message in held:
                    link.in_flight += 1
                    self._heap.after(0, self._arrive, link, source, target, message)

    def record(self, pair: Pair) -> None:
        """Start recording a link's most recent messages for `replay`."""
        self._links[pair].recent = deque(maxlen=12)

    def replay(self, pair: Pair, within_us: int) -> None:
        """Redeliver the recorded messages as late duplicates, spread over `within_us`."""
        link = self._links[pair]
        recorded, link.recent = link.recent or (), None
        for message in recorded:
            self._fired["net.replayed"] += 1
            link.in_flight += 1
            self._heap.after(self._rng.below(within_us + 1), self._arrive, link, *pair, message)

    def heal_all(self, members: Sequence[str]) -> None:
        """Make all links between these members reliable, dropping any held messages."""
        for source in members:
            for target in members:
                link = self._links[source, target]
                link.cuts = link.clogs = link.deaf = 0
                link.held.clear()
                link.rates = RELIABLE

    def is_connected(self, one: str, other: str) -> bool:
        """Return whether two members are connected in both directions."""
        return not any(
            link.cuts or link.clogs or link.deaf for link in (self._links[one, other], self._links[other, one])
        )
