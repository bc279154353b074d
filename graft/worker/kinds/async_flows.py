"""The handler for the function of an async flow. An attempt of it is one activation (`graft.plan.calls`).

The worker keeps the coroutines of recent activations, so that a flow is not replayed at every step. Each has a
thread (`FlowThread`): on Trio's own, libraries would detect Trio, and a function that never yields would stop every
other step. A run whose coroutine has been evicted has no thread.
"""

from __future__ import annotations

import ctypes
import os
import secrets
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio

import graft.flow_runtime as flow_runtime
from graft.async_flows.conversions import CoroutineOutdated
from graft.async_flows.divergence import Diverged
from graft.async_flows.exceptions import FlowError, StepFailed, chain_of, origin_of, store_exception
from graft.async_flows.execution import Execution, Report
from graft.errors import StorageError, UsageError
from graft.plan.actions import PythonAction
from graft.plan.calls import JOURNAL, MAX_CAUSES, Activation, JournalPage, encode_activation, is_function
from graft.plan.spilled import INLINE_BYTES, spill_fields
from graft.storage.blobs.payloads import DiscardedPayloads
from graft.usercode.by_value.run_copies import unload_count
from graft.usercode.functions import ArgumentProblem, PythonFunction
from graft.values import CodecError, Decoder, Encoder
from graft.values.encoding import Substitute
from graft.values.run_time_classes import RunTimeClasses
from graft.worker.assignment import Outcome
from graft.worker.attempt import NO_LOG
from graft.worker.failures import YIELD_VARIABLE, AttemptLost, StepFailure, describe_stuck_flow
from graft.worker.files.artifacts import storage_failure
from graft.worker.hosts import flow_table
from graft.worker.logs.tracebacks import is_runtime_frame, log_traceback
from graft.worker.python import import_context
from graft.worker.python.closures import closure_function
from graft.worker.python.current_step import PythonStep, current
from graft.worker.python.exceptions import format_frames, format_stack, to_failure
from graft.worker.python.flow_thread import FlowThread, ThreadCall
from graft.worker.python.library_hooks import hook_libraries
from graft.worker.python.typed_values import encode_argument, encode_exact, make_decoder
from graft.worker.results import StoredValue, encode_result
from graft.worker.spilled_inputs import InputLoader

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt
    from graft.worker.logs.store import StepLog
    from graft.worker.resources import WorkerResources

MAX_CACHED: Final = 500  # coroutines in a worker
MAX_IDLE_SECONDS: Final = 300.0  # a coroutine that has not run for this long is evicted, to free its thread
PAGE_SECONDS: Final = 60.0  # how long a coroutine waits for the next page of its journal
MAX_RUNNING: Final = 64  # coroutines that run at the same time
YIELD_SECONDS: Final = 30.0  # how long a function may run without waiting for a step
CLOSE_SECONDS: Final = 2.0  # for unwinding all coroutines when the worker closes
REPLACED: Final = "the flow's coroutine was replaced"
TRIO_HINT: Final = "an async flow cannot use Trio: use `graft.open_nursery`, `graft.move_on_after` and `graft.sleep`"
_TRIO_ERRORS: Final = ("must be called from async context", "Task got bad yield")


Loader = Callable[[], PythonFunction]
"""Imports the function of the attempt's flow."""


class Stuck(BaseException):
    """Raised in a function that does not yield."""


