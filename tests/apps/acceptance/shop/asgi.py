from contextlib import asynccontextmanager

from fastapi import FastAPI

import graft

from . import ledger
from .flows import app, order


@asynccontextmanager
async def lifespan(api):
    async with app:
        ledger.write("entered", server="uvicorn", release=app.release)
        yield
    ledger.write("left")


api = FastAPI(lifespan=lifespan)


@api.put("/orders/{id}")
async def place(id: str, params: dict) -> None:
    await graft.astart(order, params, id=id)


@api.put("/orders/{id}/confirmation")
async def confirm(id: str) -> None:
    run = await graft.aget_run(id, order)
    await run.signal("confirmed", id="confirmation")
