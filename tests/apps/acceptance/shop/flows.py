import asyncio
import hashlib
import os
import random
from dataclasses import dataclass

import graft

from . import ledger

app = graft.App("shop", release="r0", drain=2)


@dataclass
class Quote:
    cents: int


def record(ctx, call):
    ledger.write("execution", run=ctx.run_id, call=call, step=ctx.step, attempt=ctx.attempt, release=app.release)


@graft.task
def price(ctx, count: int) -> Quote:
    record(ctx, "price")
    return Quote(count * 100)


@graft.task
def note(ctx, subject: str) -> str:
    record(ctx, subject)
    return subject


@graft.task
def audit(ctx) -> None:
    record(ctx, "audit")


def find_charge(ctx):
    return ledger.is_paid(ctx.run_id) and f"receipt of {ctx.run_id}"


@graft.task(effect="once", check=find_charge, check_delay=0)
async def charge(ctx, quote: Quote) -> str:
    record(ctx, "charge")
    await ledger.ahold(ctx.run_id, "before-payment")
    await asyncio.sleep(0.05)
    ledger.pay(ctx.run_id, quote.cents)
    await asyncio.sleep(0.05)
    await ledger.ahold(ctx.run_id, "after-payment")
    return f"receipt of {ctx.run_id}"


@graft.task
def pack(ctx, parcel: int) -> str:
    record(ctx, f"pack {parcel}")
    ledger.hold(ctx.run_id, "packing")
    return f"parcel {parcel} of {ctx.run_id}"


@app.flow
async def order(count: int, delay: float = 0.1, needs_confirmation: bool = False) -> dict:
    notes = []
    quote = await price(count)
    if needs_confirmation:
        await graft.signal("confirmed")
    await graft.sleep(delay)
    receipt = await charge(quote)
    parcels = await asyncio.gather(pack(1), pack(2))
    return {"cents": quote.cents, "receipt": receipt, "parcels": list(parcels), "notes": notes}


@graft.task
def export(size: int) -> bytes:
    return random.Random(size).randbytes(size)


@graft.task
def summarize(data: bytes) -> dict:
    return {"sha256": hashlib.sha256(data).hexdigest(), "uid": os.getuid(), "pid": os.getpid()}


@app.flow
async def report(size: int) -> list[dict]:
    data = await export(size)
    first = await summarize(data)
    await graft.signal("confirmed")
    return [first, await summarize(data)]
