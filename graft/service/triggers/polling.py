"""Polling of one file or flow trigger."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Final

import trio
from msgspec.structs import replace

from graft.engine.registries.triggers import pending
from graft.errors import GraftError, Rejected, RunConflict
from graft.service.triggers.completions import completion_event, next_fill
from graft.service.triggers.files import FileSource
from graft.service.triggers.firing import ActiveTrigger, Event
from graft.statuses import TRIGGER_WAIT

log = logging.getLogger("graft.server")

POLL_SECONDS: Final = 1.0
MAX_IDLE_SECONDS: Final = 30.0
IDLE_FACTOR: Final = 5  # ratio of sleep time to the time of a poll that started nothing


class CompletionSource:
    """The events of one flow trigger."""

    def __init__(self, trigger: ActiveTrigger) -> None:
        self._host, self._name = trigger.host, trigger.name

    def acknowledge(self, event: Event) -> None:
        """Do nothing, since the engine has dequeued the event."""

    async def events(self) -> AsyncGenerator[Event]:
        await self._fill_slots()
        for completion in pending(self._host.engine.state, self._name):
            await trio.lowlevel.checkpoint()
            if completion.name in self._host.engine.state.completions and not completion.is_blocked:
                yield completion_event(self._host.values, self._host.engine.state, completion)

    async def _fill_slots(self) -> None:
        """Fill the slots of a new join from the stored runs, newest first, using at most half of the leader's time."""
        host = self._host
        while (trigger := host.engine.state.triggers.get(self._name)) is not None and trigger.unfilled_below:
            started_at = trio.current_time()
            await host.propose(replace(next_fill(host.view, trigger), **host.stamp()))
            await trio.sleep(trio.current_time() - started_at)


async def watch(trigger: ActiveTrigger, scope: trio.CancelScope) -> None:
    source = FileSource(trigger) if trigger.declared.kind == "file" else CompletionSource(trigger)
    with scope:
        while True:
            started_at = trio.current_time()
            handled = await poll(trigger, source)
            idle_seconds = 0 if handled else min(MAX_IDLE_SECONDS, IDLE_FACTOR * (trio.current_time() - started_at))
            await trio.sleep(max(POLL_SECONDS, idle_seconds))


async def poll(trigger: ActiveTrigger, source: FileSource | CompletionSource) -> int:
    """Fire a trigger's current events, report what blocks them, and return how many were handled."""
    handled, problem, limit = 0, "", trigger.plan.root.concurrency
    try:
        async with aclosing(source.events()) as events:
            async for event in events:
                try:
                    await trigger.fire(event)
                except RunConflict as conflict:
                    problem = problem or conflict.message
                    if limit is None or limit.key is None:  # later events would meet the same limit
                        break
                else:
                    source.acknowledge(event)
                    handled += 1
        if not problem and isinstance(source, FileSource) and (waiting := source.describe_waiting()):
            problem = TRIGGER_WAIT + waiting
    except GraftError as error:
        problem = error.message
    except Exception as error:  # one flow's trigger must not stop every leader in turn
        problem = f"internal error ({type(error).__name__}); see the leader's log"
        if problem != trigger.problem:
            log.exception("the trigger %s failed", trigger.name)
    with suppress(Rejected):
        await trigger.report(problem)
    return handled
