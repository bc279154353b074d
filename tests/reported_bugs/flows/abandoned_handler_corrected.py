"""The flow restarts only after every handler has replied or rejected its request."""

import os

import psycopg

import graft
from graft import Retry, flow, task


def prepare() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        db.execute("create table prices (item text primary key, cents int not null)")
        db.execute("insert into prices values ('mug', 799)")


@task(retry=Retry(3))
def find_price(item: str) -> int | None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as db:
        row = db.execute("select cents from prices where item = %s", [item]).fetchone()
    return row[0] if row else None


async def handle(request) -> None:
    try:
        cents = await find_price(request.data)
    except Exception:
        await request.reject("prices are unavailable")
    else:
        await request.reply(cents)


@flow(sim={"services": {"DATABASE_URL": "postgresql"}, "setup": "abandoned_handler_corrected:prepare"})
async def price_desk(restarts: int = 1) -> None:
    requests = graft.requests("price", str)
    async with graft.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(handle, await anext(requests))
    if restarts:
        graft.restart(restarts=restarts - 1)
