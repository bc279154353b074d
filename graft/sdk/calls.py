"""The caller's calls of a `CallerSession`, which lives in a client thread or in an engine process.

A client thread serves servers, and the runs of apps in a data directory that another process owns. An engine process
serves the rest, and whatever a client thread has had to give up. Every call is idempotent, so it is simply repeated.
"""

from __future__ import annotations

import os
import pickle
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from attrs import frozen

from graft.errors import GraftError, UsageError
from graft.platform.interpreter import can_run_trio_thread
from graft.sdk.apps import check_has_engine
from graft.sdk.client_threads import Endpoint, client_threads, find_endpoint
from graft.sdk.messages import Call, NoResponse
from graft.sdk.processes import EngineProcess, engines, notify
from graft.sdk.simulations import check_not_simulated
from graft.sdk.waiters import Mailbox, Waiter
from graft.use_cases.connections.data_directory import has_scheduler
from graft.use_cases.connections.location import Location
from graft.usercode.calling_step import running_step

if TYPE_CHECKING:
    from graft.sdk.session import CallerSession

MAX_ENGINES: Final = 3  # that may exit during one call

WAITS: Final = frozenset(
    {"result", "reply", "state", "events", "stream", "wait_for_step", "pending_approval", "start_by_alias"}
)
"""The methods that may return only when the steps of a run have made progress."""

_deadline: ContextVar[float | None] = ContextVar("graft_call_deadline", default=None)


@contextmanager
def outage_limit(seconds: float | None) -> Iterator[None]:
    """Make the calls in a block raise NoResponse if no server responds after a caller's `timeout` has passed."""
    outer = _deadline.get()
    _deadline.set(None if seconds is None else time.monotonic() + seconds)
    try:
        yield
    finally:
        _deadline.set(outer)  # `reset` would fail if an abandoned coroutine is closed in another context.


@contextmanager
def request_limit(seconds: float | None, request_id: str) -> Iterator[None]:
    """Apply `outage_limit` to a request, whose error has to say how to repeat it safely."""
    try:
        with outage_limit(seconds):
            yield
    except NoResponse as error:
        advice = f"the request may have arrived, so repeat it with the id {request_id!r}"
        raise NoResponse(f"{error}; {advice}", error.address) from None


def seconds_left() -> float | None:
    """Return the rest of the enclosing `outage_limit`, or None if there is no limit."""
    deadline = _deadline.get()
    return None if deadline is None else max(0.0, deadline - time.monotonic())


@contextmanager
def waiting_for_run() -> Iterator[None]:
    """Mark a wait for a run. If a task makes it, its worker needs to know (`graft.apps.problems`)."""
    step = running_step()
    if step is None:
        yield
        return
    step.note_run_wait(True)
    try:
        yield
    finally:
        step.note_run_wait(False)


def check_may_call(location: Location) -> None:
    """Raise UsageError if a simulation or a test keeps the caller from a location."""
    check_not_simulated(location)
    check_has_engine(location)
    _check_test_has_not_ended()


def endpoint_of(location: Location, *, is_app: bool | None) -> Endpoint | None:
    """Return the endpoint to which the caller can connect, or None if a call needs an engine process."""
    if location.is_remote:
        return Endpoint(location)
    if is_app is False or location.is_temporary or engines.is_owner(location):
        return None
    endpoint = find_endpoint(location)
    # An owner that serves apps also fires schedules. Under any other, this is a script, which needs its engine.
    if endpoint is not None and is_app is None and not has_scheduler(location.data):
        return None
    return endpoint


def session_at(
    location: Location, waiter: Waiter | None, *, is_app: bool | None, on_item: Callable[[Any], object] = notify
) -> CallerSession:
    """Return a proxy for the session of a location. It holds no resources, so it stays valid after a fork.

    Args:
        waiter: The way to wait for results. Without one, a method only sends its call, and returns None.
        is_app: Whether the calls are about an app's runs, or None for a lookup that has yet to find out.
        on_item: The receiver of what a method streams before it returns.
    """
    return cast("CallerSession", _SessionProxy(location, waiter, is_app, on_item))


@frozen
class _SessionProxy:
    _location: Location
    _waiter: Waiter | None
    _is_app: bool | None
    _on_item: Callable[[Any], object]

    def __getattr__(self, method: str) -> Callable[..., Any]:
        return partial(self._wait if method in WAITS else self._call, method)

    async def _wait(self, method: str, /, *arguments: Any, **keywords: Any) -> Any:
        with waiting_for_run():
            return await self._call(method, *arguments, **keywords)

    async def _call(self, method: str, /, *arguments: Any, **keywords: Any) -> Any:
        """Call a method. If its session is lost, repeat the call with the current state of its arguments."""
        location = self._location
        check_may_call(location)
        call = Call(method, arguments, keywords, location.connect_timeout_seconds, seconds_left())
        endpoint = endpoint_of(location, is_app=self._is_app) if can_run_trio_thread() else None
        tried: dict[EngineProcess, None] = {}
        shutdowns = engines.shutdowns
        while True:
            mailbox = None if self._waiter is None else self._waiter.mailbox()
            deliver = _discard if mailbox is None else mailbox.put
            if endpoint is None:
                engine, cancel = engines.submit(location, pickle.dumps(call), deliver)
                tried[engine] = None
            else:
                cancel = client_threads.submit(endpoint, call, deliver)
            if mailbox is None:
                return None
            try:
                kind, value = await self._receive(mailbox, is_pickled=endpoint is None)
            except BaseException:
                cancel()
                raise
            if kind == "result":
                return value
            if kind == "error":
                raise value
            if engines.shutdowns != shutdowns:
                raise GraftError("the engine was shut down during this call")
            if len(tried) >= MAX_ENGINES:
                hint = 'if a task crashes the interpreter or runs out of memory, isolate it with `executor="process"`'
                raise GraftError(f"the engine process exited {len(tried)} times", hint=engine.last_output() or hint)
            endpoint = None

    async def _receive(self, mailbox: Mailbox, *, is_pickled: bool) -> tuple[str, Any]:
        """Return the kind and the value of a call's last reply."""
        while True:
            kind, value, exiting = await mailbox.get()
            if exiting:
                exiting.join()  # A script is left without threads.
            if is_pickled and value:
                value = pickle.loads(value)
            if kind == "item":
                self._on_item(value)
            elif kind == "notice":
                notify(f"graft: {value}")
            else:
                return kind, value


def _check_test_has_not_ended() -> None:
    """Keep a task that has outlived its test away from the next test's runs, and from the app's real ones."""
    step = running_step()
    if step is not None and step.is_abandoned and step.test_directory and not os.path.isdir(step.test_directory):
        raise UsageError("this task has outlived its `app.testing()` block", hint="wait for its run inside that block")


def _discard(reply: object) -> None:
    """Ignore a reply for which no caller waits."""
