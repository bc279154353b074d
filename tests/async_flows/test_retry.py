"""`graft retry` on async flows, together with undo, `once`, caching, sub-flows, maps and restarts."""

import asyncio

import pytest
import trio

import graft
from graft import flow, signal, task
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import Declined, ShopError, decline, echo, flaky, gated, key_of, revert
from tests.support.waiting import until

# ruff: noqa: F811, ASYNC102, ASYNC120


async def retry(site, path=None, *, crash=True, force=False):
    """Retry the finished run with the fault fixed, and forget the calls so far."""
    await site.end()
    if crash:
        await site.crash()
    probe.calls.clear()
    probe.open("fixed")
    await site.runs.retry("r", path, force=force)


@flow
async def sequence():
    token = str(graft.uuid4())
    try:
        await echo(token)
        await decline("visa")
    except Declined:
        await echo("handled")
    try:
        await flaky("ship")
        return await echo(token)
    finally:
        await echo("closed")


@pytest.mark.parametrize("crash", [False, True])
async def test_retry_continues_from_the_failed_call(site, eviction, crash):
    await site.fail(sequence)
    token = probe.calls[0]
    await retry(site, crash=crash, force=True)
    assert await site.result() == token
    assert probe.calls == ["ship", token, "closed"]
    assert site.statuses()["flaky"] == "succeeded"


@flow
async def fallback():
    try:
        await decline("visa")
    except Declined:
        return await flaky(await echo("invoice"))


async def test_retry_continues_inside_an_except_block(local):
    await local.fail(fallback)
    await retry(local)
    assert [await local.result()] == probe.calls


async def test_retry_from_a_step_reruns_what_follows_it(local):
    probe.open("fixed")
    token = await local.run(sequence)
    await retry(local, "decline")
    assert await local.result() == token
    assert probe.calls == ["decline visa", "handled", "ship", token, "closed"]
    await retry(local, "flow")
    await local.result()
    assert probe.calls[:2] == [token, "decline visa"]


@flow
async def saga():
    await echo("plain")
    key = await key_of().undo(revert)
    await flaky("ship")
    return key


async def test_retry_repeats_what_was_undone_with_a_new_key(site):
    await site.fail(saga)
    assert probe.calls == ["plain", "r:key_of", "ship", "undo r:key_of"]
    await retry(site)
    assert await site.result() == "r:key_of~2"
    assert probe.calls == ["r:key_of~2", "ship"]


@flow
async def concurrent():
    async with graft.open_nursery() as nursery:
        nursery.start_soon(gated, "fast")
        nursery.start_soon(gated, "slow")
        await signal("go")
        nursery.start_soon(flaky, "ship")
    return await echo.map([1, 2])


async def test_retry_keeps_the_branches_that_succeeded(site, eviction):
    probe.open("fast")
    await site.start(concurrent)
    await site.reach("gated", "succeeded")
    await site.runs.signal("r", "go")
    await retry(site)
    probe.open("slow")
    assert await site.result() == [1, 2]
    assert sorted(probe.calls, key=str) == [1, 2, "ship", "slow", "slow stopped"]


@flow
async def inner():
    await echo("inner")
    return await flaky("ship")


@flow
def declared():
    return flaky(echo("inner"))


@flow
async def outer(is_async: bool):
    await echo("outer")
    return await (inner() if is_async else declared())


@flow
def declared_outer():
    return inner().after(echo("outer"))


@pytest.mark.parametrize("kinds", ["async/async", "async/def", "def/async"])
async def test_retry_continues_inside_a_sub_flow(site, kinds):
    await (site.fail(declared_outer) if kinds == "def/async" else site.fail(outer, is_async=kinds == "async/async"))
    await retry(site)
    assert [await site.result()] == probe.calls


@flow
async def books_flight():
    await echo("flight").undo(revert)
    await decline("visa")


