"""The location of the calls that a step makes without naming one.

The default location comes from the environment and the working directory, so in a step it need not be the store of the
step's own run. A run that is started in another store and not awaited is lost: nothing resumes it there, and the store
may be deleted with the step's directory. Such a call is therefore refused, as is one that addresses a run there.

A step has no credentials for its own store, and paths and addresses have many spellings. So the default location is
asked whether it has the step's run.
"""

from __future__ import annotations

import os

from attrs import evolve

from graft.errors import Denied, StorageError, UnknownRun, UsageError
from graft.namespaces import namespace_of, unqualified
from graft.sdk.apps import apps_at, entered_apps, search_locations, with_options
from graft.sdk.arguments import resolve_location
from graft.sdk.calls import session_at
from graft.sdk.simulations import check_not_simulated
from graft.sdk.waiters import Waiter
from graft.use_cases.connections.location import Location, LocationArguments
from graft.usercode.calling_step import StepRun, calling_run, running_step, thread_owner
from graft.usercode.start_warnings import warn_of_repeated_start

_HINT = (
    "do this in the function of an async flow, with `await graft.astart(…)` or `await graft.aget_run(…)`; "
    "or pass `server` or `data`"
)


async def confine(
    waiter: Waiter, location: Location, given: LocationArguments, declared: LocationArguments | None = None
) -> Location:
    """Return the location for a call that starts a run without waiting for it, or addresses one. Raises UsageError.

    Args:
        location: The location that the call would have outside a step.
        given: The arguments of the call.
        declared: The arguments of the flow's app, if it has one.
    """
    run = calling_run()
    if run is None or given.has_address:
        return location
    if declared is None:
        if (own := _app_location(run)) is not None:
            return with_options(own, given)
    elif declared.has_address or apps_at(location):
        return location
    if not await _has_run(waiter, location, run):
        place = ",".join(location.servers) or location.data
        problem = f"in a step, this call would use {place}, which is not the store of its run {unqualified(run.id)}"
        raise UsageError(problem, hint=_HINT)
    return location


async def confine_search(waiter: Waiter, given: LocationArguments) -> list[Location]:
    """Return the locations in which to look for a run whose flow is unknown. Raises UsageError."""
    run = calling_run()
    if run is None or given.has_address:
        return search_locations(given)
    if _app_location(run) is not None:
        return search_locations(given, with_default=False)
    return [await confine(waiter, resolve_location(*given), given)]


def _app_location(run: StepRun) -> Location | None:
    """Return the location of the app whose worker runs the step, if one does."""
    return next((app.location for app in entered_apps if app.name == run.app), None)


async def _has_run(waiter: Waiter, location: Location, run: StepRun) -> bool:
    check_not_simulated(location)
    # Asking a data directory would create it.
    if not (location.is_remote or os.path.isdir(location.data)):  # noqa: ASYNC240 - one stat
        return False
    session = session_at(evolve(location, namespace=namespace_of(run.id)), waiter, is_app=bool(run.app))
    try:
        summary = await session.summary(unqualified(run.id))
    except UnknownRun, StorageError:
        return False
    except Denied:
        # The step has been given credentials for another namespace, so someone has chosen this cluster for it.
        return True
    # Another store may have a run with the same id.
    return run.started_ms in (0, summary.started_at)


def warn_if_step_is_repeated(flow: str) -> None:
    """Warn about a start without an id, if an earlier attempt at the calling step may have made it too."""
    step = running_step() or thread_owner()
    if step is not None and step.run is not None and step.is_repeat and not step.is_finished:
        warn_of_repeated_start(flow, unqualified(step.run.id))
