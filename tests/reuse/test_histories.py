"""Whatever a successful run has reused, it equals a clean run, unless Graft named the stale step.

See docs/internals/reuse-testing.md. Longer sweeps use `python -m tests.reuse`.
"""

import pytest

from tests.reuse.seeds import check_seed
from tests.support.matrices import release_unless

# Each of these finds a fault that Graft has had. A change to a generator needs a new choice.
CI_SEEDS = {
    4: "--from loses the state updates of reused steps",
    8: "a retry keeps the result of an old source",
    21: "a cache hit leaves another run's file at its output path",
    28: "--only misses a change two steps back",
    30: "an upgrade keeps a step whose output file a run with another param has overwritten",
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", release_unless(range(60), CI_SEEDS.__contains__))
def test_a_successful_run_equals_a_clean_run_or_names_the_stale_step(seed, tmp_path):
    checked_commands = check_seed(seed, tmp_path)
    assert checked_commands >= 3