class FlowHost:
    """A coroutine, and its `Services`, which act for the attempt that is running it."""

    def __init__(self, attempt: RunningAttempt, function: PythonFunction, flow: Any, page: JournalPage) -> None:
        self.attempt: RunningAttempt | None = attempt
        self._lock = threading.Lock()  # held while the coroutine runs
        self.thread = FlowThread()
        self.thread_id = 0
        self.used_at = time.monotonic()
        self.unloads = unload_count()  # after another, the coroutine's classes are not those that are decoded
        self.kept_until = 0.0  # Trio time
        self.users = 0  # attempts
        self._function, self._flow = function, flow
        self.step = PythonStep(self, attempt.resources.supervisor)  # in the context of each of its tasks
        self.step.is_called = True
        self._secret_params: dict[str, str] = {}  # names by value
        self._warned: set[str] = set()
        self._decoders: dict[bool, Decoder] = {}
        self._classes = RunTimeClasses()
        context = Context()
        context.run(current.set, self.step)
        context.run(import_context.enter, attempt.assignment.base)
        self.execution = Execution(flow.function, page, self, context)

    @property
    def log(self) -> StepLog:
        return NO_LOG if self.step.is_muted or self.attempt is None else self.attempt.log

    @property
    def _attempt(self) -> RunningAttempt:
        assert self.attempt is not None, "the coroutine runs outside an activation"
        return self.attempt

    def activate(self, attempt: RunningAttempt, page: JournalPage) -> Report:
        with self._acting_for(attempt):
            return self.execution.activate(page, self)

    def find_closure(self, attempt: RunningAttempt, page: JournalPage) -> Any:
        with self._acting_for(attempt):
            return self.execution.find_closure(page, self, attempt.assignment.key[2])

    @contextmanager
    def _acting_for(self, attempt: RunningAttempt) -> Iterator[None]:
        with self._lock:
            if self.execution.is_draining:  # it was discarded while this call was queued
                raise AttemptLost("lost_member", REPLACED)
            self.attempt, self.thread_id = attempt, threading.get_ident()
            self._decoders.clear()
            try:
                yield
            except Diverged:
                self._check_classes()
                raise
            else:
                self._check_classes()
            finally:
                self.attempt = None
                self._decoders.clear()

    def _check_classes(self) -> None:
        """Raise CoroutineOutdated if the coroutine may have missed a class (`graft.values.run_time_classes`)."""
        if self._classes.is_outdated():
            raise CoroutineOutdated

    def close(self) -> None:
        with self._lock:
            self.execution.close()
            if not self.execution.tasks:
                del self.step  # a cycle

    def try_close(self) -> bool:
        """Close it if that neither blocks nor runs user code."""
        if not self._lock.acquire(blocking=False):
            return False
        if is_finished := not self.execution.tasks:
            self.execution.release()
            del self.step
            self.thread.stop()
        self._lock.release()
        return is_finished

    # Services

    def new_seed(self) -> int:
        return secrets.randbits(62) or 1

    def bind_params(self) -> dict[str, Any]:
        attempt = self._attempt
        action = attempt.assignment.node.action
        assert isinstance(action, PythonAction)
        params = attempt.evaluate(action.with_)
        hidden = attempt.assignment.hidden
        self._secret_params = {value: name for name, value in params.items() if type(value) is str and value in hidden}
        try:
            bound = self._function.bind(params, constructed=dict.fromkeys(params, bool), decoder=self.decoder(False))
        except ArgumentProblem as problem:
            first, *others = map(str, problem.args)
            raise StepFailure("python.TypeError", first, "\n".join(others)) from None
        restored: dict[str, Any] = self._flow.restore_defaults(params, self.decoder(False))
        return {name: self.decoder(False).stabilize(value) for name, value in (bound | restored).items()}

    def secret_param(self, value: Any) -> str | None:
        return self._secret_params.get(value) if type(value) is str else None

    def has_secret(self, data: bytes) -> bool:
        return self._attempt.redact_result(data) != data

    def encode(self, value: Any, allows_pickle: bool, substitute: Substitute | None = None) -> Any:
        version = self.execution.history_version
        return encode_argument(self._attempt, value, version, self._classes, substitute, pickle=allows_pickle)

    def encode_and_discard(self, value: Any, substitute: Substitute) -> None:
        store = None if self._attempt.payloads is None else DiscardedPayloads()
        encoder = Encoder(store, pickle=self.execution.allows_pickle)
        encoder.history_version = self.execution.history_version
        encoder.substitute = substitute
        encoder.exact(value)

    def pack(self, table: dict[str, Any]) -> bytes:
        attempt = self._attempt
        try:
            data = self._without_secrets(encode_result(StoredValue(table), None, attempt.assignment.max_result_bytes))
        except StepFailure as failure:
            raise UsageError(failure.title.replace("the result", "the table of arguments")) from None
        if len(data) <= INLINE_BYTES or attempt.payloads is None:
            return data
        return msgspec.json.encode(spill_fields(table, INLINE_BYTES, attempt.payloads.write))

    def _without_secrets(self, data: bytes) -> bytes:
        if self._attempt.redact_result(data) != data:
            hint = "pass a secret param to a task as an argument of its own, or use `graft.secret()`"
            raise UsageError("the step contains a secret, which would be stored in the history", hint=hint)
        return data

    def load(self, stored: Any) -> Any:
        payloads = self._attempt.payloads
        return stored if payloads is None else InputLoader(payloads.read).load(stored)

    def decoder(self, allows_pickle: bool) -> Decoder:
        if allows_pickle not in self._decoders:
            self._decoders[allows_pickle] = make_decoder(self._attempt, pickle=allows_pickle)
            self._decoders[allows_pickle].history_version = self.execution.history_version
            self._decoders[allows_pickle].run_time_classes = self._classes
        return self._decoders[allows_pickle]

    def template(self, spec: Any) -> bytes:
        if (warning := spec.warning()) and warning not in self._warned:
            self._warned.add(warning)
            self.warn(warning)
        base = self._attempt.assignment.base
        return self._without_secrets(flow_runtime.template(self._flow, spec, self.execution.secrets, base))

    def set_replaying(self, is_replaying: bool) -> None:
        self.step.is_muted = is_replaying

    def warn(self, text: str) -> None:
        if not self.step.is_muted and self.attempt is not None:
            self.attempt.warn(text)


