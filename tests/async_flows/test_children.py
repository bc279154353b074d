"""The retry and the cancellation of a run together with those that it has started."""

import asyncio

import pytest

import graft
from graft import flow, signal
from graft.errors import RunConflict, UsageError
from tests.async_flows.sites import local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, flaky, gated, revert
from tests.support.waiting import until

# ruff: noqa: F811


@flow
async def shipment(parent: str):
    await flaky("book")
    await (await graft.aget_run(parent)).signal("progress", "booked")
    return "shipped"


@flow
async def order():
    result = await graft.arun(shipment, {"parent": graft.info().run_id}, id="child")
    return [await signal("progress"), result]


@flow
async def customer():
    return await graft.arun(order)


@pytest.mark.parametrize("parent", [order, customer])
async def test_one_retry_continues_a_run_and_the_descendants_that_it_awaits(site, parent):
    await site.fail(parent)
    await site.runs.retry("r")
    assert (await site.end()).status == "failed"
    assert site.view("child").generation == 2
    await site.crash()
    probe.open("fixed")
    await site.runs.retry("r")
    assert await site.result() == ["booked", "shipped"]


async def test_a_dismissed_child_is_not_retried(local):
    await local.fail(order)
    await local.runs.dismiss("child")
    await local.runs.retry("r")
    await local.end()
    assert local.view("child").generation == 1
    assert "retry that run, unless another has replaced it" in str(local.view("r").steps)


@flow(concurrency={"key": "only", "limit": 1})
async def part(name: str):
    await graft.sleep(1)
    return await flaky(name)


@flow
async def gathers():
    return await asyncio.gather(*(graft.arun(part, {"name": name}) for name in "abc"))


@flow
async def collects():
    runs = [await graft.astart(part, {"name": name}) for name in "abc"]
    await graft.sleep(10)
    return [await run.result() for run in runs]


@pytest.mark.parametrize("parent", [gathers, collects])
async def test_siblings_that_were_cancelled_or_not_yet_awaited_are_retried_too(local, parent):
    await local.fail(parent)
    await until(lambda: not any(node.member.host.engine.state.live_runs() for node in local.cluster.running))
    probe.open("fixed")
    await local.runs.retry("r")
    assert await local.result() == ["a", "b", "c"]


@graft.task(undo=revert)
async def charge():
    await probe.gates["card"].wait()


@flow
async def charges_first():
    await charge()
    return await graft.arun(part, {"name": "a"}, id="child")


async def test_a_child_is_not_retried_before_its_parent_has_repeated_what_it_undid(local):
    probe.open("card")
    await local.fail(charges_first)
    probe.gates.clear()
    probe.open("fixed")
    for _ in range(2):
        await local.runs.retry("r")
        await local.reach("charge", "running")
        assert local.runs.status("child") == "failed"
        await local.runs.cancel("r")
        await local.end()
    probe.open("card")
    await local.runs.retry("r")
    assert await local.result() == "a"


@flow
async def falls_back():
    await echo("first")
    try:
        carrier = await graft.arun(part, {"name": "a"}, id="child")
    except graft.RunFailed:
        carrier = "fallback"
    await flaky("later")
    return carrier


@pytest.mark.parametrize(("path", "result"), [(None, "fallback"), ("echo", "fallback"), ("run_part", "a")])
async def test_a_child_whose_failure_was_handled_is_retried_only_if_its_call_is_named(local, path, result):
    await local.fail(falls_back)
    probe.open("fixed")
    await local.runs.retry("r", path)
    assert await local.result() == result


@flow
async def locks():
    await echo("acquire")
    try:
        return await flaky("work")
    finally:
        await echo("release")


@flow
async def awaits_lock():
    return await graft.arun(locks, id="child")


async def test_the_retry_is_refused_if_that_of_the_child_would_be(local):
    await local.fail(awaits_lock)
    probe.open("fixed")
    with pytest.raises(RunConflict, match="the awaited run child cannot be retried as it is"):
        await local.runs.retry("r")
    await local.runs.retry("r", force=True)
    assert await local.result() == "work"


@flow
async def packs():
    await gated("packed")


@flow
async def ships(options: dict):
    await graft.arun(packs, **options)


@pytest.mark.parametrize(
    ("options", "status"),
    [
        ({"id": "child", "cancel_with_parent": True}, "cancelled"),
        ({"id": "existing", "cancel_with_parent": True}, "succeeded"),
        ({"cancel_with_parent": False}, "succeeded"),
    ],
)
async def test_an_option_says_whether_a_child_is_cancelled_with_its_parent(local, options, status):
    await local.start(packs, "existing")
    await local.start(ships, options=options)
    child = (await local.reach("run_packs")).other_run
    await local.runs.cancel("r")
    await local.end()
    probe.open("packed")
    assert (await local.end(child)).status == status


async def test_the_option_takes_a_bool_and_needs_a_parent(local):
    assert "must be True or False" in (await local.fail(ships, options={"cancel_with_parent": "no"})).title
    with pytest.raises(UsageError, match="only an async flow"):
        await graft.arun(packs, cancel_with_parent=True)