@flow
async def falls_back():
    try:
        await books_flight()
    except Declined:
        await echo("train")
    await flaky("pay")
    await decline("late")


async def test_a_handled_failure_stays_and_is_not_undone_twice(local):
    await local.fail(falls_back)
    assert probe.calls == ["flight", "decline visa", "undo flight", "train", "pay"]
    await retry(local)
    assert (await local.end()).status == "failed"
    assert probe.calls == ["pay", "decline late"]


@task
async def price():
    await trio.lowlevel.checkpoint()
    return probe.values["price"]


@flow
async def charges():
    return await key_of(await price(), effect="once")


@pytest.mark.parametrize(("new_price", "path"), [(10, "key_of"), (12, "key_of-2")])
async def test_retry_does_not_repeat_a_once_step_or_reuse_its_key_for_other_arguments(local, new_price, path):
    probe.values["price"] = 10
    await local.run(charges)
    probe.values["price"] = new_price
    await retry(local, "price")
    await local.reach(path, "uncertain")
    assert probe.calls == []
    await local.runs.resolve("r", path, "did_not")
    assert await local.result() == f"r:{path}"


@flow
async def timed():
    await echo("before")
    try:
        with graft.fail_after("2s"):
            return await signal("paid")
    finally:
        await echo("closed")


@pytest.mark.parametrize("ending", ["timeout", "cancel"])
async def test_retry_after_a_timeout_or_a_cancellation_waits_again(local, ending):
    await local.start(timed)
    await local.reach("paid")
    if ending == "cancel":
        await local.runs.cancel("r")
    await retry(local, force=True)
    await local.reach("paid")
    await local.runs.signal("r", "paid", 5)
    assert await local.result() == 5
    assert probe.calls == ["closed"]


@flow
async def rounds(number: int = 1):
    await echo(number).undo(revert)
    with graft.move_on_after("1s"):
        await gated("reserve").undo(revert, "reservation")
    if number < 3:
        graft.restart(number=number + 1)
    await flaky("ship")
    return number


async def test_a_failure_undoes_and_retries_only_the_latest_history(site):
    await site.fail(rounds)
    undone = [call for call in probe.calls if str(call).startswith("undo")]
    assert undone == ["undo reservation"] * 3 + ["undo 3"]
    await retry(site)
    assert await site.result() == 3
    assert probe.calls[0] == 3


@flow
async def cached():
    return await asyncio.gather(echo((1, 2), cache="1h"), echo(3, cache="1h")), await echo(3, cache="1h")


async def test_calls_share_a_cache_across_occurrences_and_runs(local):
    assert await local.run(cached) == await local.run(cached, "second") == ([(1, 2), 3], 3)
    assert sorted(probe.calls, key=str) == [(1, 2), 3]


@flow
async def retried():
    return await flaky("ship", retry=graft.Retry(probe.values["attempts"], initial="1s", on=[ShopError]))


async def test_a_computed_retry_policy_applies(local):
    probe.values["attempts"] = 3
    await local.fail(retried)
    assert probe.calls == ["ship"] * 3


@flow(resources={"db": 1})
async def pooled():
    return await gated.map({"x": "a", "y": "b"}, uses={"db": 1})


async def test_concurrent_runs_share_the_pools_of_their_flow(local):
    for run_id in "rs":
        await local.start(pooled, run_id)
    await until(lambda: probe.calls)
    probe.open("a", "b")
    assert await local.result() == await local.result("s") == {"x": "a", "y": "b"}
    assert [call.endswith("stopped") for call in probe.calls] == [False, True] * 4


@task
async def lookup(ctx):
    await trio.lowlevel.checkpoint()
    return ("found", ctx.idempotency_key)


@flow
async def checked():
    return await gated("charge", effect="once", check=lookup)


async def test_a_check_resolves_a_lost_call(site):
    await site.start(checked)
    await until(lambda: probe.calls)
    await site.crash()
    assert await site.result() == ("found", "r:gated")
