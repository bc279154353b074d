"""The wait of an async flow for a signal, which sets aside the signals that do not match its type.

The sender is refused if a wait is open and the plan's type shows the mismatch. But a signal may be buffered before the
flow has named a type, and only the flow's process can run a validator. The engine delivers such a signal like any
other. The wait then logs it, and continues as a new step with the rest of its timeout, so the flow never sees it.
The activation reports the reason, which the engine stores for the sender and for views of the step.

In a history of version 0, the mismatch is raised in the flow instead.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve, frozen

from graft.async_flows.pending import StepCall
from graft.async_flows.steps import Step, await_call
from graft.plan.calls import CONTINUED_WAIT


@frozen
class SetAside:
    """The result of a step that has received an ill-typed signal."""

    # The rest of the wait's timeout, if it has one.
    remaining_ms: int | None


class SignalWait(Step):
    """A step that is repeated until it receives a signal of the right type."""

    async def _run(self) -> Any:
        first = self._call
        assert isinstance(first, StepCall)
        # These are the arguments of an undo, if there is one.
        arguments = first.arguments
        result = await await_call(self._loop, first)
        while isinstance(result, SetAside):
            options = first.spec.options | {"doc": CONTINUED_WAIT}
            if result.remaining_ms is not None:
                options["timeout"] = result.remaining_ms / 1000
            call = StepCall(line=first.line, spec=evolve(first.spec, options=options), arguments=arguments)
            result = await await_call(self._loop, call)
        return result
