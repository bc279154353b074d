"""On a busy cluster, a flow gives its local outputs, or parks with a remedy that does.

See docs/internals/reuse-testing.md. Longer sweeps use `python -m tests.reuse.busy`.
"""

import pytest

from tests.reuse.busy import sweep

# A change to the generator needs a new choice.
CI_SEEDS = {
    0: "a retry from a step, which must not double its files",
    2: "a member that is killed and restarts",
    10: "a step that needs the tool directories of a map and of another step",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [CI_SEEDS, pytest.param(range(11, 22), marks=pytest.mark.release)], ids=["few", "many"]
)
def test_a_queued_run_gives_its_local_outputs_or_a_remedy_that_does(seeds, tmp_path):
    assert sweep.run(seeds, tmp_path) == dict.fromkeys(seeds, "")
