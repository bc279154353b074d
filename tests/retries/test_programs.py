"""After any retry, a flow holds exactly the results of the steps whose effects stand.

See docs/internals/async-flows.md. Longer sweeps use `python -m tests.retries`.
"""

import pytest

from tests.retries.seeds import check_seed
from tests.support.matrices import release_unless

# Each of these finds a fault that Graft has had. A change to the generator needs a new choice.
CI_SEEDS = {
    2: "a sub-flow that starts again does not recognize its earlier calls",
    34: "a retry drops a signal that the flow had received",
    508: "a retry fails with a step that succeeded just as it was cancelled",
    716: "the calls of a sub-flow exchange their keys",
    724: "a flow gets the result of a cancelled step that was undone",
    2458: "the loser of a flow's last race is not undone",
}


@pytest.mark.parametrize("seed", release_unless(sorted({*range(100), *CI_SEEDS}), CI_SEEDS.__contains__))
def test_a_retried_flow_holds_the_results_whose_effects_stand(seed, tmp_path):
    assert check_seed(seed, tmp_path).history[-1].endswith("the run is succeeded")


def test_a_seed_replays_exactly(tmp_path_factory):
    first, second = (check_seed(508, tmp_path_factory.mktemp("seed")).history for _ in range(2))
    assert first == second
