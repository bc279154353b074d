"""Sending a valid batch to the service in chunks, which bound the memory in flight and what an outage leaves open."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final, cast

import msgspec
from attrs import Factory, frozen

from graft.api.starts import Start, StartOutcome, nonce_of, with_queueing
from graft.errors import GraftError, UsageError
from graft.programs.task_defaults import default_digests
from graft.sdk.functions import _set_alias_hint, _warn_if_absorbed
from graft.sdk.start_order import split_into_rounds
from graft.sdk.starting import send_starts
from graft.sdk.tries import Tries, is_about_start
from graft.usercode.start_warnings import call_site, warn_of_other_params

if TYPE_CHECKING:
    from graft.programs.records import Program
    from graft.sdk.batches.calls import Calls
    from graft.sdk.batches.outcomes import Outcomes
    from graft.sdk.handles import AsyncRun
    from graft.sdk.recorded_starts import PreparedStart, Recorder
    from graft.sdk.waiters import Waiter
    from graft.use_cases.connections.location import Location
    from graft_dsl.python.steps import FlowFunction

MAX_CHUNK_STARTS: Final = 500
MAX_CHUNK_BYTES: Final = 4 << 20  # of arguments, unless one call alone has more


@frozen
class Batch:
    """Valid calls, each with its drawn id, and their starts and handles at the same positions."""

    flow: FlowFunction
    program: Program
    location: Location
    context: dict[str, str]
    calls: Calls = Factory(list)
    starts: list[PreparedStart] = Factory(list)
    handles: list[AsyncRun] = Factory(list)


async def record_batch(recorder: Recorder, batch: Batch, outcomes: Outcomes) -> None:
    """List the starts in a recording test."""
    for position, start in enumerate(batch.starts):
        try:
            outcome = recorder.record(start)
        except UsageError as error:
            outcomes.refused[position] = error
        else:
            _accept(batch, outcomes, position, outcome)


async def send_batch(waiter: Waiter, batch: Batch, outcomes: Outcomes) -> None:
    """Send the starts, and record their outcomes. A refusal stops nothing, and any other error the remaining chunks."""
    digests = default_digests(batch.flow)
    for chunk in _split(batch):
        try:
            await _send_chunk(waiter, batch, chunk, digests, outcomes)
        except Exception as error:
            outcomes.failure = error
        except BaseException as interruption:  # Ctrl-C, or the cancellation of either event loop
            interruption.add_note(f"{outcomes.describe()}; repeating it is safe only if each call has an `id`")
            raise
        if outcomes.failure is not None:
            return


async def _send_chunk(
    waiter: Waiter, batch: Batch, chunk: list[int], digests: Mapping[str, str], outcomes: Outcomes
) -> None:
    tries = Tries()

    def report(index: int, outcome: StartOutcome | GraftError) -> None:
        position = chunk[index]
        if isinstance(outcome, StartOutcome):
            _accept(batch, outcomes, position, outcome)
        elif is_about_start(outcome) and index not in tries.effective:
            _set_alias_hint(outcome, batch.starts[position].name.alias)
            outcomes.refused[position] = outcome
        elif outcomes.failure is None:
            outcomes.failure = outcome

    uploads: dict[str, bytes] = {}
    for position in chunk:
        uploads |= _blobs_of(batch.starts[position])
    requests = [_request_for(batch, position, digests) for position in chunk]
    try:
        await send_starts(waiter, batch.location, requests, uploads, report, tries=tries, outwaits_limits=True)
    finally:
        outcomes.unknown.update(chunk[index] for index in tries.effective if chunk[index] not in outcomes.accepted)


def _accept(batch: Batch, outcomes: Outcomes, position: int, outcome: StartOutcome) -> None:
    start = batch.starts[position]
    handle = batch.handles[position]
    handle.id = outcome.run_id
    handle.created = outcome.run_id == start.run_id if start.name.id is None else outcome.created
    outcomes.accepted[position] = handle
    if outcome.found_other_params:
        warn_of_other_params(call_site(), batch.program.plan.name, outcome.run_id)
    if (start.name.alias or start.name.id) and not outcome.created:
        _warn_if_absorbed(batch.program.plan.name, start.name.alias, outcome, batch.location)


def _request_for(batch: Batch, position: int, digests: Mapping[str, str]) -> Start:
    """Return the request for a call, which is the same each time that the call is repeated."""
    program = batch.program
    start = batch.starts[position]
    name = start.name
    request = Start(
        program.plan,
        start.values,
        program.base,
        start.run_id,
        retention=program.retention,
        alias=name.alias or "",
        context=batch.context,
        coalesce=name.coalesce or "",
        nonce=0 if name.id is None else nonce_of(batch.calls[position]._drawn_id) | 1,
        token=start.token,
        default_digests={} if name.is_generated else digests,
        is_id_generated=not name.is_id_chosen,
    )
    return with_queueing(request, start.queueing)


def _split(batch: Batch) -> Iterator[list[int]]:
    """Yield the positions of each chunk, whose starts are concurrent."""
    plan = batch.program.plan
    starts = [(plan, start.values, start.name.alias or start.name.coalesce or start.run_id) for start in batch.starts]
    for positions in split_into_rounds(starts):
        chunk: list[int] = []
        size = 0
        for position in positions:
            start = batch.starts[position]
            start_size = len(msgspec.json.encode(start.values)) + sum(map(len, _blobs_of(start).values()))
            if chunk and (len(chunk) >= MAX_CHUNK_STARTS or size + start_size > MAX_CHUNK_BYTES):
                yield chunk
                chunk = []
                size = 0
            chunk.append(position)
            size += start_size
        yield chunk


def _blobs_of(start: PreparedStart) -> dict[str, bytes]:
    return cast("dict[str, bytes]", start.blobs)
