"""An order that waits for a corrected address."""

from dataclasses import dataclass
from typing import Literal

import graft


@dataclass
class Address:
    street: str
    floor: int | None = None
    note: str = ""
    speed: Literal["standard", "express"] = "standard"


@graft.task
def charge(number: int) -> str:
    return f"payment-{number}"


@graft.task(retry={"attempts": 2, "initial": "1ms"})
def notify(ctx) -> None:
    if ctx.attempt == 1:
        ctx.emit("Discarded draft")
        raise ConnectionError("the mail server hung up")
    for chunk in ("We could not ", "find your <b>street</b>."):
        ctx.emit(chunk)


@graft.flow
async def invoice():
    pass


@graft.flow
async def order(number: int):
    graft.publish(stage="packed", payment=await charge(number), items=[{"sku": "teapot", "count": 2}])
    await graft.astart(invoice)
    await notify()
    async for request in graft.requests("address", Address):
        if request.data.street == "Nowhere":
            await request.reject("The carrier does not know that street.")
        elif request.data.street == "Slow Lane":
            await graft.signal("checked")
            await request.reply("checked")
        else:
            graft.publish(stage="shipped")
            await request.reply({"tracking": "TR-77", "floor": request.data.floor})
            return
