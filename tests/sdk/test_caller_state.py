"""The snapshot of what an engine process inherits, which every call of the library takes."""

import cProfile
import pstats

from graft.sdk.processes import caller_state


def count_calls():
    with cProfile.Profile() as profile:
        caller_state()
    return pstats.Stats(profile).total_calls


def test_it_follows_the_variables(monkeypatch):
    monkeypatch.delenv("COLOUR", raising=False)
    unset = caller_state()
    monkeypatch.setenv("COLOUR", "red")
    red = caller_state()
    monkeypatch.setenv("COLOUR", "blue")
    assert len({unset, red, caller_state()}) == 3
    monkeypatch.delenv("COLOUR")
    assert caller_state() == unset


def test_more_variables_take_no_more_calls(monkeypatch):
    before = count_calls()
    for number in range(100):
        monkeypatch.setenv(f"VARIABLE_{number}", "value")
    assert count_calls() < before + 100
