"""Django's open transactions, and starts that wait in memory until those have committed."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import Context, copy_context
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from django.conf import settings
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from graft.api.starts import new_run_id
from graft.api.validation import validate_params, validate_run_id
from graft.django.other_databases import decide_starts
from graft.errors import GraftError, IncompleteBatch, UsageError
from graft.plan.queueing import queueing_in
from graft.platform.wall_clock import now_ms
from graft.sdk.app_tests import active_tests
from graft.sdk.arguments import GeneratedId, run_name
from graft.sdk.enqueueing import start_enqueued
from graft.sdk.handles import AsyncRun
from graft.sdk.in_steps import warn_if_step_is_repeated
from graft.sdk.loading import already_loaded, load_flow
from graft.sdk.params import prepare_params
from graft.sdk.waiters import BLOCKING, Waiter, complete
from graft.usercode.active_simulations import simulations

if TYPE_CHECKING:
    from graft.programs.records import Program
    from graft.sdk.session import CallerSession
    from graft.use_cases.connections.location import Location
    from graft_dsl.python.steps import FlowFunction

MAX_LISTED_RUNS: Final = 5


def open_transactions(*, is_tested: bool) -> list[BaseDatabaseWrapper]:
    """Return this thread's connections that have yet to commit.

    Under `app.testing()`, the transaction of a `TestCase` does not count, because steps see its rows.
    """
    if not settings.configured:
        return []
    return [wrapper for wrapper in connections.all(initialized_only=True) if _is_in_transaction(wrapper, is_tested)]


def _is_in_transaction(wrapper: BaseDatabaseWrapper, is_tested: bool) -> bool:
    if wrapper.in_atomic_block:
        return not (is_tested and all(block._from_testcase for block in wrapper.atomic_blocks))
    return wrapper.connection is not None and not wrapper.get_autocommit()


@dataclass(frozen=True)
class _UncommittedRows:
    """A mark among a connection's `on_commit` callbacks, which Django drops when the rows' transaction ends."""

    tokens: Collection[str]

    def __call__(self) -> None:
        """Do nothing, since only its presence matters."""


def mark_uncommitted(wrapper: BaseDatabaseWrapper, tokens: Collection[str]) -> None:
    """Remember that the open transaction has written outbox rows."""
    # Without autocommit, callbacks do not follow the commits.
    if wrapper.in_atomic_block and wrapper.commit_on_exit:
        wrapper.on_commit(_UncommittedRows(tokens))


def check_is_committed(wrapper: BaseDatabaseWrapper, token: str, run_id: str) -> None:
    """Raise UsageError for a row of the caller's own transaction, which no relay can see while the caller waits."""
    if any(
        isinstance(callback, _UncommittedRows) and token in callback.tokens for _, callback, _ in wrapper.run_on_commit
    ):
        raise UsageError(
            f"run {run_id} was enqueued in this transaction, and starts only when that commits",
            hint="cancel it after the `atomic` block, or enqueue it in an inner block and roll that back",
        )


class _DeferredRun(AsyncRun[Any]):
    """The handle of a run that starts on commit. `problem` completes "run ID …" if that has gone wrong."""

    has_started = False
    problem = ""

    def _session_with(self, on_item: Callable[[Any], object]) -> CallerSession:
        if self.problem:
            raise UsageError(f"run {self.id} {self.problem}")
        if not (self.has_started or self._location.is_recording):
            raise UsageError(
                f"run {self.id} has not started: it was enqueued in a transaction, and starts only when that commits",
                hint="use its handle after the `atomic` block, unless that has rolled back; in a `TestCase`, also put "
                "that block inside `self.captureOnCommitCallbacks(execute=True)`",
            )
        return super()._session_with(on_item)


class Address(NamedTuple):
    """The id that a handle has until its start is made. `is_new` is True if that is certain to create the run."""

    id: str
    is_new: bool


class Starts(Protocol):
    """The starts of one call of `enqueue` or `enqueue_many`."""

    @property
    def flow(self) -> FlowFunction: ...

    async def start(self, waiter: Waiter, connection: object = None) -> list[AsyncRun]:
        """Start the runs, or write them to the outbox."""

    def defer(self, program: Program, location: Location) -> tuple[Starts, list[Address]]:
        """Validate the starts. Return a copy, since the caller may change its arguments, and the runs' addresses."""


