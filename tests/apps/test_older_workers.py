"""A worker that runs a history by the rules of an earlier version, beside workers that do not."""

import asyncio
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

import graft
from graft.async_flows.step_loop import StepLoop
from tests.apps.attached import result_of
from tests.apps.test_mixed_releases import open_shop, shop, start_of
from tests.support.waiting import never, until

waiting = []


@dataclass(frozen=True)
class Order:
    id: int


async def label() -> int:
    order = Order(7)
    number = await graft.step("label", lambda: order.id)
    waiting.append(number)
    await graft.signal("go")
    return number


@contextmanager
def older_graft(monkeypatch, version=0):
    with monkeypatch.context() as patch:
        patch.setattr("graft.apps.attachment.HISTORY_VERSION", version)
        patch.setattr(StepLoop, "follows_version_3", lambda loop: False)
        yield


async def start_and_leave(client, work, app):
    waiting.clear()
    worker = await work(app)
    run = await client.start_run(start_of(app))
    await until(lambda: waiting)
    await worker.leave(60)
    return run


async def test_a_history_that_an_older_worker_began_keeps_the_older_rules(tmp_path, monkeypatch):
    app = shop("v1", label)
    async with open_shop(tmp_path) as (client, _, work):
        with older_graft(monkeypatch):
            run = await start_and_leave(client, work, app)
        await work(app)
        await client.signal(run, "go")
        assert await result_of(client, run) == 7


async def holds_its_own_cancellation() -> int:
    asyncio.current_task().cancel()
    with graft.CancelScope(shield=True):
        number = await graft.step("label", lambda: 7)
        waiting.append(number)
        await graft.signal("go")
        return number


@pytest.mark.parametrize(("function", "version"), [(label, 0), (holds_its_own_cancellation, 3)])
async def test_a_history_that_follows_the_new_rules_waits_for_a_new_worker(
    tmp_path, monkeypatch, caplog, function, version
):
    app = shop("v1", function)
    async with open_shop(tmp_path) as (client, _, work):
        run = await start_and_leave(client, work, app)
        waiting.clear()
        with older_graft(monkeypatch, version):
            await work(app)
            await client.signal(run, "go")
            await until(lambda: "too old to replay" in caplog.text)
            await never(lambda: waiting, 0.3)
        await work(app)
        assert await result_of(client, run) == 7
