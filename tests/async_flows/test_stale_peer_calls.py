"""Cooperating runs whose leader's commands arrive late, out of order and twice."""

import asyncio
import random

import pytest

import graft
from graft import flow, signal
from graft.engine.commands import CallPeer
from graft.engine.driver import host
from graft.engine.driver.orders import ProposeCommand
from tests.async_flows.sites import local, steady_clock  # noqa: F401
from tests.support.waiting import pause

SENDERS = 3
ITEMS = 4


@flow
async def ledger() -> None:
    entries = []
    async for request in graft.requests("add"):
        entries += request.data
        graft.publish(entries=entries)
        await request.reply(len(entries))


@flow
async def collector() -> None:
    items = [await signal("item")]
    await graft.close_signal("item")
    while (item := await signal("item", timeout=0, on_timeout="skip")) is not None:
        items.append(item)
    await graft.arequest_with_start(ledger, "add", items, id="ledger")


@flow
async def sender(name: str) -> None:
    for number in range(ITEMS):
        await graft.asignal_with_start(collector, "item", f"{name}{number}", alias="collector")


@flow
async def everyone() -> list[str]:
    book = await graft.astart(ledger, id="ledger")
    await asyncio.gather(*(graft.arun(sender, {"name": name}) for name in "abcdef"[:SENDERS]))
    state = await book.state()
    while len(state.get("entries", ())) < SENDERS * ITEMS:
        state = await book.state(after=state.version)
    await (await graft.aget_run(alias="collector")).result()
    return (await book.state())["entries"]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.release) for seed in range(1, 40))])
async def test_each_message_arrives_once_and_in_order_and_no_wait_is_missed(local, nursery, monkeypatch, seed):  # noqa: F811
    rng = random.Random(seed)
    propose = host.Host._propose
    delayed = []

    async def propose_later(member, order, seconds):
        await pause(seconds)
        propose(member, order)

    def propose_badly(member, order):
        if not isinstance(order.command, CallPeer):
            propose(member, order)
            return
        delayed.append(order)
        for _ in range(rng.choice((1, 2))):
            nursery.start_soon(propose_later, member, order, rng.choice((0, 0.01, 0.1, 1)))

    monkeypatch.setitem(host._ORDER_HANDLERS, ProposeCommand, propose_badly)
    entries = await local.run(everyone)
    nursery.cancel_scope.cancel()
    assert len(delayed) > SENDERS * ITEMS
    for name in "abcdef"[:SENDERS]:
        assert [entry for entry in entries if entry[0] == name] == [f"{name}{number}" for number in range(ITEMS)]
