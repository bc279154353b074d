"""Whatever a successful run has reused, it equals a clean run, unless the user chose to keep a stale step.

See docs/internals/reuse-testing.md. Longer sweeps use `python -m tests.reuse`.
"""

import pytest

from tests.reuse.seeds import check_seed
from tests.support.matrices import release_unless

# Each of these finds a fault that Graft has had, or that one of the cache's rules prevents.
# A change to a generator needs a new choice.
CI_SEEDS = {
    1: "a hit ignores a variable that only an unnamed script reads",
    7: "a retry repeats finished steps because `finally` has removed a temporary file",
    8: "--from misses a change in a directory outside the project",
    18: "a hit ignores an edit to a file that an incomplete trace has seen",
    22: "an upgrade keeps a cached command whose script has opened an edited file",
    23: "a cache hit leaves another run's file in its output directory",
    40: "a step reads a directory that a concurrent run has overwritten",
    44: "an approval does not warn of an overwritten file",
    45: "the hit of a clean build leaves a later step's outdated file",
    59: "a hit leaves a later step's version of a status file",
    95: "a receipt vouches for a changed file",
    158: "a hit ignores the stamp file that an earlier command has renewed",
    1981: "a hit does not rebuild a deleted file that its step appends to",
    642304660: "a retry misses a change in an outside directory that a function gets as a string",
    642304685: "a clean build misses a third time, because a later step has also replaced its file",
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", release_unless(sorted({*range(60), *CI_SEEDS}), CI_SEEDS.__contains__))
def test_a_successful_run_equals_a_clean_run_or_names_the_stale_step(seed, tmp_path):
    checked_commands = check_seed(seed, tmp_path)
    assert checked_commands >= 3
