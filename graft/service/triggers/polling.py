"""Polling of one file or flow trigger."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Final

import trio

from graft.engine.driver.state.reason_formatting import plain_reason
from graft.engine.records import Completion
from graft.engine.registries.triggers import IGNORED, pending
from graft.engine.suspects import is_suspect
from graft.errors import GraftError, Rejected, RunConflict
from graft.namespaces import unqualified
from graft.plan.spilled import with_json_forms
from graft.plan.tags import escape_input
from graft.service.triggers.files import FileSource
from graft.service.triggers.firing import ActiveTrigger, Event, Firing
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
        for completion in pending(self._host.engine.state, self._name):
            await trio.lowlevel.checkpoint()
            if completion.name in self._host.engine.state.completions:
                yield self._event(completion)

    def _event(self, completion: Completion) -> Event:
        values, has_outputs = self._host.values, completion.status == "succeeded"
        run = values.run(completion.run)
        if has_outputs and run.generation != completion.generation:
            reason = "the run was reopened before the trigger could read its outputs"
            return Event(completion.name, unqualified(run.id), {}, Firing(IGNORED, reason=reason))
        public = {param.name for param in values.plan(run.no).plan.root.params if not param.secret}
        params = with_json_forms(values.params(run.no, 0))
        data = {
            "run_id": run.id,
            "status": completion.status,
            "reason": plain_reason(completion.reason),
            "params": escape_input({name: value for name, value in params.items() if name in public}),
            "outputs": values.outputs(run.no) if has_outputs else {},
        }
        return Event(completion.name, unqualified(run.id), data, may_repeat=is_suspect(self._host.engine.state, run))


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
