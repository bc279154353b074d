"""A flow gives the same results and files on three members as the model does, wherever its steps run.

See docs/internals/reuse-testing.md. Longer sweeps use `python -m tests.reuse.spread`.
"""

import pytest

from graft.dispatch.carried_files.stage import CarriedFiles
from tests.reuse.spread import sweep

# A change to a generator needs a new choice.
CI_SEEDS = {
    17: "a function, and a member that comes back with a half-written output directory",
    203: "a sub-flow, and a map's item whose first attempt fails",
}


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [CI_SEEDS, pytest.param(range(17), marks=pytest.mark.release)], ids=["few", "many"])
def test_a_spread_run_equals_the_model(seeds, tmp_path):
    assert sweep.run(seeds, tmp_path) == dict.fromkeys(seeds, "")


@pytest.mark.slow
@pytest.mark.release
def test_the_sweep_fails_if_files_stay_on_their_members(tmp_path, monkeypatch):
    monkeypatch.setattr(CarriedFiles, "_journal_run", lambda stage, assignment: None)
    assert all(sweep.run([69, 203], tmp_path).values())
