"""The details of one step, and the items of a map or loop."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

import msgspec
from attrs import evolve

from graft.api.inspection import ItemQuery, OutlineQuery
from graft.api.logs import TRACEBACK_NOTE
from graft.api.protocol import RunReader
from graft.api.runs import NO_INPUTS, EventView, StepResult, StepView
from graft.api.timestamps import iso
from graft.errors import UnknownRun, UsageError
from graft.plan.tags import displayed
from graft.statuses import FINAL
from graft.use_cases.explanations.causes import Cause, find_causes, upstream_causes
from graft.use_cases.explanations.inspection.agent_steps import (
    agent_of,
    describe_inline_step,
    inline_inputs,
    is_inline,
    role_of,
)
from graft.use_cases.explanations.inspection.logs import read_log_page
from graft.use_cases.explanations.inspection.records import ItemList, StepDetail
from graft.use_cases.explanations.inspection.timeline import MAX_ATTEMPTS, read_events
from graft.use_cases.explanations.inspection.tree import OutlineTree
from graft.use_cases.explanations.outline import describe_node
from graft.use_cases.explanations.step_details import reconstruct_attempts

MAX_OUTPUT_BYTES: Final = 256 << 10
TOO_LARGE: Final = "The result is too large to display."
REPLACED: Final = "A later generation of the run has replaced this result."


async def read_items(reader: RunReader, query: ItemQuery) -> ItemList:
    """Return a page of items. Raises UnknownRun, or UsageError if the step is not a map or a loop."""
    tree = OutlineTree(await reader.inspect(OutlineQuery(query.run_id, query.path, query.at)))
    if tree.shape(tree.require(query.path)) not in ("map", "loop"):
        raise UsageError(f"step {query.path} is not a map or a loop")
    page = await reader.inspect(query)
    items = tuple(evolve(tree.describe(step, query.path), is_undone=step.path in page.undone) for step in page.steps)
    return ItemList(items, tree.counts.get(query.path, {}), None if page.next is None else str(page.next))


async def read_step(reader: RunReader, run_id: str, path: str, at: int | None = None) -> StepDetail:
    """Return the details of a step, now or as of the event `at`. Raises UnknownRun.

    Only the latest values and error of a step are stored, so an earlier state has them only if they still apply.
    """
    current = OutlineTree(await reader.inspect(OutlineQuery(run_id, path, with_items=True)))
    tree = current if at is None else OutlineTree(await reader.inspect(OutlineQuery(run_id, path, at, with_items=True)))
    step, latest = tree.require(path), current.steps.get(path)
    if at is not None and (latest is None or not _is_same_outcome(step, latest)):
        latest = None
    has_same_inputs = latest is not None or tree.view.generation == current.view.generation
    result = await _result(reader, current, step) if has_same_inputs else None
    inputs, node = NO_INPUTS if result is None else result.inputs, tree.node(step)
    output, note = _output(step, result, is_latest=latest is not None)
    events, run_events = await _events(reader, tree, step, current.view.generation)
    causes = [*find_causes(tree, latest or step, events, run_events=run_events), *upstream_causes(tree, step)]
    if step.has_out and result is not None and result.why_ran:
        causes.append(Cause("cache", result.why_ran))
    described = tree.describe(step)
    summary = "" if node is None else describe_node(node)
    shown_inputs = inputs.values
    if node is not None and is_inline(node):
        # Its target is a placeholder, and the key of an agent's step consists of hashes.
        role = role_of(node, result)
        summary = describe_inline_step(node, role)
        shown_inputs = inline_inputs(role, result)
        if role is not None and not agent_of(node):
            # An earlier release has recorded a line of pydantic-ai.
            described = evolve(described, line="")
    return StepDetail(
        step=described,
        doc="" if node is None else node.doc,
        summary=summary,
        inputs=shown_inputs,
        unknown_inputs=inputs.unknown,
        has_output=latest is not None and step.has_out,
        output=output,
        output_note=note,
        error=None if latest is None else latest.error,
        traceback="" if latest is None else await _traceback(reader, run_id, latest),
        attempts=tuple(reconstruct_attempts(events, step, run_events)[-MAX_ATTEMPTS:]),
        artifacts=() if latest is None else current.outline.artifacts,
        causes=tuple(causes),
        progress=await _progress(reader, tree, step) if at is None else "",
        cost=0.0 if latest is None else latest.cost,
        placement="" if latest is None else latest.placement,
    )


def _is_same_outcome(past: StepView, latest: StepView) -> bool:
    return past.status in FINAL and (past.status, past.ended_at) == (latest.status, latest.ended_at)


async def _result(reader: RunReader, tree: OutlineTree, step: StepView) -> StepResult | None:
    """Read a step's inputs and result, unless the result would be assembled from the items of a large map."""
    is_assembled = tree.shape(step) == "map" or step.kind == "group"
    if step.status != "pending" and not (is_assembled and tree.outline.collapsed):
        with suppress(UnknownRun):
            return await reader.step(tree.view.run_id, step.path, summarize=True)
    return None


def _output(step: StepView, result: StepResult | None, *, is_latest: bool) -> tuple[Any, str]:
    """Return the result to display, or the reason for omitting it."""
    if not step.has_out:
        return None, ""
    if not is_latest:
        return None, REPLACED
    if result is None or len(result.out or b"") > MAX_OUTPUT_BYTES:
        return None, TOO_LARGE
    return (None, REPLACED) if result.out is None else (displayed(msgspec.json.decode(result.out)), "")


async def _events(
    reader: RunReader, tree: OutlineTree, step: StepView, generation: int
) -> tuple[Sequence[EventView], Sequence[EventView]]:
    """Return the events that explain a step: its own and the run's. Only a retried run needs a scan of its history."""
    run_id, until = tree.view.run_id, tree.outline.seq
    if generation > 1:
        events = await read_events(reader, run_id, [step.path], until)
        return [event for event in events if event.path], [event for event in events if not event.path]
    if tree.outline.collapsed or not (step.started_at or step.ended_at):
        return (), ()
    return [event for event in await reader.events(run_id, step=step.path) if event.seq <= until], ()


async def _traceback(reader: RunReader, run_id: str, step: StepView) -> str:
    """Return the traceback that the failed attempt wrote at the end of its log."""
    if step.error is None or step.error.node != step.path or not step.attempt:
        return ""
    since, page = iso(step.started_at) or "", await read_log_page(reader, run_id, step.path)
    lines = [line for line in page.lines if line.attempt == step.error.attempt and line.time >= since]
    starts = [i for i, line in enumerate(lines, 1) if (line.stream, line.text) == ("graft", TRACEBACK_NOTE)]
    frames = takewhile(lambda line: line.stream == "err", lines[starts[-1] :] if starts else ())
    return "\n".join(line.text for line in frames)


async def _progress(reader: RunReader, tree: OutlineTree, step: StepView) -> str:
    node = tree.node(step)
    if node is None or node.heartbeat_ms is None or tree.view.condition_of(step) != "running":
        return ""
    return next((beat.text for beat in await reader.progress(tree.view.run_id) if beat.path == step.path), "")
