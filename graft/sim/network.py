"""A simulated network of directed links that fail independently.

A link can drop, duplicate, delay and reorder messages, and has a bounded queue. A clogged link holds messages and
releases them in a burst. A cut link also drops messages in flight; cuts are counted, so overlapping partitions heal
independently. A deaf link drops only responses, like a half-open connection. A link with limited bandwidth carries
one message at a time, in order, like a TCP connection.

Every message consumes the same number of random draws whatever the rates, so removing a fault does not shift the random
stream.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from attrs import frozen

from graft.sim.heap import Heap
from graft.sim.rng import SplitMix

Pair = tuple[str, str]  # (source, target)
Deliver = Callable[[str, str, Any], None]


@frozen
class Rates:
    """The background behavior of links. Messages beyond `queue` in flight are dropped."""

    drop: int = 0  # per mille
    duplicate: int = 0  # per mille
    delay_us: int = 1_000  # mean of an exponential distribution, on top of `floor_us`
    floor_us: int = 50
    queue: int = 1_000_000


RELIABLE = Rates()
ROUND_TRIP_US = 80_000  # between regions


class _Link:
    __slots__ = (
        "busy_until_us",
        "clogs",
        "cost_us",
        "cuts",
        "deaf",
        "distance_us",
        "held",
        "in_flight",
        "rates",
        "recent",
    )

    def __init__(self) -> None:
        self.rates: Rates | None = None  # overrides the network's rates
        self.distance_us = 0  # added to every delay
        self.cost_us: Callable[[Any], int] | None = None  # a message's transmission time, if bandwidth is limited
        self.busy_until_us = 0
        self.cuts = 0
        self.clogs = 0
        self.deaf = 0
        self.in_flight = 0
        self.held: list[Any] = []
        self.recent: deque[Any] | None = None  # set while recording


class Network:
    """The links between all members. `fired` counts the faults that affected a message."""

    def __init__(
        self,
        heap: Heap,
        rng: SplitMix,
        deliver: Deliver,
        fired: Counter[str],
        *,
        is_response: Callable[[Any], bool] = lambda message: False,
    ) -> None:
        self.rates = RELIABLE
        self._heap = heap
        self._rng = rng
        self._deliver = deliver
        self._fired = fired
        self._is_answer = is_response
        self._links: dict[Pair, _Link] = {}

    def set_regions(self, regions: Mapping[str, str]) -> None:
        """Add wide-area latency between members of different regions. Healing does not remove it."""
        for source, target in both_ways(regions, regions):
            if regions[source] != regions[target]:
                self._link((source, target)).distance_us = ROUND_TRIP_US // 2

    def limit_bandwidth(self, pair: Pair, bytes_per_second: int, size_of: Callable[[Any], int]) -> None:
        """Limit the bandwidth of a link. Healing does not remove the limit."""
        self._link(pair).cost_us = lambda message: size_of(message) * 1_000_000 // bytes_per_second

    def send(self, source: str, target: str, message: Any) -> None:
        link = self._links.get((source, target))
        if link is None:
            link = self._link((source, target))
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
            link.in_flight += 1
            heap.after(delay, self._arrive, link, source, target, message)
            if (noise >> 20 & 0xFFFFF) * 1000 >> 20 < rates.duplicate:
                self._fired["net.duplicate"] += 1
                link.in_flight += 1
                # Use 24 more bits of the same draw to delay the copy by up to twenty times the mean.
                later = link.distance_us + rates.floor_us + (rates.delay_us * 20 * (noise >> 40) >> 24)
                heap.after(later, self._arrive, link, source, target, message)

    def _arrive(self, link: _Link, source: str, target: str, message: Any) -> None:
        link.in_flight -= 1
        if link.cuts:
            self._fired["net.cut"] += 1
        elif link.clogs:
            self._fired["net.clog"] += 1
            link.held.append(message)
        else:
            self._deliver(source, target, message)

    def cut(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._link(pair).cuts += 1

    def heal(self, pairs: Iterable[Pair]) -> None:
        """Undo one `cut` of the same pairs."""
        for pair in pairs:
            link = self._link(pair)
            link.cuts -= 1
            assert link.cuts >= 0, "healed more often than cut"

    def drop_responses(self, pairs: Iterable[Pair]) -> None:
        """Drop only responses on these links."""
        for pair in pairs:
            self._link(pair).deaf += 1

    def restore_responses(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._link(pair).deaf -= 1

    def clog(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._link(pair).clogs += 1

    def unclog(self, pairs: Iterable[Pair]) -> None:
        """Undo one `clog`, releasing the held messages in order."""
        for source, target in pairs:
            link = self._link((source, target))
            link.clogs -= 1
            if link.clogs == 0:
                held, link.held = link.held, []
                for message in held:
                    link.in_flight += 1
                    self._heap.after(0, self._arrive, link, source, target, message)

    def record(self, pair: Pair) -> None:
        """Start recording a link's most recent messages for `replay`."""
        self._link(pair).recent = deque(maxlen=12)

    def replay(self, pair: Pair, within_us: int) -> None:
        """Redeliver the recorded messages as late duplicates, spread over `within_us`."""
        link = self._link(pair)
        recorded, link.recent = link.recent or (), None
        for message in recorded:
            self._fired["net.replayed"] += 1
            link.in_flight += 1
            self._heap.after(self._rng.below(within_us + 1), self._arrive, link, *pair, message)

    def heal_all(self, members: Sequence[str]) -> None:
        """Make all links between these members reliable, dropping any held messages."""
        for source in members:
            for target in members:
                link = self._link((source, target))
                link.cuts = link.clogs = link.deaf = 0
                link.held.clear()
                link.rates = RELIABLE

    def is_connected(self, one: str, other: str) -> bool:
        """Return whether two members are connected in both directions."""
        links = (self._link((one, other)), self._link((other, one)))
        return not any(link.cuts or link.clogs or link.deaf for link in links)

    def _link(self, pair: Pair) -> _Link:
        link = self._links.get(pair)
        if link is None:
            link = self._links[pair] = _Link()
        return link


