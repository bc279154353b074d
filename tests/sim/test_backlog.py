"""The engine simulator with runs that wait on disk."""

from collections import Counter

import pytest
from attrs import evolve

from graft.engine import suspicion
from graft.engine.scheduler.concurrency_keys import KeyIndex
from tests.engine.test_backlog import KEYED, Shop
from tests.simulators.engine.apps.backlog import draw_backlog
from tests.simulators.engine.apps.recoveries import RecoveryWorld
from tests.simulators.engine.apps.replicas import check_replicas
from tests.simulators.engine.runner import run_trial
from tests.support.matrices import seed_sweep


@pytest.mark.slow
@seed_sweep(3, 60)
def test_shelving_changes_no_outcome(seeds):
    fired = Counter()
    for seed in seeds:
        result = run_trial(draw_backlog(seed))
        assert not result.rule, f"python -m tests.simulators --engine --backlog --shrink {seed}\n{result.text}"
        fired += result.fired
    assert fired.keys() >= {"shelved_slot", "shelved_key", "shelved_message", "left_on_disk"}


@pytest.mark.slow
def test_the_oracle_notices_a_run_that_wakes_without_suspicion(monkeypatch):
    monkeypatch.setattr(RecoveryWorld, "_check_readers", lambda self: None)
    monkeypatch.setattr(suspicion, "catch_up", lambda s, run: None)
    trial = draw_backlog(6)
    trial = evolve(trial, faults=tuple(fault for fault in trial.faults if fault.kind != "redo"))
    assert "may repeat without a review" in run_trial(trial).text


def test_the_replicas_notice_an_index_that_misses_shelved_runs(monkeypatch):
    shop = Shop(KEYED, window=100, slots=1)
    shop.fill(6)
    shop.work()
    check_replicas(shop.log, 0)
    monkeypatch.setattr(KeyIndex, "shelved_head", lambda *_: None)
    with pytest.raises(AssertionError, match="instead of"):
        check_replicas(shop.log, 0)
