"""Explanations of a run or a step, as reported by `graft explain`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import attrs
from attrs import frozen

from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import EventView, RunView, StepView
from graft.api.timestamps import iso
from graft.errors import UnknownRun
from graft.formatting import status_phrase
from graft.plan.undo_blocks import undo_paths
from graft.statuses import DEADLINE, FINAL, PLACED
from graft.use_cases.explanations.causes import Cause, find_causes, upstream_causes
from graft.use_cases.explanations.critical_path import PathLink, critical_path
from graft.use_cases.explanations.run_tree import RunTree
from graft.use_cases.explanations.time_spent import ACTIVITIES, Interval, TimeSpent

MAX_AWAITED: Final = 3  # awaited runs to describe, and steps of each
MAX_CHAIN: Final = 10  # runs to follow that each wait for the next


@frozen
class RunExplanation:
    """The causes for each notable step, the critical path, and the time breakdown of each of its links.

    Attributes:
        idle: The intervals during which the run was paused, interrupted or finished.
        took_ms: The duration of the run, which excludes those intervals and its time in a queue.
    """

    tree: RunTree
    causes: Sequence[tuple[StepView, Sequence[Cause]]]
    path: Sequence[PathLink]
    spent: Sequence[dict[str, int]]
    idle: Sequence[Interval]
    took_ms: int

    @property
    def elapsed_ms(self) -> int:
        return self.path[-1].until - self.path[0].since if self.path else 0

    def total(self) -> dict[str, int]:
        """Return the milliseconds spent on each kind of activity."""
        return {kind: sum(breakdown.get(kind, 0) for breakdown in self.spent) for kind in ACTIVITIES}

    def records(self) -> Iterator[dict[str, Any]]:
        view = self.tree.view
        yield {
            "type": "run",
            "run": view.run_id,
            "name": view.name,
            "status": view.condition,
            "reason": view.reason,
            "waiting": view.waiting,
            "is_parked": view.is_parked,
            "awaited_run": view.awaited_run or None,
            "app": view.app or None,
            "release": view.release or None,
            "took_ms": self.took_ms,
            "elapsed_ms": self.elapsed_ms,
            "spent": self.total(),
        }
        for step, step_causes in self.causes:
            yield _step_record(view, step, step_causes)
        for link, spent in zip(self.path, self.spent, strict=True):
            yield {
                "type": "link",
                "run": view.run_id,
                "path": link.path,
                "since": iso(link.since),
                "until": iso(link.until),
                "took_ms": unfinished_ms(spent),
                "spent": {kind: spent.get(kind, 0) for kind in ACTIVITIES},
            }


def unfinished_ms(spent: Mapping[str, int]) -> int:
    """Return the sum of a breakdown, without the time between the end of the run and its retry."""
    return sum(spent.values()) - spent.get("ended", 0)


async def read_progress(source: RunReader, view: RunView) -> dict[str, str]:
    """Return the latest progress of the run's running steps, by path."""
    if view.status in FINAL or view.is_interrupted:
        return {}
    return {update.path: update.text for update in await source.progress(view.run_id)}


async def read_awaited(source: RunReader, view: RunView) -> dict[str, list[Cause]]:
    """Return why the first few runs that a run waits for have not finished, by the path of the waiting step."""
    steps = islice((step for step in walk_steps(view.steps) if step.awaits_run), MAX_AWAITED)
    return {step.path: await _follow_waits(source, view.run_id, step.other_run) for step in steps}


async def _follow_waits(source: RunReader, waiter_id: str, run_id: str) -> list[Cause]:
    """Describe the state of an awaited run, then of the run that this one waits for, and so on."""
    chain = [waiter_id]
    causes: list[Cause] = []
    while run_id and len(chain) <= MAX_CHAIN:
        if run_id in chain:
            cycle = " -> ".join([*chain[chain.index(run_id) :], run_id])
            return [*causes, Cause("run", f"these runs wait for each other: {cycle}")]
        try:
            view = await source.get(run_id, brief=True, summarize=True)
        except UnknownRun:
            break
        causes += islice(_state_of_awaited(view), MAX_AWAITED)
        chain.append(run_id)
        run_id = view.awaited_run
    return causes


def _state_of_awaited(view: RunView) -> Iterator[Cause]:
    """Yield what an awaited run is doing, or what holds it up."""
    subject = f"run {view.run_id} {status_phrase(view.label)}"
    tree = RunTree(view)
    # Pending steps, scopes, functions and deadlines only follow the other steps, unless there are none.
    unfinished = [step for step in tree.steps.values() if step.status not in FINAL]
    leaves = (step for step in unfinished if step.status != "pending" and not step.children)
    steps = [step for step in leaves if not step.is_suspended and step.reason != DEADLINE] or unfinished[:1]
    if not steps:
        yield Cause("run", subject)
    for step in steps:
        if step.awaits_run and not view.paused:
            yield Cause("run", f"{subject}: {step.path} waits for run {step.other_run}")
            continue
        state = f"{subject}: {step.path} {status_phrase(view.label_of(step))}"
        if step.status == "waiting":
            state += f" ({step.reason})"
        cause = next(iter(find_causes(tree, step)), None)
        if cause is None:
            yield Cause("run", state)
        else:
            terminal_text = f"{state}; {cause.terminal_text}" if cause.terminal_text else ""
            yield Cause("run", f"{state}; {cause.text}", until=cause.until, terminal_text=terminal_text)


