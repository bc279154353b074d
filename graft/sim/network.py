"""A simulated network of directed links that fail independently.

A link can drop, duplicate, delay and reorder messages, and has a bounded queue. A cut link also drops messages in
flight; cuts are counted, so overlapping partitions heal independently.

Every message consumes the same number of random draws whatever the rates, so removing a fault does not shift the random
stream.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from attrs import define, frozen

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


@define
class Link:
    """The state of one direction between two members."""

    distance_us: int = 0  # added to every delay
    cuts: int = 0
    in_flight: int = 0


class Network:
    """The links between all members. `fired` counts the faults that affected a message."""

    def __init__(self, heap: Heap, rng: SplitMix, deliver: Deliver, fired: Counter[str]) -> None:
        self.rates = RELIABLE
        self._heap = heap
        self._rng = rng
        self._deliver = deliver
        self._fired = fired
        self._links: Mapping[Pair, Link] = defaultdict(Link)

    def set_regions(self, regions: Mapping[str, str]) -> None:
        """Add wide-area latency between members of different regions. Healing does not remove it."""
        for source, target in both_ways(regions, regions):
            if regions[source] != regions[target]:
                self._links[source, target].distance_us = ROUND_TRIP_US // 2

    def send(self, source: str, target: str, message: Any) -> None:
        link = self._links[source, target]
        rates = self.rates
        noise = self._rng.u64()
        delay = link.distance_us + rates.floor_us + self._rng.exponential(rates.delay_us)
        if link.cuts:
            self._fired["net.cut"] += 1
        elif (noise & 0xFFFFF) * 1000 >> 20 < rates.drop:
            self._fired["net.drop"] += 1
        elif link.in_flight >= rates.queue:
            self._fired["net.overflow"] += 1
        else:
            self._transmit(source, target, message, rates, delay, noise)

    def _transmit(self, source: str, target: str, message: Any, rates: Rates, delay: int, noise: int) -> None:
        link = self._links[source, target]
        link.in_flight += 1
        self._heap.after(delay, self._arrive, link, source, target, message)
        if (noise >> 20 & 0xFFFFF) * 1000 >> 20 < rates.duplicate:
            self._fired["net.duplicate"] += 1
            link.in_flight += 1
            # Use 24 more bits of the same draw to delay the copy by up to twenty times the mean.
            later = link.distance_us + rates.floor_us + (rates.delay_us * 20 * (noise >> 40) >> 24)
            self._heap.after(later, self._arrive, link, source, target, message)

    def _arrive(self, link: Link, source: str, target: str, message: Any) -> None:
        link.in_flight -= 1
        if link.cuts:
            self._fired["net.cut"] += 1
        else:
            self._deliver(source, target, message)

    def cut(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._links[pair].cuts += 1

    def heal(self, pairs: Iterable[Pair]) -> None:
        """Undo one `cut` of the same pairs."""
        for pair in pairs:
            link = self._links[pair]
            link.cuts -= 1
            assert link.cuts >= 0, "healed more often than cut"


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
