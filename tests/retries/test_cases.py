"""Single retries, whose outcome is stricter than what the generated ones may assume."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import trio

import graft
from graft import flow, task
from graft.api.inspection import RetryQuery
from graft.errors import RunConflict
from graft.service.local import LocalService
from tests.async_flows.sites import local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import Declined, echo, flaky
from tests.async_flows.test_retry import retry
from tests.support.waiting import until

# ruff: noqa: F811


@task
async def release():
    probe.calls.append("release")


@task
async def book(name):
    probe.calls.append(name)
    await probe.gates[name].wait()
    if name == "flight" and not probe.gates["fixed"].is_set():
        raise RuntimeError("the airline is down")
    return name


async def finish_while_paused(site, **statuses):
    """Let the first steps end in order, so that the flow cancels the later ones when they have already ended."""
    await until(lambda: set(statuses) <= set(probe.calls))
    await site.runs.pause("r")
    for path, (name, status) in zip(("book", "book-2"), statuses.items(), strict=True):
        probe.open(name)
        await site.reach(path, status)
    await site.runs.unpause("r")


@flow
async def payment():
    answer = await graft.signal("paid", timeout="3d")
    if answer == "declined":
        raise Declined("visa")
    return answer


@flow
async def order(is_nested):
    await echo("reserve").undo(release)
    cents = await (payment() if is_nested else payment.function())
    await flaky("ship")
    return cents


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(("first", "is_named", "result"), [(1, False, 1), (1, True, 2), ("declined", False, 2)])
async def test_a_message_is_received_again_or_named_and_free_to_be_resent(local, is_nested, first, is_named, result):
    await local.start(order, is_nested=is_nested)
    await local.runs.signal("r", "paid", first, "id", by="ann")
    await local.end()
    wait = "payment/paid" if is_nested else "paid"
    effect = await LocalService(local.runs).inspect(RetryQuery("r", wait if is_named else ""))
    assert [wait in text and "ann" in text for text in effect.dropped_messages] == [True] * (result == 2)
    await retry(local, wait if is_named else None)
    await local.runs.signal("r", "paid", 2, "id")
    assert await local.result() == result


@flow
async def trip():
    async def leg(name):
        await book(name).undo(release)

    async with graft.open_nursery() as nursery:
        for name in ("flight", "hotel", "car"):
            nursery.start_soon(leg, name)


async def test_a_step_that_succeeded_as_its_sibling_failed_runs_again(local):
    await local.start(trip)
    await finish_while_paused(local, flight="failed", hotel="succeeded")
    await retry(local)
    probe.open("car")
    await local.result()
    assert sorted(probe.calls) == ["car", "flight", "hotel"]


@flow
async def race(names):
    async def ask(name):
        winners.append(await book(name).undo(release))
        nursery.cancel_scope.cancel()

    winners = []
    async with graft.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(ask, name)
    return winners


async def test_the_loser_of_the_last_race_is_undone(local):
    await local.start(race, names=["north", "south"])
    await finish_while_paused(local, north="succeeded", south="succeeded")
    assert await local.result() == ["north"]
    assert (probe.calls.count("release"), local.statuses()["book-2.undo"]) == (1, "succeeded")


async def test_a_loser_that_failed_as_it_was_cancelled_does_not_fail_every_retry(local):
    await local.start(race, names=["train", "flight", "car"])
    await finish_while_paused(local, train="succeeded", flight="failed")
    await retry(local)
    assert len(await local.result()) == 1


@flow
async def review():
    await graft.signal("reviewed")


@flow
async def reviewed_order():
    await echo("reserve").undo(release)
    with graft.move_on_after(5) as scope:
        await graft.arun(review)
    await flaky("ship")
    return scope.cancelled_caught


async def test_a_child_that_a_deadline_cancelled_is_reopened_with_its_call(local):
    await local.fail(reviewed_order)
    await retry(local)
    assert await local.result() is True


@flow
async def nested_deadlines():
    with graft.move_on_after("1h"):
        with graft.move_on_after("1h"):
            await echo("reserve")
        return await flaky("ship")


async def test_a_deadline_is_not_taken_for_an_equal_one_inside_it(local):
    await local.fail(nested_deadlines)
    await retry(local)
    assert await local.result() == "ship"


async def find_charge(ctx):
    return probe.values.get(ctx.idempotency_key, False)


@task(effect="once", check=find_charge)
async def charge(ctx):
    probe.calls.append("charge")
    probe.values[ctx.idempotency_key] = ctx.idempotency_key
    with trio.CancelScope(shield=True):
        await trio.sleep(6)
    return ctx.idempotency_key


@flow
async def late_payment():
    with graft.move_on_after(5):
        receipt = await charge().undo(release)
    await flaky("ship")
    return receipt


async def test_a_refunded_payment_that_outlasted_its_deadline_is_made_again(local):
    await local.fail(late_payment)
    await retry(local)
    assert await local.result() == "r:charge~2"


@task(effect="idempotent")
async def invoice(ctx, name):
    return probe.values.setdefault(ctx.idempotency_key, name)


@task
async def look_up(name):
    await trio.sleep(2 * (name == ("ann" if probe.gates["fixed"].is_set() else "bob")))


@flow
async def bill():
    async def send(name):
        await look_up(name)
        sent[name] = await invoice(name)

    sent = {}
    async with graft.open_nursery() as nursery:
        for name in ("ann", "bob"):
            nursery.start_soon(send, name)
    return sent


@flow
def bill_in_dag():
    return bill()


@flow
async def pay():
    return await charge()


@flow
async def saga(name):
    await echo("reserve").undo(release)
    result = await globals()[name].using(**probe.values.get("options", {}))()
    await flaky("ship")
    return result


async def test_a_once_step_of_a_sub_flow_is_checked_instead_of_repeated(local):
    await local.fail(saga, name="pay")
    await retry(local)
    assert (await local.result(), probe.calls) == ("r:pay/charge", ["reserve", "ship"])


@pytest.mark.parametrize(("name", "options"), [("bill", {}), ("bill", {"timeout": "1h"}), ("bill_in_dag", {})])
async def test_the_calls_of_a_sub_flow_keep_their_keys_in_another_order(local, name, options):
    await local.fail(saga, name=name)
    probe.values["options"] = options
    await retry(local)
    assert await local.result() == {"ann": "ann", "bob": "bob"}


@pytest.mark.parametrize("name", ["bill", "bill_in_dag"])
async def test_a_sub_flow_that_starts_again_gets_its_current_options(local, name):
    await local.fail(saga, name=name)
    probe.values["options"] = {"timeout": "1s"}
    await retry(local, crash=False)
    await local.end()
    assert local.statuses()[name] == "timed_out"


@asynccontextmanager
async def locked():
    await echo("lock")
    try:
        yield
    finally:
        await release()


async def collect_error(is_concurrent):
    if is_concurrent:
        return (await asyncio.gather(flaky("migrate"), return_exceptions=True))[0]
    try:
        return await flaky("migrate")
    except Exception as error:
        return error


@flow
async def migration(guard, is_concurrent):
    if guard == "with":
        async with locked():
            outcome = await collect_error(is_concurrent)
    elif guard == "finally":
        await echo("lock")
        try:
            outcome = await collect_error(is_concurrent)
        finally:
            await release()
    else:
        await echo("lock")
        outcome = await collect_error(is_concurrent)
        async with locked():
            await echo("report")
    if isinstance(outcome, Exception):
        raise outcome


@pytest.mark.parametrize("is_concurrent", [False, True])
@pytest.mark.parametrize("guard", ["with", "finally"])
async def test_cleanup_around_a_caught_failure_refuses_a_retry(local, guard, is_concurrent):
    await local.fail(migration, guard=guard, is_concurrent=is_concurrent)
    with pytest.raises(RunConflict, match=r"cleanup \(release\) may have reversed a step that is kept \(echo\)"):
        await retry(local)
    await retry(local, "echo")
    await local.result()
    assert probe.calls == ["lock", "migrate", "release"]


async def test_a_block_that_began_after_a_caught_failure_is_kept(local):
    await local.fail(migration, guard="later", is_concurrent=False)
    await retry(local)
    await local.result()
    assert probe.calls == ["migrate"]


@flow
async def waiting_migration():
    async with locked():
        await graft.signal("go")


async def test_the_cleanup_of_a_cancelled_run_refuses_a_retry(local):
    await local.start(waiting_migration)
    await local.reach("go", "waiting")
    await local.runs.cancel("r")
    with pytest.raises(RunConflict, match=r"cleanup \(release\) may have reversed"):
        await retry(local)
    await retry(local, force=True)
