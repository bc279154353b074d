"""Flows that start, message and wait for other runs."""

import asyncio
import inspect
import pickle
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, takewhile
from typing import Annotated
from unittest import mock
from uuid import uuid4

import pytest

import graft
from graft import Param, flow, signal, sleep
from graft.api.operations import DRY_RUN
from graft.engine.operations import answers
from graft.errors import ErrorCode, InvalidFlow, InvalidParams, RunConflict, UnknownFlow, UnknownRun, UsageError
from graft.statuses import PEER
from graft.worker.python.flow_coroutine import FlowCoroutine
from tests.async_flows.sites import eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import Declined, decline, echo, flaky, gated, key_of, revert
from tests.async_flows.test_interaction import allow_secret_params
from tests.async_flows.test_upgrades import project  # noqa: F401
from tests.support.waiting import until

# ruff: noqa: F811


def started_by(site, run_id="r"):
    """Return the ids of the runs that a run has started, oldest first."""
    view = site.node.member.host.view
    runs = takewhile(bool, map(view.run, count(1)))
    return [run.id for run in runs if run.starter == run_id]


async def drain(name):
    items = []
    with suppress(TimeoutError):
        while True:
            items.append(await signal(name, timeout=0))
    return items


@flow
async def worker(value: str) -> str:
    return await echo(value)


@flow
async def waiter(delay: float = 0) -> str:
    await sleep(delay)
    return await signal("go")


@dataclass
class Balance:
    cents: int
    receipt: str = field(default_factory=lambda: str(uuid4()))


@flow
async def account(cents: int = 0):
    graft.publish(cents=cents)
    async for request in graft.requests("add", int):
        if cents + request.data < 0:
            await request.reject("insufficient funds")
            continue
        cents += request.data
        graft.publish(cents=cents)
        await request.reply({"cents": cents})


@flow
async def inbox(size: int) -> list:
    return [await signal("item") for _ in range(size)]


# Each start and message takes effect once


@flow
async def busy():
    box = await graft.astart(inbox, {"size": 3})
    for number in range(3):
        await box.signal("item", number)
    await graft.arequest_with_start(account, "add", 5, id="bank", params={"cents": 1})
    bank = await graft.aget_run("bank", account)
    reply = await bank.request("add", 10)
    state = await bank.state()
    await bank.cancel("done")
    return [await box.result(), reply, state["cents"], await graft.arun(worker, {"value": "w"})]


BUSY_RESULT = [[0, 1, 2], {"cents": 16}, 16, "w"]


async def test_each_operation_is_a_step(site, eviction):
    assert await site.run(busy) == BUSY_RESULT
    assert [path for path in site.steps() if path != "flow"] == [
        *("start_inbox", "signal_item", "signal_item-2", "signal_item-3", "request_add", "get_run", "request_add-2"),
        *("state_account", "cancel_account", "result_inbox", "run_worker"),
    ]
    assert (await site.end("bank")).status == "cancelled"
    assert len(started_by(site)) == 3


@pytest.mark.parametrize("commands", [3, pytest.param(2, marks=pytest.mark.release)])
async def test_crashes_repeat_no_start_and_no_message(site, commands):
    await site.start(busy)
    await site.result_despite_crashes(lambda: commands)
    assert await site.result() == BUSY_RESULT
    assert len(started_by(site)) == 3


@flow
async def starts_then_waits():
    run = await graft.astart(worker, {"value": "w"})
    await signal("go")
    return await run.result()


async def test_a_replay_compiles_no_flow(local, monkeypatch):
    await local.start(starts_then_waits)
    await local.reach("go")
    await local.end(*started_by(local))
    monkeypatch.setattr(FlowCoroutine, "started_flow", None)
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == "w"
    assert probe.calls == ["w"]


@flow
async def fails_after_sending():
    await echo("first")
    box = await graft.astart(inbox, {"size": 2})
    await box.signal("item", "once")
    await flaky("last")
    await box.signal("item", "end")
    return await box.result()


@pytest.mark.parametrize("path", [None, "echo"])
async def test_a_retry_starts_and_sends_nothing_again(local, path):
    await local.fail(fails_after_sending)
    probe.open("fixed")
    await local.runs.retry("r", path)
    assert await local.result() == ["once", "end"]
    assert len(started_by(local)) == 1


