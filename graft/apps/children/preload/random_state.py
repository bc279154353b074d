"""New seeds for the random generators that a fork has copied, which would otherwise give every child the same numbers.

A child gets what its own import would have given it: a generator that the system seeded is seeded again, and one with
an explicit seed is left alone. Only the moment of seeding shows which is which, so the import is watched.
"""

from __future__ import annotations

import random
import secrets
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from graft.apps.children.preload.patches import replaced


class RandomState:
    """The generators of `random` and NumPy that the system has seeded."""

    def __init__(self) -> None:
        self._generators: dict[int, random.Random] = {}  # by `id`, since a subclass may be unhashable
        self._entropy: set[int] = set()  # which NumPy has drawn for its seeds
        self._bit_generators: list[Any] = []
        self._is_watching = False

    @contextmanager
    def watching_seeds(self) -> Iterator[None]:
        original_seed = random.Random.seed
        original_randbits = secrets.randbits

        # Modules keep references to these two, which therefore outlive the block.
        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            original_seed(generator, a, version)
            if self._is_watching and a is None:
                self._generators[id(generator)] = generator
            elif self._is_watching:
                self._generators.pop(id(generator), None)

        def randbits(k: int) -> int:
            bits = original_randbits(k)
            if self._is_watching:
                self._entropy.add(bits)
            return bits

        self._is_watching = True
        try:
            with replaced(random.Random, "seed", seed), replaced(secrets, "randbits", randbits):
                yield
        finally:
            self._is_watching = False

    def find_bit_generators(self, objects: Iterable[Any]) -> None:
        """Pick NumPy's generators from all objects of the process."""
        if (module := sys.modules.get("numpy.random")) is None:
            return
        for candidate in objects:
            if issubclass(type(candidate), module.BitGenerator):  # `isinstance` would evaluate a lazy object.
                entropy = getattr(candidate._seed_seq, "entropy", None)
                if isinstance(entropy, int) and entropy in self._entropy:
                    self._bit_generators.append(candidate)

    def reseed(self) -> None:
        """Give this fork its own numbers. Python has done so for the functions of `random`."""
        for generator in self._generators.values():
            random.Random.seed(generator)
        for bit_generator in self._bit_generators:
            fresh = type(bit_generator)()
            bit_generator.state = fresh.state
            # `Generator.spawn` derives its generators from the seed, not from the state.
            bit_generator._seed_seq.__init__(fresh._seed_seq.entropy)
        if (module := sys.modules.get("numpy.random")) is not None:
            module.seed()
