"""The JSON that a check finds is converted to the return type of its task."""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import TypedDict

import pytest

import graft
from graft.values import Decoder
from tests.apps.attached import open_standalone, open_workers, result_of

app = graft.App("till")
world = SimpleNamespace()


@dataclass
class Receipt:
    id: str
    paid_cents: int = 0


class Record(TypedDict):
    id: str


def find():
    return world.found


@app.task(effect="once", check=find)
def pay() -> Receipt:
    raise TimeoutError


@graft.task(effect="once", check=find)
def notify() -> None:
    raise TimeoutError


@graft.task(effect="once", check=find)
def record() -> Record:
    raise TimeoutError


@app.flow
async def order(task: str = "pay"):
    return repr(await {"pay": pay, "notify": notify, "record": record}[task]())


@pytest.mark.parametrize(
    ("task", "found", "expected", "warning"),
    [
        ("pay", {"id": "a", "paid_cents": 5, "object": "charge"}, Receipt("a", 5), ""),
        ("pay", Receipt("a", 5), Receipt("a", 5), ""),
        ("pay", {"id": "a", "paidCents": 5}, Receipt("a"), "did you mean `paid_cents`?"),
        ("pay", True, True, "Receipt`"),
        ("notify", True, True, ""),
        ("record", {"id": "a", "more": 1}, {"id": "a", "more": 1}, ""),
    ],
)
async def test_a_call_gets_the_declared_type(tmp_path, caplog, task, found, expected, warning):
    world.found = found
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        run_id = await member.client.start_flow("order", {"task": task})
        assert await result_of(member.client, run_id) == repr(expected)
    warnings = [message for message in caplog.messages if "the check `find`" in message]
    assert [warning in message for message in warnings] == ([True] if warning else [])


async def test_a_background_task_stores_the_declared_type(tmp_path):
    world.found = {"id": "a"}
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        await result_of(member.client, await member.client.start_flow("pay"))
        assert Decoder().decode(member.engine.host.values.out(1, 0, 0)) == Receipt("a")
