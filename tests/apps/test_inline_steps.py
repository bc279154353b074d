"""Inline steps, whose closures exist only in the worker that has replayed their flow."""

import asyncio
import threading

import graft
from tests.support.waiting import until_sync


def test_an_interrupted_inline_step_continues_in_the_next_worker(project):
    app = graft.App("shop", data=project.data, release="r1", drain=0)
    has_started = threading.Event()

    async def ask():
        if not has_started.is_set():
            has_started.set()
            await asyncio.Event().wait()
        return "reply"

    @app.flow
    async def chat():
        return await graft.step("greet", lambda: "hello") + " " + await graft.step("ask", ask)

    with app:
        run = graft.start(chat)
        until_sync(has_started.is_set)
    with app:
        assert run.result() == "hello reply"
