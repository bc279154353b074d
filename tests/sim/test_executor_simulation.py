"""The simulation of the job tracker."""

import pytest

from tests.simulators.__main__ import main
from tests.simulators.executors.bugs import BUGS, find_bug
from tests.simulators.executors.world import run_seed
from tests.simulators.raft.bugbank.mutation import planted
from tests.support.matrices import sizes

pytestmark = [pytest.mark.pure, pytest.mark.slow]


@sizes("seeds", 50, 200)
def test_the_invariants_hold_under_every_fault(capsys, seeds):
    assert main(["--executors", "--seeds", f"0:{seeds}"]) == 0, capsys.readouterr().out


def test_a_seed_is_deterministic():
    for seed in range(10):
        assert run_seed(seed) == run_seed(seed)


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
@pytest.mark.release
def test_a_planted_bug_violates_an_invariant(bug):
    seeds, violation = find_bug(bug, 1_000)
    assert seeds
    assert not violation.startswith("no exception")


def test_a_shrunk_failure_can_be_replayed(capsys):
    seeds, _ = find_bug(BUGS[0], 100)
    with planted(BUGS[0]):
        assert main(["--executors", "--shrink", str(seeds - 1)]) == 1
        shrunk = capsys.readouterr().out
        assert main(["--executors", "--replay", shrunk.split()[-1]]) == 1
        assert capsys.readouterr().out == shrunk
