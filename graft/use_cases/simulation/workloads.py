"""Workload files, written by `graft runs --workload` and replayed on another cluster size by `graft sim --workload`.

The format is JSON Lines. Each line is a plan or a run, and a plan precedes its first run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import msgspec
import trio

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunSummary, RunView, StepView
from graft.engine.driver.state.evaluation import concurrency_key
from graft.errors import ExpressionError, PlanError, UnknownRun, UsageError
from graft.member.embedded.engine import SLOTS
from graft.plan import Plan, decode, encode
from graft.plan.actions import TASK_KINDS
from graft.plan.calls import is_async
from graft.sim.capacity import CapacityResult, CapacitySimulation, WorkloadAttempt, WorkloadRun, WorkloadStep
from graft.sim.flow.cluster import ClusterSetup
from graft.sim.flow.replay import RunRecording
from graft.statuses import FINAL
from graft.use_cases.explanations.outline import has_async_flow
from graft.use_cases.files import read_text
from graft.use_cases.simulation.recordings import read_recording
from graft.utilities.exception_groups import first_error, raise_unwrapped
from graft.utilities.suggestions import closest

BATCH_RUNS: Final = 32
MICRO: Final = 1000
WORKLOAD_HINT: Final = "create one with `graft runs --all --workload > runs.jsonl`"
KIND_ALIASES: Final = {"shell": "run"}  # names used in Python flows


async def workload_records(
    source: RunReader, runs: AsyncIterator[RunSummary], warn: Callable[[str], None]
) -> AsyncGenerator[dict[str, Any]]:
    """Yield the records for the runs that finished without being cancelled, except those with async flows."""
    left_out = Counter[str]()
    known: set[str] = set()
    while batch := await _next_batch(runs):
        for recording in await _read_batch(source, batch):
            if isinstance(recording, str):
                left_out[recording] += 1
                continue
            view = recording.view
            if view.plan_hash not in known:
                known.add(view.plan_hash)
                yield {"plan": view.plan_hash, "flow": msgspec.json.decode(encode(view.plan))}
            yield msgspec.to_builtins(_work_run(recording))
    for reason, count in left_out.items():
        warn(f"left out {count} run{'s' * (count != 1)}: {reason}")


async def _next_batch(runs: AsyncIterator[RunSummary]) -> list[RunSummary]:
    batch = []
    async for summary in runs:
        batch.append(summary)
        if len(batch) == BATCH_RUNS:
            break
    return batch


async def _read_batch(source: RunReader, batch: list[RunSummary]) -> list[RunRecording | str]:
    """Read runs concurrently, so that their round trips overlap. The results keep the order of `batch`."""
    if not trio.lowlevel.in_trio_run():  # A data directory is read without an event loop.
        return [await _read_run(source, summary) for summary in batch]
    results: dict[str, RunRecording | str] = {}

    async def read(summary: RunSummary) -> None:
        try:
            results[summary.run_id] = await _read_run(source, summary)
        except UnknownRun:
            results[summary.run_id] = "removed during the export"

    try:
        async with trio.open_nursery() as nursery:
            for summary in batch:
                nursery.start_soon(read, summary)
    except ExceptionGroup as group:
        raise_unwrapped(first_error(group))
    return [results[summary.run_id] for summary in batch]


async def _read_run(source: RunReader, summary: RunSummary) -> RunRecording | str:
    """Return a run's recording, or the reason to leave it out."""
    if summary.status not in FINAL:
        return "not finished"
    view = await source.get(summary.run_id)
    if view.ended_at is None:
        return "retried during the export"
    if view.templates or has_async_flow(view.plan):
        return f"a workload cannot have async flows, such as {view.name}"
    recording = await read_recording(source, view, with_results=False)
    return "cancelled, so the full duration is unknown" if recording.is_cancelled else recording


def _work_run(recording: RunRecording) -> WorkloadRun:
    view = recording.view
    assert view.ended_at is not None, "the run has finished"
    added = {addition.path: encode(addition.plan).decode() for addition in view.added}
    steps = {step.path: _work_step(step, recording, added.get(step.path, "")) for step in walk_steps(view.steps)}
    return WorkloadRun(view.run_id, view.plan_hash, recording.arrived_at, view.ended_at, _key(view), steps, view.cost)