@dataclass(frozen=True)
class OneStart:
    """The `Starts` of `enqueue`."""

    flow: FlowFunction
    params: dict[str, Any]
    options: Mapping[str, Any]

    async def start(self, waiter: Waiter, connection: object = None) -> list[AsyncRun]:
        return [await start_enqueued(waiter, self.flow, self.params, {**self.options, "connection": connection})]

    def defer(self, program: Program, location: Location) -> tuple[Starts, list[Address]]:
        submission = prepare_params(program, self.flow, self.params, {})
        if submission.error is not None:
            raise submission.error
        validate_params(program.plan, {name: value for name, value in submission.params.items() if name in self.params})
        queueing_in(self.options)
        drawn_id = new_run_id(program.plan.name, now_ms(), secrets.randbits(20)) + secrets.token_hex(4)
        options, address = fix_address(self.options, drawn_id)
        return OneStart(self.flow, deepcopy(self.params), options), [address]


def fix_address(options: Mapping[str, Any], drawn_id: str) -> tuple[Mapping[str, Any], Address]:
    """Return the options of a deferred start, which now name its run, and the address for its handle."""
    name = run_name(options.get("id"), options.get("alias"), options.get("coalesce"))
    if name.is_generated:
        return {**options, "id": GeneratedId(drawn_id)}, Address(drawn_id, is_new=True)
    if name.id is not None:
        validate_run_id(name.id)
    # With `coalesce`, the drawn id only stands in for the real one until the commit.
    return options, Address(name.address() if name.coalesce is None else drawn_id, is_new=False)


def start_on_commit(
    wrappers: Sequence[BaseDatabaseWrapper],
    location: Location,
    starts: Starts,
    is_withdrawn: Callable[[], bool] = lambda: False,
) -> list[AsyncRun]:
    """Start runs once all `wrappers` have committed. Invalid arguments raise now, while they can still roll back."""
    # An empty context is outside the sandbox of a simulated task.
    loaded = already_loaded(starts.flow) or Context().run(load_flow, starts.flow)
    plan = loaded.program.plan
    deferred, addresses = starts.defer(loaded.program, location)
    if not simulations and any(address.is_new for address in addresses):
        warn_if_step_is_repeated(plan.name)

    handles = [_DeferredRun(address.id, location, loaded, BLOCKING, is_app=True) for address in addresses]
    uncommitted = {wrapper.alias for wrapper in wrappers}
    pending = _PendingStarts(
        deferred, plan.name, location, addresses, handles, uncommitted, is_withdrawn, copy_context()
    )
    for wrapper in wrappers:
        record_commit = partial(pending.record_commit, wrapper.alias)
        wrapper.on_commit(_CommitCallback(location, record_commit, partial(pending.skip, wrapper.alias)))
        if not isinstance(wrapper.run_and_clear_commit_hooks, _ReportingHooks):
            wrapper.run_and_clear_commit_hooks = _ReportingHooks(wrapper)
    return list(handles)


