"""A `once` task that fails after its effect, with an exception that no table has, on a real worker."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

import graft
from tests.apps.attached import finished, open_standalone, open_workers, result_of, step_of
from tests.support.waiting import until

world = SimpleNamespace()


class Conflict(Exception):
    pass


def find_payment():
    world.calls.append("check")
    return "found" if world.has_paid else False


def charge(cents):
    world.calls.append("charge")
    if world.errors:
        raise world.errors.pop(0)
    return "paid"


def refund():
    world.calls.append("refund")


def price():
    return world.prices.pop(0)


CHECKED = {"effect": "once", "check": find_payment, "check_delay": 0}
pay = graft.task(**CHECKED)(charge)
get_price = graft.task(price)


def shop(**options):
    app = graft.App("shop")
    app.task(name="background", **options)(charge)

    @app.flow
    async def awaited(cents: int):
        return await pay(cents).undo(refund)

    @app.flow(on_error="park")
    async def parking(cents: int):
        return await pay(cents)

    @app.flow
    def dag(cents: int):
        return pay(cents)

    @app.flow
    async def repriced():
        cents = await get_price()
        return [await pay(cents), await pay(1)]

    return app


@asynccontextmanager
async def open_shop(directory, *errors, has_paid=True, options=CHECKED):
    world.calls = []
    world.errors = list(errors)
    world.has_paid = has_paid
    async with open_standalone(directory) as world.member, open_workers(shop(**options), directory) as workers:
        await workers.start(world.member.connect())
        yield world.member.client


async def fail(client, name, **params):
    """Start a run, and return its id when it has failed or parked."""
    run_id = await client.start_flow(name, params)

    async def has_stopped():
        run = await client.get(run_id)
        return run.status == "failed" or any(step.parks_run for step in run.steps)

    await until(has_stopped)
    return run_id


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["background", "awaited", "parking", "dag"])
@pytest.mark.parametrize(
    ("error", "has_paid", "calls", "result"),
    [
        (Conflict, True, ["check"], "found"),
        (Conflict, False, ["check", "charge"], "paid"),
        (graft.NoEffect, False, ["charge"], "paid"),
        (ConnectionRefusedError, False, ["charge"], "paid"),
    ],
)
async def test_a_manual_retry_runs_the_check_first(tmp_path, name, error, has_paid, calls, result):
    async with open_shop(tmp_path, error(), has_paid=has_paid) as client:
        run_id = await fail(client, name, cents=799)
        assert world.calls == ["charge"]
        await client.retry(run_id)
        assert await result_of(client, run_id) == result
        assert world.calls[1:] == calls


@pytest.mark.parametrize("old_options", [CHECKED, {"effect": "once"}])
async def test_a_retry_gets_the_check_and_the_options_of_a_new_release(tmp_path, old_options):
    new = shop(retry=graft.Retry(2, initial="1ms", on=[Conflict]), **CHECKED)
    async with open_shop(tmp_path, Conflict(), Conflict(), has_paid=False, options=old_options) as client:
        run_id = await fail(client, "background", cents=799)
        async with open_workers(new, tmp_path) as workers:
            await workers.start(world.member.connect(), release="r2")
            await client.retry(run_id)
            assert await result_of(client, run_id) == "paid"
        assert world.calls == ["charge", "check", "charge", "charge"]


async def test_a_user_decides_about_the_one_call_that_replaces_a_failed_call(tmp_path):
    async def is_uncertain():
        step = await step_of(client, run_id, "charge-2")
        return step is not None and step.status == "uncertain"

    world.prices = [799, 899]
    async with open_shop(tmp_path, Conflict()) as client:
        run_id = await fail(client, "repriced")
        await client.retry(run_id, "price")
        await until(is_uncertain)
        await client.resolve(run_id, "charge-2", "did_not")
        assert (await until(lambda: finished(client, run_id))).outputs["result"] == ["paid", "paid"]
        assert "check" not in world.calls
