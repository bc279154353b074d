"""The records that the tasks of a `def` flow pass to each other, when a release changes their class."""

import json
import secrets
import sys
from collections import namedtuple
from dataclasses import field, make_dataclass
from enum import Enum, Flag
from typing import Any

import pydantic
import pytest
import trio

import graft
from graft.apps.replay_check import check_app_runs
from graft.cli import main as run_command
from graft.cli.read_session import stored_runs
from graft.plan.tags import TAG
from graft.use_cases.operations.runs import find_run
from graft.use_cases.simulation.recordings import read_recording
from tests.apps.harness import release_directory
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync

PLACES = ("whole", "field", "item", "all_items", "first_item", "sub_flow", "model")
Quote = Model = Order = None


def make_app(data, release, charged, discount_name):
    """Return a release whose classes have the field `discount_name`. Only the first has the field `note`."""
    fields = [("cents", int), (discount_name, int, field(default=0))]
    fields += [("note", str, field(default=""))] * (release == "v1")
    module = sys.modules[__name__]
    module.Quote = make_dataclass("Quote", fields, module=__name__)
    module.Order = make_dataclass("Order", [("quote", Quote)], module=__name__)
    module.Model = pydantic.create_model("Model", __module__=__name__, cents=(int, ...), **{discount_name: (int, 0)})
    app = graft.App("shop", data=data, release=release)

    @graft.task
    def quote(discount: int) -> Quote:
        return Quote(100, discount)

    @graft.task
    def order(discount: int) -> Order:
        return Order(Quote(100, discount))

    @graft.task
    def quotes(discount: int) -> list[Quote]:
        return [Quote(100, discount)]

    @graft.task
    def model_quote(discount: int) -> Model:
        return Model(cents=100, **{discount_name: discount})

    @graft.task
    def charge(ctx: graft.Context, quote: Quote) -> Any:
        charged[ctx.run_id] = quote.cents - getattr(quote, discount_name)
        return quote

    @graft.task
    def charge_model(ctx: graft.Context, quote: Model) -> None:
        charged[ctx.run_id] = quote.cents - getattr(quote, discount_name)

    @graft.task
    def charge_all(ctx: graft.Context, quotes: list[Quote]) -> None:
        charged[ctx.run_id] = sum(quote.cents - getattr(quote, discount_name) for quote in quotes)

    @graft.task
    def many_quotes() -> list[Quote]:
        return [Quote(100, 30)] * 100

    def confirmed(step):
        return graft.signal("confirmed").after(step)

    @graft.flow
    def pay(quote: Quote):
        charge(quote)

    @app.flow
    def whole(discount: int):
        price = quote(discount)
        return charge(price).after(confirmed(price))

    @app.flow(name="field")
    def one_field(discount: int):
        placed = order(discount)
        charge(placed.quote).after(confirmed(placed))

    @app.flow
    def item(discount: int):
        prices = quotes(discount)
        charge.map(prices).after(confirmed(prices))

    @app.flow
    def all_items(discount: int):
        prices = quotes(discount)
        charge_all(prices).after(confirmed(prices))

    @app.flow
    def first_item(discount: int):
        prices = quotes(discount)
        charge(prices[0]).after(confirmed(prices))

    @app.flow
    def many():
        charge_all(many_quotes())

    @app.flow
    def sub_flow(discount: int):
        price = quote(discount)
        pay(price).after(confirmed(price))

    @app.flow
    def model(discount: int):
        price = model_quote(discount)
        charge_model(price).after(confirmed(price))

    return app


def problems(app, data):
    async def main():
        with stored_runs(str(data), DEFAULT_TIMEOUT_SECONDS) as reader:
            return await check_app_runs(app._worker_spec(None, is_guarded=True), reader)

    return {check.run_id: check.error.title for check in trio.run(main) if check.error}


def events(data, run):
    async def main():
        with stored_runs(str(data), DEFAULT_TIMEOUT_SECONDS) as reader:
            return list(await reader.events(run.id))

    return trio.run(main)