def _key(view: RunView) -> str:
    """Return the run's concurrency key, or its id if the key depends on a secret."""
    try:
        return concurrency_key(view.plan, view.run_id, view.params, view.started_at)
    except ExpressionError:
        return view.run_id


def _work_step(step: StepView, recording: RunRecording, adds: str) -> WorkloadStep:
    attempts = tuple(
        WorkloadAttempt(
            None if end.took_us is None else end.took_us // MICRO,
            end.outcome.status,
            "" if end.outcome.error is None else end.outcome.error.type,
            end.outcome.retry_after_ms or end.helped_ms,
        )
        for end in recording.attempts.get(step.path, ())
    )
    took = (step.ended_at or 0) - (step.started_at or step.ended_at or 0)
    if step.status == "cancelled" and attempts and attempts[-1].took_ms is None:
        # Without a duration, it would keep its slot while the step that is to cancel it waits for one.
        earlier_ms = sum((attempt.took_ms or 0) + attempt.waits_ms for attempt in attempts[:-1])
        attempts = (*attempts[:-1], WorkloadAttempt(max(0, took - earlier_ms), "cancelled"))
    inside = tuple(unquote(child.path[len(step.path) + 1 : -1]) for child in step.children if _is_item(step, child))
    return WorkloadStep(step.status, max(0, took), attempts, inside, adds, step.cost)


def _is_item(step: StepView, child: StepView) -> bool:
    return child.path.startswith(f"{step.path}[")


def read_workload(name: str) -> tuple[dict[str, Plan], list[WorkloadRun]]:
    """Return the plans (by hash) and the runs in a workload file. Raises UsageError."""
    plans, runs = dict[str, Plan](), list[WorkloadRun]()
    for number, line in enumerate(read_text(Path(name)).split("\n"), 1):
        try:
            record = msgspec.json.decode(line) if line.strip() else {}
            if "flow" in record and "plan" in record:
                plans[record["plan"]] = decode(msgspec.json.encode(record["flow"]))
            elif record:
                runs.append(msgspec.convert(record, WorkloadRun))
                plans[runs[-1].plan]  # raises KeyError unless the plan came first
        except (KeyError, TypeError, ValueError, PlanError, RecursionError) as error:
            raise UsageError(f"{name}, line {number}: invalid workload: {error}", hint=WORKLOAD_HINT) from None
    for plan in (plan for plan in plans.values() if any(map(is_async, plan.blocks))):
        hint = "export the other flows only, with the filters of `graft runs`"
        raise UsageError(f"{name} has runs of `{plan.name}`, but a workload cannot contain async flows", hint=hint)
    if not runs:
        raise UsageError(f"{name} has no runs", hint=WORKLOAD_HINT)
    return plans, runs


def parse_slots(texts: Iterable[str]) -> tuple[tuple[str, int], ...]:
    """Parse `--slots run=8,python=2` on top of the default slots. Raises UsageError."""
    slots = dict(SLOTS)
    for text in (part for option in texts for part in option.split(",")):
        kind, _, number = (part.strip() for part in text.partition("="))
        kind = KIND_ALIASES.get(kind, kind)
        if kind != "*" and kind not in TASK_KINDS:
            close = closest(kind, TASK_KINDS)
            known = f"expected one of {', '.join(sorted(TASK_KINDS))}, or * for the total"
            hint = f"did you mean {close[0]}?" if close else known
            raise UsageError(f"--slots {text}: unknown step kind {kind}", hint=hint)
        if not number.isascii() or not number.isdigit() or not 0 < int(number) <= 100_000:
            raise UsageError(f"--slots {text}: expected a number of slots", hint=f"for example, --slots {kind}=8")
        slots[kind] = int(number)
    return tuple(slots.items())


def simulate_workload(
    name: str, members: int, slots: tuple[tuple[str, int], ...], hourly_cost: float = 0.0
) -> tuple[CapacityResult, ClusterSetup, list[int], int]:
    """Simulate a workload file. Return the result, the cluster, and the recorded run durations and makespan (ms)."""
    plans, runs = read_workload(name)
    setup = ClusterSetup(tuple(f"member-{number}" for number in range(1, members + 1)), slots)
    result = CapacitySimulation(plans, runs, setup, hourly_cost).simulate()
    recorded = [run.ended_at - run.arrived_at for run in runs]
    makespan = max(run.ended_at for run in runs) - min(run.arrived_at for run in runs)
    return result, setup, recorded, makespan
