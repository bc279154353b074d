"""The names of an app's functions, the steps that a release cannot start, and the options that an app refuses."""

from __future__ import annotations

import sys
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from types import ModuleType

import pytest
from msgspec.structs import replace
from pydantic import PositiveInt

from graft import flow, task
from graft.apps.refusals import check_plan
from graft.apps.targets import Targets
from graft.errors import UsageError
from graft.plan.actions import PythonAction
from graft.plan.records import Cache
from graft.use_cases.flows.flow_objects import compile_in_process
from graft.usercode.importer import TargetProblem
from graft.values import Encoder
from graft.worker.assignment import CacheHit
from tests.apps.worker_bench import open_app_bench
from tests.support.attempts import const, error, value

calls = []


@pytest.fixture(autouse=True)
def _reset_calls():
    calls.clear()


@task
def charge(amount):
    calls.append(amount)
    return len(calls)


@task
def mistyped():
    return len(1)


def make_charge(region):
    @task
    def regional():
        return region

    return regional


charge_eu = make_charge("eu")
charge_us = make_charge("us")


@flow
async def order(count: PositiveInt):
    return await charge(count)


def test_a_name_depends_only_on_the_program():
    @task
    def nested():
        pass

    def cancel():
        pass

    steps = {"first": nested.using(timeout="1s")}

    @flow
    async def local():
        await steps["first"]().undo(cancel)

    flows = {"local": local, "place-order": order}
    prefix = f"{__name__}:test_a_name_depends_only_on_the_program.locals"
    expected = {
        charge: f"{__name__}:charge",
        charge_us: f"{__name__}:charge_us",
        nested: f"{prefix}.nested",
        cancel: f"{prefix}.cancel",
        order: "__app__:place_order",
        order.validators.count: "__app__:place_order.validators.count",
    }
    for function, target in expected.items():
        assert Targets(flows).target_of(function) == target
        assert Targets(flows).resolve(target).function is getattr(function, "function", function)


def test_functions_that_another_worker_could_confuse_are_refused():
    first = make_charge("a")
    second = make_charge("b")

    @flow
    async def both():
        await first()
        await second()

    targets = Targets({"both": both})
    with pytest.raises(UsageError, match="several functions are named"):
        targets.target_of(first)
    with pytest.raises(UsageError, match="could not find"):
        targets.target_of(make_charge("c"))
    with pytest.raises(TargetProblem):
        targets.resolve(f"{__name__}:make_charge.locals.regional")


def test_a_script_and_a_process_that_imports_it_find_each_others_tasks(monkeypatch):
    script = ModuleType("__main__")
    script.__file__ = "/srv/unimported_shop.py"
    script.refund = charge_eu
    script.main = pytest.main
    monkeypatch.setitem(sys.modules, "__main__", script)
    targets = Targets({"order": order})
    assert targets.resolve("unimported_shop:refund").function is charge_eu.function
    assert targets.resolve("__main__:charge").function is charge.function
    with pytest.raises(TargetProblem):
        targets.resolve("__main__:main")


@dataclass
class Cart:
    count: int


def is_cart(cart):
    return isinstance(cart, Cart)


async def test_a_script_that_is_also_imported_gets_the_classes_of_the_imported_copy(tmp_path, monkeypatch):
    script = ModuleType("__main__")
    script.__spec__ = __spec__
    script.Cart = make_dataclass("Cart", ["count"])
    monkeypatch.setitem(sys.modules, "__main__", script)
    async with open_app_bench(tmp_path) as bench:
        bench.values["cart"] = Encoder(None).exact(Cart(1))
        arguments = ("dict", (("const", "cart"), ("var", "cart")))
        assert value(await bench.do(PythonAction(f"{__name__}:is_cart", arguments, role="call"))) is True


async def test_a_module_is_imported_when_it_is_first_needed(tmp_path, monkeypatch):
    (tmp_path / "lazy_shop.py").write_text("def answer():\n    return 42\n")
    (tmp_path / "broken_shop.py").write_text("raise SystemExit('no settings')\n")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        async with open_app_bench(tmp_path) as bench:
            assert value(await bench.step("lazy_shop:answer")) == 42
            (tmp_path / "lazy_shop.py").write_text("def answer():\n    return 'edited'\n")
            assert value(await bench.step("lazy_shop:answer")) == 42
            failure = error(await bench.step("broken_shop:answer"))
    finally:
        sys.modules.pop("lazy_shop", None)
    assert failure.type == "replay"
    assert "SystemExit: no settings" in failure.title


@pytest.mark.parametrize(
    ("target", "arguments", "message"),
    [
        (f"{__name__}:refund", {}, "this release has no function `refund`"),
        ("removed_module:removed_task", {}, "cannot import `removed_module`"),
        ("__app__:removed", {}, "this release has no task `removed`"),
        (f"{__name__}:order", {}, "is not a task"),
        (f"{__name__}:charge", {}, "requires `amount`"),
        (f"{__name__}:charge", {"amount": 1, "currency": "EUR"}, "no parameter `currency`"),
    ],
)
async def test_a_step_that_the_release_cannot_start_fails_as_replay(tmp_path, target, arguments, message):
    async with open_app_bench(tmp_path) as bench:
        failure = error(await bench.step(target, arguments))
    assert failure.type == "replay"
    assert message in failure.title
    assert calls == []


async def test_errors_of_user_code_are_ordinary_failures(tmp_path):
    async with open_app_bench(tmp_path, flows={"order": order}) as bench:
        assert error(await bench.step(mistyped)).type == "python.TypeError"
        action = PythonAction("__app__:order.validators.count", const({"count": -1}))
        assert error(await bench.do(action, path="params@count")).type == "python.TypeError"


async def test_the_validator_of_a_removed_param_accepts_it(tmp_path):
    async with open_app_bench(tmp_path, flows={"order": order}) as bench:
        action = PythonAction("__app__:order.validators.coupon", const({"coupon": "free"}))
        assert value(await bench.do(action, path="params@coupon")) == "free"


@pytest.mark.parametrize(
    "options",
    [
        {"executor": "process"},
        {"executor": "dask"},
        {"runs_on": {"gpu": "yes"}},
        {"resources": {"cpu": 1}},
        {"cache": "1h"},
    ],
    ids=str,
)
def test_options_that_an_app_cannot_honour_are_refused(options):
    @flow
    def refused():
        charge.using(**options)(1)

    plan = compile_in_process(refused, Path.cwd(), Targets({}).target_of).plan
    with pytest.raises(UsageError, match=f"`charge` cannot have (a )?`{next(iter(options))}`"):
        check_plan(plan)


@pytest.mark.parametrize(("key", "expected"), [(("inputs",), [1, 1, 2]), (("inputs", ("const", "v1")), [1, 1, 1])])
async def test_a_cached_result_is_private_to_its_release_unless_the_key_has_a_version(tmp_path, key, expected):
    cache = {}
    results = []
    for release in ("r1", "r1", "r2"):
        async with open_app_bench(tmp_path, release=release) as bench:
            assignment = bench.assign(PythonAction(f"{__name__}:charge", const({"amount": 1})), cache=Cache(1000, key))
            outcome = await bench.start(replace(assignment, recall=lambda key, reply: reply(cache.get(key)))).wait()
        cache[outcome.cache_key] = CacheHit(outcome.value, "earlier")
        results.append(value(outcome))
    assert results == expected
