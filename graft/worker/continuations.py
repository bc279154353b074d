"""Continuation of a flow's coroutine with the result of its call, before that result is recorded.

A call that its flow waits for alone comes with a `ContinuationOffer`. If it succeeds, the worker *holds* the result,
activates the function on the journal as it is going to be, and reports both together::

    call succeeded --> held, function running --outcome--> the result with that outcome
                                 |
                                 +--HOLD_SECONDS, or an outcome that does not fit--> the result without it

Whenever the engine does not record the activation, it starts an ordinary attempt of the function: the *successor*. If
that arrives here, it reports the outcome of the continuation, so that the function's code does not run twice.

A continuation is only a hint. It starts nothing, and the member (`graft.engine.driver.continuations`) and the engine
check it. A coroutine that has read an event which the journal does not confirm is replayed (`JournalPage.confirmed`).
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import trio
from attrs import Factory, define
from msgspec.structs import replace

from graft.errors import AbsentValue
from graft.ids import StepKey
from graft.plan.calls import JOURNAL, JournalPage, PageEntry, is_function
from graft.plan.spilled import decode_stored
from graft.statuses import SUSPENDED
from graft.utilities.caches import BoundedDict
from graft.worker.assignment import Assignment, Continuation, ContinuationOffer, Outcome, Settle
from graft.worker.page_requests import requested_page

HOLD_SECONDS: Final = 0.02
"""The longest that a function may run while a result waits for it. A crash in that time repeats the step."""
QUEUED_HOLDS: Final = 10
"""The longest that a result waits for its function to start on a busy worker, in multiples of `HOLD_SECONDS`."""
MAX_BYTES: Final = 64 << 10
"""The limit of a held result, and of what is reported with it."""
FILE_SECONDS: Final = 1.0
"""How long an outcome with stored files waits for its successor. No attempt protects those from collection."""
MAX_LOG_BYTES: Final = 1 << 20  # of output that waits for a successor
MAX_FUNCTIONS: Final = 2000  # suspended ones that can be continued
MAX_ENDED: Final = 100  # continuations that may yet get a successor

_decode_page: Final = msgspec.json.Decoder(JournalPage).decode

Identity = tuple[StepKey, int]  # a step and a fencing token
Start = Callable[[Assignment, Settle], None]


class _Function(NamedTuple):
    """A suspended function whose latest activation ran here."""

    assignment: Assignment
    # The run's id, and the identity and the epoch of the journal. With another journal, the code may differ.
    journal: tuple[str, str, int]
    # The token that the engine has for the function, if it has recorded that activation.
    token: int


class _PendingLog:
    """The output of a continuation, until an attempt takes it to the member. Any thread may write to it."""

    def __init__(self) -> None:
        self.lines = bytearray()
        self._lock = threading.Lock()
        self._forward: Callable[[bytes], None] | None = None

    def write(self, lines: bytes) -> None:
        with self._lock:
            if self._forward is not None:
                self._forward(lines)
            elif len(self.lines) < MAX_LOG_BYTES:
                self.lines += lines

    def take(self) -> bytes:
        with self._lock:
            lines = bytes(self.lines)
            self.lines.clear()
        return lines

    def redirect(self, forward: Callable[[bytes], None]) -> None:
        with self._lock:
            self._forward = forward
            if self.lines:
                forward(bytes(self.lines))
                self.lines.clear()


@define(eq=False)
class _Activation:
    """A continuation. Its attempt has the function's key, and the offer's marker as its token."""

    offer: ContinuationOffer
    function: _Function
    log: _PendingLog = Factory(_PendingLog)
    ended: trio.Event = Factory(trio.Event)
    # What it has to record, and the Trio time until which a successor may report that.
    outcome: Outcome | None = None
    valid_until: float = math.inf


@define(eq=False)
class _HeldResult:
    """The success of a call, and the page that ends with its event."""

    call: Assignment
    settle: Settle
    result: Outcome
    page: JournalPage
    deadline: float

    def look_up(self, name: str) -> Any:
        """Return a variable of the continuation. A function reads its page as it starts, so its own time begins."""
        if name != JOURNAL:
            return _no_variable(name)
        self.deadline = min(self.deadline, trio.current_time() + HOLD_SECONDS)
        return self.page


class Continuations:
    """A layer over a worker's `start` and `cancel`, which takes up offers while `run` is running.

    Args:
        cancel: Cancels an attempt in the worker.
        clock: Returns a time in ms, by which the duration of a call is measured.
        may_continue: Returns whether the result of a call can be expected to reach the log without delay.
        is_remote: True if the member lacks this worker's files and logs.
    """

    def __init__(
        self,
        cancel: Callable[[StepKey, int], None],
        clock: Callable[[], int],
        may_continue: Callable[[Assignment], bool],
        *,
        is_remote: bool,
    ) -> None:
        self._cancel = cancel
        self._clock = clock
        self._may_continue = may_continue
        self._is_remote = is_remote
        self._nursery: trio.Nursery | None = None
        # These three are indexed by the function's key, the oldest first.
        self._functions = BoundedDict[StepKey, _Function](limit=MAX_FUNCTIONS)
        self._running: dict[StepKey, _Activation] = {}
        self._ended = BoundedDict[StepKey, _Activation](limit=MAX_ENDED)
        self._held: dict[Identity, _HeldResult] = {}
        self._successors: dict[Identity, trio.CancelScope] = {}
        self._has_timer = False

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Continue coroutines until cancelled."""
        async with trio.open_nursery() as self._nursery:
            try:
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._nursery = None

    def start(self, start: Start, assignment: Assignment, settle: Settle) -> None:
        """Run an attempt with the worker's `start`, which also runs its continuation. Duplicates are ignored."""
        identity = (assignment.key, assignment.token)
        if identity in self._held or identity in self._successors:
            return
        if assignment.offer is not None:
            # A process below this layer must not take up the offer as well.
            start(replace(assignment, offer=None), partial(self._on_result, start, assignment, settle, self._clock()))
        elif self._nursery is None or assignment.is_check or not is_function(assignment.node):
            start(assignment, settle)
        else:
            self._functions.pop(assignment.key, None)
            settle = partial(self._on_activated, settle)
            activation = self._running.get(assignment.key) or self._ended.get(assignment.key)
            if activation is None:
                start(assignment, settle)
            else:
                self._successors[identity] = trio.CancelScope()
                is_confirmed = _confirms(assignment, activation)
                self._nursery.start_soon(self._run_successor, start, assignment, settle, activation, is_confirmed)

    def cancel(self, key: StepKey, token: int) -> None:
        """Cancel an attempt. A result that is being held is still reported."""
        if (key, token) in self._successors:
            self._successors[key, token].cancel()
        else:
            self._cancel(key, token)

    def release_all(self) -> None:
        """Report the held results now, because the worker is stopping."""
        for held in list(self._held.values()):
            self._release(held)

    # Ordinary activations

    def _on_activated(self, settle: Settle, assignment: Assignment, outcome: Outcome) -> None:
        if outcome.status == SUSPENDED and requested_page(outcome) is None:
            # The attempt's variables and callbacks end with it.
            template = replace(assignment.without_callbacks(), lookup=_no_variable)
            function = _Function(template, _journal_of(assignment), assignment.token)
            self._functions[assignment.key] = function
        settle(assignment, outcome)

    async def _run_successor(
        self, start: Start, assignment: Assignment, settle: Settle, activation: _Activation, is_confirmed: bool
    ) -> None:
        """Wait for a continuation, which has the coroutine. Then report its outcome, or else run the function."""
        key = assignment.key
        if assignment.forward_log is not None:
            activation.log.redirect(assignment.forward_log)
        with self._successors[key, assignment.token] as waiting:
            await activation.ended.wait()
        if not activation.ended.is_set():
            self._cancel(key, activation.offer.marker)
            await activation.ended.wait()
        del self._successors[key, assignment.token]
        self._ended.pop(key, None)
        if is_confirmed and activation.outcome is not None and trio.current_time() < activation.valid_until:
            settle(assignment, activation.outcome)
        elif waiting.cancel_called:
            settle(assignment, Outcome("cancelled"))
        else:
            start(assignment, settle)

    # Continuations

    def _on_result(
        self, start: Start, call: Assignment, settle: Settle, started_at: int, _: Assignment, result: Outcome
    ) -> None:
        offer = call.offer
        assert offer is not None, "the call has no offer"
        time = offer.time + max(0, self._clock() - started_at)
        is_plain = result.status == "succeeded" and result.is_only_a_value and self._fits(result)
        if self._nursery is None or not (is_plain and time < offer.expires_at and self._may_continue(call)):
            settle(call, result)
            return
        page = _decode_page(offer.page)
        function = self._functions.pop(offer.key, None)
        expected = (page.run_id, page.identity, page.epoch), offer.token
        if function is None or (function.journal, function.token) != expected or offer.key in self._running:
            settle(call, result)
            return

        value = None if result.value is None else decode_stored(result.value)
        page.entries.append(PageEntry("finish", call.key[2], time, status="succeeded", value=value))
        page.length += 1
        page.prediction = offer.marker
        held = _HeldResult(call, settle, result, page, trio.current_time() + QUEUED_HOLDS * HOLD_SECONDS)
        self._held[call.key, call.token] = held
        if not self._has_timer:
            self._has_timer = True
            self._nursery.start_soon(self._release_overdue)

        activation = _Activation(offer, function)
        self._running[offer.key] = activation
        forward_log = activation.log.write if self._is_remote else None
        assignment = replace(function.assignment, token=offer.marker, lookup=held.look_up, forward_log=forward_log)
        start(assignment, partial(self._on_continued, held, activation))

    def _on_continued(self, held: _HeldResult, activation: _Activation, _: Assignment, outcome: Outcome) -> None:
        offer = activation.offer
        del self._running[offer.key]
        activation.ended.set()
        # Whatever keeps the function from running is left to its successor, for which the engine has rules.
        is_usable = outcome.adds is not None and requested_page(outcome) is None and not outcome.artifacts
        is_held = (held.call.key, held.call.token) in self._held
        is_reported = is_usable and is_held and self._fits(outcome, len(activation.log.lines))
        if is_reported and outcome.status == SUSPENDED:
            # If the engine drops this activation, the coroutine reports its calls again.
            function = _Function(activation.function.assignment, activation.function.journal, offer.token + 1)
            self._functions[offer.key] = function
        else:
            activation.outcome = outcome if is_usable else None
            if outcome.stored_hashes():
                activation.valid_until = trio.current_time() + FILE_SECONDS
            self._ended[offer.key] = activation
        if is_reported:
            self._release(held, outcome, activation.log.take())
        else:
            self._release(held)

    def _fits(self, outcome: Outcome, log_bytes: int = 0) -> bool:
        """Return whether an outcome is small, and has no files to upload."""
        size = len(outcome.value or b"") + len(outcome.adds or b"") + log_bytes
        if outcome.error is not None:
            size += len(repr(outcome.error))
        return size <= MAX_BYTES and not (self._is_remote and outcome.stored_hashes())

    def _release(self, held: _HeldResult, outcome: Outcome | None = None, log: bytes = b"") -> None:
        """Report a result, unless that has been done. The event's time is included, since the coroutine has it."""
        if self._held.pop((held.call.key, held.call.token), None) is not None:
            continuation = Continuation(held.page.entries[-1].number, outcome, log)
            held.settle(held.call, replace(held.result, continuation=continuation))

    async def _release_overdue(self) -> None:
        """Report the results whose functions are slow. One timer serves many results, since few of them need it."""
        deadlines = [held.deadline for held in self._held.values()]
        while self._has_timer:
            # No deadline that is set during this sleep can precede its end.
            await trio.sleep_until(min([trio.current_time() + HOLD_SECONDS, *deadlines]))
            now = trio.current_time()
            for held in list(self._held.values()):
                if held.deadline <= now:
                    self._release(held)
            deadlines = [held.deadline for held in self._held.values()]
            self._has_timer = bool(deadlines)


def _confirms(successor: Assignment, activation: _Activation) -> bool:
    """Return whether an attempt is the first since the engine recorded the very event that a continuation has read."""
    offer = activation.offer
    if successor.token != offer.token + 1 or _journal_of(successor) != activation.function.journal:
        return False
    return bool(successor.lookup(JOURNAL)["confirmed"] == offer.marker)


def _journal_of(activation: Assignment) -> tuple[str, str, int]:
    page = activation.lookup(JOURNAL)
    return page["run_id"], page["identity"], page["epoch"]


def _no_variable(name: str) -> Any:
    raise AbsentValue(f"a continued function does not have {name}")
