"""Random walks (see `chaos.py`) that check safety under faults and liveness after them."""

from __future__ import annotations

import pytest

from tests.raft.chaos import walk
from tests.support.matrices import release_unless


@pytest.mark.slow
@pytest.mark.parametrize("block", release_unless(range(10), lambda block: block < 2))
def test_random_walks_preserve_invariants_and_recover(block: int) -> None:
    for seed in range(20 * block, 20 * block + 20):
        walk(seed)


@pytest.mark.parametrize("seed", [33, 265, 355, 369, 567, 905, 1501, 1718, 2734, 4320, 4881, 5000])
def test_regression_seeds(seed: int) -> None:
    """Rerun seeds that found bugs.

    - 33: no leader could be elected after the leader removed itself.
    - 355, 369, 1718: corruption in a joint configuration.
    - 567: a second snapshot arrived while the first was being installed.
    - 905: a snapshot was fully staged before a crash.
    - 4320, 4881: a corrupt entry had already been purged by the other members.
    """
    walk(seed)
