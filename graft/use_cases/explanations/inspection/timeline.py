"""The timeline and the explanation of a run, both built on its critical path."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, Literal

from attrs import evolve

from graft.api.inspection import MAX_STEPS, EventQuery, ItemQuery, OutlineQuery
from graft.api.protocol import RunReader
from graft.api.runs import EventView, StepView
from graft.statuses import BAD
from graft.use_cases.explanations.explanation import RunExplanation, explain_run, read_awaited, unfinished_ms
from graft.use_cases.explanations.failures import failure_reason
from graft.use_cases.explanations.inspection.records import (
    ActivityTime,
    CriticalLink,
    Explanation,
    StepCauses,
    Timeline,
    TimelineBar,
    TimelineGap,
)
from graft.use_cases.explanations.inspection.tree import OutlineTree
from graft.use_cases.explanations.step_details import reconstruct_attempts
from graft.use_cases.explanations.time_spent import ACTIVITIES, Interval

MAX_ATTEMPTS: Final = 100  # the latest of each step
MAX_SAMPLED_MAPS: Final = 10  # each costs a scan of its items
MAX_FAILED_ITEMS: Final = 20  # per map
MAX_SLOWEST_ITEMS: Final = 5  # per map
GAP_STATUSES: Final[Mapping[str, Literal["finished", "paused", "interrupted"]]] = {
    "ended": "finished",
    "paused": "paused",
    "held": "interrupted",
}


async def read_events(reader: RunReader, run_id: str, paths: Sequence[str], until: int) -> list[EventView]:
    """Return the events of the run itself and of some steps, up to the cursor `until`."""
    query, events = EventQuery(run_id, ("", *paths)), list[EventView]()
    while True:
        page = await reader.inspect(query)
        events += page.events
        if not page.has_more or events[-1].seq >= until:
            return [event for event in events if event.seq <= until]
        query = evolve(query, cursor=events[-1].seq)


async def _read_tree(reader: RunReader, run_id: str) -> OutlineTree:
    return OutlineTree(await reader.inspect(OutlineQuery(run_id, with_items=True)))


def _links(explanation: RunExplanation) -> tuple[CriticalLink, ...]:
    links = zip(explanation.path, explanation.spent, strict=True)
    return tuple(CriticalLink(link.path, link.since, link.until, unfinished_ms(spent), spent) for link, spent in links)


async def _notable_items(reader: RunReader, tree: OutlineTree) -> dict[str, list[StepView]]:
    """Return the first failed items and the slowest ones of the large maps and loops, in the order of their starts."""
    paths = [path for path in tree.outline.collapsed if path in tree.counts and path in tree.steps]
    paths.sort(key=lambda path: "failed" not in tree.counts[path])
    notable = {}
    for path in paths[:MAX_SAMPLED_MAPS]:
        query = ItemQuery(tree.view.run_id, path)
        items = (await reader.inspect(evolve(query, limit=MAX_SLOWEST_ITEMS, slowest=True))).steps
        if failed := tree.counts[path].get("failed"):
            items += (await reader.inspect(evolve(query, status="failed", limit=min(failed, MAX_FAILED_ITEMS)))).steps
        started = {item.path: item for item in items if item.started_at is not None}
        notable[path] = sorted(started.values(), key=lambda item: item.started_at or 0)
    return notable


def _rows(tree: OutlineTree, notable: Mapping[str, Sequence[StepView]]) -> Iterator[tuple[StepView, str, int]]:
    """Yield each step that has started, with its parent and its depth."""
    for step, depth in tree.walk():
        if step.started_at is not None:
            yield step, tree.scope(step.path), depth
            yield from ((item, step.path, depth + 1) for item in notable.get(step.path, ()))


def _gaps(idle: Iterable[Interval], bars: Sequence[TimelineBar], end: int) -> Iterator[TimelineGap]:
    """Yield the idle intervals up to `end`. Running attempts continue in a pause, so its gap starts after them."""
    attempts = [attempt for bar in bars for attempt in bar.attempts]
    for since, until, activity in idle:
        continuing = (attempt for attempt in attempts if activity == "paused" and attempt.started_at <= since)
        start = max([since, *(attempt.ended_at or end for attempt in continuing)])
        if start < min(until, end):
            yield TimelineGap(start, until if until <= end else None, GAP_STATUSES[activity])


async def read_timeline(reader: RunReader, run_id: str, now: int) -> Timeline:
    tree = await _read_tree(reader, run_id)
    notable = await _notable_items(reader, tree)
    paths = [*tree.steps, *(item.path for items in notable.values() for item in items)]
    events = await read_events(reader, run_id, paths, tree.outline.seq)
    explanation = explain_run(tree.outline.view, events, now)
    links, critical = _links(explanation), Counter[str]()
    for link in links:
        critical.update(dict.fromkeys((link.path, *tree.scopes(link.path)), link.took_ms))
    by_path: dict[str, list[EventView]] = {}
    for event in events:
        by_path.setdefault(event.path, []).append(event)
    rows, bars = list(_rows(tree, notable)), []
    for step, parent, depth in rows[:MAX_STEPS]:
        node = evolve(tree.describe(step), parent=parent)
        attempts = reconstruct_attempts(by_path.get(step.path, ()), step, by_path.get("", ()))[-MAX_ATTEMPTS:]
        unlisted = sum(node.counts.values()) if step.path in tree.outline.collapsed else 0
        omitted = max(0, unlisted - len(notable.get(step.path, ())))
        bars.append(TimelineBar(node, depth, tuple(attempts), critical[step.path], omitted))
    since = links[0].since if links else tree.view.started_at
    until = since + explanation.elapsed_ms
    is_truncated = tree.outline.is_truncated or len(bars) < len(rows)
    return Timeline(since, until, tuple(bars), tuple(_gaps(explanation.idle, bars, until)), links, is_truncated)


async def read_explanation(reader: RunReader, run_id: str, now: int) -> Explanation:
    tree = await _read_tree(reader, run_id)
    events = await read_events(reader, run_id, list(tree.steps), tree.outline.seq)
    explanation = explain_run(tree.outline.view, events, now, awaited=await read_awaited(reader, tree.outline.view))
    spent = (ActivityTime(code, ACTIVITIES[code], took) for code, took in explanation.total().items() if took)
    listed, notable = list(explanation.causes), await _notable_items(reader, tree)
    listed += ((item, ()) for items in notable.values() for item in items if item.status in BAD)
    steps = (
        StepCauses(step.path, tree.view.condition_of(step), failure_reason(step), tuple(causes), step.parks_run)
        for step, causes in listed
    )
    return Explanation(explanation.took_ms, explanation.elapsed_ms, tuple(spent), tuple(steps), _links(explanation))
