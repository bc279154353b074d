"""The event loop as a flow's code uses it: one whose steps and timers are calls, to be recorded in the journal.

Nothing here reads the journal or reports to the engine, and the code that calls it behaves the same whether it is live
or replaying. `execution` does those, between the times at which the flow's code runs.
"""

from __future__ import annotations

import asyncio
import math
import sys
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import blake2b
from itertools import count
from random import Random
from typing import Any, Final, NoReturn

import msgspec

from graft.async_flows import interpreter
from graft.async_flows.exceptions import FlowError
from graft.async_flows.guards import guarding
from graft.async_flows.loop import IN_A_TASK, FlowLoop, Task
from graft.async_flows.parking import ParkingObserver
from graft.async_flows.pending import CallOutcome, LoopTimer, PendingCall, Sleep, StepCall
from graft.async_flows.reactions import Reactions
from graft.async_flows.replay import divergence
from graft.async_flows.replay.call_table import CallTable
from graft.async_flows.replay.divergence import SendStopped
from graft.async_flows.replay.patches import Patches
from graft.async_flows.services import Services
from graft.async_flows.unawaited import UnawaitedSteps
from graft.async_flows.unwinding import unwinding_position
from graft.async_flows.values.converted_names import ConvertedNames
from graft.async_flows.values.received import ReceivedValues
from graft.errors import UsageError
from graft.plan.calls import MAX_CALLS, MAX_TEXT, VERSION_PATCHES, WARNING_CALLS, Call, JournalPage
from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.tags import displayed
from graft.usercode.by_value.files import without_digests
from graft.utilities.safe_text import truncate
from graft.values import CodecError
from graft.values.encoding import JSON_SCALARS

MAX_SUMMARY: Final = 100  # characters
MAX_SUMMARIZED_BYTES: Final = 1 << 16  # of arguments; only the size of larger ones is shown
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


class ScopeDeadline(partial[None]):
    """The timer callback of one of Graft's own cancel scopes, which the loop tells from the timeouts of libraries."""


