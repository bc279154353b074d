"""An app drops no acknowledged start, and repeats no finished work unasked.

See docs/internals/apps.md. Longer sweeps use `python -m tests.promises`.
"""

import pytest

from tests.promises.seeds import check_seed

# Each of these finds a fault that Graft has had. A change to the generator needs a new choice.
CI_SEEDS = {
    0: "repeating the rest of a batch draws new ids (a planted fault)",
    4: "a retried task starts its `once` tasks again",
    7: "a retry repeats a task whose result cannot be stored",
    22: "a fence discards the result of a thread with a key",
    35: "a stop by the worker discards the result of a thread with a pool",
    37: "a drain discards the result of a thread",
}


@pytest.mark.parametrize("seed", CI_SEEDS)
def test_no_work_is_dropped_or_repeated(seed, tmp_path):
    ledger = check_seed(seed, tmp_path)
    assert any(ledger.executions.values())


@pytest.mark.parametrize("seed", [0, 7])
def test_a_seed_replays_exactly(seed, tmp_path_factory):
    first, second = (check_seed(seed, tmp_path_factory.mktemp("seed")).history for _ in range(2))
    assert first == second
