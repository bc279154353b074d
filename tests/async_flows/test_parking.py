"""Flows with `on_error="park"`: parking, retries, new code and rejected messages."""

import asyncio
from datetime import timedelta

import pytest

import graft
from graft import approval, flow, signal, sleep, task
from graft.errors import RunConflict, UsageError
from graft.statuses import CLEANUP_SKIPPED, EXCEPTION_GAVE_UP
from graft.testing import play
from graft_dsl.python.references import Misuse
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import echo, flaky, gated, revert
from tests.async_flows.test_upgrades import project  # noqa: F401
from tests.support.terminals import graft_process
from tests.support.waiting import until

# ruff: noqa: F811


async def parked(site):
    await site.reach("flow", reason=EXCEPTION_GAVE_UP)
    return next(item for item in site.runs.inbox() if item.kind == "exception")


async def reply(site, id):
    await until(lambda: site.runs.interaction.reply("r", id).status != "pending")
    return site.runs.interaction.reply("r", id).result()


async def reserve(site, count, id):
    await site.runs.request("r", "reserve", count, id)
    return await reply(site, id)


def published(site):
    return site.runs.interaction.published("r", set()).fields


def bug():
    if not probe.values.get("is_fixed"):
        raise KeyError("bug")


@task
async def write_ledger(ctx: graft.Context, left: int):
    probe.calls.append((left, ctx.idempotency_key))
    if probe.values.get("is_down"):
        raise ConnectionError("the database is restarting")


async def serve_stock(count):
    async for request in graft.requests("reserve", int):
        count -= request.data
        graft.publish(count=count)
        with graft.fail_after("1d"):
            await write_ledger(count)
        if count < 0:
            bug()
        await request.reply(count)


@flow(on_error="park")
async def stock(count: int = 3):
    await echo("opened").undo(revert)
    await serve_stock(count)


async def park_stock(site):
    await site.start(stock)
    assert await reserve(site, 1, "a") == 2
    probe.values["is_down"] = True
    await site.runs.request("r", "reserve", 1, "b")
    item = await parked(site)
    await site.runs.request("r", "reserve", 1, "c")
    return item


async def test_a_retry_reruns_the_failed_task_with_the_state_and_the_mailbox(site, eviction):
    item = await park_stock(site)
    assert "the database is restarting" in item.ask
    assert site.view().is_parked
    await site.runs.retry("r")
    await until(lambda: len(probe.calls) == 4)
    await parked(site)
    await site.crash()
    probe.values["is_down"] = False
    await site.runs.retry("r")
    assert [await reply(site, id) for id in "bc"] == [1, 0]
    assert probe.calls == ["opened", (2, "r:write_ledger"), *[(1, "r:write_ledger-2")] * 3, (0, "r:write_ledger-3")]


async def test_the_message_after_a_rejected_one_gets_the_earlier_state_and_a_new_key(site, eviction):
    item = await park_stock(site)
    probe.values["is_down"] = False
    with pytest.raises(RunConflict, match="cannot be rejected"):
        await site.runs.reject("r", "reserve")
    for _ in range(2):
        await site.runs.reject("r", item.message_path, "poison", by="ann")
    with pytest.raises(RunConflict, match=r"database is restarting.*rejected by ann"):
        await reply(site, "b")
    assert await reply(site, "c") == 1
    assert probe.calls[-1] == (1, "r:write_ledger-3")
    assert site.statuses()["reserve-2"] == "skipped"
    await site.crash()
    assert await reserve(site, 1, "d") == 0


async def test_a_message_with_an_effect_is_rejected_only_by_force(local):
    await local.start(stock)
    await reserve(local, 1, "a")
    await local.runs.request("r", "reserve", 9, "b")
    item = await parked(local)
    assert published(local) == {"count": -7}
    with pytest.raises(RunConflict, match="has run write_ledger-2 since"):
        await local.runs.reject("r", item.message_path)
    await local.runs.reject("r", item.message_path, force=True)
    assert published(local) == {"count": 2}
    assert await reserve(local, 1, "c") == 1


async def test_cancelling_runs_the_undos(local):
    await park_stock(local)
    await local.runs.cancel("r")
    view = await local.end()
    assert view.status == "cancelled"
    assert local.statuses()["echo.undo"] == "succeeded"
    assert not any(CLEANUP_SKIPPED in warning for warning in view.warnings)


@flow(on_error="park")
async def replies_first():
    async for request in graft.requests("reserve", int):
        await request.reply("done")
        await flaky("mail")


