"""A caller of the real `enqueue_many`, who repeats what remains of a batch until every call is accepted or refused.

Only the connection is a fake. It never resends, so every crash during a batch reaches the caller.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from graft.api.deployed_flows import deployed_start
from graft.api.starts import Start
from graft.errors import GraftError, IncompleteBatch, Unreachable
from graft.sdk.batches import sending, starting
from tests.promises.ledger import AcknowledgedStart
from tests.promises.virtual_time import EPOCH_MS, now
from tests.promises.world import ADDRESS, World

CHUNK_STARTS = 3
RESPONSE_SECONDS = 2.0
CRASH_SECONDS = (0.5, 5.0)
CRASH_PROBABILITY = 0.08  # before each reply


class InlineWaiter:
    """A `Waiter` without threads, which would make a seed's history vary."""

    async def compute(self, function: Callable[[], Any]) -> Any:
        return function()

    async def share(self, key: object, function: Callable[[], Awaitable[Any]]) -> Any:
        return await function()


class BatchCaller:
    """The caller, and its connection to the world's server."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.may_crash = True

    @contextmanager
    def connected(self) -> Iterator[None]:
        rng = Random(self._world.rng.random())
        entropy = SimpleNamespace(randbits=rng.getrandbits, token_hex=lambda size: rng.randbytes(size).hex())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sending, "send_starts", self._send_starts)
            patch.setattr(sending, "MAX_CHUNK_STARTS", CHUNK_STARTS)
            patch.setattr(starting, "secrets", entropy)
            patch.setattr(starting, "now_ms", lambda: EPOCH_MS)
            yield

    async def enqueue(self, task: str, calls: list[tuple[dict[str, Any], dict[str, Any]]]) -> None:
        """Enqueue a batch, given the params and the options of each call."""
        ledger = self._world.ledger
        flow = self._world.app.flows[task]
        remaining = [flow.task.using(**options).prepare(**params) for params, options in calls]
        sent_at = now()
        while remaining:
            batch = remaining
            try:
                accepted = dict(enumerate(await starting.start_batch(InlineWaiter(), flow, batch, None)))
                remaining = []
            except IncompleteBatch as error:
                ledger.note(error.message.splitlines()[0])
                accepted = error.accepted
                others = [position for position in range(len(batch)) if position not in accepted]
                pairs = zip(others, error.remaining, strict=True)
                remaining = [call for position, call in pairs if position not in error.refused]
            for position, run in accepted.items():
                options = {"run_id": batch[position].options.get("id"), **batch[position].options}
                ledger.starts.append(AcknowledgedStart(run.id, run.created, options, sent_at))
                ledger.note(f"{task}({batch[position].kwargs}) with {options} in a batch: {run.id}, {run.created}")

    async def _send_starts(self, _waiter, _location, starts: list[Start], _uploads, report, tries, **_options) -> None:
        world = self._world
        server = world.server
        unanswered = set(range(len(starts)))
        answered = trio.Event()

        async def send(index: int, start: Start) -> None:
            try:
                deployed = await deployed_start(server.service, start.plan.name, start.params)
                outcome = await server.service.submit_start(evolve(start, plan=deployed.plan, base=deployed.base))
            except GraftError as error:
                outcome = error
            if self.may_crash and world.rng.random() < CRASH_PROBABILITY:
                world.nursery.start_soon(crash)
            elif index in unanswered:
                unanswered.remove(index)
                if isinstance(outcome, GraftError):
                    tries.note_error(index, outcome)
                report(index, outcome)
                if not unanswered:
                    answered.set()

        async def crash() -> None:
            if world.server is server:
                await world.interrupt_server(world.rng.choice(CRASH_SECONDS))

        tries.begin(unanswered if server else ())
        for index, start in enumerate(starts if server else ()):
            world.ledger.batched_ids.add(start.run_id)
            server.nursery.start_soon(send, index, start)
        with trio.move_on_after(RESPONSE_SECONDS):
            await answered.wait()
        if unanswered:
            unanswered.clear()
            raise Unreachable("the connection was lost", address=ADDRESS)