@pytest.mark.release
@pytest.mark.slow
def test_a_renamed_field_parks_the_runs_that_have_set_it(tmp_path):
    data = tmp_path / "data"
    charged = {}
    try:
        with make_app(data, "v1", charged, "discount") as app:
            runs = [
                graft.start(app.flows[place], {"discount": discount}, id=f"{place}-{discount}")
                for place in PLACES
                for discount in (0, 30)
            ]
            for run in runs:
                until_sync(lambda run=run: run.status() == "waiting")
        affected = [run for run in runs if run.id.endswith("-30")]

        renamed = make_app(data, "v2", charged, "rebate")
        found = problems(renamed, data)
        assert found.keys() == {run.id for run in affected}
        assert all("no longer has the field `discount`" in title for title in found.values())
        with renamed:
            for run in runs:
                run.signal("confirmed")
            for run in affected:
                until_sync(lambda run=run: run.id in charged or "`discount`" in repr(events(data, run)))
            until_sync(lambda: len(charged) >= len(PLACES))
        assert charged == {f"{place}-0": 100 for place in PLACES}

        with make_app(data, "v3", charged, "discount"):
            for run in affected:
                graft.get_run(run.id).result(timeout=DEFAULT_TIMEOUT_SECONDS)
            assert graft.get_run("whole-30").result() == {"cents": 100, "discount": 30}
        assert [charged[run.id] for run in affected] == [70] * len(PLACES)
    finally:
        release_directory(data)


@pytest.fixture
def many_records(shared_data):
    """A finished run in which one task has passed a list of 100 records to another."""
    with make_app(shared_data, f"r{secrets.token_hex(4)}", {}, "discount") as app:
        run = graft.start(app.flows["many"])
        run.result(timeout=DEFAULT_TIMEOUT_SECONDS)
    return run


@pytest.mark.slow
def test_a_list_that_is_passed_whole_has_one_mark(many_records, shared_data):
    async def main():
        with stored_runs(str(shared_data), DEFAULT_TIMEOUT_SECONDS) as reader:
            return await read_recording(reader, await find_run(reader, many_records.id))

    assert trio.run(main).results["many_quotes"].count(TAG.encode()) == 1


@pytest.mark.slow
def test_a_replay_shows_records_without_their_marks(many_records, shared_data, capsys):
    command = ["replay", many_records.id, "--data", str(shared_data)]
    assert run_command(command) == 0
    assert '[{"cents": 100, "discount": 30' in capsys.readouterr().out
    assert run_command([*command, "--json"]) == 0
    results = [json.loads(line).get("result") for line in capsys.readouterr().out.splitlines()]
    assert [{"cents": 100, "discount": 30}] * 100 in results


def make_numbered_app(data, release, received, names):
    """Return a release whose enum and named tuple have `names`, in that order."""
    module = sys.modules[__name__]
    module.Side = Enum("Side", names, module=__name__)
    module.Sides = Flag("Sides", names, module=__name__)
    module.Totals = namedtuple("Totals", names, defaults=[0] * len(names), module=__name__)
    app = graft.App("shop", data=data, release=release)

    def add_flows(cls, value):
        def make() -> list[cls]:
            return [value]

        def use(ctx: graft.Context, item: cls) -> None:
            received[ctx.run_id] = item == value

        def use_all(ctx: graft.Context, items: list[cls]) -> None:
            received[ctx.run_id] = items == [value]

        for function in (make, use, use_all):
            function.__name__ += cls.__name__
            function.__qualname__ = function.__name__
            setattr(module, function.__name__, graft.task(function))
        make, use, use_all = (getattr(module, function.__name__) for function in (make, use, use_all))

        @app.flow(name=f"{cls.__name__.lower()}_whole")
        def whole():
            items = make()
            use_all(items).after(graft.signal("confirmed").after(items))

        @app.flow(name=f"{cls.__name__.lower()}_item")
        def item():
            items = make()
            use.map(items).after(graft.signal("confirmed").after(items))

        if cls is module.Side:

            @app.flow
            def condition():
                items = make()
                use(items[0]).when(items[0] == value).after(graft.signal("confirmed").after(items))

    add_flows(module.Side, module.Side.debit)
    add_flows(module.Sides, module.Sides.debit)
    add_flows(module.Totals, module.Totals(debit=30, credit=100))
    return app


@pytest.mark.slow
@pytest.mark.release
def test_a_renumbered_enum_or_a_reordered_named_tuple_parks_the_run(tmp_path):
    data = tmp_path / "data"
    received = {}
    try:
        with make_numbered_app(data, "v1", received, ["debit", "credit"]) as app:
            runs = [graft.start(flow, id=name) for name, flow in app.flows.items()]
            for run in runs:
                until_sync(lambda run=run: run.status() == "waiting")

        reordered = make_numbered_app(data, "v2", received, ["credit", "debit"])
        found = problems(reordered, data)
        with reordered:
            for run in runs:
                run.signal("confirmed")
            for run in runs:
                until_sync(lambda run=run: run.id in received or "no longer has" in repr(events(data, run)))
        assert not received
        assert found.keys() == {run.id for run in runs}

        with make_numbered_app(data, "v3", received, ["debit", "credit", "fee"]):
            for run in runs:
                graft.get_run(run.id).result(timeout=DEFAULT_TIMEOUT_SECONDS)
        assert received == {run.id: True for run in runs}
    finally:
        release_directory(data)
