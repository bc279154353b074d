"""One execution of an async flow's function: the coroutine, and its position in the journal.

Events are delivered one at a time, and the loop runs until it is idle after each. So the coroutine cannot tell how
they were batched, or whether it is live or replaying. The calls that it makes are *unrecorded* until the journal lists
them, and an activation reports whichever are unrecorded when it reaches the end of the journal. That one rule covers
the first execution, a replay, and an activation whose outcome was lost.

The replay has diverged if the journal has a call that the function has not made (`matching`), or if the function does
something new in response to an event that an earlier activation has already handled. Nothing is recorded then.
"""

from __future__ import annotations

import asyncio
import ctypes
import math
import time
import traceback
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from contextvars import Context
from hashlib import blake2b
from itertools import chain, count, islice
from random import Random
from typing import Any, Final, NamedTuple, NoReturn, Protocol

import msgspec

import graft.flow_runtime as flow_runtime
from graft.async_flows import divergence, scopes, signals, steps
from graft.async_flows.conversions import Conversions
from graft.async_flows.converted_names import ConvertedNames
from graft.async_flows.divergence import Diverged
from graft.async_flows.exceptions import FlowError, StepFailed, position_of, step_exception, with_origin
from graft.async_flows.guards import guarding
from graft.async_flows.loop import SLEEP_CALLBACK, Task
from graft.async_flows.matching import UnrecordedCalls
from graft.async_flows.outbox import Outbox
from graft.async_flows.received import ReceivedValues, Restored, watching
from graft.async_flows.source_lines import raising_line, suspended_generator, suspended_line
from graft.async_flows.steps import CallOutcome, PendingCall, StepSpec, describe_call
from graft.async_flows.unwinding import unwinding_position
from graft.errors import GraftError
from graft.plan.calls import (
    MAX_BATCH,
    MAX_BATCH_BYTES,
    MAX_CALLS,
    MAX_TEXT,
    WARNING_CALLS,
    Activation,
    Call,
    CallDetails,
    JournalPage,
    NewCall,
    PageEntry,
    Reply,
)
from graft.plan.quantities import MAX_DURATION_MS
from graft.plan.tags import displayed
from graft.statuses import CANCELLED_BY_FLOW, NO_ANSWER
from graft.usercode.by_value.files import without_digests
from graft.values import CodecError, Decoder
from graft.values.encoding import Substitute
from graft.values.json_data import encode_json

MAX_SUMMARY: Final = 100  # characters
MAX_PROBLEM: Final = 500  # characters that describe an ill-typed request
DRAIN_ROUNDS: Final = 20
_encode: Final = msgspec.json.Encoder().encode
_canonical: Final = msgspec.json.Encoder(order="sorted").encode


class Services(Protocol):
    """What an execution needs from the process that runs it. Each activation may bring its own."""

    def new_seed(self) -> int: ...

    def bind_params(self) -> dict[str, Any]:
        """Return the arguments of the flow's function."""

    def secret_param(self, value: Any) -> str | None:
        """Return the name of the secret param that has this value, if one does."""

    def has_secret(self, data: bytes) -> bool:
        """Return whether JSON contains one of the run's secrets."""

    def encode(self, value: Any, allows_pickle: bool, substitute: Substitute) -> Any:
        """Return the exact stored form of a value. Raises CodecError."""

    def encode_and_discard(self, value: Any, substitute: Substitute) -> None:
        """Pass the tags of a value to `substitute` as `encode` would, but store nothing."""

    def pack(self, table: dict[str, Any]) -> bytes:
        """Return a table of stored values as JSON of a size that can be recorded."""

    def load(self, stored: Any) -> Any:
        """Return a stored value without references to spilled values."""

    def decoder(self, allows_pickle: bool) -> Decoder: ...

    def template(self, spec: Any) -> bytes:
        """Compile a step to its template. Raises GraftError."""

    def set_replaying(self, is_replaying: bool) -> None:
        """Discard the flow's output, or stop doing so."""

    def warn(self, text: str) -> None: ...


class Restart(BaseException):
    """Raised by `graft.restart`. `args[0]` is a table of stored params."""


class Report(NamedTuple):
    """The result of an activation. Unless it is suspended, the function has returned `value` or raised `error`."""

    status: str  # suspended | succeeded | failed | cancelled
    activation: Activation
    value: Any = None
    error: BaseException | None = None


