"""`once` tasks on a real worker: lost responses, cancellations and functions that outlast their attempt."""

import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

import graft
from graft.plan.deployment import RunRetention
from graft.service.maintenance.retention import Pruner
from graft.sim.flow.replay import RunReplayer
from graft.statuses import CHECK_DELAYED
from graft.use_cases.simulation.recordings import read_recording
from graft.worker.hosts import app_wire
from tests.apps.attached import finished, open_standalone, open_workers, result_of, step_of
from tests.support.network import open_proxy
from tests.support.waiting import until, until_sync

app = graft.App("bank")
world = SimpleNamespace()


@asynccontextmanager
async def open_bank(directory, grace_ms=0):
    world.paid = []
    world.answers = []
    world.may_return = threading.Event()
    async with (
        open_standalone(directory) as world.member,
        open_proxy(world.member.address) as world.proxy,
        open_workers(app, directory) as workers,
    ):
        await workers.start(world.member.connect(world.proxy.address), grace_ms=grace_ms)
        try:
            yield world.member.client
        finally:
            world.may_return.set()


async def inbox(client):
    return [(item.path, item.kind) for item in await client.inbox()]


async def is_uncertain(client, run_id, path):
    return (await step_of(client, run_id, path)).status == "uncertain"


def find_charge():
    return world.answers.pop(0)


@graft.task(effect="once")
def charge():
    world.paid.append("charge")
    raise TimeoutError("no response")


@graft.task(effect="once")
def slow():
    world.paid.append("slow")
    world.may_return.wait()
    return "receipt"


@graft.task(effect="once")
def obedient(ctx):
    world.paid.append("obedient")
    until_sync(lambda: ctx.is_stopped)
    return "half"


@graft.task(effect="once")
async def send(user):
    if user == 0:
        await until(lambda: len(world.paid) == 3)
        raise ValueError("bad address")
    world.paid.append(user)
    await trio.to_thread.run_sync(world.may_return.wait, abandon_on_cancel=True)
    return user


@graft.task(effect="once")
def slow_refusal():
    world.paid.append("slow_refusal")
    world.may_return.wait()
    raise ValueError("declined")


@app.flow
async def refused():
    return await slow_refusal()


@app.flow
async def checked():
    try:
        return await charge.using(check=find_charge, check_delay=0)()
    except TimeoutError as error:
        return f"fallback after {error}"


@app.flow
async def unchecked():
    return await charge.using(retry=graft.Retry(3, initial="1ms", on=[TimeoutError]))()


@app.flow
async def waiting():
    return await slow()


@app.flow
def rechecking():
    slow.using(check=find_charge, trust_check=True)()


@app.flow
async def stopping():
    return await obedient()


@app.flow
async def newsletter():
    return await send.map(range(4))


@pytest.mark.parametrize(("answer", "result"), [("receipt", "receipt"), (False, "fallback after no response")])
async def test_a_check_decides_whether_the_flow_gets_the_exception(tmp_path, answer, result):
    async with open_bank(tmp_path) as client:
        world.answers = [answer]
        assert await result_of(client, await client.start_flow("checked")) == result
        assert (world.paid, await inbox(client)) == (["charge"], [])


async def test_a_lost_response_stays_in_the_inbox_until_it_is_resolved(tmp_path, caplog):
    async with open_bank(tmp_path) as client:
        run_id = await client.start_flow("unchecked")
        await until(lambda: step_of(client, run_id, "charge"))
        await until(lambda: is_uncertain(client, run_id, "charge"))
        await client.cancel(run_id)
        run = await until(lambda: finished(client, run_id))
        assert run.notices == ("charge: it may have taken effect, but has no result (cancelled by a person)",)
        assert f"charge of run {run_id} may have taken effect" in caplog.text

        pruner = Pruner(world.member.engine.host)
        pruner.default = RunRetention(0, 1)
        await pruner.prune()
        assert await inbox(client) == [("charge", "possible_effect")]

        await client.resolve(run_id, "charge", "did", '"receipt"')
        assert await inbox(client) == [("charge", "unused_result")]
        await client.retry(run_id)
        assert await result_of(client, run_id) == "receipt"
        assert world.paid == ["charge"]


async def test_a_failing_map_records_the_results_of_its_running_items(tmp_path):
    async def statuses():
        return sorted(step.status for step in (await client.get(run_id)).steps if step.path.startswith("send"))

    async def is_failing():
        return "cancelling" in await statuses()

    async with open_bank(tmp_path) as client:
        run_id = await client.start_flow("newsletter")
        await until(is_failing)
        world.may_return.set()
        run = await until(lambda: finished(client, run_id))
        assert "bad address" in run.error.title
        assert (await statuses(), await inbox(client)) == (["failed", *["succeeded"] * 3], [])


@pytest.mark.parametrize("cause", ["cancellation", "connection"])
async def test_a_function_that_outlasts_its_attempt_is_uncertain_until_it_returns(tmp_path, caplog, request, cause):
    if cause == "connection":
        request.getfixturevalue("without_reclaims")
    async with open_bank(tmp_path) as client:
        run_id = await client.start_flow("waiting")
        await until(lambda: world.paid)
        if cause == "connection":
            world.proxy.cut()
        else:
            await client.cancel(run_id, "slow")
        assert await until(lambda: inbox(client)) == [("slow", "doubt")]
        await until(lambda: "its function is still running" in caplog.text)
        world.may_return.set()
        assert await result_of(client, run_id) == "receipt"
        assert world.paid == ["slow"]


async def test_a_late_failure_shows_that_a_cancelled_function_had_no_effect(tmp_path):
    async with open_bank(tmp_path) as client:
        run_id = await client.start_flow("refused")
        await until(lambda: world.paid)
        await client.cancel(run_id, "slow_refusal")
        await until(lambda: is_uncertain(client, run_id, "slow_refusal"))
        world.may_return.set()
        assert not (await until(lambda: finished(client, run_id))).notices
        assert (await step_of(client, run_id, "slow_refusal")).status == "cancelled"


async def test_a_function_that_returns_because_it_was_stopped_has_not_succeeded(tmp_path):
    async with open_bank(tmp_path, grace_ms=600_000) as client:
        run_id = await client.start_flow("stopping")
        await until(lambda: world.paid)
        await client.cancel(run_id)
        await until(lambda: finished(client, run_id))
        assert (await step_of(client, run_id, "obedient")).status == "cancelled"
        assert await inbox(client) == [("obedient", "possible_effect")]


@pytest.mark.parametrize("is_checked", [True, False])
async def test_a_late_result_before_the_verdict_of_a_check_is_replayed(tmp_path, monkeypatch, is_checked):
    monkeypatch.setattr(app_wire, "CLOSED_SECONDS", 0)

    async def is_delayed():
        return [check.reason for check in (await step_of(client, run_id, "slow")).children] == [CHECK_DELAYED]

    async with open_bank(tmp_path) as client:
        world.answers = [False]
        run_id = await client.start_flow("rechecking")
        await until(lambda: world.paid)
        world.proxy.held = True
        world.proxy.cut()
        await until(lambda: is_uncertain(client, run_id, "slow"))
        if is_checked:
            world.proxy.release()
            await until(is_delayed)
        world.may_return.set()
        world.proxy.release()
        recording = await read_recording(client, await until(lambda: finished(client, run_id)))
    replayed = RunReplayer(recording).baseline
    assert (replayed.view.status, replayed.results["slow"]) == ("succeeded", "receipt")
