"""Models of external systems, and the state they expose to invariants."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from graft.errors import UsageError
from graft.plan.sim_settings import MODELS, Mock, Simulation
from graft.plan.types import problems
from graft.sim.flow.models import BUILTIN_MODELS, Declined, ServiceModels, StepEffect, load_models
from graft.sim.flow.sweep import FlowSimulator, run_seeds
from graft.sim.tiers import CORE, FULL, TIERS, make_tier
from graft.testing import simulate
from graft_dsl import compile_file


def effect(key: str = "run:pay", *, data: Any = None, hands_on_key: bool = True, **more: str) -> StepEffect:
    given = {"step": "pay", "undoes": "", "target": "https://x.example/things", "method": "POST"} | more
    return StepEffect(key=key, hands_on_key=hands_on_key, data={} if data is None else data, **given)


def world(model: str) -> ServiceModels:
    simulation = Simulation(mocks={"pay": Mock(model=model)})
    return ServiceModels(simulation, load_models(simulation))


def test_model_state_matches_its_declared_fields() -> None:
    assert BUILTIN_MODELS.keys() == MODELS.keys()
    for name, model in MODELS.items():
        outside = world(name)
        outside.handle(effect(data={"cents": 5}))
        (facts,) = outside.facts().values()
        assert facts.keys() == model.fields.keys()
        assert [problem for field in facts for problem in problems(model.fields[field].type, facts[field])] == []


def test_idempotency_key_deduplicates_payments() -> None:
    outside = world("payments")
    for _ in range(2):
        outside.handle(effect())
        assert outside.responses["run:pay"] == {"id": "ch_1"}
    assert len(outside.facts()["payments"]["charges"]) == 1
    for _ in range(2):
        outside.handle(effect("run:tip", hands_on_key=False))
    assert len(outside.facts()["payments"]["charges"]) == 3


@pytest.mark.parametrize(
    "refund", [{"undoes": "run:pay", "data": ["ch_1"]}, {"data": {"of": "ch_1"}}, {"data": [{"of": "run:pay"}]}]
)
def test_charge_is_refunded_by_any_of_its_identifiers(refund: dict[str, Any]) -> None:
    outside = world("payments")
    outside.handle(effect())
    for _ in range(2):  # a refund's response can be lost too
        outside.handle(effect("run:pay.undo", **refund))
        assert {name: len(payment) for name, payment in outside.facts()["payments"].items()} == {
            "charges": 0,
            "refunds": 1,
        }


def test_undo_without_a_charge_refunds_nothing() -> None:
    outside = world("payments")
    outside.handle(effect("run:pay.undo", undoes="run:pay"))
    assert outside.facts()["payments"] == {"charges": [], "refunds": []}


def test_mail_and_queue_do_not_deduplicate() -> None:
    for name, field in (("mail", "sent"), ("queue", "messages")):
        outside = world(name)
        outside.handle(effect())
        outside.handle(effect())
        assert len(outside.facts()[name][field]) == 2
    outside.handle(effect("run:pay.undo", undoes="run:pay", data={"of": "run:pay"}))
    assert outside.facts()["queue"]["messages"] == []


def test_store_tracks_overwrites() -> None:
    outside = world("store")
    outside.handle(effect("run:a", data={"name": "stock.csv", "rows": 3}))
    outside.handle(effect("run:a", data={"name": "stock.csv", "rows": 3}))
    assert outside.facts()["store"] == {"objects": {"stock.csv": {"name": "stock.csv", "rows": 3}}, "replaced": []}
    outside.handle(effect("run:b", data={"name": "stock.csv"}))
    assert outside.facts()["store"]["replaced"] == ["stock.csv"]
    outside.handle(effect("run:c", method="GET", data={"name": "stock.csv"}))
    assert outside.responses["run:c"] == {"name": "stock.csv"}
    outside.handle(effect("run:b.undo", undoes="run:b", data={"name": "stock.csv"}))
    with pytest.raises(Declined, match=r"http\.404"):
        outside.handle(effect("run:d", method="GET"))


SECOND_BANK = """
[nodes.charge]
http = { method = "POST", url = "https://bank.example/charges", json = { cents = 4900 } }
retry = {}
catch = [{ on = ["http.5xx", "http.connect"], to = "other" }]
[nodes.other]
http = { method = "POST", url = "https://other.example/charges", json = { cents = 4900 } }
[outputs]
paid = "${ default(charge.out.id, default(other.out.id, '')) }"
[sim.mock.charge]
model = "payments"
[sim.mock.other]
model = "payments"
[[sim.invariant]]
at_end = "len(world.payments.charges) <= 1"
"""


def written(tmp_path: Path, text: str, tier: str = CORE) -> FlowSimulator:
    (tmp_path / "flow.toml").write_text(text)
    compiled = compile_file(tmp_path / "flow.toml")
    return FlowSimulator.of(compiled.plan, compiled.simulation, make_tier(tier))


@pytest.mark.release
@pytest.mark.parametrize(("tier", "seeds"), [("core", 100), pytest.param("full", 5, marks=pytest.mark.slow)])
def test_double_payment_is_found_but_idempotent_retry_is_allowed(tmp_path: Path, tier: str, seeds: int) -> None:
    sim = written(tmp_path, SECOND_BANK, tier)
    assert (sim.baseline.outputs, len(sim.baseline.world["payments"]["charges"])) == ({"paid": "ch_1"}, 1)
    keys = {finding.key for result in run_seeds(sim, range(seeds), 1) for finding in result.findings}
    assert keys == {("at_end", "len(world.payments.charges) <= 1")}  # no finding for repeating `charge`


OWN = """
[nodes.pay]
python = "shop:pay"
with = { cents = 30 }
for_each = [1, 2, 3, 4]
max_parallel = 1
on_failure = "continue"
[sim.mock.pay]
model = "bank:Account"
[[sim.invariant]]
always = "world.Account.cents >= 0"
[[sim.invariant]]
sometimes = "world.Account.cents == 10"
"""
ACCOUNT = """
from graft.testing import Declined, StepEffect
class Account:
    def __init__(self):
        self.cents = 100
    def handle(self, effect: StepEffect):
        if effect.data["cents"] > self.cents:
            raise Declined("http.402")
        self.cents -= effect.data["cents"]
        return f"{self.cents} left"
