"""Sweeps and matrices in two sizes: a short one for CI, and the full one for `nox -s release`.

`GRAFT_TEST_SWEEP_SECONDS` is a budget of CPU time for the full size of each `seed_sweep` and `sampled` test. Only
`nox -s release` sets it, and reports what the sweeps print. The short size has no budget, and the full one never stops
before it has run as many cases as the short one.
"""

import functools
import inspect
import math
import os
import time
from contextlib import suppress
from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis.errors import UnsatisfiedAssumption
from hypothesis.stateful import run_state_machine_as_test

SHORT_SHARE = 0.2  # of a property test's examples


def sizes(name, short, full):
    """Parametrize a test over the size of its sweep."""
    return pytest.mark.parametrize(name, [short, pytest.param(full, marks=pytest.mark.release)], ids=["short", "full"])


def seed_sweep(short, full, *, first=0):
    """Parametrize a test over `seeds`, to be iterated once. A search for a planted bug must use `sizes` instead."""
    return sizes("seeds", range(first, first + short), BudgetedSeeds(range(first, first + full), short))


@dataclass(frozen=True)
class BudgetedSeeds:
    """Seeds that end when the budget is spent, and then print which of them ran."""

    seeds: range
    at_least: int

    def __iter__(self):
        deadline = _deadline()
        for count, seed in enumerate(self.seeds):
            if count >= self.at_least and time.process_time() >= deadline:
                print(f"ran seeds {self.seeds.start}:{seed}, out of time for {seed}:{self.seeds.stop}")
                return
            yield seed
        print(f"ran seeds {self.seeds.start}:{self.seeds.stop}")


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
            body = _limit_examples(test, count) if max_examples == count else test
            with suppress(_OutOfTime):
                settings(max_examples=max_examples)(with_examples(body))(**arguments)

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


class _OutOfTime(BaseException):
    """The end of a property test's budget. Hypothesis would take an `Exception` for a failure, and shrink it."""


def _limit_examples(test, count):
    """Return `test` with a budget. It gets the same examples, since Hypothesis derives its seed from `test`."""
    deadline = _deadline()
    passed = -len(getattr(test, "hypothesis_explicit_examples", ()))  # Those of `@example` run first, and are extra.
    has_failed = False

    @functools.wraps(test)
    def limited(*arguments, **named_arguments):
        nonlocal passed, has_failed
        # After a failure, Hypothesis must be able to shrink and report it.
        if not has_failed and _short(count) <= passed < count and time.process_time() >= deadline:
            print(f"ran examples 0:{passed}, out of time for {passed}:{count}")
            raise _OutOfTime
        try:
            test(*arguments, **named_arguments)
        except UnsatisfiedAssumption:
            raise
        except Exception, pytest.fail.Exception:
            has_failed = True
            raise
        passed += 1

    return limited


def _deadline():
    return time.process_time() + float(os.environ.get("GRAFT_TEST_SWEEP_SECONDS", math.inf))


def _short(count):
    return round(count * SHORT_SHARE)
