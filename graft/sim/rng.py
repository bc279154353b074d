"""Random numbers that are reproducible across platforms and Python versions, using only integer arithmetic.

The generator is SplitMix64 (Steele, Lea, Flood: *Fast splittable pseudorandom number generators*, OOPSLA 2014), which
is cheap in pure Python. It is not cryptographically secure.

Each component derives its own stream from the master seed and its name, so an extra draw in one does not affect the
others.
"""

from __future__ import annotations

from collections.abc import MutableSequence, Sequence
from hashlib import blake2b

_MASK = (1 << 64) - 1
_GAMMA = 0x9E3779B97F4A7C15
_LN2_16 = 45426  # ln 2 in units of 2**-16


class SplitMix:
    """A random stream. Implements `graft.interfaces.Entropy`."""

    __slots__ = ("_state",)

    def __init__(self, seed: int) -> None:
        self._state = seed & _MASK

    def u64(self) -> int:
        """Return a uniform integer in `[0, 2**64)`."""
        z = self._state = (self._state + _GAMMA) & _MASK
        z = ((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        z = ((z ^ (z >> 27)) * 0x94D049BB133111EB) & _MASK
        return z ^ (z >> 31)

    def below(self, n: int) -> int:
        """Return a uniform integer in `[0, n)`, for n >= 1. The bias is below n / 2**64."""
        return (self.u64() * n) >> 64

    def between(self, low: int, high: int) -> int:
        """Return a uniform integer in `[low, high]`."""
        return low + ((self.u64() * (high - low + 1)) >> 64)

    def chance(self, per_mille: int) -> bool:
        """Return True with the given probability. A rate of 0 still draws, so the stream does not shift."""
        return (self.u64() * 1000) >> 64 < per_mille

    def random(self) -> float:
        """Return a 53-bit float in `[0, 1)`, computed exactly."""
        return (self.u64() >> 11) * (1.0 / (1 << 53))

    def exponential(self, mean: int) -> int:
        """Return an approximately exponential integer with the given mean, at most 44 times the mean.

        This uses -ln u = ln 2 · -log2 u, with log2 interpolated linearly between powers of two (error at most 0.087).
        """
        u = self.u64() | 1
        bits = u.bit_length()
        fraction = ((u << (64 - bits)) >> 47) & 0xFFFF  # the 16 bits below the highest one
        log2 = ((64 - (bits - 1)) << 16) - fraction
        return (mean * log2 * _LN2_16) >> 32

    def choice[T](self, items: Sequence[T]) -> T:
        return items[self.below(len(items))]

    def sample[T](self, items: Sequence[T], count: int) -> list[T]:
        """Return `count` distinct items in random order."""
        pool = list(items)
        self.shuffle(pool)
        return pool[:count]

    def shuffle[T](self, items: MutableSequence[T]) -> None:
        for last in range(len(items) - 1, 0, -1):
            other = self.below(last + 1)
            items[last], items[other] = items[other], items[last]


def stream(seed: int, *name: str | int) -> SplitMix:
    """Derive a named stream from a master seed."""
    text = "\x1f".join(map(str, (seed, *name)))
    return SplitMix(int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big"))
