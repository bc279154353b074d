"""An app that every Graft from 0.4.0 on can run. Its tasks append their effects to the file `ledger`."""

import asyncio
import os
from dataclasses import dataclass
from pathlib import Path

import graft
from graft import Context, Retry, signal, task

app = graft.App("shop", release=os.environ.get("SHOP_RELEASE", "r1"))


@dataclass
class Receipt:
    item: str
    cents: int


class Declined(Exception):
    pass


def record(effect):
    with open("ledger", "a") as ledger:
        print(effect, graft.__version__, file=ledger)


@task
def reserve(item: str) -> None:
    record(f"reserve-{item}")


@task
def put_back(item: str) -> None:
    record(f"put-back-{item}")


@task(effect="once")
def pay(item: str) -> Receipt:
    if item == "gold":
        raise Declined(item)
    record(f"pay-{item}")
    return Receipt(item, 700)


@task(retry=Retry(2, initial="1ms", on=[ConnectionError]))
def confirm(ctx: Context, receipt: Receipt, note=None) -> int:
    if ctx.attempt == 1:
        raise ConnectionError
    ctx.emit("confirmed")
    return receipt.cents


@app.flow
async def order(item: str) -> int:
    await reserve(item).undo(put_back, item)
    try:
        receipt = await pay(item)
    except Declined:
        receipt = Receipt(item, 0)
    graft.publish(is_waiting=True)
    if not await signal("go", returns=bool):
        raise ValueError("withdrawn")
    return await confirm(receipt)


def find_transfer() -> str | bool:
    return "transfer" in Path("ledger").read_text() and "found"


@task(effect="once", check=find_transfer, timeout="300ms")
async def transfer() -> str:
    record("transfer")
    await asyncio.Event().wait()


@app.flow
async def checked() -> str:
    graft.publish(is_waiting=True)
    await signal("go")
    return await transfer()


@task
def read_repair() -> str:
    return Path("repair").read_text()


@app.flow
async def fragile() -> str:
    await pay("vase")
    return await read_repair()


@app.flow
async def stock(count: int = 5) -> None:
    async for request in graft.requests("take", int):
        if request.data > count:
            await request.reject(f"only {count} left")
        else:
            count -= request.data
            await request.reply(count)


@app.flow
async def cart() -> list:
    await signal("go")
    return [await signal("add", returns=str) for _ in range(3)]


@app.flow
async def parent() -> list:
    left = await graft.arequest_with_start(stock, "take", 1, alias="stock")
    child = await graft.astart(order, {"item": "pen"}, id="child")
    graft.publish(is_waiting=True)
    return [left, await child.result(), await graft.arun(quick, {})]


@app.flow
async def quick() -> int:
    return await confirm(Receipt("pin", 1))


@task(effect="once")
async def hold() -> str:
    record("hold")
    while not os.access("release", os.F_OK):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return graft.__version__


@app.flow
async def held() -> str:
    return await hold()
