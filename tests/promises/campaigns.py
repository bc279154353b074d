"""An app whose task starts `once` tasks with the real `enqueue_many`, and fails or is interrupted between them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import trio

import graft
from graft.errors import Unreachable
from graft.sdk.batches import starting
from tests.promises import tasks
from tests.promises.batches import BatchCaller, InlineWaiter
from tests.promises.world import ADDRESS, World

FAILURE_PROBABILITY = 0.2  # of a letter, and of a campaign after each of its starts

# A step may start runs only in a location that was chosen. Nothing opens this one.
app = graft.App("post", release="r1", data="/nonexistent")
worlds: list[World] = []


@app.task(effect="once", check=tasks.find_receipt, check_delay="4s", event_loop="trio")
async def letter(ctx, campaign: str, recipient: int):
    world = worlds[-1]
    world.ledger.letters[campaign][ctx.run_id] = recipient
    ending = "error" if world.rng.random() < FAILURE_PROBABILITY else "value"
    return await tasks.work_async(ctx, 0.5, ending, is_once=True)


@app.task(retry=graft.Retry(5, initial="1s"), event_loop="trio")
async def campaign(ctx, recipients: list[int], seconds: float):
    world = worlds[-1]
    world.ledger.recipients[ctx.run_id] = recipients
    execution = tasks.current_worker.get().begin(ctx.run_id)
    try:
        run_ids = []
        for recipient in recipients:
            calls = [letter.prepare(ctx.run_id, recipient)]
            [handle] = await starting.start_batch(InlineWaiter(), app.flows["letter"], calls, None)
            run_ids.append(handle.id)
            await trio.sleep(seconds)
            if world.rng.random() < FAILURE_PROBABILITY:
                raise ConnectionError
    except BaseException as error:
        execution.end("stopped" if isinstance(error, trio.Cancelled) else "error")
        raise
    world.ledger.last_handles[ctx.run_id] = run_ids
    return tasks.conclude(execution, "value")


class Session:
    """The reads of a task, from the world's server."""

    async def summary(self, run_id: str) -> Any:
        if (server := worlds[-1].server) is None:
            raise Unreachable("cannot connect", address=ADDRESS)
        return await server.service.summary(run_id)


@contextmanager
def connected(world: World) -> Iterator[None]:
    caller = BatchCaller(world)
    caller.may_crash = False
    choose_id = starting.choose_id
    worlds.append(world)
    try:
        with caller.connected(), pytest.MonkeyPatch.context() as patch:
            patch.setattr(starting, "choose_id", lambda _, *arguments: choose_id(Session(), *arguments))
            yield
    finally:
        worlds.pop()
