"""The pending calls of one execution, and how far the journal has caught up with them."""

from __future__ import annotations

from collections.abc import Iterator

from graft.async_flows.pending import LoopTimer, PendingCall, StepCall
from graft.async_flows.replay.matching import UnrecordedCalls
from graft.plan.calls import Call


class CallTable:
    """The calls that have started and not finished.

    Invariant: each is either in `unrecorded` or in `recorded`. Only `pair` moves one, on a `call` entry of the
    journal. Reporting a call in an activation does not, because that outcome may be lost.
    """

    def __init__(self) -> None:
        # The calls that the journal does not list yet. Every activation reports them, until it does.
        self.unrecorded = UnrecordedCalls[PendingCall]()

        # The calls that it lists, by ordinal.
        self.recorded: dict[int, PendingCall] = {}

        # The cancellations of recorded calls that the journal does not list yet: their positions, by ordinal. An
        # unrecorded call carries its cancellation with it instead.
        self.unrecorded_cancels: dict[int, int] = {}

        # The digests of the templates that the journal has, which need not be sent again.
        self.templates: set[int] = set()

    def __iter__(self) -> Iterator[PendingCall]:
        """Yield the recorded calls, and then the others."""
        yield from self.recorded.values()
        yield from self.unrecorded

    def add(self, call: PendingCall) -> None:
        """Add a call that the function has just started."""
        self.unrecorded.add(call.started, call, is_timer=not isinstance(call, StepCall))

    def cancel(self, call: PendingCall, position: int) -> None:
        """Note that the function has cancelled a call. It stays pending until the journal confirms that."""
        call.cancelled_at = position
        if call.ordinal:
            self.unrecorded_cancels[call.ordinal] = position

    def pair(self, call: PendingCall, recorded: Call, ordinal: int, path: str) -> None:
        """Pair an unrecorded call of the function with a call in the journal."""
        self.unrecorded.remove(call)
        call.ordinal = ordinal
        call.path = path
        call.release = recorded.release
        self.recorded[ordinal] = call
        self.templates.add(recorded.template)
        if call.cancelled_at:
            self.unrecorded_cancels[ordinal] = call.cancelled_at
        if isinstance(call, StepCall):
            call.arguments = {}
        elif recorded.sleep_ms != call.started.sleep_ms:
            # The engine's timer has the recorded length, so the flow's clock must follow that one.
            call.delay.until += (recorded.sleep_ms - call.started.sleep_ms) / 1000
            call.delay.replayed_ms = call.started.sleep_ms
            call.record = recorded

    def match_cancellation(self, ordinal: int) -> bool:
        """Pair a cancellation in the journal with the function's. Return False if it has not cancelled that call."""
        if self.unrecorded_cancels.pop(ordinal, None) is None:
            return False
        # No event follows the cancellation of a loop's timer.
        if isinstance(self.recorded.get(ordinal), LoopTimer):
            del self.recorded[ordinal]
        return True

    def expects_event(self) -> bool:
        """Return whether some call will cause an event. If none will, a blocked flow is deadlocked."""
        return any(not (isinstance(call, LoopTimer) and call.cancelled_at) for call in self)

    def clear(self) -> None:
        self.unrecorded.clear()
        self.recorded.clear()
