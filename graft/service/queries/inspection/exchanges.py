"""The requests that a run has accepted, and the runs that it has started.

Neither has an index, so each query scans the rows of the one run, with checkpoints.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec

from graft.api.inspection import MAX_PAGE, RequestQuery, RequestSlice, RequestView, StartedQuery, StartedSlice
from graft.api.runs import RunSummary
from graft.engine.backlog import rows
from graft.engine.driver.state.interaction import receiver_of, stored_request
from graft.engine.driver.state.interaction_reader import InteractionReader
from graft.engine.operations.interaction import request_number
from graft.engine.records import NONE, REQUEST, Run, Step, decode_record, run_key, slot_key
from graft.errors import RunConflict
from graft.plan.tags import displayed
from graft.service.queries.inspection.states import Pacer, RunState
from graft.statuses import REQUEST_PREFIX

MAX_LISTED_BYTES: Final = 4096  # of the data of a request in a list


async def find_requests(state: RunState, query: RequestQuery, pacer: Pacer) -> RequestSlice:
    """Return the buffered requests and then the received ones, latest first."""
    run = state.run
    has_expired = run.has_requests and run.expired_histories > 0
    if query.id:
        request = _describe_request(state, request_number(REQUEST_PREFIX + query.id), is_brief=False)
        return RequestSlice(() if request is None else (request,), (), has_expired)

    positions = await _request_positions(state, pacer) if run.has_requests else []
    remaining = (position for position in positions if not query.below or position < query.below)
    limit = max(1, min(query.limit, MAX_PAGE))
    page = heapq.nlargest(limit + 1, remaining)
    requests = (_describe_request(state, high << 32 | low, is_brief=True) for _, _, high, low in page[:limit])
    following = page[limit - 1] if len(page) > limit else ()
    return RequestSlice(tuple(filter(None, requests)), following, has_expired)


async def _request_positions(state: RunState, pacer: Pacer) -> list[tuple[int, ...]]:
    """Return the scope and the ordinal of the wait that received each request, and the two halves of its number.

    A buffered request has the scope NONE, which is the highest, and its index in the buffer.
    """
    no = state.run.no
    buffered = {answer.number: (NONE, index) for index, answer in enumerate(state.run.buffered_answers)}
    key_length = len(slot_key(no, 0, REQUEST))
    positions: list[tuple[int, ...]] = []
    for key, _ in state.view.pages("values", run_key(no), run_key(no + 1), group=run_key(no)):
        if len(key) == key_length and key[-1] == REQUEST:
            number = int.from_bytes(key[-9:-1], "big")
            scope, ordinal = buffered.get(number) or receiver_of(state.view, no, number) or (0, 0)
            positions.append((scope, ordinal, number >> 32, number & NONE))
        if pacer.is_due():
            await pacer.checkpoint()
    return positions


def _describe_request(state: RunState, number: int, *, is_brief: bool) -> RequestView | None:
    """Return a request with its outcome, or None if the run has not accepted it or it has expired."""
    run = state.run
    stored = stored_request(state.view, run.no, number)
    if stored is None:
        return None
    name, id = (text.removeprefix(REQUEST_PREFIX) for text in stored)
    try:
        reply = InteractionReader(state.view, state.values).reply(run.id, id)
    except RunConflict:  # It has just expired.
        return None

    payload = state.view.answer(run.no, number) or b"null"
    is_omitted = is_brief and len(payload) > MAX_LISTED_BYTES
    note, received_at = _delivery(state, number)
    return RequestView(
        id=id,
        name=name,
        status=reply.status,
        data=None if is_omitted else displayed(msgspec.json.decode(payload)),
        is_omitted=is_omitted,
        note=note,
        received_at=received_at,
    )


def _delivery(state: RunState, number: int) -> tuple[str, int | None]:
    """Return the note that names the sender of a request, and the time at which a wait received it."""
    for answer in state.run.buffered_answers:
        if answer.number == number:
            return answer.why, None
    receiver = receiver_of(state.view, state.run.no, number)
    wait = None if receiver is None else state.values.step(state.run.no, *receiver)
    if wait is None or wait.answer != number:  # A restart has deleted the step.
        return "", None
    return wait.reason, wait.ended_wall or None


async def find_started(
    state: RunState, query: StartedQuery, summarize: Callable[[Run], RunSummary], pacer: Pacer
) -> StartedSlice:
    """Return the runs that a run has started, latest first."""
    view = state.view
    starter = state.run
    candidates: set[int] = set()
    for _, data in view.pages("steps", run_key(starter.no), run_key(starter.no + 1), group=run_key(starter.no)):
        step = decode_record("steps", data)
        peer = step.peer if isinstance(step, Step) else None
        if peer is not None and (no := view.run_no(peer.id)) is not None:
            candidates.add(no)
        if pacer.is_due():
            await pacer.checkpoint()

    # A restart deletes the steps that started earlier runs, so only the unfinished ones can still be found.
    has_restarted = starter.old_histories > 0
    limit = max(1, min(query.limit, MAX_PAGE))
    if has_restarted:
        stop = rows.number_part(query.below) if query.below else rows.END
        shelved = view.index(rows.started_by(starter.id), stop=stop, reverse=True)
        candidates.update(view.resident_runs(), map(rows.run_of, islice(shelved, limit + 1)))

    runs: list[Run] = []
    for no in sorted(candidates, reverse=True):
        if no <= starter.no or len(runs) > limit:
            break
        if not query.below or no < query.below:
            run = view.run(no)
            if run is not None and run.starter == starter.id:
                runs.append(run)
        if pacer.is_due():
            await pacer.checkpoint()
    following = runs[limit - 1].no if len(runs) > limit else None
    return StartedSlice(tuple(map(summarize, runs[:limit])), following, has_restarted)