"""


@pytest.mark.release
@pytest.mark.parametrize("tier", TIERS)
def test_custom_model_can_decline(tmp_path: Path, tier: str) -> None:
    (tmp_path / "shop.py").write_text("def pay(cents: int) -> str: ...")
    (tmp_path / "bank.py").write_text(ACCOUNT)
    sim = written(tmp_path, OWN, tier)
    assert any("`pay[3]` fails: http.402" in line.text for line in sim.baseline.story)
    assert sim.baseline.world == {"Account": {"cents": 10}}
    sweep = simulate(tmp_path / "flow.toml", seeds=5, faults=["crash"], tier=tier).play()
    assert sweep.seen == {"world.Account.cents == 10"}


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("class Acount: ...", "did you mean `Acount`?"),
        ("class Account: ...", "a model is a class with `def handle"),
        ("1 / 0", "cannot be imported: ZeroDivisionError"),
        ("class Account:\n    cents = 0\n    def handle(self, effect): return effect.cent", "failed: AttributeError: "),
        ("class Account:\n    cents = 0\n    def handle(self, effect): return object()", "failed: TypeError"),
        ("class Account:\n    def handle(self, effect): ...", "there is no field `cents`"),
        (
            "import itertools\nclass Account:\n    _dice = itertools.count()\n    cents = 0\n"
            "    def handle(self, effect): self.cents = -(next(self._dice) == 9)",
            "is not reproducible",
        ),
    ],
)
def test_faulty_model_is_reported(tmp_path: Path, code: str, message: str) -> None:
    assert message in complaint(tmp_path, code, CORE)


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("class Account:\n    cents = 0\n    def handle(self, effect): return effect.cent", "failed: AttributeError: "),
        ("class Account:\n    def handle(self, effect): ...", "there is no field `cents`"),
    ],
)
def test_model_error_aborts_a_full_tier_run(tmp_path: Path, code: str, message: str) -> None:
    assert message in complaint(tmp_path, code, FULL)


def complaint(tmp_path: Path, code: str, tier: str) -> str:
    """Return the error message for a faulty custom model."""
    (tmp_path / "shop.py").write_text("def pay(cents: int) -> str: ...")
    (tmp_path / "bank.py").write_text(code)
    (tmp_path / "flow.toml").write_text(OWN.rpartition("[[")[0])
    with pytest.raises(UsageError) as raised:
        simulate(tmp_path / "flow.toml", seeds=20, tier=tier).play()
    return str(raised.value)
