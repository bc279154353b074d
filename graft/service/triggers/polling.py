"""Polling of one file or flow trigger."""

from __future__ import annotations

import logging
from contextlib import aclosing, suppress
from typing import Final

import trio

from graft.errors import GraftError, Rejected, RunConflict
from graft.service.triggers.completions import CompletionSource
from graft.service.triggers.files import FileSource
from graft.service.triggers.firing import ActiveTrigger

log = logging.getLogger("graft.server")

POLL_SECONDS: Final = 1.0
MAX_IDLE_SECONDS: Final = 30.0
IDLE_FACTOR: Final = 5  # ratio of sleep time to the time of a poll that started nothing


async def watch(trigger: ActiveTrigger, scope: trio.CancelScope) -> None:
    source = FileSource(trigger) if trigger.declared.kind == "file" else CompletionSource(trigger)
    with scope:
        while True:
            started_at = trio.current_time()
            handled = await poll(trigger, source)
            idle_seconds = 0 if handled else min(MAX_IDLE_SECONDS, IDLE_FACTOR * (trio.current_time() - started_at))
            await trio.sleep(max(POLL_SECONDS, idle_seconds))


async def poll(trigger: ActiveTrigger, source: FileSource | CompletionSource) -> int:
    """Fire a trigger's current events, report what stands in their way, and return how many were handled."""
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
    except GraftError as error:
        problem = error.message
    except Exception as error:  # one flow's trigger must not stop every leader in turn
        problem = f"internal error ({type(error).__name__}); see the leader's log"
        if problem != trigger.problem:
            log.exception("the trigger %s failed", trigger.name)
    with suppress(Rejected):
        await trigger.report(problem)
    return handled
