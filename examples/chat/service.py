"""The HTTP API of the chat. It keeps no state, so it can be killed at any time."""

import json
from contextlib import asynccontextmanager
from typing import Annotated

from chat import app, conversation
from fastapi import FastAPI, Header
from fastapi.responses import JSONResponse, StreamingResponse
from pydantic import BaseModel

import graft
from graft.errors import GraftError, UnknownRun


class Message(BaseModel):
    id: str  # chosen by the client, which repeats it after a lost connection
    text: str


class Review(BaseModel):
    approved: bool


@asynccontextmanager
async def lifespan(_: FastAPI):
    async with app:
        yield


api = FastAPI(lifespan=lifespan)


@api.exception_handler(GraftError)
def refuse(_, error: GraftError) -> JSONResponse:
    return JSONResponse({"error": error.message}, 404 if isinstance(error, UnknownRun) else 409)


@api.post("/chats/{chat}/messages")
async def say(chat: str, message: Message) -> str:
    return await graft.arequest_with_start(conversation, "say", message.text, id=f"chat-{chat}", request_id=message.id)


@api.get("/chats/{chat}")
async def state(chat: str) -> dict:
    return await (await graft.aget_run(f"chat-{chat}")).state()


@api.post("/chats/{chat}/review")
async def review(chat: str, review: Review) -> None:
    run = await graft.aget_run(f"chat-{chat}")
    await (run.approve() if review.approved else run.reject())


@api.get("/chats/{chat}/stream")
async def stream(chat: str, last_event_id: Annotated[int, Header()] = 0) -> StreamingResponse:
    run = await graft.aget_run(f"chat-{chat}")
    events = (
        f"id: {item.offset}\nevent: {item.kind}\ndata: {json.dumps({'step': item.step, 'text': item.data})}\n\n"
        async for item in run.stream(after=last_event_id)
    )
    return StreamingResponse(events, media_type="text/event-stream")
