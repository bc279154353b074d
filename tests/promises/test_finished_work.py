"""Scripted histories in which a worker stops its own steps. The ledger checks each of them too."""

from functools import partial

import pytest
import trio

import graft
from graft.api.deployed_flows import deployed_start
from tests.promises import tasks
from tests.promises.ledger import AcknowledgedStart
from tests.promises.seeds import check_scenario

OUTAGE_SECONDS = 18

app = graft.App("site", release="r1")
scheduled = graft.App("billing", release="r1")


@scheduled.task(schedules=[{"every": "1m"}])
def bill(ctx):
    return tasks.work(ctx, 30, "value", polls=False)


def unbook(): ...


@app.task(undo=unbook)
def book(ctx):
    return tasks.work(ctx, 30, "value", polls=False)


@app.task(event_loop="trio", resources={"api": {"rate": "10/m"}}, uses={"api": 1})
async def rated(ctx):
    return await tasks.work_async(ctx, 30, "value")


@app.task(event_loop="trio", **tasks.MUTEX)
def decorated(ctx):
    return tasks.work_async(ctx, 30, "value")


@app.task(**tasks.MUTEX)
def checks_at_the_end(ctx):
    receipt = tasks.work(ctx, 30, "value", polls=False)
    return "partial" if ctx.is_stopped else receipt


async def start(world, task, **params):
    """Start a worker and a run, and wait until that has begun."""
    worker = world.start_worker()
    await trio.sleep(1)
    service = world.server.service
    run_id = await service.start_run(await deployed_start(service, task, params, "run"))
    world.ledger.starts.append(AcknowledgedStart(run_id))
    await trio.sleep(1)
    return worker


async def outage(task, params, world):
    await start(world, task, **params)
    await world.interrupt_server(OUTAGE_SECONDS)


def endings(ledger, run_id="run"):
    return [execution.ending for execution in ledger.executions[run_id]]


@pytest.mark.parametrize("task", ["limited", "rated", "keyed", "unchecked"])
@pytest.mark.parametrize("seconds", [14, 30], ids=["during the outage", "after it"])
def test_a_thread_that_never_sees_its_fence_runs_once(tmp_path, task, seconds):
    params = {"seconds": seconds, "ending": "value", "polls": False}
    assert endings(check_scenario(0, tmp_path, partial(outage, task, params))) == ["value"]


@pytest.mark.parametrize("task", ["book", "rated", "checks_at_the_end"])
def test_an_undo_a_rate_and_a_lifted_fence_do_not_repeat_a_task(tmp_path, task):
    assert endings(check_scenario(0, tmp_path, partial(outage, task, {}), app)) == ["value"]


def test_a_scheduled_thread_survives_a_slow_restart(tmp_path):
    async def scenario(world):
        world.start_worker()
        await trio.sleep(62)
        assert world.ledger.executions
        await world.interrupt_server(OUTAGE_SECONDS)

    ledger = check_scenario(0, tmp_path, scenario, scheduled)
    assert endings(ledger, min(ledger.executions)) == ["value"]


@pytest.mark.parametrize("task", ["limited", "limited_async"])
def test_a_task_that_sees_its_fence_runs_again(tmp_path, task):
    params = {"seconds": 30, "ending": "value", "polls": True}
    assert endings(check_scenario(0, tmp_path, partial(outage, task, params))) == ["stopped", "value"]


def test_a_fence_cancels_the_coroutine_that_a_thread_has_returned(tmp_path):
    assert endings(check_scenario(0, tmp_path, partial(outage, "decorated", {}), app)) == ["stopped", "value"]


def test_a_task_with_only_a_rate_is_resumed_after_it_was_lost(tmp_path):
    async def scenario(world):
        worker = await start(world, "rated")
        worker.drop_connections()
        worker.blocked = ("up", "down")
        await trio.sleep(20)
        worker.blocked = ()

    assert endings(check_scenario(0, tmp_path, scenario, app)) == ["value"]


def test_a_thread_that_finishes_just_after_a_drain_runs_once(tmp_path):
    async def scenario(world):
        worker = await start(world, "plain", seconds=5, ending="value", polls=False)
        world.start_worker()
        await worker.drain(2)

    assert endings(check_scenario(0, tmp_path, scenario)) == ["value"]