@flow
async def greets():
    await echo("before")
    run = await graft.aget_run("friend")
    await run.signal("go", "hello")
    return await run.result()


async def test_an_uncaught_error_fails_the_run_and_a_retry_repeats_the_call(local):
    error = await local.fail(greets)
    assert error.type == "python.UnknownRun"
    assert "there is no run friend" in error.title
    await local.start(waiter, "friend")
    await local.runs.retry("r")
    assert await local.result() == "hello"
    assert probe.calls == ["before"]


@flow
async def unreliable():
    return await flaky("child")


@flow
async def relies():
    return await graft.arun(unreliable)


async def test_a_retry_gets_the_result_of_a_retried_run(local, eviction):
    error = await local.fail(relies)
    (child,) = started_by(local)
    assert error.type == "python.RunFailed"
    assert f"run {child} failed" in error.title
    probe.open("fixed")
    await local.runs.retry(child)
    await local.runs.retry("r")
    assert await local.result() == "child"
    assert started_by(local) == [child]


@flow
async def fans_out():
    params = {}
    starts = []
    for value in "aab":
        params["value"] = value
        starts.append(graft.astart(worker, params))
    runs = await asyncio.gather(*starts)
    assert len(set(runs)) == 3
    return await asyncio.gather(*(run.result() for run in runs), relay("c"))


@flow
async def relay(value: str):
    return await graft.arun(worker, {"value": value})


async def test_branches_and_sub_flows_start_runs_with_the_params_of_the_call(local, eviction):
    assert await local.run(fans_out) == ["a", "a", "b", "c"]


CHILD = """
    import graft
    from datetime import date

    @flow
    async def ship(day: date{params}):
        return await signal("go"), day, {extra}
"""
STARTS = """
    run = await graft.astart(ship, {{"day": date(2026, 3, {day})}}, id="old")
    await signal("go")
    new = await graft.asignal_with_start(ship, "go", 2, id="new", params={{"day": "2026-01-01"}})
    return await run.result(), await new.result()
"""


async def test_an_upgrade_may_change_the_started_flow_but_not_its_params(local, project):
    await project.start(local, STARTS.format(day=2), rest=CHILD.format(params="", extra="'v1'"))
    await local.reach("go")
    changed = CHILD.format(params=", label: str = 'v2'", extra="label")
    with pytest.raises(RunConflict, match=r"param\.day"):
        await project.upgrade(local, STARTS.format(day=3), changed, data=DRY_RUN)
    await project.upgrade(local, STARTS.format(day=2), changed)
    await local.runs.signal("old", "go", 1)
    await local.runs.signal("r", "go")
    old, new = await local.result()
    assert (old[0], old[1].day, old[2]) == (1, 2, "v1")
    assert (new[0], new[1].day, new[2]) == (2, 1, "v2")


# A started run is independent


@flow
async def dispatch():
    await echo("packed").undo(revert, "packed")
    await signal("go")
    return await echo("shipped")


@flow
async def checkout():
    await graft.astart(dispatch, id="shipment")
    await decline("card")


async def test_a_run_outlives_its_starter_and_has_its_own_undos(site):
    await site.fail(checkout)
    await site.runs.signal("shipment", "go")
    assert await site.result("shipment") == "shipped"
    assert "undo packed" not in probe.calls


@flow
async def fleet():
    machines = {"a": await graft.astart(waiter, id="a"), "b": await graft.astart(waiter, {"delay": 1}, id="b")}
    states = {}
    for name, machine in machines.items():
        try:
            states[name] = await machine.result(timeout=3)
        except TimeoutError as error:
            states[name] = str(error)
    return states


async def test_a_signal_reaches_only_the_addressed_run(local):
    await local.start(fleet)
    await local.reach("result_waiter", reason=PEER)
    await local.runs.signal("b", "go", "ready")
    timed_out = "`result_waiter` has not finished in 3 s; the other run continues"
    assert await local.result() == {"a": timed_out, "b": "ready"}
    assert local.runs.status("a") == "running"


@flow
async def process(item: int):
    await sleep(2 if item == 0 else 0.1)
    await echo(item)