class FlowHosts(trio.abc.AsyncResource):
    """A worker's suspended coroutines. Its methods must be called on the Trio thread."""

    def __init__(self, resources: WorkerResources) -> None:
        self._background = resources.background
        self._hosts: dict[tuple[object, ...], FlowHost] = {}  # least recently used first
        self.running = trio.CapacityLimiter(MAX_RUNNING)

    @contextmanager
    def using(self, attempt: RunningAttempt, page: JournalPage, load: Loader) -> Iterator[FlowHost]:
        """Yield the coroutine of an attempt's flow, or a new one. Raises StepFailure if that cannot be loaded."""
        key = _key_of(attempt)
        host = self._hosts.get(key)
        if host is not None and not (host.execution.can_continue(page) and host.unloads == unload_count()):
            self.discard(attempt, host)
        host = self._hosts[key] = self._hosts.pop(key) if key in self._hosts else _new_host(attempt, page, load)
        host.users += 1
        host.used_at = time.monotonic()
        try:
            yield host
        finally:
            host.users -= 1
            self.evict(MAX_CACHED)

    def evict(self, limit: int) -> None:
        """Evict the unused coroutines that exceed `limit` or have been idle for too long, oldest first."""
        now = trio.current_time()
        oldest_use = time.monotonic() - MAX_IDLE_SECONDS
        evicted: list[tuple[object, ...]] = []
        for key, host in self._hosts.items():
            if len(self._hosts) - len(evicted) <= limit and host.used_at > oldest_use:
                break
            if host.kept_until <= now and not host.users:
                evicted.append(key)
        for key in evicted:
            self._unwind(self._hosts.pop(key))

    def discard(self, attempt: RunningAttempt, host: FlowHost) -> None:
        if self._hosts.get(key := _key_of(attempt)) is host:
            self._unwind(self._hosts.pop(key))

    def _unwind(self, host: FlowHost) -> None:
        if not host.try_close():
            self._background.start_soon(self._close, host)

    async def _close(self, host: FlowHost) -> None:
        """Unwind a coroutine on its thread, where its `finally` blocks find their thread-local state."""
        try:
            with trio.move_on_after(yield_seconds()):
                async with self.running:
                    call = ThreadCall(host.thread, host.close)
                    host.thread.stop()
                    await call.done.wait()
        finally:
            host.thread.stop()

    async def aclose(self) -> None:
        hosts, self._hosts = list(self._hosts.values()), {}
        with trio.move_on_after(CLOSE_SECONDS):
            async with trio.open_nursery() as nursery:
                for host in hosts:
                    if not host.try_close():
                        nursery.start_soon(self._close, host)


def yield_seconds() -> float:
    try:
        return max(0.1, float(os.environ.get(YIELD_VARIABLE, YIELD_SECONDS)))
    except ValueError:
        return YIELD_SECONDS


