# /// script
# dependencies = ["fastapi", "uvicorn"]
# ///
"""An HTTP API for expense claims. Each claim is a durable run."""

from contextlib import asynccontextmanager

from claims import Claim, reimburse
from fastapi import FastAPI
from fastapi.responses import JSONResponse

import graft
from graft.errors import RunConflict, UnknownRun, UsageError


@asynccontextmanager
async def lifespan(app):
    await graft.aresume_runs(reimburse)
    yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(UsageError)
def bad_request(request, error):
    return JSONResponse({"detail": error.message}, {UnknownRun: 404, RunConflict: 409}.get(type(error), 422))


@app.put("/claims/{id}", status_code=202)
async def submit(id: str, claim: Claim):
    run = await graft.astart(reimburse, {"claim": claim}, id=id)
    return {"status": await run.status()}


@app.get("/claims/{id}")
async def show(id: str):
    run = await graft.aget_run(id, reimburse)
    status = await run.status()
    return {"status": status, "payment": await run.result() if status == "succeeded" else None}


@app.post("/claims/{id}/approve")
async def approve(id: str):
    run = await graft.aget_run(id, reimburse)
    await run.approve()
    return await run.result()


@app.post("/claims/{id}/reject", status_code=202)
async def reject(id: str):
    run = await graft.aget_run(id)
    await run.reject()
