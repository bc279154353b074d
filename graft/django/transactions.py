"""Django's open transactions, and starts that wait in memory until those have committed."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context, copy_context
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from graft.api.starts import new_run_id
from graft.api.validation import validate_params, validate_run_id
from graft.django.other_databases import decide_starts
from graft.errors import UsageError
from graft.plan.queueing import queueing_in
from graft.platform.wall_clock import now_ms
from graft.sdk.app_tests import active_tests
from graft.sdk.arguments import GeneratedId, run_name
from graft.sdk.enqueueing import start_enqueued
from graft.sdk.handles import AsyncRun
from graft.sdk.in_steps import warn_if_step_is_repeated
from graft.sdk.loading import already_loaded, load_flow
from graft.sdk.params import prepare_params
from graft.sdk.waiters import BLOCKING, complete
from graft.usercode.active_simulations import simulations

if TYPE_CHECKING:
    from graft.sdk.session import CallerSession
    from graft.use_cases.location import Location
    from graft_dsl.python.steps import FlowFunction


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
class _UncommittedRow:
    """A mark among a connection's `on_commit` callbacks, which Django drops when the row's transaction ends."""

    token: str

    def __call__(self) -> None:
        """Do nothing, since only its presence matters."""


def mark_uncommitted(wrapper: BaseDatabaseWrapper, token: str) -> None:
    """Remember that the open transaction has written an outbox row."""
    # Without autocommit, callbacks do not follow the commits.
    if wrapper.in_atomic_block and wrapper.commit_on_exit:
        wrapper.on_commit(_UncommittedRow(token))


def check_is_committed(wrapper: BaseDatabaseWrapper, token: str, run_id: str) -> None:
    """Raise UsageError for a row of the caller's own transaction, which no relay can see while the caller waits."""
    if any(
        isinstance(callback, _UncommittedRow) and callback.token == token for _, callback, _ in wrapper.run_on_commit
    ):
        raise UsageError(
            f"run {run_id} was enqueued in this transaction, and starts only when that commits",
            hint="cancel it after the `atomic` block, or enqueue it in an inner block and roll that back",
        )


class _DeferredRun(AsyncRun[Any]):
    """The handle of a run that starts on commit."""

    has_started = False

    @property
    def _session(self) -> CallerSession:
        if not (self.has_started or self._location.is_recording):
            raise UsageError(
                f"run {self.id} has not started: it was enqueued in a transaction, and starts only when that commits",
                hint="use its handle after the `atomic` block; in a `TestCase`, also put that block inside "
                "`self.captureOnCommitCallbacks(execute=True)`",
            )
        return super()._session


def start_on_commit(
    wrappers: Sequence[BaseDatabaseWrapper],
    location: Location,
    flow: FlowFunction,
    params: dict[str, Any],
    options: Mapping[str, Any],
    is_withdrawn: Callable[[], bool] = lambda: False,
) -> AsyncRun:
    """Start a run once all `wrappers` have committed. Invalid arguments raise now, while they can still roll back."""
    # An empty context is outside the sandbox of a simulated task.
    loaded = already_loaded(flow) or Context().run(load_flow, flow)
    plan = loaded.program.plan
    submission = prepare_params(loaded.program, flow, params, {})
    if submission.error is not None:
        raise submission.error
    validate_params(plan, {name: value for name, value in submission.params.items() if name in params})
    queueing_in(options)
    name = run_name(options.get("id"), options.get("alias"), options.get("coalesce"))
    # With `coalesce`, this only stands in for the id until the commit.
    address = new_run_id(plan.name, now_ms(), secrets.randbits(20)) + secrets.token_hex(4)
    if name.is_generated:
        options = {**options, "id": GeneratedId(address)}
        if not simulations:
            warn_if_step_is_repeated(plan.name)
    elif name.coalesce is None:
        address = name.address()
    if name.id is not None:
        validate_run_id(name.id)

    # The caller may change its arguments, or leave its trace's span, before the commit.
    params = deepcopy(params)
    variables = copy_context()
    handle = _DeferredRun(address, location, loaded, BLOCKING, is_app=True)
    uncommitted = {wrapper.alias for wrapper in wrappers}

    def record_commit(alias: str) -> None:
        if alias not in uncommitted:
            return  # A recording test has called this already.
        _check_test_has_not_ended(location, plan.name)
        uncommitted.discard(alias)
        if not uncommitted and not is_withdrawn():
            started = variables.run(complete, start_enqueued(BLOCKING, flow, params, options))
            handle.id = started.id
            handle.created = name.is_generated or started.created
            handle._location = started._location
            handle.has_started = True

    for wrapper in wrappers:
        wrapper.on_commit(_CommitCallback(location, partial(record_commit, wrapper.alias)))
    return handle


@dataclass(frozen=True)
class _CommitCallback:
    """The `on_commit` callback of a start in `location`. Calling it again has no effect."""

    location: Location
    function: Callable[[], None]

    def __call__(self) -> None:
        self.function()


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
