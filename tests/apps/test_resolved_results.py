"""The result that a user gives an uncertain step is converted to the task's return type, or refused."""

import threading
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import date
from functools import partial
from types import SimpleNamespace

import pytest

import graft
from graft.errors import RunConflict, UsageError
from graft.service import result_conversion
from graft.statuses import CHECK_INCONCLUSIVE
from graft.values import Decoder
from tests.apps.attached import finished, open_standalone, open_workers, result_of, step_of
from tests.support.waiting import until

app = graft.App("shop")
world = SimpleNamespace()
RECEIPT = '{"id": "ch_1", "day": "2027-01-02"}'


@dataclass
class Receipt:
    id: str
    day: date
    paid_cents: int = 0

    def __post_init__(self):
        if not self.id.startswith("ch_"):
            raise LookupError("not a charge")


def cannot_tell():
    return None


@app.task(effect="once", check=cannot_tell)
def charge() -> Receipt:
    raise TimeoutError


@graft.task(effect="once", check=cannot_tell)
def lock() -> threading.Event:
    raise TimeoutError


@app.task(effect="once", check=cannot_tell)
def notify() -> None:
    raise TimeoutError


@graft.task
def refund(receipt):
    world.refunded = receipt


@graft.task
def ship(receipt: Receipt):
    return receipt.day.year


@app.flow
async def order():
    receipt = await charge().undo(refund)
    return receipt.day.year


@app.flow
async def out_of_stock():
    await charge().undo(refund)
    raise LookupError


@app.flow
def dag():
    return ship(charge())


@app.flow
async def locking():
    return await lock()


@asynccontextmanager
async def uncertain(directory, name, path="charge"):
    async def is_inconclusive():
        step = await step_of(client, run_id, path)
        return step is not None and step.reason.startswith(CHECK_INCONCLUSIVE)

    async with open_standalone(directory) as member, open_workers(app, directory) as workers:
        client = member.client
        world.host = member.engine.host
        world.start_worker = partial(workers.start, member.connect())
        world.worker = await world.start_worker()
        run_id = await client.start_flow(name)
        await until(is_inconclusive)
        yield client, run_id


@pytest.mark.parametrize("name", ["order", "dag"])
async def test_a_result_is_refused_until_it_fits(tmp_path, name):
    async with uncertain(tmp_path, name) as (client, run_id):
        for result, problem in [
            ("", "returns `.*Receipt`, so a result is required"),
            ("null", "does not match the return type"),
            ('{"id": "ch_1"}', "day"),
            (RECEIPT.replace("ch_1", "1"), "not a charge"),
        ]:
            with pytest.raises(UsageError, match=problem):
                await client.resolve(run_id, "charge", "did", result)
        await client.resolve(run_id, "charge", "did", RECEIPT)
        assert await result_of(client, run_id) == 2027


@pytest.mark.parametrize("key", ["paid_cent", "_paid_cents"])
async def test_a_key_that_resembles_an_omitted_field_gets_a_warning(tmp_path, key):
    async with uncertain(tmp_path, "order") as (client, run_id):
        await client.resolve(run_id, "charge", "did", RECEIPT.replace("}", f', "{key}": 5}}'))
        assert await result_of(client, run_id) == 2027
        assert "did you mean `paid_cents`" in (await step_of(client, run_id, "charge")).reason


async def test_an_undo_gets_the_converted_result(tmp_path):
    async with uncertain(tmp_path, "out_of_stock") as (client, run_id):
        await client.resolve(run_id, "charge", "did", RECEIPT)
        await until(lambda: finished(client, run_id))
        assert world.refunded == Receipt("ch_1", date(2027, 1, 2))


async def test_a_background_task_stores_the_result_with_its_class(tmp_path):
    async with uncertain(tmp_path, "charge") as (client, run_id):
        await client.resolve(run_id, "charge", "did", RECEIPT)
        await result_of(client, run_id)
        stored = world.host.values.out(1, 0, 0)
        assert Decoder().decode(stored) == Receipt("ch_1", date(2027, 1, 2))


async def test_a_type_that_json_cannot_express_gets_a_warning(tmp_path):
    async with uncertain(tmp_path, "locking", "lock") as (client, run_id):
        await client.resolve(run_id, "lock", "did", "1")
        assert await result_of(client, run_id) == 1
        reason = (await step_of(client, run_id, "lock")).reason
        assert "warning: the result is recorded as plain JSON, because JSON cannot express" in reason


async def test_a_worker_that_lacks_the_converter_causes_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr(result_conversion, "CONVERTER", "graft.worker.python.later:convert")
    async with uncertain(tmp_path, "order") as (client, run_id):
        await client.resolve(run_id, "charge", "did", RECEIPT)
        assert "its worker could not convert it" in (await step_of(client, run_id, "charge")).reason


async def test_without_a_worker_nothing_is_recorded(tmp_path):
    async with uncertain(tmp_path, "order") as (client, run_id):
        await world.worker.leave(0)
        with pytest.raises(RunConflict, match="no worker"):
            await client.resolve(run_id, "charge", "did", RECEIPT)
        assert (await step_of(client, run_id, "charge")).status == "uncertain"


@pytest.mark.parametrize("result", ["", "null"])
async def test_null_needs_no_worker(tmp_path, result):
    async with uncertain(tmp_path, "notify", "notify") as (client, run_id):
        await world.worker.leave(0)
        await client.resolve(run_id, "notify", "did", result)
        assert await result_of(client, run_id) is None
        assert "null was not checked" in (await step_of(client, run_id, "notify")).reason


@pytest.mark.parametrize("queues", [(), ("mail",)])
async def test_a_worker_of_any_release_and_queue_converts_the_result(tmp_path, queues):
    async with uncertain(tmp_path, "charge") as (client, run_id):
        await world.start_worker(release="r2", queues=queues)
        await world.worker.leave(0)
        with pytest.raises(UsageError, match="does not match the return type"):
            await client.resolve(run_id, "charge", "did", "null")
        await client.resolve(run_id, "charge", "did", RECEIPT)
        await result_of(client, run_id)
        assert Decoder().decode(world.host.values.out(1, 0, 0)) == Receipt("ch_1", date(2027, 1, 2))
