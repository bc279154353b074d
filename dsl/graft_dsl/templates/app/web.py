"""A web service that starts durable runs. Serve it from this directory with `hypercorn web:api`, then try:

    curl -X PUT localhost:8000/orders/o1/799
    curl -X POST localhost:8000/orders/o1/shipment

The order survives a restart between the two requests. Starlette and Hypercorn are installed with Graft, and FastAPI
takes the same `lifespan`.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from flows import app, order
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

import graft
from graft.errors import RunConflict, UnknownRun


@asynccontextmanager
async def lifespan(api: Starlette) -> AsyncIterator[None]:
    """Run the app's steps in this process. Unfinished runs continue."""
    async with app:
        yield


async def place(request: Request) -> JSONResponse:
    """Start an order. Its id is the run's id, so a repeated request starts nothing."""
    order_id = request.path_params["id"]
    try:
        await order.using(id=order_id).aenqueue(request.path_params["cents"])
    except RunConflict:
        return JSONResponse({"error": "this order exists with another amount"}, status_code=409)
    return JSONResponse({"id": order_id}, status_code=202)


async def ship(request: Request) -> JSONResponse:
    """Report an order as shipped, and return its receipt."""
    try:
        run = await graft.aget_run(request.path_params["id"], order)
    except UnknownRun:
        return JSONResponse({"error": "no such order"}, status_code=404)
    try:
        await run.signal("shipped")
    except RunConflict:
        return JSONResponse({"error": "this order is closed"}, status_code=409)
    return JSONResponse({"receipt": await run.result()})


api = Starlette(
    routes=[
        Route("/orders/{id}/{cents:int}", place, methods=["PUT"]),
        Route("/orders/{id}/shipment", ship, methods=["POST"]),
    ],
    lifespan=lifespan,
)
