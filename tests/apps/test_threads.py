"""Threads that outlive their attempts on a real worker."""

import threading
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest

import graft
from graft.api.inspection import RetryEffect
from graft.api.json_records import walk_steps
from graft.cli.render.apps import print_apps
from graft.statuses import AWAITS_THREAD
from graft.use_cases.repairs.retry_preview import describe_retry
from tests.apps.attached import finished, open_standalone, open_workers, result_of, step_of
from tests.support.network import open_proxy
from tests.support.waiting import until

app = graft.App("hotel")
world = SimpleNamespace()


@asynccontextmanager
async def open_hotel(directory, max_steps=2):
    world.events = []
    world.may_return = threading.Event()
    async with (
        open_standalone(directory) as world.member,
        open_proxy(world.member.address) as world.proxy,
        open_workers(app, directory) as world.workers,
    ):
        connect = world.member.connect(world.proxy.address)
        world.worker = await world.workers.start(connect, grace_ms=0, max_steps=max_steps)
        try:
            yield world.member.client
        finally:
            world.may_return.set()


# Unlike a timeout, the heartbeat timer cannot expire before the function has started.
@graft.task(heartbeat="100ms")
def book(ctx):
    events = world.events
    if ctx.attempt == 1:
        world.may_return.wait()
    events.append(f"booked {ctx.attempt}")


@graft.task
def note(text):
    world.events.append(text)


@app.flow
async def retried():
    await book.using(retry=graft.Retry(100, initial="1ms"))()


@app.flow
async def undone():
    await book().undo(note, "cancelled")


@app.flow
async def caught():
    with suppress(Exception):
        await book()


@app.flow
async def nested():
    await caught().undo(note, "cancelled")
    raise ValueError("no flight")


@app.flow
async def paid():
    await book.using(effect="once")()


@app.flow
async def healthy():
    await note("healthy")
    return "done"


async def start_held(client, flow):
    async def is_held():
        return any(step.reason == AWAITS_THREAD for step in walk_steps((await client.get(run_id)).steps))

    run_id = await client.start_flow(flow)
    await until(is_held)
    return run_id


@pytest.mark.parametrize(("flow", "event"), [("retried", "booked 2"), ("undone", "cancelled"), ("nested", "cancelled")])
async def test_a_retry_or_an_undo_follows_the_thread(tmp_path, flow, event):
    async with open_hotel(tmp_path) as client:
        run_id = await start_held(client, flow)
        assert (await client.get(run_id)).waiting is None
        world.may_return.set()
        await until(lambda: finished(client, run_id))
        assert world.events[:2] == ["booked 1", event]


@pytest.mark.parametrize("flow", ["caught", "paid"])
async def test_a_thread_keeps_its_slot_and_appears_in_the_status(tmp_path, capsys, caplog, flow):
    async def is_queued():
        step = await step_of(client, run_id, "note")
        return step is not None and "abandoned threads occupy 1" in step.reason

    async with open_hotel(tmp_path, max_steps=1) as client:
        first = await client.start_flow(flow)
        await until(lambda: f"book in run {first} was stopped" in caplog.text)
        run_id = await client.start_flow("healthy")
        await until(is_queued)
        await client.wait(first)
        print_apps(await client.apps(), await client.workers())
        status = capsys.readouterr().out
        assert "1 of 1" in status
        assert "has 1 abandoned thread in its 1 slot" in status

        world.may_return.set()
        await result_of(client, run_id)
        assert world.events == ["booked 1", "healthy"]


async def test_a_hold_is_renewed_after_a_dropped_connection(tmp_path):
    def expiry():
        (step,) = [step for step in world.member.engine.host.engine.state.steps.values() if step.awaits_thread]
        return step.due

    async with open_hotel(tmp_path) as client:
        run_id = await start_held(client, "undone")
        await world.workers.start(world.member.connect())
        before = expiry()
        world.proxy.cut()
        await until(lambda: expiry() > before)
        world.proxy.cut()
        world.may_return.set()
        await until(lambda: finished(client, run_id))
        assert world.events == ["booked 1", "cancelled"]


async def test_an_operator_can_override_a_hold(tmp_path):
    async with open_hotel(tmp_path) as client:
        run_id = await start_held(client, "undone")
        assert "although a thread" in describe_retry(await client.get(run_id), None, RetryEffect((), ()))[0]
        await client.retry(run_id)
        await until(lambda: finished(client, run_id))
        assert world.events == ["cancelled"]


async def test_a_hold_ends_when_its_worker_leaves(tmp_path):
    async with open_hotel(tmp_path) as client:
        run_id = await start_held(client, "undone")
        await world.workers.start(world.member.connect())
        await world.worker.leave(0)
        await until(lambda: finished(client, run_id))
        assert world.events == ["cancelled"]
