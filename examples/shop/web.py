"""The shop's HTTP API. Each order is a run, whose steps this process also executes."""

import os
from contextlib import asynccontextmanager

import httpx2
from fastapi import Body, FastAPI, HTTPException
from fastapi.responses import JSONResponse
from flows import Cart, app, clients, connect, order, refund, report_stock
from payments import Payments

import graft
from graft.errors import RunConflict, UnknownRun, UsageError


@asynccontextmanager
async def lifespan(_):
    async with httpx2.AsyncClient(base_url=os.environ["PAYMENTS_URL"], timeout=20) as http:
        clients.payments = Payments(http)
        async with app:  # This is innermost, so that the steps have their client until they have drained.
            yield


api = FastAPI(lifespan=lifespan)


@api.exception_handler(UsageError)
def refuse(request, error):
    return JSONResponse({"detail": error.message}, {UnknownRun: 404, RunConflict: 409}.get(type(error), 422))


@api.put("/orders/{id}", status_code=202)
async def place(id: str, cart: Cart) -> None:
    await order.using(id=id).aenqueue(cart)


@api.get("/orders/{id}")
async def show(id: str) -> dict:
    run = await graft.aget_run(id, order)
    return {"status": await run.status(), **await run.state()}


@api.post("/orders/{id}/shipment", status_code=202)
async def ship(id: str, tracking: str = Body(embed=True)) -> None:
    run = await graft.aget_run(id, order)
    await run.signal("shipped", tracking, id=tracking)


@api.delete("/orders/{id}", status_code=202)
async def cancel(id: str) -> None:
    run = await graft.aget_run(id, order)
    await run.cancel("cancelled by the customer")


@api.delete("/sales/{id}", status_code=202)
async def reverse_sale(id: str) -> None:
    """Delete the sale of a shipped order and enqueue its refund, in one transaction."""
    async with await connect() as db:
        deleted = await db.execute("DELETE FROM sales WHERE order_id = %s", (id,))
        if not deleted.rowcount:
            raise HTTPException(404)
        await refund.using(connection=db).aenqueue(id)


@api.put("/suppliers/{id}/report", status_code=204)
async def subscribe(id: str, item: str = Body(), cron: str = Body(), tz: str = Body("UTC")) -> None:
    await app.aschedule(report_stock, id, cron=cron, tz=tz, params={"supplier": id, "item": item})


@api.delete("/suppliers/{id}/report", status_code=204)
async def unsubscribe(id: str) -> None:
    await app.aunschedule(report_stock, id)