def explain_run(
    view: RunView,
    events: Sequence[EventView],
    now: int,
    progress: Mapping[str, str] | None = None,
    awaited: Mapping[str, Sequence[Cause]] | None = None,
) -> RunExplanation:
    """Explain a run from its complete history. `now` is in Unix milliseconds, and `awaited` is from `read_awaited`."""
    tree, notes = RunTree(view), progress or {}
    by_path: dict[str, list[EventView]] = {}
    for event in events:
        by_path.setdefault(event.path, []).append(event)
    run_events = by_path.get("", [])
    step_causes = [
        (
            step,
            find_causes(
                tree, step, by_path.get(step.path, ()), run_events=run_events, progress=notes.get(step.path, "")
            ),
        )
        for step in tree.steps.values()
    ]
    if awaited:
        for step, causes in step_causes:
            causes.extend(awaited.get(step.path, ()))
    since = min([view.started_at, *(event.at for event in events[:1])])  # include time spent queued
    until = view.ended_at or max([now, view.started_at, *(event.at for event in events[-1:])])
    path = critical_path(tree, since, max(since, until))
    spent = TimeSpent(tree, path, events)
    notable = [
        (step, reasons) for step, reasons in step_causes if reasons or step.status not in ("succeeded", "pending")
    ]
    return RunExplanation(
        tree, notable, path, [spent.breakdown(link) for link in path], spent.idle, view.took_ms(until)
    )


@frozen
class StepExplanation:
    """The causes of a step's state. `upstream_causes` lists the indirect dependencies that block it."""

    tree: RunTree
    step: StepView
    causes: Sequence[Cause]
    upstream: Sequence[Cause]
    events: Sequence[EventView]

    def records(self) -> Iterator[dict[str, Any]]:
        yield _step_record(self.tree.view, self.step, [*self.causes, *self.upstream])


async def explain_step(source: RunReader, view: RunView, path: str) -> StepExplanation:
    """Explain one step. `view` may be limited to the step's neighbourhood."""
    tree = RunTree(view)
    step = tree.steps[path]
    events = list(await source.events(view.run_id, step=path))
    run_events: list[EventView] = []
    if any(event.what in FINAL for event in events[:-1]):  # retries are recorded in the run's own events
        run_events = [event for event in await source.events(view.run_id) if not event.path]
    undo, progress = await _undo(source, tree, step), await read_progress(source, view)
    step_causes = [
        *find_causes(tree, step, events, run_events=run_events, undo=undo, progress=progress.get(path, "")),
        *(await _follow_waits(source, view.run_id, step.other_run) if step.awaits_run else ()),
        *await _changes(source, tree, step),
        *_placement(tree, step, events),
    ]
    return StepExplanation(tree, step, step_causes, list(upstream_causes(tree, step)), events)


def _placement(tree: RunTree, step: StepView, events: Sequence[EventView]) -> list[Cause]:
    """Return the recorded reasons for a step's member, or else the default rule if there were several members."""
    if step.placement:
        return [Cause("placement", step.placement)]
    was_placed = any(event.what == "running" and event.reason == PLACED + step.member for event in events)
    if not was_placed or step.status in ("queued", "waiting"):
        return []
    node = tree.node(step)
    eligible = " that match its `runs_on`" if node and node.runs_on else ""
    rule = f"among the least loaded members{eligible}, the nearest to the run's previous step"
    if node and node.resources:
        rule += " with enough free resources, unless one was reserved for it"
    return [Cause("placement", f"placed on {step.member} by the default rule: {rule}")]


async def _changes(source: RunReader, tree: RunTree, step: StepView) -> list[Cause]:
    """Return the cause of a cache miss, if the step had one."""
    node = tree.node(step)
    if node is None or node.cache is None or step.status != "succeeded":
        return []
    reason = (await source.step(tree.view.run_id, step.path)).why_ran
    return [Cause("cache", reason)] if reason else []


async def _undo(source: RunReader, tree: RunTree, step: StepView) -> StepView | None:
    """Look up the step's undo, which a partial view omits."""
    node, view = tree.node(step), tree.view
    if node is None or (node.undo is None and not step.children):
        return None
    for path in undo_paths(step.path):
        if path not in tree.steps and (events := list(await source.events(view.run_id, step=path))):
            return attrs.evolve(step, path=path, status=events[-1].what, reason=events[-1].reason, children=())
    return None


def _step_record(view: RunView, step: StepView, step_causes: Sequence[Cause]) -> dict[str, Any]:
    return {
        "type": "step",
        "run": view.run_id,
        "path": step.path,
        "status": view.condition_of(step),
        "reason": step.reason,
        "causes": [
            {
                "why": cause.code,
                "text": cause.text,
                "steps": list(cause.steps),
                "at": iso(cause.at),
                "until": iso(cause.until),
            }
            for cause in step_causes
        ],
    }
