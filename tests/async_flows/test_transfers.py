"""Money that moves between runs in the simulator, under crashes and leader changes."""

import shutil
import sys
from collections import Counter

import pytest

from graft.engine.driver.orchestrator import Orchestrator
from graft.sim.in_process import hash_seeds
from graft.testing import simulate
from graft.values import Decoder
from tests.async_flows import bank

CORE_FAULTS = ["crash", "outage", "torn_write", "pause", "partition", "lost_messages"]


@pytest.fixture
def counts(tmp_path, monkeypatch):
    """Prepare the flow's directory, and count the leaders that take over unfinished transfers and calls."""
    shutil.copy(bank.__file__, tmp_path / "bank.py")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(hash_seeds, "HASH_SEEDS", ())

    counts = Counter()
    start_term = Orchestrator.start_term

    def count_takeover(orchestrator):
        state = orchestrator.engine.state
        counts["leaders that found transfers"] += any(run.name == "transfer" for run in state.live_runs())
        return start_term(orchestrator)

    monkeypatch.setattr(Orchestrator, "start_term", count_takeover)
    yield counts
    sys.modules.pop("bank", None)


@pytest.mark.parametrize(
    ("tier", "faults", "seeds"),
    [
        pytest.param("core", ["crash"], range(4), id="short", marks=pytest.mark.slow),
        *(
            pytest.param("core", CORE_FAULTS, range(first, first + 100), id=f"from{first}", marks=pytest.mark.release)
            for first in (0, 100, 200)
        ),
        pytest.param("full", [*CORE_FAULTS, "new_leader", "restart"], range(30), id="full", marks=pytest.mark.release),
    ],
)
def test_money_is_conserved_and_each_transfer_applies_once(counts, tier, faults, seeds):
    def audit(result):
        assert result.status == "succeeded", result.error
        books = Decoder().decode(result.outputs["result"])
        bank.audit(books, [run.flow for run in result.others])
        counts["transfers"] += sum(order["is_done"] for order in books["orders"])
        counts["rejections"] += sum(not order["is_done"] for order in books["orders"])
        counts["restarts"] += sum(statement["restarts"] for statement in books["accounts"].values())

    sweep = simulate("bank.py:bank", seeds=seeds, tier=tier, faults=faults, members=3, unattended=True).play(audit)
    print(dict(counts), dict(sweep.fired))
    assert sweep.seeds == len(seeds)
    assert set(sweep.fired) >= set(faults)
    assert set(+counts) == {"leaders that found transfers", "transfers", "rejections", "restarts"}
