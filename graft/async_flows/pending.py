"""The calls that a flow has made and that have not finished: its steps, its sleeps and the timers of its loop.

A call is *unrecorded* until the journal lists it, and *recorded* from then until its `finish` event (`call_table`).
"""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Any, Final, NamedTuple

from attrs import Factory, define

from graft.async_flows.cancellation import Surroundings
from graft.async_flows.loop import StepWaiter, Task
from graft.async_flows.specs import StepSpec
from graft.plan.calls import MAX_TEXT, Call

MAX_EDGES: Final = 200  # drawn into one call


class CallOutcome(NamedTuple):
    """How a call has ended. A call that has neither an error nor `is_cancelled` has succeeded."""

    # What the `await` returns. A wait for a message gets a `SetAside` or a `ReceivedRequest`, which it unwraps.
    value: object = None
    error: BaseException | None = None
    # The flow has cancelled the call, and the engine has confirmed that it is over.
    is_cancelled: bool = False
    # The flow gets the value even if it has cancelled the call, because the effect must not be repeated.
    is_irrevocable: bool = False


@define
class Delay:
    """The length of a timer."""

    # The length that the flow has asked for.
    seconds: float

    # The loop's time at which it ends. This is set when the timer starts.
    until: float = 0.0

    # The length that this execution gave a sleep, if the journal has another one. `until` then follows the journal.
    replayed_ms: int | None = None


@define(eq=False, kw_only=True)
class BaseCall:
    """The fields that all pending calls share."""

    # The line of user code that has made it.
    line: str

    # Its place in the run's graph, as in `Call`.
    nursery: str = ""
    after: tuple[int, ...] = ()

    # The `Call.release` in the journal, once it is recorded.
    release: str = ""

    # What the journal records about it. This is None until the call starts.
    record: Call | None = None

    # The engine's number and path for it. The ordinal is 0 until the call is recorded.
    ordinal: int = 0
    path: str = ""

    # The position at which the flow has cancelled it, or 0.
    cancelled_at: int = 0

    @property
    def started(self) -> Call:
        """The `record` of a call that has started."""
        assert self.record is not None, "the call has not started"
        return self.record

    def locate(self, task: Task | None) -> None:
        """Note where in the graph a task makes the call."""
        if task is not None:
            self.nursery = task.nursery[:MAX_TEXT]
            self.after = tuple(islice(task.frontier, MAX_EDGES))

    def describe(self) -> str:
        return describe_call(self.started)


@define(eq=False, kw_only=True)
class AwaitedCall(BaseCall):
    """A call that a branch awaits. If it is cancelled, the branch waits until the engine confirms that."""

    spec: StepSpec

    # The future on which the branch is blocked, while it is.
    waiter: StepWaiter[CallOutcome] | None = None


@define(eq=False, kw_only=True)
class StepCall(AwaitedCall):
    """The call of a task, a flow or a built-in step."""

    # The stored forms of its arguments. They are dropped once the call is recorded.
    arguments: dict[str, Any] = Factory(dict)

    # The further arguments that tell which of their fields hold defaults (`graft.plan.defaults`).
    marks: dict[str, Any] = Factory(dict)

    # The value of `NewCall.repeats`.
    repeats: int = 0

    # The `StepLoop.history_version` of its flow.
    history_version: int = 0

    def identity(self) -> str:
        """Return the `StepSpec.identity` for its history."""
        return self.spec.identity(None, names_modules=self.history_version == 0)


@define(eq=False, kw_only=True)
class Sleep(AwaitedCall):
    """A `graft.sleep` without options."""

    delay: Delay


@define(eq=False, kw_only=True)
class LoopTimer(BaseCall):
    """A timer from `call_later`: `asyncio.sleep`, or the deadline of a timeout. Cancelling it takes effect at once."""

    handle: asyncio.TimerHandle

    # The task that has set it, or None if a callback has.
    task: Task | None

    is_sleep: bool

    # What surrounded the timeout block whose deadline this is. Graft's own scopes do not need it.
    surroundings: Surroundings | None = None

    # Its length is known once the loop is idle.
    delay: Delay = Factory(lambda: Delay(0.0))


PendingCall = StepCall | Sleep | LoopTimer


def describe_call(call: Call) -> str:
    return f"{call.name}({call.summary}) at {call.line}"