def both_ways(left: Iterable[str], right: Iterable[str]) -> list[Pair]:
    """Return all links between two groups, in both directions."""
    others = list(right)
    return [pair for a in left for b in others for pair in ((a, b), (b, a))]


def _split(members: list[str], size: int, rng: SplitMix) -> list[Pair]:
    chosen = rng.sample(members, size)
    return both_ways(sorted(chosen), [m for m in members if m not in chosen])


def uniform_size(members: list[str], rng: SplitMix) -> list[Pair]:
    """Partition into two groups, with a uniformly distributed minority size."""
    return _split(members, rng.between(1, max(1, len(members) // 2)), rng)


def uniform_membership(members: list[str], rng: SplitMix) -> list[Pair]:
    """Partition into two groups by a coin toss per member."""
    left = [m for m in members if rng.chance(500)]
    return both_ways(left, [m for m in members if m not in left])


def isolate(members: list[str], rng: SplitMix) -> list[Pair]:
    """Isolate one member."""
    return _split(members, 1, rng)


def send_only(members: list[str], rng: SplitMix) -> list[Pair]:
    """Cut one member's incoming links."""
    victim = rng.choice(members)
    return [(m, victim) for m in members if m != victim]


def receive_only(members: list[str], rng: SplitMix) -> list[Pair]:
    """Cut one member's outgoing links."""
    victim = rng.choice(members)
    return [(victim, m) for m in members if m != victim]


def one_way(members: list[str], rng: SplitMix) -> list[Pair]:
    """Cut a single directed link."""
    source, target = rng.sample(members, 2)
    return [(source, target)]


def bridge(members: list[str], rng: SplitMix) -> list[Pair]:
    """Partition into two groups that share one member."""
    order = rng.sample(members, len(members))
    half = (len(order) - 1) // 2
    return both_ways(order[1 : 1 + half], order[1 + half :])


def ring(members: list[str], rng: SplitMix) -> list[Pair]:
    """Connect only neighbors on a ring, so that each member sees a different majority."""
    order = rng.sample(members, len(members))
    count = len(order)
    reach = (count // 2 + 1) // 2
    near = {(i, (i + step) % count) for i in range(count) for step in range(-reach, reach + 1)}
    return [(order[i], order[j]) for i in range(count) for j in range(count) if (i, j) not in near]


PARTITION_SHAPES: dict[str, Callable[[list[str], SplitMix], list[Pair]]] = {
    "uniform_size": uniform_size,
    "uniform_membership": uniform_membership,
    "isolate": isolate,
    "send_only": send_only,
    "receive_only": receive_only,
    "one_way": one_way,
    "bridge": bridge,
    "ring": ring,
}