def _key_of(attempt: RunningAttempt) -> tuple[object, ...]:
    """Identify the coroutine of an attempt. A check of an upgrade has one of its own."""
    assignment = attempt.assignment
    return assignment.run_id, *assignment.key[:2], assignment.is_check


def _new_host(attempt: RunningAttempt, page: JournalPage, load: Loader) -> FlowHost:
    function = load()
    if function.flow is None:
        raise StepFailure("python.TypeError", f"`{function.target}` is not an `async def` with `@flow`")
    hook_libraries()
    return FlowHost(attempt, function, function.flow, page)


def _hosts_and_page(attempt: RunningAttempt) -> tuple[FlowHosts, JournalPage]:
    resources = attempt.resources
    if not isinstance(resources.flow_hosts, FlowHosts):
        resources.flow_hosts = FlowHosts(resources)
    return resources.flow_hosts, msgspec.convert(attempt.assignment.lookup(JOURNAL), JournalPage)


async def run_activation(attempt: RunningAttempt, load: Loader) -> Outcome:
    """Advance the flow's coroutine to the end of its journal. Raises StepFailure if it cannot run or replay."""
    hosts, page = _hosts_and_page(attempt)
    with hosts.using(attempt, page, load) as host:
        try:
            report: Report = await _advance(attempt, host, hosts, partial(host.activate, attempt, page))
        except CoroutineOutdated:
            return _first_page(host, page)
        if report.status == "suspended":
            return _suspended(host, report.activation)
        hosts.discard(attempt, host)
    return await final_outcome(attempt, host, report)


async def run_inline_step(
    attempt: RunningAttempt, load: Loader, run: Callable[[PythonFunction], Awaitable[Any]]
) -> Any:
    """Pass the closure of an inline step to `run`. A worker that lacks it first replays the flow up to the step."""
    hosts, page = _hosts_and_page(attempt)
    with hosts.using(attempt, page, load) as host:  # an eviction would run the `finally` blocks around the closure
        try:
            found = await _advance(attempt, host, hosts, partial(host.find_closure, attempt, page))
        except CoroutineOutdated:
            return _first_page(host, page)
        if isinstance(found, Activation):
            return _suspended(host, found)
        if found is None:
            raise AttemptLost("lost_member", "the flow does not wait for the step any more")
        host.kept_until = 0.0
        return await run(closure_function(attempt.assignment.node.action.summary(), *found))


def _first_page(host: FlowHost, page: JournalPage) -> Outcome:
    """Request the journal from its start, for the successor of a discarded coroutine. That records nothing."""
    return _suspended(host, Activation(page.epoch, 0, needs_page=True))


def _suspended(host: FlowHost, activation: Activation) -> Outcome:
    # A coroutine that waits for a page is kept beyond the limit, or replays could evict each other forever.
    host.kept_until = trio.current_time() + PAGE_SECONDS * activation.needs_page
    return Outcome("suspended", adds=encode_activation(activation))


async def _advance(attempt: RunningAttempt, host: FlowHost, hosts: FlowHosts, work: Callable[[], Any]) -> Any:
    """Call a method that runs the coroutine, which is discarded if it cannot continue. Raises StepFailure."""
    try:
        return await _in_thread(attempt, host, hosts, work)
    except AttemptLost:  # a value is missing, which leaves the coroutine as it was
        raise
    except StorageError as error:
        hosts.discard(attempt, host)
        raise storage_failure(attempt.assignment.node, error) from None
    except (Diverged, CodecError) as error:
        hosts.discard(attempt, host)
        raise StepFailure("replay", error.message, error.hint or "") from None
    except BaseException as error:
        if is_function(attempt.assignment.node) or not isinstance(error, trio.Cancelled):
            hosts.discard(attempt, host)
        raise


