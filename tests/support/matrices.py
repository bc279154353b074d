"""Sweeps and matrices in two sizes: a short one for CI, and the full one for `nox -s release`."""

import inspect

import pytest
from hypothesis import given, settings
from hypothesis.stateful import run_state_machine_as_test

SHORT_SHARE = 0.2  # of a property test's examples


def sizes(name, short, full):
    """Parametrize a test over the size of its sweep."""
    return pytest.mark.parametrize(name, [short, pytest.param(full, marks=pytest.mark.release)], ids=["short", "full"])


def release_except(cases, *, in_ci):
    """Mark every case as `release`, except those at the indexes in `in_ci`. A tuple is the values of several names."""
    return [
        pytest.param(*case if isinstance(case, tuple) else [case], marks=() if index in in_ci else pytest.mark.release)
        for index, case in enumerate(cases)
    ]


def release_unless(values, is_in_ci):
    """Return `values` as the values of one parameter, of which CI runs those that satisfy `is_in_ci`."""
    return [pytest.param(value, marks=() if is_in_ci(value) else pytest.mark.release) for value in values]


def sampled(count, /, *strategies, **named_strategies):
    """Decorate a test like Hypothesis's `given`, with `count` examples in the release tier and fewer in CI."""
    with_examples = given(*strategies, **named_strategies)

    def decorate(test):
        def run(max_examples, **arguments):
            settings(max_examples=max_examples)(with_examples(test))(**arguments)

        # pytest must see only the parameters that Hypothesis does not supply.
        others = inspect.signature(with_examples(test)).parameters.values()
        size = inspect.Parameter("max_examples", inspect.Parameter.KEYWORD_ONLY)
        run.__signature__ = inspect.Signature([*others, size])
        return pytest.mark.hypothesis(sizes("max_examples", _short(count), count)(run))

    return decorate


def run_short_sample(machine):
    """Run a state machine with a share of the examples of its `TestCase`."""
    full = machine.TestCase.settings
    run_state_machine_as_test(machine, settings=settings(full, max_examples=_short(full.max_examples)))


def _short(count):
    return round(count * SHORT_SHARE)