class Randomness:
    """The source of `graft.random` and `graft.uuid4`."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._generator = Random(seed)
        # The `PageEntry.salt` with which the generator was last seeded.
        self._salt = 0
        # The position at which the flow has last drawn a number, or 0.
        self.drew_at = 0

    def draw(self, position: int) -> Random:
        """Return the generator, and note that the flow uses it."""
        self.drew_at = position
        return self._generator

    def apply_salt(self, salt: int) -> None:
        """Start another sequence if an event has a new salt."""
        if salt not in (0, self._salt):
            self._salt = salt
            self._generator.seed(self._seed ^ salt)


class StepLoop(FlowLoop):
    """The loop of one execution, with all the state that the flow's code can change."""

    def __init__(self, seed: int, services: Services, param_names: frozenset[str], page: JournalPage) -> None:
        super().__init__(seed)
        self.services = services

        # The stored id of the run, and the name of its flow.
        self.run_id = page.run_id
        self.flow_name = page.flow

        # The number of events that have been delivered. Whatever the flow does now has this position as its cause.
        self.position = 0

        # The position up to which an earlier activation has recorded what the flow did. At or before it, the flow is
        # replaying, and its output is discarded.
        self.seen = 0

        # The time of the `start` event, in Unix milliseconds. `now` counts from it.
        self.started_at = 0

        self.calls = CallTable()
        self.reactions = Reactions()
        self.patches = Patches(page)
        self.unawaited = UnawaitedSteps()
        self.randomness = Randomness(seed)
        self.received = ReceivedValues()
        self.converted_names = ConvertedNames()

        # The params of the flow's function, and the stored values that the last `graft.restart` has given to some.
        self.param_names = param_names
        self.restart_params: dict[str, Any] = {}

        # The sources of the secrets that `graft.secret` has declared, by name.
        self.secrets: dict[str, dict[str, str]] = {}

        # The flow has called a task that may return pickles. From then on, it may receive them and pass them on.
        self.allows_pickle = False

        # An error that ends the flow whatever its code does. Once it is set, the loop stops after the iteration.
        self.fatal_error: BaseException | None = None

        # The position at which a step was last cancelled, or at which the run was. A retry continues from there.
        self.cancelled_at = 0

        # A step has raised an exception in the flow, which may explain a coroutine that was never awaited.
        self.has_failed_call = False

        # The monotonic time since which user code has been running, or None. Another thread reads it, to enforce the
        # time limit.
        self.busy_since: float | None = None

        # The number of calls that the function has started, including timers.
        self.call_count = 0

        # Called whenever a step is awaited, even if it never starts. Only a simulation sets it.
        self.on_await: Callable[[StepCall | Sleep], None] | None = None

        # Set if the flow has `on_error="park"`.
        self.parking: ParkingObserver | None = None

        self._nursery_numbers = count(1)

        # The timers that were set since the loop was last idle. Most are cancelled before that, and are never calls.
        self._new_timers: list[LoopTimer] = []

        # The timers that are calls, by the `id` of their handle. Handles compare by their time, so they are no keys.
        self._timers: dict[int, LoopTimer] = {}

    @property
    def is_live(self) -> bool:
        """True if no earlier activation has handled the current event."""
        return self.position > self.seen

    @property
    def is_replaying(self) -> bool:
        """True if the flow's code repeats what it has done before, or unwinds because it is evicted."""
        return self.is_draining or not self.is_live

    def release(self) -> None:
        """Break the reference cycles, which would wait for one of the rare full collections."""
        self.is_draining = True
        self.fatal_error = None
        self.parking = None
        del self.services
        self.calls.clear()
        self.received.clear()
        self._timers.clear()
        self._new_timers.clear()

    def shields_hold(self) -> bool:
        return self.history_version >= 2 and self.patches.shields_hold(self.position)

    def follows_version_3(self) -> bool:
        if self.history_version < 3 or self.is_draining:
            return False
        return not self.services.release or self.patches.follows_version_3(self.position)

    def follows_version_4(self) -> bool:
        if self.history_version < 4 or self.is_draining:
            return False
        return not self.services.release or self.patches.follows_version_4(self.position)

    def stops_sends(self) -> bool:
        if self.is_draining:
            return self.history_version >= 4 and not self.patches.has_declined(VERSION_PATCHES[4])
        return self.follows_version_4()

    # Errors

    def fail(self, error: BaseException) -> None:
        """End the flow with an error, unless it already has one."""
        if self.fatal_error is None:
            self.fatal_error = error

    def refuse(self, problem: str, hint: str) -> NoReturn:
        error = FlowError(f"{self.user_line()}: {problem}", hint=hint)
        self.fail(error)
        raise error

    def park_for_send(self) -> None:
        problem = "an async flow cannot use the network, because each replay would repeat the request"
        self.fail(SendStopped(f"{self.user_line()}: {problem}", hint=IN_A_TASK))

    def warn_of_effect(self, action: str) -> None:
        line = self.user_line()
        reason = (
            "each replay repeats that, and whenever the waiting run is unloaded, its `finally` blocks and `with` exits "
            "then really run, for example deleting a temporary directory that it still needs"
        )
        text = f"{line}: an async flow should not {action}: {reason}; {IN_A_TASK}"
        with self.serving():
            self.services.warn_about_site(f"effect at {line}", text)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        # Only a failed callback has a handle. The other reports come from the garbage collector, at any time.
        if "handle" in context and not self.is_draining:
            self.fail(context["exception"])

    def start_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> Task:
        self._note_exception(sys.exception())
        return super().start_task(coroutine, **options)

    def task_finished(self, task: Task) -> None:
        self._note_exception(task.failure)
        super().task_finished(task)

    def _note_exception(self, error: BaseException | None) -> None:
        if self.parking is not None:
            self.parking.note_exception(error, self.position)

    def coroutine_dropped(self, name: str, line: str) -> None:
        # After an error or a cancellation, only a coroutine that is dropped where it was created is surely a mistake.
        has_excuse = self.cancellations or self.has_failed_call or sys.exception()
        if line == self.user_line() or not has_excuse:
            self.unawaited.mark_dropped(self.unawaited.add(name, line, self.cancellations))

    # Values

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Exempt Graft's own work from the guards and from the time limit."""
        busy_since = self.busy_since
        self.busy_since = None
        started_at = time.monotonic()
        try:
            with guarding(None):
                yield
        finally:
            if busy_since is not None:
                self.busy_since = busy_since + time.monotonic() - started_at

    def store_argument(self, name: str, value: object, owner: str = "") -> Any:
        """Return the stored form of an argument, or fail the flow. `owner` follows its name in the message."""
        if type(value) in JSON_SCALARS:
            return value
        try:
            with self.serving():
                return self.services.encode(value, self.allows_pickle, self.received.substitute)
        except CodecError as error:
            self.refuse(f"the argument `{name}{error.path}`{owner} {error.message}", error.hint or "")

    # Calls

    def start_call(self, call: PendingCall, task: Task | None) -> None:
        """Add a call of `task` to those that the next activation reports (`graft.async_flows.reports.suspend`)."""
        if self.is_draining:
            return
        self._note_exception(sys.exception())
        self.call_count += 1
        if self.call_count > MAX_CALLS:
            self.refuse(f"the flow has made more than {MAX_CALLS:,} calls", "call `graft.restart()` now and then")
        if self.call_count == WARNING_CALLS and self.is_live:
            made = f"the flow has made {WARNING_CALLS:,} of at most {MAX_CALLS:,} calls"
            self.services.warn(f"{made}; see `graft.restart`")
        call.record = self._describe(call, task)
        self.calls.add(call)

    def check_room_for_map(self, count: int) -> None:
        """Refuse a map whose items would pass the history's limit, unless something may end it before they do.

        That may be a deadline, another branch of the flow, or a flow that has called this one.
        """
        if self.call_count + count <= MAX_CALLS or self.is_draining or not self.services.refuses_large_maps:
            return
        has_timer = self._timers or not all(timer.handle.cancelled() for timer in self._new_timers)
        if len(self.tasks) == 1 and not has_timer:
            self.refuse(
                f"`.map()` has {count:,} items, but the flow can make only {MAX_CALLS - self.call_count:,} more calls",
                "give each call a batch of items, map over them in a DAG, or call `graft.restart()` between parts",
            )

    def _describe(self, call: PendingCall, task: Task | None) -> Call:
        """Return the record of a call that starts now. Its template is compiled only if it has to be reported."""
        sleep_ms = 0
        if isinstance(call, StepCall):
            arguments = encode_arguments(call.arguments)
            call.history_version = self.history_version
            digest = call_digest(call.identity(), arguments)
            summary = _summarize(call.arguments, len(arguments)) or call.spec.summary()
        else:
            # Rounding first keeps the error of a float from adding a millisecond.
            sleep_ms = math.ceil(round(call.delay.seconds * 1000, 3))
            sleep_ms = min(MAX_DURATION_MS, max(0, sleep_ms))
            call.delay.until = self.now + sleep_ms / 1000
            digest = digest_of(b"%d" % sleep_ms)
            summary = f"{sleep_ms / 1000:g}"
        return Call(
            name=_name_of(call),
            digest=digest,
            template=0,
            cause=self.position,
            branch=0 if task is None else task.number,
            line=call.line[-MAX_TEXT:],
            nursery=call.nursery,
            after=call.after,
            sleep_ms=sleep_ms,
            is_deadline=isinstance(call, LoopTimer),
            summary=truncate(summary, MAX_SUMMARY).encode(errors="replace").decode(),
            unwinds=unwinding_position(task),
            python=divergence.PYTHON_VERSION,
            drew_at=self.randomness.drew_at,
            names=self.converted_names.take_new(),
            release=self.services.release,
        )

    def cancel_call(self, call: StepCall | Sleep) -> None:
        """Ask the engine to stop a step. Its branch stays blocked until `finish_call`."""
        if not call.cancelled_at:
            self._note_exception(sys.exception())
            self.cancelled_at = self.position
            self.calls.cancel(call, self.position)

    def finish_call(self, call: StepCall | Sleep, outcome: CallOutcome) -> None:
        """Wake the branch that awaits a recorded call (`graft.async_flows.steps.await_call`)."""
        del self.calls.recorded[call.ordinal]
        if call.waiter is not None:
            call.waiter.set_result(outcome)
        if isinstance(call, Sleep) and not call.cancelled_at:
            self.now = max(self.now, call.delay.until)

    def nursery_label(self) -> str:
        """Name the nursery that the flow is entering, for `Call.nursery`."""
        return f"{self.user_line().replace(' ', '_')}#{next(self._nursery_numbers)}"

    # Timers

    def timer_added(self, handle: asyncio.TimerHandle, callback: Callable[..., object]) -> None:
        task = self.current_task()
        self._note_exception(sys.exception())
        is_sleep = interpreter.is_sleep_callback(callback)
        timer = LoopTimer(line=self.user_line(), handle=handle, task=task, is_sleep=is_sleep)
        is_foreign_timeout = not (is_sleep or isinstance(callback, ScopeDeadline))
        if is_foreign_timeout and task is not None and self.history_version > 0:
            timer.surroundings = task.cancellation.surroundings()
        timer.locate(task)
        self._new_timers.append(timer)

    def start_timers(self) -> bool:
        """Make calls of the timers that are still set now that the loop is idle. Return True if one is due already."""
        timers = self._new_timers
        self._new_timers = []
        is_any_due = False
        for timer in timers:
            seconds = timer.handle.when() - self.now
            if timer.handle.cancelled() or not self.tasks or seconds * 1000 > MAX_DURATION_MS:
                continue
            if seconds <= 0:
                self.schedule(timer.handle)
                is_any_due = True
            else:
                timer.delay.seconds = seconds
                self._timers[id(timer.handle)] = timer
                self.start_call(timer, timer.task)
        return is_any_due

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        timer = self._timers.pop(id(handle), None)
        if timer is not None:
            self._note_exception(sys.exception())
            self.calls.cancel(timer, self.position)

    def fire_timer(self, timer: LoopTimer) -> None:
        """Schedule the callback of a recorded timer that the engine has fired, unless the flow has cancelled it."""
        del self.calls.recorded[timer.ordinal]
        if self._timers.pop(id(timer.handle), None) is None:
            return
        if timer.delay.replayed_ms is None:
            self.now = max(self.now, timer.handle.when())
        else:
            self.now = max(self.now, timer.delay.until)
        self.schedule(timer.handle)
        if timer.task is not None and timer.surroundings is not None:
            timer.task.cancellation.timed_out_in = timer.surroundings
        if timer.task is not None and timer.is_sleep:
            timer.task.frontier = {timer.ordinal: None}