async def _in_thread(attempt: RunningAttempt, host: FlowHost, hosts: FlowHosts, work: Callable[[], Any]) -> Any:
    """Run the coroutine, and stop it if it does not yield."""
    limit = yield_seconds()

    def run() -> Any:
        # If the function holds the GIL, the loop below cannot run, and the member enforces the limit instead.
        with flow_table.running(attempt.assignment.key, attempt.assignment.token, limit):
            return work()

    async with hosts.running:
        if host.thread.is_stopped:
            raise AttemptLost("lost_member", REPLACED)
        try:
            call = ThreadCall(host.thread, run)
        except RuntimeError as error:
            hosts.evict(0)
            raise AttemptLost("shortage", f"cannot start a thread for the flow: {error}") from None
        was_overdue = False
        while not call.done.is_set():
            polled_at = time.monotonic()
            with trio.move_on_after(limit / 10):
                await call.done.wait()
            since = host.execution.busy_since
            now = time.monotonic()
            is_overdue = since is not None and now - since > limit and not host.step.is_debugged
            # If this loop was frozen too, a task may have held the GIL, so the function gets a chance to finish.
            was_frozen = now - polled_at > limit / 2
            if is_overdue and (was_overdue or not was_frozen):
                raise _interrupt(attempt, host, limit)
            was_overdue = is_overdue
    return call.result()


def _interrupt(attempt: RunningAttempt, host: FlowHost, limit: float) -> StepFailure:
    frame = sys._current_frames().get(host.thread_id)
    stack = "" if frame is None else format_stack(list(traceback.walk_stack(frame))[::-1], attempt.assignment.base)
    host.execution.abort(Stuck())
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(host.thread_id), ctypes.py_object(Stuck))
    title, detail = describe_stuck_flow(limit, stack)
    detail += "; steps start only once every branch waits, so do not poll them with `asyncio.sleep(0)`"
    return StepFailure("replay", title, detail)


async def final_outcome(attempt: RunningAttempt, host: FlowHost, report: Report) -> Outcome:
    activation, error = encode_activation(report.activation), report.error
    if report.status == "cancelled":
        return Outcome("cancelled", adds=activation)
    if error is None:
        try:
            value = (
                StoredValue(report.value)
                if report.activation.restarts
                else await encode_exact(attempt, report.value, pickle=host.execution.allows_pickle)
            )
            data = encode_result(value, None, attempt.assignment.max_result_bytes)
            redacted = attempt.redact_result(data)
            if redacted != data and (report.activation.restarts or attempt.assignment.key[1]):
                raise StepFailure("output_schema", "the result contains a secret, which cannot be stored")
            return Outcome("succeeded", redacted, adds=activation)
        except StepFailure as failure:
            if isinstance(failure, AttemptLost):
                raise
            return Outcome("failed", error=attempt.record(failure), adds=activation)
    if not isinstance(error, FlowError):
        for raised in chain_of(error):
            _end_at_user_code(raised.__traceback__)
        log_traceback(attempt.log, error, attempt.redactor, attempt.assignment.workspace.bundle)
    stored = None if isinstance(error, FlowError) else store_exception(error, attempt.redact_result, attempt.warn)
    return Outcome("failed", stored, attempt.record(_failure(attempt, error)), adds=activation)


def _end_at_user_code(entry: TracebackType | None) -> None:
    """Cut off the frames in which Graft raised a step's exception."""
    last = None
    while entry is not None:
        last, entry = last if is_runtime_frame(entry.tb_frame) else entry, entry.tb_next
    if last is not None:
        last.tb_next = None


def _failure(attempt: RunningAttempt, error: BaseException) -> StepFailure:
    """Describe a flow's exception by its own traceback, with the errors of the steps that raised it as its causes."""
    failure = to_failure(error, attempt.assignment.base, attempt.cause)
    raised = failure.exception
    frames = format_frames(None if raised is None else raised.__traceback__, attempt.assignment.base)
    if not frames:  # a task that is a branch of its own has raised it
        frames = format_frames(error.__traceback__, attempt.assignment.base)
        failure.detail = f"{failure.detail}\n{frames}".strip("\n")
    if isinstance(raised, FlowError):
        return StepFailure("flow", raised.message, "\n".join(filter(None, (frames, raised.hint))))
    if isinstance(raised, StepFailed):
        failure.type, failure.title = raised.type, raised.title
    elif isinstance(raised, RuntimeError) and any(text in str(raised) for text in _TRIO_ERRORS):
        failure.detail = f"{frames}\n{TRIO_HINT}"
    steps = {id(origin): origin.error for cause in chain_of(error) if (origin := origin_of(cause)) and origin.error}
    if steps:
        failure.cause = tuple(steps.values())[:MAX_CAUSES]
    return failure
