"""The caller's way to send starts: from its own thread or loop, wherever a server or another process's owner listens.

Without either, an engine process has to provide the service, and gets the starts in a call.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path

from attrs import evolve

from graft.api.interaction import WAIT_SECONDS
from graft.api.spilled_values import is_oversized
from graft.api.starts import Start, StartOutcome
from graft.errors import ErrorCode, GraftError, RunConflict, Unreachable, UsageError
from graft.plan.apps import split_app_base
from graft.plan.spilled import is_spilled
from graft.sdk.calls import check_may_call, endpoint_of, session_at, waiting_for_run
from graft.sdk.client_threads import Endpoint
from graft.sdk.direct.routes import Route, routes
from graft.sdk.direct.sending import AwaitedRun, Report, Sender
from graft.sdk.messages import id_conflict, shut_down_error
from graft.sdk.tries import Tries
from graft.sdk.waiters import Waiter
from graft.security.keys import awaits_encryption
from graft.storage.blobs.buffers import Blobs
from graft.use_cases.connections.location import Location


async def send_start(
    waiter: Waiter, location: Location, start: Start, uploads: Blobs, awaited: AwaitedRun | None
) -> StartOutcome:
    """Send one start, or raise its refusal. It waits for as long as the run with its alias keeps the signal closed."""
    shutdowns = routes.shutdowns
    outcomes: dict[int, StartOutcome | GraftError] = {}
    while True:
        is_repeated = bool(outcomes)
        with waiting_for_run() if is_repeated or awaited is not None else nullcontext():
            await send_starts(waiter, location, [start], uploads, outcomes.__setitem__, awaited)
        outcome = outcomes[0]
        if isinstance(outcome, StartOutcome):
            if awaited is not None and not awaited.outcome.get("has_outputs") and routes.shutdowns != shutdowns:
                raise shut_down_error()
            return outcome
        if not (start.alias and isinstance(outcome, RunConflict) and outcome.code == ErrorCode.SIGNAL_CLOSED):
            raise outcome
        if routes.shutdowns != shutdowns:
            raise shut_down_error()
        # The run can finish only if it is running.
        await session_at(location, waiter, is_app=True).resume_alias(start.alias)
        start = evolve(start, wait_seconds=WAIT_SECONDS)


async def send_starts(
    waiter: Waiter,
    location: Location,
    starts: Sequence[Start],
    uploads: Blobs,
    report: Report,
    awaited: AwaitedRun | None = None,
    *,
    tries: Tries | None = None,
    outwaits_limits: bool = False,
) -> None:
    """Send starts that have ids, and `report` the outcome or the refusal of each, with its index.

    `uploads` has the payloads of their params. If this raises, the starts that it has not reported may have been
    accepted, and are safe to send again. `tries` learns which, provided that no start has a message.
    With `outwaits_limits`, a rate limit only delays them.
    """
    check_may_call(location)
    if location.is_remote and location.connect_timeout_seconds:
        starts = [evolve(start, resend_seconds=location.connect_timeout_seconds) for start in starts]
    unreported = dict(enumerate(starts))

    def report_once(index: int, outcome: StartOutcome | GraftError) -> None:
        report(index, _for_library(unreported.pop(index), outcome))

    if uploads and not any(is_spilled(value) for start in starts for value in start.params.values()):
        uploads = {}
    endpoint = endpoint_of(location, is_app=True)
    # An engine process refuses an owner that ignores the caller's master key.
    if endpoint is not None and (location.is_remote or not awaits_encryption(Path(location.data))):
        # Only an engine process can replace the owner of a data directory.
        with nullcontext() if location.is_remote else suppress(Unreachable):
            sendable = await _upload_values(waiter, location, dict(unreported), uploads, report_once)
            if sendable:
                route = routes.find(*endpoint) or await _add_route(waiter, endpoint)
                sender = Sender(
                    waiter,
                    route,
                    location,
                    sendable,
                    report_once,
                    awaited,
                    outwaits_limits=outwaits_limits,
                    tries=tries,
                )
                await sender.send()
    # Whatever has not gone directly to a member goes through the session, which can also open a data directory.
    if unreported:
        indexes = list(unreported)
        session = session_at(location, waiter, is_app=False)
        if tries is not None:
            await session.send_values({})  # If the store cannot be opened, no start has been tried.
            tries.begin(indexes)
        outcomes = await session.start_for_app(list(unreported.values()), uploads)
        for index, outcome in zip(indexes, outcomes, strict=True):
            if tries is not None and isinstance(outcome, GraftError):
                tries.note_error(index, outcome)
            report_once(index, outcome)


async def _upload_values(
    waiter: Waiter, location: Location, starts: dict[int, Start], uploads: Blobs, report: Report
) -> dict[int, Start]:
    """Have a session upload the large values of starts, and return the valid starts with references to them."""
    if uploads:
        await session_at(location, waiter, is_app=True).send_values(uploads)
    for index, start in list(starts.items()):
        if is_oversized(start):
            from graft.client.large_starts import spill_oversized  # lazy: few starts are this large

            try:
                starts[index], blobs = await waiter.compute(partial(spill_oversized, start))
            except UsageError as error:
                report(index, error)
                del starts[index]
            else:
                await session_at(location, waiter, is_app=True).send_values(blobs)
    return starts


async def _add_route(waiter: Waiter, endpoint: Endpoint) -> Route:
    location = endpoint.location
    if not location.is_remote:
        return routes.add(*endpoint, None)
    if location.tls_cert:  # The files must not be read in an event loop.
        return routes.add(*endpoint, await waiter.share(endpoint, partial(waiter.compute, location.load_security)))
    return routes.add(*endpoint, location.load_security())


def _for_library(start: Start, outcome: StartOutcome | GraftError) -> StartOutcome | GraftError:
    """Replace the conflict over the id of an app's run, whose hint is for the command line."""
    is_id_taken = isinstance(outcome, RunConflict) and "run_id" in outcome.fields and not start.alias
    if is_id_taken and split_app_base(str(start.base)) is not None:
        return id_conflict(str(start.run_id), "a different flow or different params")
    return outcome
