"""A sweep that is out of time still runs what CI runs, reports the rest, and hides no failure."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.simulators.__main__ import main
from tests.simulators.sweeps import limit_seeds
from tests.support.matrices import BudgetedSeeds, sampled


@pytest.fixture
def no_time(monkeypatch):
    monkeypatch.setenv("GRAFT_TEST_SWEEP_SECONDS", "0")


@pytest.mark.parametrize(("budget_seconds", "count"), [(0, 4), (3, 6), (100, 10)])
def test_seeds_end_with_the_budget_but_not_before_the_minimum(budget_seconds, count):
    clock = itertools.count().__next__
    assert list(limit_seeds(range(10), budget_seconds, 40, clock)) == list(range(count))


def test_simulator_names_the_seeds_that_it_left_out(capsys):
    assert main(["--engine", "--seeds", "1:101", "--budget", "0", "--at-least", "2", "--quiet"]) == 0
    assert "ran seeds 1:3, out of time for 3:101\n" in capsys.readouterr().out


def test_seed_sweep_runs_the_short_size(no_time, capsys):
    assert list(BudgetedSeeds(range(12, 20), 3)) == [12, 13, 14]
    assert capsys.readouterr().out == "ran seeds 12:15, out of time for 15:20\n"


@pytest.mark.release
def test_property_test_runs_the_first_of_its_usual_examples(no_time, capsys):
    examples = []

    def record(number):
        examples.append(number)

    sampled(20, st.integers())(record)(max_examples=20)
    assert capsys.readouterr().out == "ran examples 0:4, out of time for 4:20\n"
    settings(max_examples=20)(given(st.integers())(record))()
    if settings().derandomize:
        assert examples[:4] == examples[4:8]


def test_property_test_reports_a_failure_however_late(no_time):
    def check(number):
        # Shrinking finds enough passing examples to reach the minimum.
        assert abs(number) < 1_000

    with pytest.raises(AssertionError):
        sampled(100, st.integers())(check)(max_examples=100)
