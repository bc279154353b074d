"""The `freeze` fault finds the duplicate effect that a trusted check allows, and none otherwise."""

import pytest

from graft.testing import simulate

TOML = """
[nodes.pay]
run = "./pay"
effect = "once"
check.run = "./was-paid"
check_delay = "0s"
"""
PYTHON = """
from graft import flow, task

def was_paid() -> bool:
    return False

@task(effect="once", check=was_paid, check_delay=0, trust_check=True)
def pay() -> bool:
    return True

@flow
def order():
    pay()
"""
SEEDS = 30


@pytest.mark.parametrize("tier", ["core", pytest.param("full", marks=pytest.mark.slow)])
@pytest.mark.release
def test_a_frozen_step_continues_by_itself_and_has_one_effect(tmp_path, tier):
    (tmp_path / "flow.toml").write_text(TOML)
    sweep = simulate(tmp_path / "flow.toml", seeds=SEEDS, faults=["freeze"], tier=tier).play()
    assert (sweep.statuses, sweep.helped) == ({"succeeded": SEEDS}, {})


@pytest.mark.parametrize("tier", ["core", pytest.param("full", marks=pytest.mark.release)])
@pytest.mark.parametrize(
    ("name", "text"), [("flow.toml", f"{TOML}trust_check = true"), ("trusting.py", PYTHON)], ids=["toml", "python"]
)
def test_a_trusted_check_allows_a_second_effect(tmp_path, tier, name, text):
    (tmp_path / name).write_text(text)
    with pytest.raises(AssertionError, match="took effect twice despite"):
        simulate(tmp_path / name, seeds=SEEDS, faults=["freeze"], tier=tier).play()
