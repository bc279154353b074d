"""The wait of an async flow for a signal, which sets aside the signals that do not match its type.

The sender is refused if a wait is open and the plan's type shows the mismatch. But a signal may be buffered before the
flow has named a type, and only the flow's process can run a validator. The engine delivers such a signal like any
other. The wait then logs it, and continues as a new step with the rest of its timeout, so the flow never sees it.

In a history of version 0, the mismatch is raised in the flow instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from attrs import evolve

from graft.async_flows.steps import PendingCall, Step
from graft.plan.calls import CONTINUED_WAIT, PageEntry
from graft.values import Decoder

MAX_PROBLEM: Final = 500  # characters


class SetAside(NamedTuple):
    """The result of a step that has received an ill-typed signal."""

    remaining_ms: int | None


class SignalWait(Step):
    """A step that is repeated until it receives a signal of the right type."""

    async def _run(self) -> Any:
        result = await super()._run()
        while isinstance(result, SetAside):
            options = self._call.spec.options | {"doc": CONTINUED_WAIT}
            if result.remaining_ms is not None:
                options["timeout"] = result.remaining_ms / 1000
            spec = evolve(self._call.spec, options=options)
            result = await Step(self._execution, PendingCall(spec, {}, self._call.line))
        return result


def receive_signal(call: PendingCall, entry: PageEntry, decoder: Decoder, warn: Callable[[str], None] | None) -> Any:
    """Return the result of a step that has received a signal. `warn` is None during a replay."""
    assert entry.signal is not None
    # A class has the last word on its payload, since pydantic accepts more than the plan's type does.
    problem = "" if call.spec.has_python_type else entry.signal.mismatch
    if not problem:
        try:
            return call.spec.restore(entry.value, decoder)
        except Exception as error:  # a validator may raise anything, and no sender's data may stop the run
            problem = " ".join(str(error).split()) or type(error).__name__
    if warn is not None:
        warn(f"set aside an invalid signal {call.spec.payload} (the result of {call.path}): {problem[:MAX_PROBLEM]}")
    return SetAside(entry.signal.remaining_ms)