class Execution(steps.StepLoop):
    """A coroutine of the flow function `function`. Its methods block, and must not be called concurrently.

    Call `close` instead of dropping it. Otherwise the garbage collector would run the function's `finally` blocks
    outside the flow, where calling a task runs its code. Until then it is immortal, even while the interpreter exits.

    Attributes:
        consumed: The number of journal entries that it has read.
        busy_since: The monotonic time at which user code last started to run, or None while it is not running.
    """

    def __init__(
        self, function: Callable[..., Coroutine[Any, Any, Any]], page: JournalPage, services: Services, context: Context
    ) -> None:
        self.seed = page.seed or services.new_seed()
        super().__init__(self.seed)
        self.rng, self.started_at = Random(self.seed), 0
        self.epoch, self.identity, self.consumed = page.epoch, page.identity, 0
        self.secrets: dict[str, Any] = {}  # declared by `graft.secret`
        self.busy_since: float | None = None
        self._function, self._services, self._context = function, services, context
        self._position = self._seen = 0
        self._root = scopes.CancelScope()
        self._main: Task | None = None
        self._overrides: dict[str, Any] = {}
        self._ended_at = 0  # the position at which the last task finished
        self._fatal: BaseException | None = None
        self._restart: Restart | None = None  # raised by a background task, for which the function is unwinding
        self._is_stopping = False  # the run is being cancelled
        self._failed_tasks: deque[Task] = deque()  # those that were reported as failing unseen
        self.allows_pickle = False  # it has called a task that may return pickles
        self._started = 0
        self._nurseries = count(1)
        self._new_timers: list[PendingCall] = []
        self._timers: dict[int, PendingCall] = {}  # by the `id` of their handle
        self._unrecorded = UnrecordedCalls[PendingCall]()
        self._recorded: dict[int, PendingCall] = {}  # by ordinal
        self._cancels: dict[int, int] = {}  # not recorded yet: positions by ordinal
        self._templates: set[int] = set()
        self._outbox = Outbox()
        self._received = ReceivedValues()
        self._names = ConvertedNames()
        self._conversions = Conversions()
        self._drew_at = 0
        self._salt = 0  # with which `rng` was last seeded
        self._pythons: set[int] = set()  # the versions that have recorded calls
        context.run(flow_runtime.running.set, self)
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self))

    def can_continue(self, page: JournalPage) -> bool:
        """Return whether a page is from the journal that this has been reading."""
        return (self.epoch, self.identity) == (page.epoch, page.identity) and page.seed in (0, self.seed)

    # Activations

    def activate(self, page: JournalPage, services: Services) -> Report:
        """Read a page, and report what the function does next.

        Raises Diverged, after which it must be closed, and the errors of `services`, after which it can continue.
        """
        self._services, self._seen = services, page.seen
        if page.start <= self.consumed:
            try:
                with self.running():
                    for entry in page.entries[self.consumed - page.start :]:
                        self._read(entry)
                        self.consumed += 1
            except Diverged as error:
                # Nothing has changed, so the requested page leads to the same error, with a better message.
                if not (error.needs_details and page.offers_details):
                    raise
        if self.consumed < page.length:
            return Report("suspended", Activation(self.epoch, self.consumed, needs_page=True))
        services.set_replaying(False)
        if not page.is_rewound:
            self._check_nothing_is_new()
        if page.is_trial:
            self._check_sleeps_are_unchanged()
        self._outbox.discard(self._seen)
        if (limit := self._outbox.limit(self._position)) < self._ended_at or not self._ended_at:
            try:
                return Report("suspended", self._suspension(limit))
            except GraftError as error:
                self._fatal = error
        # Only the warnings of the last activation appear in the run's summary.
        if failure := self._describe_failed_task():
            services.warn(f"{failure}, and the flow has never awaited it")
        return self._final_report()

    def find_closure(self, page: JournalPage, services: Services, ordinal: int) -> Any:
        """Read a page up to an inline step, and return its `closure`, or else an `Activation` that asks for a page.

        The result is None if the step has finished. Raises the same errors as `activate`.
        """
        self._services, self._seen = services, page.seen
        with self.running():
            for entry in page.entries[self.consumed - page.start :] if page.start <= self.consumed else ():
                if ordinal in self._recorded:
                    break
                self._read(entry)
                self.consumed += 1
        if ordinal in self._recorded:
            return self._recorded[ordinal].spec.closure
        return Activation(self.epoch, self.consumed, needs_page=True) if self.consumed < page.length else None

    def _read(self, entry: PageEntry) -> None:
        if entry.kind == "call":
            self._match(entry)
        elif entry.kind == "convert":
            self._conversions.confirm(entry.ordinal, entry.converted)
        elif entry.kind == "cancel":
            call = self._recorded.get(entry.ordinal)
            if call is not None and call.timer is not None and call.cancelled_at:
                del self._recorded[entry.ordinal]
            if self._cancels.pop(entry.ordinal, None) is None:
                subject = "a call" if call is None else call.describe()
                raise self._diverged(f"it cancelled {subject}", "it does not cancel that")
        elif self._ended_at:
            self._position += 1
        else:
            event = self._prepare(entry)  # it may fail, so nothing has changed yet
            self._outbox.discard(self._seen)
            self._position += 1
            self._services.set_replaying(self._position <= self._seen)
            self.now = max(self.now, (entry.number - self.started_at) / 1000)
            if entry.salt not in (0, self._salt):
                self._salt = entry.salt
                self.rng.seed(self.seed ^ entry.salt)
            self._context.run(event)
            self.accept_wakeups()
            self._context.run(self._run_until_idle)

    def _prepare(self, entry: PageEntry) -> Callable[[], object]:
        """Decode an event, and return the function that delivers it."""
        if entry.kind == "stop":
            return self._stop
        if entry.kind == "start":
            self.history_version = entry.ordinal
            tables = self._services.load(entry.value)
            with watching(decoder := self._services.decoder(False)) as restored:
                params = self._services.bind_params()
                for table in tables:
                    params |= {name: decoder.decode(value) for name, value in table.items()}
            for param in params.values():
                self._note_received(param, restored)
                self._names.add(param, restored)
            self._overrides, self.started_at = tables[-1] if tables else {}, entry.number
            return lambda: self._start(params)
        call = self._recorded.get(entry.ordinal)
        if call is None:  # a timer that fired as it was cancelled
            return lambda: None
        if call.timer is not None:
            return lambda: self._finish(call, None)
        with watching(self._services.decoder(self.allows_pickle)) as restored:
            outcome = self._outcome(call, entry)
        self._note_received(outcome.value, restored)
        if call.spec.converts_result:
            self._names.add(outcome.value, restored)
        return lambda: self._finish(call, outcome)

    def _outcome(self, call: PendingCall, entry: PageEntry) -> CallOutcome:
        decoder, error = self._services.decoder(self.allows_pickle), None
        if entry.converted is not None and not call.cancelled_at:
            value = decoder.decode(entry.converted)
            return CallOutcome(entry.ordinal, (entry.request_id, value, "") if entry.request_id else value)
        if entry.request_id and not call.cancelled_at:
            request_id, value, problem = _received_request(call, entry, decoder)
            return CallOutcome(entry.ordinal, (request_id, self._record_conversion(call, value), problem))
        if entry.signal is not None and self.history_version and not call.cancelled_at:
            warn = self._services.warn if self._position >= self._seen else None
            value = signals.receive_signal(call, entry, decoder, warn)
            if not isinstance(value, signals.SetAside):
                value = self._record_conversion(call, value)
            return CallOutcome(entry.ordinal, value)
        if entry.status == "succeeded" and (entry.is_irrevocable or not call.cancelled_at):
            try:
                value = call.spec.restore(self._services.load(entry.value), decoder)
                return CallOutcome(entry.ordinal, value, is_irrevocable=entry.is_irrevocable)
            except ValueError as mismatch:  # such as a signal that arrived before its type was known
                error = StepFailed("output_schema", str(mismatch), step=call.path)
        elif call.cancelled_at and entry.status in ("succeeded", "cancelled", "skipped"):
            return CallOutcome(entry.ordinal, is_cancelled=True)
        elif entry.status == "skipped" and entry.reason == NO_ANSWER:
            return CallOutcome(entry.ordinal)
        elif entry.status == "cancelled" and entry.reason == CANCELLED_BY_FLOW:
            raise self._diverged(f"it cancelled {call.describe()}", "it does not cancel that")
        elif entry.error is None or entry.status in ("cancelled", "skipped"):
            error = StepFailed(entry.status, entry.reason or entry.status, step=call.path)
        raised = error or step_exception(self._services.load(entry.value), entry.error, decoder)
        return CallOutcome(entry.ordinal, error=with_origin(raised, self._position + 1, entry.error))

    def _record_conversion(self, call: PendingCall, value: Any) -> Any:
        """Have a converted message recorded if that is possible, and return it as a replay will receive it."""
        if not (self.history_version and call.spec.converts_result and self._position >= self._seen):
            return value
        try:
            stored = self._services.encode(value, False, self._received.substitute)
            restored = self._services.decoder(self.allows_pickle).decode(stored)
        except CodecError:
            return value
        return restored if self._conversions.add(call.ordinal, self._position + 1, stored) else value

    def _note_received(self, value: Any, restored: Restored) -> None:
        if self.history_version:
            self._received.add(value, restored, self._services.encode_and_discard)

    def _start(self, params: dict[str, Any]) -> None:
        async def main() -> Any:
            with self._root:
                return await self._function(**params)

        self._main = self.start_task(main())
        self._main.add_done_callback(self._wind_down)

    def _stop(self) -> None:
        self.cancelled_at = self._position
        self._is_stopping = True
        self._root.cancel()

    def _finish(self, call: PendingCall, outcome: CallOutcome | None) -> None:
        del self._recorded[call.ordinal]
        if call.waiter is not None:
            call.waiter.set_result(outcome)
        elif call.timer is not None and self._timers.pop(id(call.timer), None) is not None:
            self.now = max(self.now, call.timer.when() if call.replayed_ms is None else call.stored["until"])
            self.schedule(call.timer)
            if call.task is not None and call.surroundings is not None:
                call.task.timed_out_in = call.surroundings
            if call.task is not None and call.spec == "sleep":
                call.task.frontier = {call.ordinal: None}
        if call.timer is None and call.record is not None and call.record.sleep_ms and not call.cancelled_at:
            self.now = max(self.now, call.stored.get("until", 0))

    def _run_until_idle(self) -> None:
        self.busy_since = time.monotonic()
        try:
            with guarding(self):
                while self._fatal is None and self._make_progress():
                    pass
        finally:
            self.busy_since = None
        self._report_failed_tasks()
        if self._fatal is None and (self.tasks or not self._has_raised()):
            self._fatal = self.find_unawaited()
        if self._fatal is None and self.tasks and not self._has_live_call():
            self._fatal = self._deadlock()
        if self._fatal is not None or not self.tasks:
            self._ended_at = self._position

    def _make_progress(self) -> bool:
        """Run one iteration of the loop, or else what has to wait until it is idle. Return False if nothing is left."""
        return self.run_once() or self._restart_from_background() or self._start_timers() or self._close_generators()

    def _deadlock(self) -> FlowError:
        """Return the error for a flow whose branches all wait for each other, with its likely cause."""
        hint = "it waits for an event, a lock or a queue that no step or timer can release"
        if failure := self._describe_failed_task():
            hint += f"; {failure}"
        elif generator := next(filter(None, map(suspended_generator, self.generators)), ""):
            hint += (
                f"; if it has left the generator {generator} early, that is closed only when the flow ends, "
                "so use `contextlib.aclosing`"
            )
        else:
            hint += "; flows cannot share one, such as a semaphore at the top of a module: limit them with `uses`"
        return FlowError(f"the flow is deadlocked at {self._waiting_lines()}", hint=hint)

    def _has_live_call(self) -> bool:
        return any(
            call.timer is None or not call.cancelled_at for call in chain(self._unrecorded, self._recorded.values())
        )

    # Background tasks

    def _restart_from_background(self) -> bool:
        """Unwind the function if a task that nothing awaits has called `graft.restart`. Return True if one has."""
        if not self.history_version or self._main is None or self._main.done():
            return False
        for task in self.unretrieved:
            if not task.is_retrieved and _restart_in(task.failure) is not None:
                restart = _restart_in(task.exception())
                self._restart = self._restart or restart
                self._root.cancel()
                return True
        return False

    def _report_failed_tasks(self) -> None:
        """Warn about the tasks that have failed unseen. The flow may still await them, so it continues."""
        for task in self.unretrieved:
            error = task.failure
            # A task that is just a step is already shown as failed.
            if task.is_retrieved or task is self._main or isinstance(task.get_coro(), steps.Step) or error is None:
                continue
            self._failed_tasks.append(task)
            if self._position > self._seen:
                exception = traceback.format_exception_only(error)[0].strip()[:MAX_PROBLEM]
                location = raising_line(error) or task.line
                problem = f"the task that was created at {task.line} has failed at {location}, and nothing awaits it"
                self._services.warn(
                    f"{problem}: {exception}; run it in a nursery, so that its failure reaches the flow"
                )
        self.unretrieved.clear()

    def _describe_failed_task(self) -> str:
        """Name a task that has failed and that the flow has not awaited since, or return ""."""
        while self._failed_tasks and self._failed_tasks[0].is_retrieved:
            self._failed_tasks.popleft()
        if not self._failed_tasks:
            return ""
        task = self._failed_tasks[0]
        return f"the task created at {task.line} has failed with {type(task.failure).__name__}"

    # The end of the function

    def _wind_down(self, main: Task) -> None:
        """Cancel the tasks that outlive the function, so that no step does."""
        if self.is_draining:
            return
        is_success = not self._has_raised() and not self._root.cancel_called
        for task in [task for task in self.tasks.values() if task is not main]:
            if is_success and not task.is_observed and self._fatal is None:
                problem = f"the flow returned while the task that it created at {task.line} was still running"
                self._fatal = FlowError(problem, hint="await the task or cancel it, or use `graft.open_nursery()`")
        for task in [task for task in self.tasks.values() if task.scope is None and not task.cancelling()]:
            task.cancel()

    def _close_generators(self) -> bool:
        """Start closing an async generator that the function has abandoned, once nothing else runs."""
        while self.generators and not self.tasks:
            generator: Any = self.generators.pop()
            if generator.ag_frame is not None:
                self.start_task(_close(generator))
                return True
        return False

    def _has_raised(self) -> bool:
        main = self._main
        return main is not None and main.done() and (main.cancelled() or main.exception() is not None)

    def _final_report(self) -> Report:
        assert self._main is not None
        published, replies = self._outbox.up_to(self._outbox.limit(self._position))
        activation = Activation(self.epoch, self.consumed, seed=self.seed, published=published, replies=replies)
        error, value = self._fatal, None
        if error is None:
            try:
                value = self._main.result()
            except BaseException as raised:  # noqa: ASYNC103 - the flow's own outcome
                error = raised
        restart = _restart_in(error)
        if error is None and not self._is_stopping:
            restart = self._restart
        if error is None or restart is not None:
            error = next((task.exception() for task in self.unobserved if not task.is_observed), None)
        if error is not None:
            return Report("failed", msgspec.structs.replace(activation, failed_at=position_of(error)), error=error)
        if self._root.cancelled_caught and restart is None:
            return Report("cancelled", activation)
        if restart is not None:
            return Report("succeeded", msgspec.structs.replace(activation, restarts=True), restart.args[0])
        return Report("succeeded", activation, value)

    def draw(self) -> Random:
        """Return the random number generator, and note that the flow has used it."""
        self._drew_at = self._position
        return self.rng

    def encode_params(self, params: Mapping[str, Any]) -> dict[str, Any]:
        """Return the stored params for a restart."""
        code = self._function.__code__
        if unknown := params.keys() - code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
            self.refuse(f"the flow has no param `{min(unknown)}`", "pass `graft.restart` only the flow's params")
        changed = {name: value for name, value in params.items() if self._services.secret_param(value) != name}
        return self._overrides | {name: self._store(name, value) for name, value in changed.items()}

    def close(self) -> None:
        """Unwind the coroutine. Its steps raise a cancellation instead of starting, and its output is discarded."""
        self.is_draining = True
        self._services.set_replaying(True)
        with self.running(), guarding(self):
            for _ in range(DRAIN_ROUNDS):
                for task in list(self.tasks.values()):
                    self._context.run(task.cancel)
                for _ in range(DRAIN_ROUNDS):
                    if not (self._context.run(self.run_once) or self._context.run(self._close_generators)):
                        break
                if not self.tasks:
                    self.release()
                    return

    def release(self) -> None:
        """Let an execution without tasks be freed."""
        assert not self.tasks, "its `finally` blocks would run outside the flow"
        self._main, self._fatal, self._restart, self.is_draining = None, None, None, True
        self._failed_tasks.clear()
        del self._services, self._context, self._root  # cycles would wait for the rare full collections
        for calls in (self._unrecorded, self._received, self._recorded, self._timers, self._new_timers):
            calls.clear()
        ctypes.pythonapi.Py_DecRef(ctypes.py_object(self))

    def abort(self, error: BaseException) -> None:
        """Stop the running activation after its current callback. Any thread may call this."""
        self._fatal = error

    # Calls

    @contextmanager
    def _serving(self) -> Iterator[None]:
        """Exempt Graft's own work from the guards and from the time limit."""
        was_busy, self.busy_since = self.busy_since, None
        started_at = time.monotonic()
        try:
            with guarding(None):
                yield
        finally:
            self.busy_since = was_busy and was_busy + time.monotonic() - started_at

    def step(self, spec: StepSpec) -> steps.Step:
        """Return the awaitable for a call. Raises TypeError if an argument cannot be stored."""
        call = PendingCall(spec, {}, self.user_line())
        self.allows_pickle |= spec.allows_pickle
        if spec.duration is not None:
            call.stored["seconds"] = scopes.to_seconds(spec.duration)
        self.add_arguments(call, spec.arguments)
        return signals.SignalWait(self, call) if spec.is_signal else steps.Step(self, call)

    def add_arguments(self, call: PendingCall, arguments: dict[str, Any]) -> None:
        for name, value in list(arguments.items()):
            if (param := self._services.secret_param(value)) is not None:
                call.spec.bind_param(name, param)
            elif not self.is_draining:
                call.stored[name] = self._store(name, value, f" of `{call.spec.name}`")

    def _store(self, name: str, value: Any, owner: str = "") -> Any:
        if isinstance(value, steps._Awaitable):
            value._unawaited()
        try:
            with self._serving():
                return self._services.encode(value, self.allows_pickle, self._received.substitute)
        except CodecError as error:
            self.refuse(f"the argument `{name}{error.path}`{owner} {error.message}", error.hint or "")

    def start_call(self, call: PendingCall, task: Task | None) -> None:
        if self.is_draining:
            return
        self._started += 1
        if self._started > MAX_CALLS:
            self.refuse(f"the flow has made more than {MAX_CALLS:,} calls", "call `graft.restart()` now and then")
        if self._started == WARNING_CALLS and self._position > self._seen:
            self._services.warn(
                f"the flow has made {WARNING_CALLS:,} of at most {MAX_CALLS:,} calls; see `graft.restart`"
            )
        call.record = self._describe(call, task)
        self._unrecorded.add(call.record, call, is_timer=call.is_timer)

    def _describe(self, call: PendingCall, task: Task | None) -> Call:
        name, identity, sleep_ms = call.spec if call.timer else call.spec.name, "", 0
        if call.is_timer:
            sleep_ms = min(MAX_DURATION_MS, max(0, math.ceil(round(call.stored["seconds"] * 1000, 3))))
            call.stored = {"until": self.now + sleep_ms / 1000}
            data, summary = b"%d" % sleep_ms, f"{sleep_ms / 1000:g}"
        else:
            identity = call.spec.identity()
            data = _canonical(call.stored)
            data = without_digests(data.decode()).encode() if b"by_value_" in data else data
            summary = _summarize(call.stored, len(data)) or call.spec.summary()
        return Call(
            name,
            digest_of(identity.encode(errors="replace") + data),
            0,
            self._position,
            0 if task is None else task.number,
            call.line[-MAX_TEXT:],
            call.nursery,
            call.after,
            sleep_ms,
            call.timer is not None,
            summary[:MAX_SUMMARY].encode(errors="replace").decode(),
            unwinds=unwinding_position(task),
            python=divergence.PYTHON_VERSION,
            drew_at=self._drew_at,
            names=self._names.take_new(),
        )

    def cancel_call(self, call: PendingCall) -> None:
        if not call.cancelled_at:
            call.cancelled_at = self.cancelled_at = self._position
            if call.ordinal:
                self._cancels[call.ordinal] = self._position

    def _match(self, entry: PageEntry) -> None:
        recorded = entry.call
        assert recorded is not None
        self._pythons.add(recorded.python)
        if (change := self._names.find_change(recorded.names)) is not None:
            raise divergence.renamed(*change)
        call = self._unrecorded.take(recorded)
        if call is None:
            raise self._unmatched(recorded, entry.details)
        assert call.record is not None
        if recorded.sleep_ms != call.record.sleep_ms:
            # The engine's timer has the recorded length, so the flow's clock must follow that one.
            call.stored["until"] += (recorded.sleep_ms - call.record.sleep_ms) / 1000
            call.replayed_ms = call.record.sleep_ms
            call.record = recorded
        call.ordinal, call.path, self._recorded[entry.ordinal] = entry.ordinal, entry.path, call
        call.stored = {"until": call.stored["until"]} if not recorded.template else {}
        self._templates.add(recorded.template)
        if call.cancelled_at:
            self._cancels[entry.ordinal] = call.cancelled_at

    # Callers

    def publish(self, fields: Mapping[str, Any]) -> None:
        """Set fields of the published state. Raises UsageError."""
        if not self.is_draining:
            encoded = {name: self._encode_sent(value, f"the field `{name}`") for name, value in fields.items()}
            self._encode_sent(list(fields), "the name of a field")
            self._outbox.publish(self._position, encoded)

    def reply(self, id: str, status: Any, value: Any) -> None:
        """Answer a request. Raises UsageError."""
        if not self.is_draining:
            self._outbox.reply(self._position, Reply(id, status, msgspec.Raw(self._encode_sent(value, "the reply"))))

    def _encode_sent(self, value: Any, subject: str) -> bytes:
        if isinstance(value, steps._Awaitable):
            value._unawaited()
        with self._serving():
            data = encode_json(value, subject)
            has_secret = self._position > self._seen and self._services.has_secret(data)
        if has_secret:  # not catchable, since a replay may have other secrets
            self.refuse(f"{subject} contains a secret", "callers would see it: send something else")
        return data

    # Divergence

    def _diverged(self, recorded: str, replayed: str, difference: str = "") -> Diverged:
        return divergence.diverged(recorded, replayed, difference, self._pythons)

    def _unmatched(self, recorded: Call, details: CallDetails | None) -> Diverged:
        """Return the error for a recorded call that the function has not made."""
        earlier = f"it called {describe_call(recorded)}"
        call = self._unrecorded.closest(recorded)
        if call is None or call.record is None:
            return self._diverged(earlier, self._describe_instead())
        is_comparable = call.record.name == recorded.name and bool(recorded.template) and not call.is_timer
        difference = self._difference(call, details) if is_comparable and details is not None else ""
        error = self._diverged(earlier, f"it calls {call.describe()}", difference)
        error.needs_details = is_comparable and details is None
        return error

    def _difference(self, call: PendingCall, details: CallDetails) -> str:
        """Describe the first difference between a call and a recorded one, or return "" if it cannot be seen."""
        if difference := divergence.describe_arguments(self._services.load(details.arguments), call.stored):
            return difference
        try:
            return divergence.describe_templates(details.template.encode(), self._services.template(call.spec))
        except GraftError:  # The new call is invalid, which matters less than the divergence.
            return ""

    def _describe_instead(self) -> str:
        if (first := next(iter(self._unrecorded), None)) is not None:
            return f"it calls {first.describe()}"
        if not self._ended_at:
            return f"it waits at {self._waiting_lines()}"
        error = self._final_report().error
        return "it has returned" if error is None else f"it has raised {type(error).__name__}: {error}"

    def _check_nothing_is_new(self) -> None:
        first = next(iter(self._unrecorded), None)
        is_early_call = first is not None and first.record is not None and first.record.cause <= self._seen
        for ordinal, position in self._cancels.items():
            if position <= self._seen:
                subject = call.describe() if (call := self._recorded.get(ordinal)) else "a call"
                raise self._diverged(f"it waited for {subject}", "it cancels that")
        if is_early_call or 0 < self._ended_at <= self._seen:
            waiting = next((call for call in self._recorded.values() if call.timer is None), None)
            past = "it made no further call there" if waiting is None else f"it waited for {waiting.describe()}"
            raise self._diverged(past, self._describe_instead())

    def _check_sleeps_are_unchanged(self) -> None:
        """Refuse an upgrade that changes the length of a sleep in progress, since the recorded length would stay."""
        for call in self._recorded.values():
            if call.replayed_ms is not None and not call.cancelled_at:
                raise self._diverged(f"it called {call.describe()}", f"it sleeps for {call.replayed_ms / 1000:g} s")

    # Suspension

    def _suspension(self, seen: int) -> Activation:
        """Report the unrecorded calls up to a position, or as many as fit. Raises GraftError if one is invalid."""
        seen = self._conversions.limit(self._seen, seen)
        published, replies = self._outbox.up_to(seen)
        size = sum(map(len, published.values())) + sum(len(reply.value) + len(reply.id) for reply in replies)
        size += sum(map(len, self._conversions.between(self._seen, seen).values()))
        calls, templates = list[NewCall](), dict[int, msgspec.Raw]()
        for call in self._unrecorded:
            assert call.record is not None
            if call.record.cause > seen:
                break
            if len(calls) == MAX_BATCH or size > MAX_BATCH_BYTES:
                seen = call.record.cause - 1
                break
            if call.is_timer:
                calls.append(NewCall(call.record, cancelled_at=call.cancelled_at))
                continue
            try:
                template, arguments = self._services.template(call.spec), self._services.pack(call.stored)
            except GraftError as error:
                raise FlowError(f"{call.line}: {error.message}", hint=error.hint) from None
            if (digest := digest_of(template)) not in self._templates and digest not in templates:
                templates[digest] = msgspec.Raw(template)
                size += len(template)
            size += len(arguments)
            calls.append(
                NewCall(
                    msgspec.structs.replace(call.record, template=digest), msgspec.Raw(arguments), call.cancelled_at
                )
            )
        cancels = tuple(sorted(self._cancels.items()))
        lines = "; ".join(filter(None, (self._waiting_lines(), self._describe_failed_task())))[:MAX_TEXT]
        activation = Activation(
            self.epoch, self.consumed, False, seen, self.seed, templates, tuple(calls), cancels, lines
        )
        conversions = self._conversions.between(self._seen, seen)
        return msgspec.structs.replace(activation, conversions=conversions, **self._outbox.up_to(seen)._asdict())

    def _waiting_lines(self) -> str:
        calls = islice(chain(self._recorded.values(), self._unrecorded), 50)
        lines = [call.line for call in calls if not call.cancelled_at and (call.timer is None or call.spec == "sleep")]
        lines = lines or [
            line for task in islice(self.tasks.values(), 50) if (line := suspended_line(task.get_coro()) or task.line)
        ]
        return ", ".join(islice(dict.fromkeys(lines), 4))[:MAX_TEXT]

    # The event loop's needs

    def timer_added(self, handle: asyncio.TimerHandle, callback: Callable[..., object]) -> None:
        is_sleep = getattr(callback, "__name__", "") == SLEEP_CALLBACK
        is_of_scope = isinstance(getattr(callback, "__self__", None), scopes.CancelScope)
        task = self.current_task()
        call = PendingCall("sleep" if is_sleep else "deadline", {}, self.user_line(), timer=handle, task=task)
        if self.history_version and task is not None and not (is_sleep or is_of_scope):
            call.surroundings = scopes.surroundings(task)
        call.locate(task)
        self._new_timers.append(call)

    def _start_timers(self) -> bool:
        """Make calls of the timers that are still set when the loop is idle. Return True if one is due already."""
        timers, self._new_timers, is_due = self._new_timers, [], False
        for call in timers:
            assert call.timer is not None
            seconds = call.timer.when() - self.now
            if call.timer.cancelled() or not self.tasks or seconds * 1000 > MAX_DURATION_MS:
                continue
            if seconds <= 0:
                self.schedule(call.timer)
                is_due = True
            else:
                call.stored["seconds"], self._timers[id(call.timer)] = seconds, call
                self.start_call(call, call.task)
        return is_due

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if (call := self._timers.pop(id(handle), None)) is not None:
            position = self.cancelled_at
            self.cancel_call(call)
            self.cancelled_at = position

    def refuse(self, problem: str, hint: str) -> NoReturn:
        error = FlowError(f"{self.user_line()}: {problem}", hint=hint)
        self._fatal = self._fatal or error
        raise error

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "handle" in context and not self.is_draining:  # the others are reported by the garbage collector
            self._fatal = self._fatal or context["exception"]

    def nursery_label(self) -> str:
        return f"{self.user_line().replace(' ', '_')}#{next(self._nurseries)}"


def digest_of(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big") >> 2 or 1


def _received_request(call: PendingCall, entry: PageEntry, decoder: Decoder) -> tuple[str, Any, str]:
    """Return the id and the data of a request, and why it does not match its type, if it does not."""
    try:
        return entry.request_id, call.spec.restore(entry.value, decoder), ""
    except Exception as error:  # a validator may raise anything, and no caller's data may stop the run
        problem = str(error) or type(error).__name__
        return entry.request_id, None, problem[:MAX_PROBLEM].encode(errors="replace").decode()


async def _close(generator: Any) -> None:
    await generator.aclose()


def _restart_in(error: BaseException | None) -> Restart | None:
    """Return the request to restart, if that is all that an exception holds."""
    if isinstance(error, BaseExceptionGroup):
        restarts = list(map(_restart_in, error.exceptions))
        return restarts[0] if all(restarts) else None
    return error if isinstance(error, Restart) else None


def _summarize(arguments: dict[str, Any], size: int) -> str:
    if size > 1 << 16:
        return f"{size:,} bytes of arguments"
    return ", ".join(
        f"{name}={_encode(displayed(value))[:MAX_SUMMARY].decode(errors='ignore')}" for name, value in arguments.items()
    )
