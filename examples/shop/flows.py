"""The shop's flow and tasks, which run in the processes that enter `app`."""

import asyncio
import logging
import os
from types import SimpleNamespace

import httpx2
from psycopg import AsyncConnection, Connection
from pydantic import BaseModel, PositiveInt

import graft
from graft import Context, Retry, expression, signal, task
from graft.database import ahas_committed, atransact

app = graft.App(
    "shop",
    release=os.environ.get("GIT_SHA"),
    outbox=lambda: Connection.connect(os.environ["DATABASE_URL"]),
    retention={"age": "30d"},
)
clients = SimpleNamespace()  # The lifespan sets `payments`.
logger = logging.getLogger("shop")

DATABASE_RETRY = Retry(10, on=["python.OperationalError"])


class Cart(BaseModel):
    item: str
    count: PositiveInt = 1
    card: str


class SoldOut(Exception):
    pass


class Suspicious(Exception):
    pass


async def connect() -> AsyncConnection:
    return await AsyncConnection.connect(os.environ["DATABASE_URL"])


async def take_stock(db: AsyncConnection, item: str, count: int) -> int:
    """Take items from the stock, and return their price. A negative count puts them back."""
    query = "UPDATE stock SET available = available - %s WHERE item = %s AND available >= %s RETURNING cents"
    cursor = await db.execute(query, (count, item, count))
    row = await cursor.fetchone()
    if row is None:
        raise SoldOut(item)
    return row[0] * count


@task(retry=DATABASE_RETRY)
async def reserve(ctx: Context, cart: Cart) -> int:
    async with await connect() as db:
        return await atransact(ctx, db, take_stock, cart.item, cart.count)


@task(retry=DATABASE_RETRY)
async def restock(ctx: Context, cart: Cart) -> None:
    async with await connect() as db:
        if await ahas_committed(ctx, db):  # An interrupted `reserve` is undone too.
            await atransact(ctx, db, take_stock, cart.item, -cart.count)


@task
def screen(cents: int) -> None:
    if cents > 50_000:
        raise Suspicious(f"an order of {cents} cents")


async def find_charge(ctx: Context) -> str | bool:
    return await clients.payments.find(ctx.idempotency_key) or False


@task(effect="once", check=find_charge, check_delay="1s", timeout="30s")
async def charge(ctx: Context, card: str, cents: int) -> str:
    try:
        return await clients.payments.charge(ctx.idempotency_key, ctx.run_id, card, cents)
    except httpx2.HTTPError:
        # An exception would mean that nothing was charged, which is unknown. After the timeout, the check decides.
        logger.exception("the outcome of a charge is unknown")
        return await asyncio.Future()


@app.task(retry=Retry(10))
async def refund(order_id: str) -> None:
    await clients.payments.refund(order_id)


@task(retry=DATABASE_RETRY)
async def record_sale(ctx: Context, cents: int, tracking: str) -> None:
    async with await connect() as db:
        await db.execute("INSERT INTO sales VALUES (%s, %s, %s) ON CONFLICT DO NOTHING", (ctx.run_id, cents, tracking))


@app.flow
async def order(cart: Cart) -> str:
    """Reserve and charge for a cart, and wait for the warehouse to ship it."""
    cents = await reserve(cart).undo(restock, cart)
    if graft.patched("screen-orders"):  # Orders that had passed this point before it was added skip it.
        await screen(cents)
    receipt = await charge(cart.card, cents).undo(refund, graft.info().run_id)
    graft.publish(receipt=receipt)
    tracking = await signal("shipped", returns=str, timeout="14d")
    await record_sale(cents, tracking)
    return tracking


@app.task(schedules=[{"cron": "0 6 * * *"}], retry=DATABASE_RETRY)
async def check_stock() -> list[str]:
    """Report the items to reorder."""
    async with await connect() as db:
        cursor = await db.execute("SELECT item FROM stock WHERE available < 5 ORDER BY item")
        items = [item for (item,) in await cursor.fetchall()]
    if items:
        logger.warning("low on stock: %s", ", ".join(items))
    return items


@app.task(concurrency={"key": expression("params.supplier"), "rate": "1/m"}, retry=DATABASE_RETRY)
async def report_stock(supplier: str, item: str) -> int:
    """Tell a supplier how many of its items are left. Each supplier chooses its own schedule."""
    async with await connect() as db:
        cursor = await db.execute("SELECT available FROM stock WHERE item = %s", (item,))
        (available,) = await cursor.fetchone() or (0,)
    logger.info("for %s: %d of %s left", supplier, available, item)
    return available