@dataclass
class _PendingStarts:
    """Starts that wait for the last of several databases to commit, and the handles that their caller already has."""

    starts: Starts
    flow_name: str
    location: Location
    addresses: list[Address]
    handles: list[_DeferredRun]  # one for each address
    uncommitted: set[str]  # the aliases of the databases
    is_withdrawn: Callable[[], bool]
    variables: Context  # from the time of the call, since the caller may leave its trace's span before the commit

    def record_commit(self, alias: str) -> None:
        """Note that a database has committed, and start the runs if it was the last one."""
        if alias not in self.uncommitted:
            return  # A recording test has called this already.
        _check_test_has_not_ended(self.location, self.flow_name)
        self.uncommitted.discard(alias)
        if self.uncommitted or self.is_withdrawn():
            return

        # An error reaches only the code that commits, so each handle also records what has become of its start.
        try:
            started = self.variables.run(complete, self.starts.start(BLOCKING))
        except IncompleteBatch as error:
            self._record_incomplete_batch(error)
            raise
        except BaseException as error:
            for handle in self.handles:
                handle.problem = f"has no usable handle: its start failed after the commit: {str(error) or repr(error)}"
            raise
        for position, run in enumerate(started):
            self._record_start(position, run)

    def skip(self, alias: str) -> list[str]:
        """Give up the starts if they still wait for this database's callback. Return the ids of those given up."""
        if alias not in self.uncommitted or self.is_withdrawn():
            return []
        for handle in self.handles:
            handle.problem = "will not start: Django has skipped it, since an earlier `on_commit` callback has failed"
        return [handle.id for handle in self.handles]

    def _record_start(self, position: int, started: AsyncRun) -> None:
        handle = self.handles[position]
        handle.id = started.id
        handle.created = self.addresses[position].is_new or started.created
        handle._location = started._location
        handle.has_started = True

    def _record_incomplete_batch(self, error: IncompleteBatch) -> None:
        handles = self.handles
        for position, run in error.accepted.items():
            self._record_start(position, run._run)
        for position, refusal in error.refused.items():
            handles[position].problem = f"has not started: it was refused after the commit: {refusal}"
        for position in error.unknown:
            handles[position].problem = f"may or may not have started after the commit: {error.failure}"
        for position in error.unsent:
            handles[position].problem = f"has not started: it could not be sent after the commit: {error.failure}"


@dataclass(frozen=True)
class _CommitCallback:
    """The `on_commit` callback of a start in `location`. Calling it again has no effect."""

    location: Location
    function: Callable[[], None]
    skip: Callable[[], list[str]]  # gives up its starts unless they have been tried, and returns their ids

    def __call__(self) -> None:
        self.function()


class _ReportingHooks:
    """A replacement for one connection's `run_and_clear_commit_hooks`, which reports the starts that it drops.

    Django drops the callbacks after one that raises. A callback cannot see those, since the list is detached first.
    """

    def __init__(self, wrapper: BaseDatabaseWrapper) -> None:
        self._wrapper = wrapper
        self._method = wrapper.run_and_clear_commit_hooks

    def __call__(self) -> None:
        callbacks = [item for _, item, _ in self._wrapper.run_on_commit if isinstance(item, _CommitCallback)]
        try:
            self._method()
        except BaseException as error:
            if ids := [id for callback in callbacks for id in callback.skip()]:
                _report_skipped(error, ids)
            raise


def _report_skipped(error: BaseException, ids: Sequence[str]) -> None:
    listed = ", ".join(ids[:MAX_LISTED_RUNS]) + (", …" if len(ids) > MAX_LISTED_RUNS else "")
    text = (
        f"the transaction has committed, but Django has skipped {len(ids)} later start{'s' if len(ids) > 1 else ''} "
        f"of Graft ({listed}): enqueue those calls again, and use the outbox to prevent such a loss"
    )
    if isinstance(error, GraftError):
        error.hint = text if error.hint is None else f"{error.hint}\n  {text}"
    else:
        error.add_note(text)


def commit_starts_in_test_case(location: Location) -> None:
    """Make the starts that wait only for the transaction of a `TestCase`, which never commits.

    Django has dropped the callbacks of the blocks that have rolled back. Those of the project are left to the test.
    """
    for wrapper in connections.all(initialized_only=True) if settings.configured else ():
        if wrapper.run_on_commit and not _is_in_transaction(wrapper, is_tested=True):
            decide_starts(wrapper)
            for _, callback, _ in list(wrapper.run_on_commit):
                if isinstance(callback, _CommitCallback) and callback.location == location:
                    callback()


def _check_test_has_not_ended(location: Location, flow: str) -> None:
    """Raise UsageError for the start of a test that has ended, since it would go to the app's real store."""
    if location.is_temporary and location.data not in active_tests:
        raise UsageError(
            f"`{flow}` was enqueued inside `app.testing()`, which has ended before the transaction has committed",
            hint="enter `app.testing()` first, and `atomic` or `captureOnCommitCallbacks` inside it",
        )