@flow
async def window(offset: int = 0, running: list[str] = []):  # noqa: B006
    runs = [await graft.aget_run(id) for id in running]
    for item in (offset, offset + 1):
        if len(runs) == 2:
            waits = [asyncio.create_task(run.result()) for run in runs]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            runs = [run for run, wait in zip(runs, waits, strict=True) if wait.cancel()]
        runs.append(await graft.astart(process, {"item": item}))
    if offset == 0:
        graft.restart(offset=2, running=[run.id for run in runs])
    await asyncio.gather(*(run.result() for run in runs))


async def test_a_window_of_runs_stays_full_across_a_restart(local):
    await local.run(window)
    assert probe.calls == [1, 2, 3, 0]


@flow
async def repeats(round: int = 0):
    await graft.arun(worker, {"value": "same"})
    if round == 0:
        graft.restart(round=1)


async def test_an_equal_start_after_a_restart_is_a_new_run(local):
    await local.run(repeats)
    assert probe.calls == ["same", "same"]


@flow
async def awaits_three():
    async with graft.open_nursery() as nursery:
        nursery.start_soon(graft.arun, waiter)
        nursery.start_soon(lambda: graft.arun(waiter, id="named"))
        nursery.start_soon((await graft.astart(waiter, id="started")).result)


async def test_cancelling_cancels_only_the_run_of_an_anonymous_arun(site):
    await site.start(awaits_three)
    for path in ("run_waiter", "run_waiter-2", "result_waiter"):
        await site.reach(path, reason=PEER)
    (anonymous,) = set(started_by(site)) - {"named", "started"}
    await site.runs.cancel("r")
    assert (await site.end()).status == "cancelled"
    assert (await site.end(anonymous)).status == "cancelled"
    assert [site.runs.status(run_id) for run_id in ("named", "started")] == ["running", "running"]


@flow
async def impatient():
    run = await graft.astart(waiter, id="slow")
    return await run.result(timeout=1)


async def test_a_retry_waits_again_after_an_uncaught_timeout(local):
    assert (await local.fail(impatient)).type == "python.TimeoutError"
    await local.runs.signal("slow", "go", "late")
    await local.runs.retry("r")
    assert await local.result() == "late"


# Exceptions


@flow
async def declines():
    await decline("visa")


@flow(concurrency={"key": "only", "limit": 1, "when_full": "reject"})
async def exclusive():
    await signal("go")


@flow(timeuot="1m")
async def misspelled():
    await signal("go")


@flow
async def catches_failures():
    with pytest.raises(graft.RunFailed) as failed:
        await graft.arun(declines, id="declined")
    assert (failed.value.run_id, failed.value.status, failed.value.step) == ("declined", "failed", "decline")
    assert isinstance(failed.value.__cause__, Declined)
    assert failed.value.__cause__.codes == (51, 54)

    run = await graft.astart(waiter)
    with pytest.raises(TimeoutError):
        await run.result(timeout=0)
    await run.cancel("not needed")
    with pytest.raises(graft.RunCancelled, match="not needed"):
        await run.result()
    for operation in (run.cancel, lambda: run.signal("go"), lambda: run.request("add")):
        with pytest.raises(RunConflict, match="has ended"):
            await operation()


@flow
async def catches_refusals():
    with pytest.raises(UnknownRun):
        await graft.aget_run(alias="nobody")
    with pytest.raises(UnknownFlow):
        await graft.astart("undeployed")
    with pytest.raises(UsageError, match=r"no file .*missing\.toml"):
        await graft.astart("missing.toml")
    with pytest.raises(InvalidFlow, match="unknown key"):
        await graft.astart(misspelled)
    with pytest.raises(InvalidParams, match="did you mean `value`"):
        await graft.astart(worker, {"valeu": "x"})
    with pytest.raises(RunConflict, match="itself"):
        await (await graft.aget_run(graft.info().run_id)).result()

    await graft.astart(exclusive, id="first")
    with pytest.raises(RunConflict, match="not started"):
        await graft.astart(exclusive)
    with pytest.raises(RunConflict, match="belongs to the flow exclusive, not worker"):
        await graft.aget_run("first", worker)
    with pytest.raises(RunConflict, match="different flow"):
        await graft.astart(waiter, id="first")
    for _ in range(answers.MAX_BUFFERED):
        await graft.asignal_with_start(exclusive, "unread", id="first")
    with pytest.raises(RunConflict) as full:
        await graft.asignal_with_start(exclusive, "unread", id="first")
    assert full.value.code == ErrorCode.MAILBOX_FULL