async def test_a_request_that_has_its_reply_cannot_be_rejected(local):
    await local.start(replies_first)
    await reserve(local, 1, "a")
    assert not (await parked(local)).message_path
    with pytest.raises(RunConflict, match="cannot be rejected"):
        await local.runs.reject("r", "reserve", force=True)


@flow(on_error="park")
async def adds_for_a_month(kind: str):
    started = graft.now()
    numbers = []

    async def add(name):
        while True:
            numbers.append(await signal(name, returns=int))
            if numbers[-1] < 0:
                bug()

    async def close():
        await sleep("30d")
        scope.cancel()

    with graft.CancelScope() as scope:
        if kind == "gather":
            await asyncio.gather(add("other"), close(), add("add"))
        elif kind == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(add("other"))
                group.create_task(close())
                await add("add")
        else:
            async with graft.open_nursery() as nursery:
                nursery.start_soon(add, "other")
                nursery.start_soon(close)
                await add("add")
    return numbers, round((graft.now() - started) / timedelta(days=1))


@pytest.mark.parametrize("kind", ["gather", "group", "nursery"])
@pytest.mark.parametrize("is_rejected", [False, True], ids=["fixed", "rejected"])
async def test_branches_that_a_bug_has_cancelled_continue_on_schedule(local, kind, is_rejected):
    await local.start(adds_for_a_month, kind=kind)
    for name, number in (("add", 1), ("add", -2), ("other", 3), ("add", 4)):
        await local.runs.signal("r", name, number, str(number))
    item = await parked(local)
    await local.crash(downtime=10 * 86400)
    if is_rejected:
        await local.runs.reject("r", item.message_path)
        with pytest.raises(UsageError, match="was discarded"):
            await local.runs.signal("r", "add", -2, "-2")
    else:
        probe.values["is_fixed"] = True
        await local.runs.retry("r")
    await local.reach("add-4")
    await local.crash(downtime=20 * 86400)
    assert await local.result() == ([1, 3, 4] if is_rejected else [1, -2, 3, 4], 30)


@flow(on_error="park")
async def locks(has_bug: bool):
    await echo("acquire", name="acquire")
    try:
        if has_bug:
            bug()
        await flaky("work")
    finally:
        await asyncio.gather(echo("release", name="release"))


@pytest.mark.parametrize("has_bug", [False, True])
@pytest.mark.parametrize("path", [None, "acquire"])
async def test_a_retry_past_cleanup_needs_consent(local, has_bug, path):
    await local.start(locks, has_bug=has_bug)
    await parked(local)
    probe.open("fixed")
    probe.values["is_fixed"] = True
    with pytest.raises(RunConflict, match="release ran after the exception"):
        await local.runs.retry("r")
    probe.calls.clear()
    await local.runs.retry("r", path, force=path is None)
    await local.result()
    assert probe.calls == [*filter(None, [path]), "work", "release"]


@flow(on_error="park")
async def books():
    await echo("hotel").undo(revert)
    await flaky("flight")


@flow(on_error="park")
async def travels():
    await signal("go")
    await books()
    return await echo.map(["a", "b"])


async def test_a_sub_flow_fails_into_its_caller_and_its_undone_steps_run_again(local, eviction):
    await local.start(travels)
    await local.runs.signal("r", "go")
    item = await parked(local)
    await local.runs.reject("r", item.message_path)
    await local.runs.signal("r", "go")
    await local.reach("books-2", "failed")
    await parked(local)
    probe.open("fixed")
    probe.calls.clear()
    await local.runs.retry("r")
    assert await local.result() == ["a", "b"]
    assert probe.calls[:2] == ["hotel", "flight"]


@task(effect="once")
async def charge():
    probe.calls.append("charge")
    raise TimeoutError("no response")


@flow(on_error="park")
async def charges():
    return await charge()


async def test_a_once_step_that_is_in_doubt_waits_for_a_verdict_instead_of_parking_the_run(local):
    await local.start(charges)
    await local.reach("charge", "uncertain")
    await local.runs.resolve("r", "charge", "did", "7")
    assert await local.result() == 7
    assert probe.calls == ["charge"]


@flow(on_error="park")
async def draws():
    while True:
        await signal("go")
        await flaky(str(graft.uuid4()))
        graft.restart()


async def test_the_next_message_draws_other_random_numbers(local):
    await local.start(draws)
    await local.runs.signal("r", "go")
    item = await parked(local)
    probe.open("fixed")
    await local.runs.reject("r", item.message_path)
    await local.runs.signal("r", "go")
    await local.reach("go@2")
    assert len(set(probe.calls)) == 2


