"""The timeline and the explanation of a run, both built on its critical path."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from attrs import evolve

from graft.api.inspection import MAX_STEPS, EventQuery, OutlineQuery
from graft.api.protocol import RunReader
from graft.api.runs import EventView
from graft.app.analysis.explanation import RunExplanation, explain_run
from graft.app.analysis.inspection.records import (
    ActivityTime,
    CriticalLink,
    Explanation,
    StepCauses,
    Timeline,
    TimelineBar,
)
from graft.app.analysis.inspection.tree import OutlineTree
from graft.app.analysis.step_details import reconstruct_attempts
from graft.app.analysis.time_spent import ACTIVITIES

MAX_ATTEMPTS: Final = 100  # the latest of each step


async def read_events(reader: RunReader, run_id: str, paths: Sequence[str], until: int) -> list[EventView]:
    """Return the events of the run itself and of some steps, up to the cursor `until`."""
    query, events = EventQuery(run_id, ("", *paths)), list[EventView]()
    while True:
        page = await reader.inspect(query)
        events += page.events
        if not page.has_more or events[-1].seq >= until:
            return [event for event in events if event.seq <= until]
        query = evolve(query, cursor=events[-1].seq)


async def _explain(reader: RunReader, run_id: str, now: int) -> tuple[OutlineTree, list[EventView], RunExplanation]:
    tree = OutlineTree(await reader.inspect(OutlineQuery(run_id, with_items=True)))
    events = await read_events(reader, run_id, list(tree.steps), tree.outline.seq)
    return tree, events, explain_run(tree.outline.view, events, now)


def _links(explanation: RunExplanation) -> tuple[CriticalLink, ...]:
    links = zip(explanation.path, explanation.spent, strict=True)
    return tuple(CriticalLink(link.path, link.since, link.until, spent) for link, spent in links)


async def read_timeline(reader: RunReader, run_id: str, now: int) -> Timeline:
    tree, events, explanation = await _explain(reader, run_id, now)
    links, critical = _links(explanation), Counter[str]()
    for link in links:
        critical.update(dict.fromkeys((link.path, *tree.scopes(link.path)), link.until - link.since))
    by_path: dict[str, list[EventView]] = {}
    for event in events:
        by_path.setdefault(event.path, []).append(event)
    started = [(step, depth) for step, depth in tree.walk() if step.started_at is not None]
    bars = []
    for step, depth in started[:MAX_STEPS]:
        attempts = reconstruct_attempts(by_path.get(step.path, ()), step)[-MAX_ATTEMPTS:]
        bars.append(TimelineBar(tree.describe(step), depth, tuple(attempts), critical[step.path]))
    since = links[0].since if links else tree.view.started_at
    is_truncated = tree.outline.is_truncated or len(bars) < len(started)
    return Timeline(since, since + explanation.elapsed_ms, tuple(bars), links, is_truncated)


async def read_explanation(reader: RunReader, run_id: str, now: int) -> Explanation:
    tree, _, explanation = await _explain(reader, run_id, now)
    spent = (ActivityTime(code, ACTIVITIES[code], took) for code, took in explanation.total().items() if took)
    steps = (
        StepCauses(step.path, tree.view.condition_of(step), step.reason, tuple(causes))
        for step, causes in explanation.causes
    )
    return Explanation(explanation.elapsed_ms, tuple(spent), tuple(steps), _links(explanation))