@flow
async def banks():
    bank = await graft.astart(account, {"cents": 5})
    with pytest.raises(graft.RequestRejected, match=r"^insufficient funds$"):
        await bank.request("add", -6)
    with pytest.raises(UsageError):
        await bank.request("add", "five")
    with pytest.raises(ValueError, match="does not match `returns`"):
        await bank.request("add", 0, returns=int)
    for timeout in (0, 1):
        with pytest.raises(TimeoutError):
            await bank.request("unheard", timeout=timeout)

    before = await bank.state()
    for timeout in (0, 1):
        with pytest.raises(TimeoutError):
            await bank.state(after=before.version, timeout=timeout)
    change = asyncio.create_task(bank.state(after=before.version, returns=Balance))
    balance = await bank.request("add", 2, id="once", returns=Balance)
    assert await bank.request("add", 2, id="once", timeout=0) == {"cents": 7}
    assert (before, balance.cents, (await change).cents) == ({"cents": 5}, 7, 7)
    # A replay would diverge here if it drew another default.
    await echo(balance.receipt)
    await echo("end")


@pytest.mark.matrix
@pytest.mark.parametrize("catcher", [catches_failures, catches_refusals, banks])
async def test_a_flow_catches_the_exceptions_of_the_library(local, eviction, monkeypatch, catcher):
    monkeypatch.setattr(answers, "MAX_BUFFERED", 2)
    await local.run(catcher)


# What a flow cannot do


@flow
async def oversteps():
    for options in ({"data": "elsewhere"}, {"server": "127.0.0.1:1"}, {"namespace": "other"}, {"executor": "process"}):
        with pytest.raises(UsageError, match=f"a flow cannot pass `{min(options)}`"):
            await graft.astart(waiter, **options)
    with pytest.raises(UsageError, match="its own namespace"):
        await graft.aget_run("r", namespace="other")
    for options in ({"id": "other/run"}, {"id": "a", "alias": "b"}, {"params": {"delay": graft.secret("KEY")}}):
        with pytest.raises(UsageError):
            await graft.astart(waiter, **options)
    with pytest.raises(UsageError, match="is not a flow"):
        await graft.astart(echo)
    run = await graft.astart(waiter)
    for method in ("approve", "reject", "retry", "status", "events", "stream"):
        with pytest.raises(UsageError, match=f"a flow cannot call `{method}`"):
            getattr(run, method)()
    with pytest.raises(UsageError, match="at most 262,144"):
        await run.signal("go", "x" * 300_000)
    with pytest.raises(TypeError):
        await run.result(timeout=[])


async def test_locations_and_the_operations_of_operators_are_refused(local):
    await local.run(oversteps)
    assert len(started_by(local)) == 1


@flow
async def errs(mistake: str, runs: list = [], token: Annotated[str, Param(secret=True)] = ""):  # noqa: B006
    run = await graft.astart(waiter)
    match mistake:
        case "unawaited start":
            graft.astart(waiter)
        case "unawaited signal":
            run.signal("go")
        case "unawaited result":
            await echo(graft.arun(waiter))
        case "blocking":
            graft.start(waiter)
        case "restart":
            graft.restart(runs=[run])
        case "return":
            return run
        case "undo":
            await graft.astart(waiter).undo(revert)
        case "secret signal":
            await run.signal("go", token)
        case "secret param":
            await graft.astart(worker, {"value": token})
        case "secret text":
            await graft.astart(worker, {"value": f"Bearer {token}"})
    await echo("reached")


MISTAKES = {
    "unawaited start": "the call of `graft.astart` at test_other_runs.py",
    "unawaited signal": "the call of `run.signal` at test_other_runs.py",
    "unawaited result": "the result of `graft.arun` is used before it is awaited",
    "blocking": "await `graft.astart`",
    "restart": "pass its `id`",
    "return": "pass its `id`",
    "undo": "cannot have an undo",
    "secret signal": "contains a secret",
    "secret param": "contains a secret",
    "secret text": "contains a secret",
}


async def test_mistakes_fail_the_run_with_advice(local):
    allow_secret_params(local)
    for number, (mistake, expected) in enumerate(MISTAKES.items()):
        error = await local.fail(errs, f"r{number}", mistake=mistake, token="topsecret")
        assert expected in f"{error.title}\n{error.detail}", mistake
        assert "topsecret" not in repr(error)
        assert len(started_by(local, f"r{number}")) == 1
    assert probe.calls == []


