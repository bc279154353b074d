"""The completions of an upstream flow, which the engine queues."""

from __future__ import annotations

from collections.abc import AsyncGenerator

import trio

from graft.engine.suspects import is_suspect
from graft.engine.trigger_records import Completion
from graft.engine.triggers import IGNORED, pending
from graft.engine_driver.state.reasons import plain_reason
from graft.namespaces import unqualified
from graft.plan.spilled import with_json_forms
from graft.plan.tags import escape_input
from graft.service.triggers.firing import ActiveTrigger, Event, Firing


class CompletionSource:
    """The events of one flow trigger."""

    def __init__(self, trigger: ActiveTrigger) -> None:
        self._host, self._name = trigger.host, trigger.name

    def acknowledge(self, event: Event) -> None:
        """Do nothing, since the engine has dequeued the event."""

    async def events(self) -> AsyncGenerator[Event, None]:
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
