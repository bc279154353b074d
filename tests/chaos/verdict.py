"""Final consistency checks after fault injection.

Compares the client's acknowledgements, the steps' execution log and each member's run histories. Order-specific checks
are in `checker.py`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import trio

from graft.api.runs import EventView
from graft.client.client import Client
from graft.errors import UnknownRun
from graft.statuses import FINAL, LOST_MEMBER
from tests.chaos.attending import Operator
from tests.chaos.checker import check_orders, grouped, over_limit, undone_for_nothing
from tests.chaos.evidence import Execution
from tests.chaos.flows import MAP_LIMIT, ORDER, RESULT
from tests.chaos.load import Load

END_SECONDS: Final = 120.0
CLOCK_MS: Final = 2.0  # event timestamps have millisecond resolution


async def judge(load: Load) -> Counter[str]:
    """Return summary counts, or raise AssertionError with the violations."""
    fleet = load.fleet
    async with fleet.client(*fleet.running) as client:
        statuses = await _await_ends(load, client)
    await fleet.settled()
    histories = await _histories(load, list(statuses))
    evidence = load.evidence()
    violations = [*load.problems, *_slots_exceeded(load, evidence)]
    violations += _check_histories(histories, evidence)
    orders = {run_id: status for run_id, status in statuses.items() if load.runs[run_id].flow == ORDER}
    of_orders = [execution for execution in evidence if execution.run_id in orders]
    violations += check_orders(of_orders, orders, {run_id: load.runs[run_id].params["shop"] for run_id in orders})
    violations += undone_for_nothing(of_orders, [event for run_id in orders for event in histories[run_id]])
    assert not violations, f"{len(violations)} violations:\n" + "\n".join(violations[:20])
    return Counter(
        runs=len(load.runs),
        existing=len(statuses),
        reads=load.reads,
        executions=len(evidence),
        **Counter(f"orders {status}" for status in orders.values()),
        lost=sum(event.reason.startswith(LOST_MEMBER) for events in histories.values() for event in events),
        doubts=sum(event.what == "uncertain" for events in histories.values() for event in events),
        undos=sum(execution.undoes != "" for execution in evidence),
    )


async def _await_ends(load: Load, client: Client) -> dict[str, str]:
    """Return the final statuses, checking that every acknowledged run exists and finishes as expected."""
    statuses = {}
    deadline = trio.current_time() + END_SECONDS
    for run_id, record in load.runs.items():
        try:
            with trio.fail_at(deadline):
                run = await client.get(run_id)
        except UnknownRun:
            assert record.started is None, f"the acknowledged run {run_id} is lost"
            continue
        if run.status not in FINAL:
            run = await Operator(load.fleet, load.evidence_file, run_id).finish(client, deadline)
        statuses[run_id] = run.status
        assert run.status in record.may_end, f"{run_id} {run.status}: {run.reason}"
        if record.flow != ORDER:
            assert run.outputs == {"result": RESULT}, f"{run_id}: {run.outputs}"
    return statuses


async def _histories(load: Load, existing: Sequence[str]) -> dict[str, Sequence[EventView]]:
    """Return the run histories, checking that all members agree."""
    histories: dict[str, Sequence[EventView]] = {}
    for id in load.fleet.running:
        async with load.fleet.client(id) as client:
            for run_id in existing:
                events = await client.events(run_id, stale=True)
                assert histories.setdefault(run_id, events) == events, f"{id} has another history of {run_id}"
    return histories


def _check_histories(histories: Mapping[str, Sequence[EventView]], evidence: Sequence[Execution]) -> Iterator[str]:
    executions = grouped(evidence, lambda execution: (execution.run_id, execution.step))
    for run_id, events in histories.items():
        yield from _map_limit_exceeded(run_id, events)
        steps: dict[str, list[EventView]] = {}
        for event in events:
            steps.setdefault(event.path, []).append(event)
        for path, of_step in steps.items():
            if any(event.attempt for event in of_step) and path and not path.endswith("/check"):
                yield from _faults_of_step(of_step, executions.get((run_id, path), []))


def _faults_of_step(events: Sequence[EventView], ran: Sequence[Execution]) -> Iterator[str]:
    """Yield a step's violations: unrecorded executions, success without its work, or execution after its end."""
    where = f"{events[0].run_id} {events[0].path}: {[(e.what, e.at, e.reason) for e in events]} {ran}"
    ends = [event for event in events if event.what in FINAL]
    if len(ends) > 1:
        yield f"it ended twice: {where}"
    if len(ran) > sum(event.what == "running" for event in events):
        yield f"it ran more often than it was given: {where}"
    if ends and ends[0].what == "succeeded" and all(execution.did is None for execution in ran):
        yield f"it succeeded, and did nothing: {where}"
    if ends and any(execution.began > ends[0].at + CLOCK_MS for execution in ran):
        yield f"it ran again after its end was recorded: {where}"


def _map_limit_exceeded(run_id: str, events: Sequence[EventView]) -> Iterator[str]:
    running: set[str] = set()
    for event in events:
        if event.path.startswith("each["):
            (running.add if event.what == "running" else running.discard)(event.path)
            if len(running) > MAP_LIMIT:
                yield f"{run_id} ran {sorted(running)} at once"


def _slots_exceeded(load: Load, evidence: Sequence[Execution]) -> Iterator[str]:
    """Yield a violation for each member that exceeded its slots."""
    slots = int(load.fleet.settings["resources.total"])
    for member, of_member in grouped(evidence, lambda execution: execution.member).items():
        yield from over_limit(f"slots of {member}", slots, of_member, lambda execution: execution.first)