def test_the_functions_are_still_coroutine_functions_outside_a_flow():
    assert inspect.iscoroutinefunction(graft.arun)
    assert pickle.loads(pickle.dumps(graft.arun)) is graft.arun
    call = mock.create_autospec(graft.astart)(worker)
    assert inspect.iscoroutine(call)
    call.close()
    with pytest.raises(UsageError, match="outside an async flow"):
        graft.close_signal("item")


# Aliases and closed signals


@flow
async def heartbeat(period: int = 1):
    await signal("go")
    return await key_of()


@flow
async def keeps_one_alive():
    first = await graft.astart(heartbeat, alias="beat")
    assert await graft.astart(heartbeat, alias="beat") == first
    with pytest.raises(RunConflict):
        await graft.astart(heartbeat, {"period": 2}, alias="beat")
    await (await graft.aget_run(alias="beat")).signal("go")
    first_key = await first.result()
    second = await graft.asignal_with_start(heartbeat, "go", alias="beat")
    assert await graft.aget_run("@beat") == second != first
    assert await second.result() != first_key
    await flaky("last")


async def test_an_alias_names_one_live_run_also_after_a_retry(site, eviction):
    assert (await site.fail(keeps_one_alive)).type == "python.ShopError"
    probe.open("fixed")
    await site.runs.retry("r")
    await site.result()
    assert len(started_by(site)) == 2


@flow
async def collector(gate: str = ""):
    items = [await signal("item")]
    await graft.close_signal("item")
    items += await drain("item")
    if gate:
        await gated(gate)
    return items


@flow
async def produces(size: int):
    runs = {}
    for number in range(size):
        runs[await graft.asignal_with_start(collector, "item", number, alias="batch")] = None
    return [await run.result() for run in runs]


async def test_collectors_that_close_and_drain_lose_no_signal(site):
    batches = await site.run(produces, size=12)
    assert len(batches) > 1
    assert [item for batch in batches for item in batch] == list(range(12))


@flow
async def sends_late():
    with pytest.raises(RunConflict) as closed:
        await (await graft.aget_run(alias="batch")).signal("item", "refused")
    assert closed.value.code == ErrorCode.SIGNAL_CLOSED
    run = await graft.asignal_with_start(collector, "item", "next", alias="batch", params={"gate": "end"})
    return await run.result()


@flow
async def sends_first():
    run = await graft.asignal_with_start(collector, "item", "first", alias="batch", params={"gate": "end"})
    return await run.result()


async def test_a_closed_signal_refuses_senders_or_has_them_wait_for_the_next_run(local):
    await local.start(sends_first, "early")
    await until(lambda: "end" in probe.calls)
    await local.start(sends_late)
    await local.reach("signal_item-2", reason=PEER)
    await local.crash()
    probe.open("end")
    assert (await local.result("early"), await local.result()) == (["first"], ["next"])


@flow
async def reopens(round: int = 0):
    if round == 1:
        await echo("reopened")
        return await signal("item")
    await graft.close_signal("item")
    await signal("go")
    graft.restart(round=1)


async def test_a_restart_reopens_a_closed_signal(local):
    await local.start(reopens)
    await local.reach("go")
    with pytest.raises(RunConflict):
        await local.runs.signal("r", "item", "refused")
    await local.runs.signal("r", "go")
    await until(lambda: "reopened" in probe.calls)
    await local.runs.signal("r", "item", "accepted")
    assert await local.result() == "accepted"


@flow
async def lock() -> None:
    async for request in graft.requests("acquire"):
        await request.reply()
        await signal("release")


@flow
async def fail_with_lock() -> None:
    holder = await graft.astart(lock, id="lock")
    await holder.request("acquire")
    try:
        await decline("locked")
    finally:
        await holder.signal("release")


@pytest.mark.parametrize("path", [None, "request_acquire"])
async def test_a_retry_does_not_continue_without_a_lock_that_the_cleanup_has_released(local, path):
    await local.fail(fail_with_lock)
    with pytest.raises(RunConflict, match=r"cleanup \(signal_release\).*request_acquire") as raised:
        await local.runs.retry("r", path)
    assert "--from" not in raised.value.hint
    await local.runs.retry("r", path, force=True)
    assert local.view().generation == 2
