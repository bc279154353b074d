"""The scripted model as an ASGI app, for `graft sim --real`."""

import os

from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from model_server import deltas_for, events_for

# The flow's function creates the client, before any task has run.
os.environ.update(OPENAI_BASE_URL="http://model.test", OPENAI_API_KEY="unused")

model = FastAPI()


@model.post("/chat/completions")
def complete(request: dict) -> StreamingResponse:
    return StreamingResponse(events_for(deltas_for(request["messages"])), media_type="text/event-stream")
