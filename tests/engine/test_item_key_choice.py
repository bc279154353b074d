"""The pause of a run for the idempotency keys of a map's items. `test_reassigned_keys.py` has the rules for labels."""

from graft.engine.commands import ChooseKeys
from graft.statuses import NEEDS_ITEM_KEYS
from graft_dsl import compile_text

MAPS = """
[nodes]
ship = { for_each = [1], run = "%s" }
bill = { for_each = [1], run = "true" }
"""
SHIP = (1, 0, 0)
BILL = (1, 0, 1)


def ask(driven, *keys):
    for effect in [next(effect for effect in driven.decides if effect.key == key) for key in keys]:
        driven.decide(effect, "choose_keys", reason=NEEDS_ITEM_KEYS)
    assert driven.engine.state.runs[1].paused


def choose(driven):
    driven.reload()
    assert not driven.apply(ChooseKeys(1, "new", **driven.stamp())).refused
    assert not driven.engine.state.runs[1].paused
    return [driven.engine.state.steps[key].item_keys for key in (SHIP, BILL)]


def test_a_choice_applies_only_to_the_map_that_the_pause_names(driven):
    driven.start(compile_text(MAPS % "true").plan)
    ask(driven, SHIP, BILL)
    driven.unpause()
    ask(driven, BILL, SHIP)
    assert choose(driven) == ["", "new"]


def test_a_choice_does_not_apply_to_a_map_that_an_upgrade_has_changed(driven):
    driven.start(compile_text(MAPS % "true").plan)
    ask(driven, SHIP)
    assert not driven.upgrade(compile_text(MAPS % "./ship").plan).refused
    assert choose(driven) == ["", ""]


def test_a_run_that_waits_for_a_choice_can_be_cancelled(driven):
    driven.start(compile_text(MAPS % "true").plan)
    ask(driven, SHIP)
    driven.cancel()
    assert driven.ended == {"r": "cancelled"}
