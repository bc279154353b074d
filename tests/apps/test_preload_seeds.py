"""Which random generators a forked child seeds again."""

import copy
import pickle
import random
import secrets
from functools import partial

import pytest

from graft.apps.children.preload.random_state import RandomState


def assign_state(source):
    generator = random.Random(2)
    generator.setstate(source.getstate())
    return generator


def assign_numpy_state(source):
    generator = type(source)()
    generator.state = source.state
    return generator


@pytest.mark.parametrize("seed", [1, None])
@pytest.mark.parametrize("derive", [copy.deepcopy, lambda source: pickle.loads(pickle.dumps(source)), assign_state])
def test_a_copy_is_seeded_again_only_if_its_source_would_be(derive, seed):
    state = RandomState()
    with state.watching_seeds():
        generator = derive(derive(random.Random(seed)))
    before = generator.getstate()
    state.reseed()
    assert (generator.getstate() != before) == (seed is None)


def test_a_copy_of_the_global_generator_is_seeded_again():
    state = RandomState()
    with state.watching_seeds():
        generator = assign_state(random)
    state.reseed()
    assert generator.getstate() != random.getstate()


@pytest.mark.parametrize("seed", [1, None])
@pytest.mark.parametrize("kind", ["PCG64", "PCG64DXSM", "Philox"])
@pytest.mark.parametrize(
    "derive", [copy.deepcopy, assign_numpy_state, lambda source: source.jumped(), lambda source: source.spawn(1)[0]]
)
def test_a_derived_numpy_generator_is_seeded_again_only_if_its_source_would_be(monkeypatch, derive, kind, seed):
    module = pytest.importorskip("numpy.random")
    state = RandomState()
    with state.watching_seeds():
        monkeypatch.setattr(module.bit_generator, "randbits", secrets.randbits)  # A worker imports NumPy only now.
        generator = derive(getattr(module, kind)(seed))
        generator.random_raw(10)
    before = copy.deepcopy(generator)
    state.find_bit_generators([generator])
    state.reseed()
    assert (generator.random_raw() != before.random_raw()) == (seed is None)


@pytest.mark.parametrize("seed", [1, None])
@pytest.mark.parametrize("kind", ["PCG64", "PCG64DXSM", "Philox"])
@pytest.mark.parametrize(
    "derive",
    [
        lambda kind, sequence: kind(sequence()).spawn(1)[0].jumped(),
        lambda kind, sequence: assign_numpy_state(kind(sequence().spawn(3)[2].spawn(2)[1])),
        lambda kind, sequence: kind(sequence(pool_size=8)).jumped(),
    ],
    ids=["spawned and jumped", "spawned twice and assigned", "larger pool"],
)
def test_a_source_decides_even_if_its_seed_sequence_is_gone(monkeypatch, derive, kind, seed):
    module = pytest.importorskip("numpy.random")
    state = RandomState()
    with state.watching_seeds():
        monkeypatch.setattr(module.bit_generator, "randbits", secrets.randbits)
        generator = derive(getattr(module, kind), partial(module.SeedSequence, seed))
    before = copy.deepcopy(generator)
    state.find_bit_generators([generator])
    state.reseed()
    assert (generator.random_raw() != before.random_raw()) == (seed is None)


def test_a_copy_of_an_earlier_state_of_the_global_generator_is_seeded_again():
    state = RandomState()
    with state.watching_seeds():
        earlier = random.getstate()
        random.random()
        generator = random.Random()
        generator.setstate(earlier)
    state.reseed()
    assert generator.getstate() != earlier
