"""New seeds for the random generators that a fork has copied, which would otherwise give every child the same numbers.

A child gets what its own import would have given it: a generator that the system seeded is seeded again, and one with
an explicit seed is left alone. Only the moment of seeding shows which is which, so the import is watched.

A copy is first seeded by the system and then gets the state of its source, so the source decides. NumPy's assignments
cannot be watched, but the state of most of its generators names a *stream*, which neither draws nor jumps change.
The source may be gone by the end of the import, so its seed sequence is recorded when it is created.
"""

from __future__ import annotations

import random
import secrets
import sys
from abc import ABCMeta
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from graft.apps.children.preload.patches import replaced


class RandomState:
    """The generators of `random` and NumPy that the system has seeded."""

    def __init__(self) -> None:
        self._generators: dict[int, random.Random] = {}  # by `id`, since a subclass may be unhashable
        self._entropy: set[int] = set()  # which NumPy has drawn for its seeds
        self._source_sequences: list[Any] = []  # with that entropy, from which generators were created
        self._bit_generators: list[Any] = []
        self._seed_sequences: list[Any] = []
        self._is_watching = False

    @contextmanager
    def watching_seeds(self) -> Iterator[None]:
        original_seed = random.Random.seed
        original_getstate = random.Random.getstate
        original_setstate = random.Random.setstate
        original_global_getstate = random.getstate
        original_instancecheck = ABCMeta.__instancecheck__
        original_randbits = secrets.randbits
        system_states: set[tuple[int, ...]] = set()

        # Modules keep references to these functions, which therefore outlive the block.
        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            original_seed(generator, a, version)
            if self._is_watching:
                self._record(generator, is_from_system=a is None)

        def getstate(generator: random.Random) -> tuple[Any, ...]:
            state = original_getstate(generator)
            if self._is_watching and id(generator) in self._generators:
                system_states.add(state[1])
            return state

        def global_getstate() -> tuple[Any, ...]:
            state = original_global_getstate()
            if self._is_watching:
                system_states.add(state[1])
            return state

        def setstate(generator: random.Random, state: tuple[Any, ...]) -> None:
            original_setstate(generator, state)
            if self._is_watching:
                words = tuple(state[1])
                self._record(generator, is_from_system=words in system_states or words == original_global_getstate()[1])

        def randbits(k: int) -> int:
            bits = original_randbits(k)
            if self._is_watching:
                self._entropy.add(bits)
            return bits

        # NumPy's classes cannot be patched, but each new bit generator asks whether its seed is an `ISeedSequence`.
        def instancecheck(cls: ABCMeta, instance: Any) -> bool:
            is_instance = original_instancecheck(cls, instance)
            is_sequence = is_instance and cls.__name__ == "ISeedSequence"
            if self._is_watching and is_sequence and self._has_system_entropy(instance):
                self._source_sequences.append(instance)
            return is_instance

        self._is_watching = True
        try:
            with (
                replaced(random.Random, "seed", seed),
                replaced(random.Random, "getstate", getstate),
                replaced(random.Random, "setstate", setstate),
                replaced(random, "getstate", global_getstate),
                replaced(secrets, "randbits", randbits),
                replaced(ABCMeta, "__instancecheck__", instancecheck),
            ):
                yield
        finally:
            self._is_watching = False

    def _record(self, generator: random.Random, *, is_from_system: bool) -> None:
        if is_from_system:
            self._generators[id(generator)] = generator
        else:
            self._generators.pop(id(generator), None)

    def _has_system_entropy(self, sequence: object) -> bool:
        entropy = getattr(sequence, "entropy", None)
        return isinstance(entropy, int) and entropy in self._entropy

    def find_bit_generators(self, objects: Iterable[Any]) -> None:
        """Pick NumPy's generators from all objects of the process."""
        if (module := sys.modules.get("numpy.random")) is None:
            return
        generators = []
        for candidate in objects:
            # `isinstance` would evaluate a lazy object.
            if issubclass(type(candidate), module.BitGenerator) and self._has_system_entropy(candidate._seed_seq):
                generators.append(candidate)
        self._seed_sequences = [generator._seed_seq for generator in generators]
        seeds = [*self._entropy, *self._source_sequences, *self._seed_sequences]
        kinds = {type(generator) for generator in generators} & {module.PCG64, module.PCG64DXSM, module.Philox}
        system_streams = {_identify_stream(kind(seed)) for kind in kinds for seed in seeds}
        for generator in generators:
            if type(generator) not in kinds or _identify_stream(generator) in system_streams:
                self._bit_generators.append(generator)

    def reseed(self) -> None:
        """Give this fork its own numbers. Python has done so for the functions of `random`."""
        for generator in self._generators.values():
            random.Random.seed(generator)
        for bit_generator in self._bit_generators:
            bit_generator.state = type(bit_generator)().state
        for sequence in self._seed_sequences:
            # `Generator.spawn` derives its generators from the seed, not from the state.
            sequence.__init__()
        if (module := sys.modules.get("numpy.random")) is not None:
            module.seed()


def _identify_stream(bit_generator: Any) -> object:
    """Return the increment of a PCG generator, or the key of a Philox generator."""
    state = bit_generator.state["state"]
    return state["inc"] if "inc" in state else tuple(state["key"])