@flow(on_error="park", fail_on=[ArithmeticError])
async def ends(how: str):
    if how == "listed":
        raise ExceptionGroup("all listed", [ZeroDivisionError()])
    if how == "deadline":
        with graft.fail_after("1s"):
            await signal("never")
    if how == "wait":
        await approval("Go?", timeout="1s")
    if how == "slow":
        await gated("fixed", timeout="1s")
    if how == "expired":
        await signal("never", timeout="1s", on_timeout="skip")
    if how == "result" and not probe.values.get("is_fixed"):
        return object()
    if how == "argument" and not probe.values.get("is_fixed"):
        await echo(object())
    return bug()


@pytest.mark.parametrize("how", ["listed", "deadline", "wait"])
async def test_a_deliberate_failure_ends_the_run(local, how):
    assert await local.fail(ends, how=how)


@pytest.mark.parametrize("how", ["start", "slow", "expired", "result", "argument"])
async def test_any_other_failure_parks_it(local, how):
    await local.start(ends, how=how)
    assert not (await parked(local)).message_path
    expired = local.steps().get("never")
    probe.open("fixed")
    probe.values["is_fixed"] = True
    await local.runs.retry("r")
    assert await local.result() is None
    assert local.steps().get("never") == expired


@flow(on_error="park", timeout="5s")
async def is_limited():
    bug()


async def test_the_timeout_of_the_flow_ends_a_parked_run(local):
    await local.start(is_limited)
    assert (await local.end()).status == "timed_out"


ENTITY = """
@flow(on_error="park")
async def entity():
    first = await price(1)
    return first, await {task}(await signal("go"))
"""


async def test_an_upgrade_may_replace_the_call_that_failed(local, project):
    await project.start(local, "pass", rest=ENTITY.format(task="split"), name="entity")
    await local.runs.signal("r", "go", 5)
    await parked(local)
    await project.upgrade(local, "pass", ENTITY.format(task="price"), name="entity")
    assert await local.result() == (2, 10)
    assert project.calls == ["price 1", "split 5", "price 5"]


@task
async def mail(address: str):
    if address == "b" and not probe.values.get("is_fixed"):
        raise ConnectionError
    probe.calls.append(address)
    return address


@flow(on_error="park")
async def mails():
    return await mail.map(list("abcd"), max_parallel=2)


async def test_a_map_repeats_no_item_that_has_succeeded(local):
    await local.start(mails)
    await parked(local)
    probe.values["is_fixed"] = True
    await local.runs.retry("r")
    assert await local.result() == list("abcd")
    assert probe.calls.count("a") == 1


@flow
async def diverges():
    try:
        await echo(probe.values.get("release", "v1"))
        await signal("merged")
    finally:
        await echo("returned")


async def test_cancelling_a_run_that_cannot_replay_warns_of_its_cleanup(local):
    await local.start(diverges)
    await local.reach("merged")
    probe.values["release"] = "v2"
    await local.crash()
    await local.runs.signal("r", "merged")
    await local.reach("flow", reason="gave up")
    await local.runs.cancel("r")
    assert any(CLEANUP_SKIPPED in warning for warning in (await local.end()).warnings)
    assert probe.calls == ["v1"]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"on_error": "retry"}, "cannot be 'retry'"),
        ({"on_error": "park", "fail_on": "KeyError"}, "takes exception classes"),
        ({"fail_on": KeyError}, "has no effect"),
    ],
)
def test_invalid_options_are_refused(options, problem):
    with pytest.raises(Misuse, match=problem):
        flow(**options)(serve_stock)


@flow(on_error="park")
async def sells():
    await serve_stock(3)


@flow
async def orders():
    return await graft.arequest_with_start(sells, "reserve", 9, alias="mug")


SIMULATED = """
from graft import flow, task

@task
def count() -> int:
    return 0

@flow(on_error="park", sim={"mock": {"count": {"errors": ["python.OSError"]}}})
async def entity():
    await count()
    raise KeyError("bug")
"""


@pytest.mark.slow
def test_a_simulated_operator_retries_a_task_but_cannot_fix_a_bug(tmp_path):
    (tmp_path / "simulated_entity.py").write_text(SIMULATED)
    code, out, err = graft_process("sim", "simulated_entity.py", "--seeds", "1", cwd=tmp_path)
    assert code == 1
    assert "is parked by an exception, so the run does not finish: KeyError" in " ".join((out + err).split())


def test_play_reports_a_parked_run():
    probe.reset()
    run = play(ends, params={"how": "start"})
    assert run.status == "parked"
    with pytest.raises(KeyError, match="bug"):
        run.result()
    with pytest.raises(graft.errors.GraftError, match="is parked by an exception"):
        play(orders)
