"""Django's open transactions, and starts that wait in memory until those have committed."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from contextvars import Context, copy_context
from copy import deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from graft.api.starts import new_run_id
from graft.api.validation import validate_params, validate_run_id
from graft.errors import UsageError
from graft.plan.queueing import parse_queueing
from graft.platform.wall_clock import now_ms
from graft.sdk.arguments import GeneratedId, run_name
from graft.sdk.enqueueing import start_enqueued
from graft.sdk.handles import AsyncRun
from graft.sdk.in_steps import warn_if_step_is_repeated
from graft.sdk.loading import already_loaded, load_flow
from graft.sdk.params import prepare_params
from graft.sdk.waiters import BLOCKING, complete
from graft.sim.active import simulations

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


class _DeferredRun(AsyncRun[Any]):
    """The handle of a run that starts on commit."""

    has_started = False

    @property
    def _session(self) -> CallerSession:
        if not self.has_started:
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
) -> AsyncRun:
    """Start a run once all `wrappers` have committed. Invalid arguments raise now, while they can still roll back."""
    # An empty context is outside the sandbox of a simulated task.
    loaded = already_loaded(flow) or Context().run(load_flow, flow)
    plan = loaded.program.plan
    submission = prepare_params(loaded.program, flow, params, {})
    if submission.error is not None:
        raise submission.error
    validate_params(plan, {name: value for name, value in submission.params.items() if name in params})
    parse_queueing(options.get("priority"), options.get("tenant"), options.get("delay"))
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
        uncommitted.discard(alias)
        if not uncommitted:
            started = variables.run(complete, start_enqueued(BLOCKING, flow, params, options))
            handle.id = started.id
            handle.created = name.is_generated or started.created
            handle._location = started._location
            handle.has_started = True

    for wrapper in wrappers:
        wrapper.on_commit(partial(record_commit, wrapper.alias))
    return handle