def current_task(caller: str) -> tuple[StepLoop, Task]:
    """Return the loop and the task of the calling flow. Raises UsageError anywhere else."""
    loop: object = interpreter.get_running_loop()
    if isinstance(loop, StepLoop) and (task := loop.current_task()) is not None:
        return loop, task
    hint = "call it in an `async def` that has `@flow`; in a task, use what Trio, asyncio or Python provides"
    raise UsageError(f"`{caller}` was called outside an async flow", hint=hint)


def encode_arguments(arguments: dict[str, Any]) -> bytes:
    """Return stored arguments in the form that `call_digest` hashes."""
    data = _encode_sorted(arguments)
    if b"by_value_" in data:
        # The target of a task that was sent by value has the digest of its code, which an upgrade changes.
        return without_digests(data.decode()).encode()
    return data


def call_digest(identity: str, arguments: bytes) -> int:
    """Return the `Call.digest` of a step, given its `StepSpec.identity` and its encoded arguments."""
    return digest_of(identity.encode(errors="replace") + arguments)


def digest_of(data: bytes) -> int:
    """Return a hash of 62 bits. It is never 0, which stands for no template."""
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big") >> 2 or 1


def _name_of(call: PendingCall) -> str:
    if not isinstance(call, LoopTimer):
        return call.spec.name
    return "sleep" if call.is_sleep else "deadline"


def _summarize(arguments: dict[str, Any], size: int) -> str:
    if size > MAX_SUMMARIZED_BYTES:
        return f"{size:,} bytes of arguments"
    parts = []
    for name, value in arguments.items():
        text = msgspec.json.encode(displayed(value)).decode()
        parts.append(f"{name}={text}")
    return ", ".join(parts)
