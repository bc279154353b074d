"""After a lost history, concurrent branches may make their calls in another order, and so exchange their keys."""

import asyncio

import pytest

from graft import flow, signal, task
from graft.service.resolution import DID_NOT
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import gated
from tests.async_flows.test_key_choice import fail_over, lose_history

# ruff: noqa: F811


def find_charge(ctx):
    return probe.values.get(ctx.idempotency_key, False)


@task(effect="once", check=find_charge, check_delay="0s")
async def charge(customer):  # A `def` would need a process, which the test's clock does not wait for.
    return customer


@flow
async def pay(customer: str):
    return await charge(customer)


@flow
async def bill(is_nested: bool = False):
    async def bill_one(customer):
        await gated(customer)
        return await (pay if is_nested else charge)(customer)

    return await asyncio.gather(bill_one("ann"), bill_one("bob"))


@pytest.mark.parametrize("paths", [("charge", "charge-2"), ("pay/charge", "pay-2/charge")])
async def test_a_check_is_not_trusted_with_the_key_of_another_call(local, paths):
    await local.start(bill, is_nested="/" in paths[0])
    await local.reach("gated-2", "running")
    await lose_history(local)
    probe.values[f"r:{paths[0]}"] = "ann"
    for customer, path in zip(("bob", "ann"), paths, strict=True):
        probe.open(customer)
        await local.reach(path, "uncertain", "a concurrent call")
        await local.runs.resolve("r", path, DID_NOT)
        await local.reach(path, "succeeded")
    assert await local.result() == ["ann", "bob"]


@flow
async def joins_first():
    await asyncio.gather(gated("ann"), gated("bob"))
    return [await charge("ann"), await charge("bob")]


@flow
async def charges_together():
    async with asyncio.timeout(1e6):
        await gated("ann")
    return await asyncio.gather(charge("ann"), charge("bob"))


@pytest.mark.parametrize("ordered", [joins_first, charges_together])
async def test_a_check_is_trusted_if_the_order_is_fixed(local, ordered):
    await local.start(ordered)
    await local.reach("gated", "running")
    await lose_history(local)
    probe.values["r:charge"] = "found"
    probe.open("ann", "bob")
    assert await local.result() == ["found", "bob"]


async def test_the_review_names_the_tasks_of_concurrent_branches(local):
    await local.start(bill)
    await local.reach("gated-2", "running")
    await fail_over(local)
    (item,) = local.runs.inbox()
    assert "may exchange the idempotency keys of their next steps, such as those of `gated`" in item.ask


@flow
async def bills_later():
    await signal("go")
    return await bill()


async def test_new_keys_are_not_contested(local):
    await local.start(bills_later)
    await local.reach("go")
    await lose_history(local)
    await local.runs.choose_keys("r", "new")
    await local.runs.signal("r", "go")
    probe.open("ann", "bob")
    assert await local.result() == ["ann", "bob"]
