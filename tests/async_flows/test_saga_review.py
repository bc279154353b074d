"""The review of an async run whose lost history may have run a step and undone it."""

import pytest

import graft
from graft import flow, signal, task
from graft.service.resolution import DID_NOT, REMAINING_STEPS
from graft.statuses import MAY_BE_UNDONE
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, flaky, gated
from tests.async_flows.test_key_choice import fail_over
from tests.support.waiting import until

# ruff: noqa: F811


@task
def charge(ctx):
    """Charge once for each key, like a payment service."""
    probe.values.setdefault(ctx.idempotency_key, "charged")
    return "paid"


@task
def refund():
    probe.values.update(dict.fromkeys(probe.values, "refunded"))


@flow
async def after_sleep():
    await graft.sleep("10s")
    return await charge().undo(refund)


@flow
async def after_task():
    await gated("stock")
    return await charge().undo(refund)


@flow
async def after_signal():
    await signal("go")
    return await charge().undo(refund)


@flow
async def in_except():
    receipt = await charge()
    try:
        await gated("stock")
    except ShopError:
        await refund()
        raise
    return receipt


@flow
async def in_sub_flow():
    return await after_sleep()


@flow
async def after_restart(is_first: bool = True):
    if is_first:
        graft.restart(is_first=False)
    await gated("stock")
    return await charge().undo(refund)


async def settle(site, run_id="r"):
    """Wait until a run has succeeded or is paused, and return whether it awaits a review."""
    await until(lambda: site.view(run_id).paused or site.view(run_id).status == "succeeded", 30)
    return site.view(run_id).reason.endswith(MAY_BE_UNDONE)


@pytest.mark.parametrize(
    ("saga", "path"),
    [
        (after_sleep, "sleep"),
        (after_task, "gated"),
        (after_signal, "go"),
        (in_except, "gated"),
        (in_sub_flow, "after_sleep/sleep"),
        (after_restart, "gated"),
    ],
)
async def test_a_refunded_payment_is_not_reported_as_made(local, saga, path):
    await local.start(saga)
    await until(lambda: any(step.startswith(path) for step in local.steps()))
    await fail_over(local)
    probe.values["r:charge"] = probe.values["r:after_sleep/charge"] = "refunded"  # In the lost history.
    await local.runs.choose_keys("r", "old")
    await local.runs.signal("r", "go")
    probe.open("stock")
    await local.crash(downtime=10)
    assert await settle(local), f"the run reported {local.view().outputs}"
    await local.runs.cancel("r")
    assert (await local.end()).status == "cancelled"


@flow
async def restarts_later(is_first: bool = True):
    await gated("stock")
    if is_first:
        graft.restart(is_first=False)
    return await after_task()


async def test_one_review_covers_later_restarts_and_sub_flows(site):
    await site.start(restarts_later)
    await site.reach("gated", "running")
    await fail_over(site)
    assert await settle(site)
    probe.open("stock")
    await site.runs.unpause("r")
    assert not await settle(site)
    assert await site.result() == "paid"


@flow
async def fails_first():
    await flaky("stock")
    return await charge().undo(refund)


async def test_a_retry_of_an_older_run_is_reviewed_but_a_new_run_is_not(local):
    await local.fail(fails_first)
    await fail_over(local)
    probe.open("fixed")
    await local.runs.retry("r")
    assert await settle(local)
    assert await local.run(fails_first, "new") == "paid"
    await local.runs.unpause("r")
    assert await local.result() == "paid"


@flow
async def starts_saga():
    await gated("stock")
    return await graft.arun(after_task, id="child")


@pytest.mark.parametrize("is_cleared", [False, True])
async def test_a_started_run_is_reviewed_unless_its_starter_was_cleared(local, is_cleared):
    await local.start(starts_saga)
    await local.reach("gated", "running")
    await fail_over(local)
    if is_cleared:
        await local.runs.resolve("r", REMAINING_STEPS, DID_NOT)
    probe.open("stock")
    await local.runs.unpause("r")
    await until(lambda: local.node.member.host.view.run_by_id("child"))
    assert await settle(local, "child") != is_cleared
    if not is_cleared:
        await local.runs.unpause("child")
    assert await local.result() == "paid"
