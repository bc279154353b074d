"""Listings of schedules, and the inbox items of dynamic ones that cannot start their flow.

There may be thousands, and a view is expensive, so the stored records are filtered first.
"""

from __future__ import annotations

import heapq
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, lru_cache
from operator import attrgetter
from typing import Final

from attrs import evolve

from graft.api.deployments import MomentView, ScheduleQuery, ScheduleView
from graft.api.dynamic_schedules import describe_rule, schedule_problem
from graft.api.runs import InboxItem
from graft.calendars import next_start
from graft.engine.driver.scheduler import NOT_DEPLOYED, pending_times
from graft.engine.driver.state.view import StateView
from graft.engine.records import Schedule, ScheduleFiring, schedule_key
from graft.engine.run_counts import QUEUED
from graft.engine.state import State
from graft.errors import ExpressionError
from graft.expressions.trees import walk
from graft.formatting import counted, join_names
from graft.namespaces import unqualified
from graft.plan.deployment import CHANGED_PARAM, MAX_SCHEDULES, decode_schedule
from graft.plan.flow_paths import flow_path
from graft.service.queries.deployment_views import find_version
from graft.service.queries.waits import WaitInspector
from graft.utilities.caches import LruCache

SLICE: Final = 100  # schedules that are examined before other tasks may run
_SHADOWS: Final = "the flow now declares the same name, which has no effect"
_REMEDY: Final = "switch to a version that can serve them, or replace or remove them"

# By rule and plan hash. The inbox is polled, and evaluating all params each time would take too long.
_problems: Final = LruCache[tuple[bytes, str], str](2 * MAX_SCHEDULES)


class ScheduleReader:
    """A reader of stored schedules for one request. Without `waits`, waiting runs are not counted."""

    def __init__(self, view: StateView, waits: WaitInspector | None = None) -> None:
        self._view = view
        self._waits = waits
        self._deployment = cache(view.deployment)

    async def select(
        self, schedules: Iterable[Schedule], query: ScheduleQuery, now: int, checkpoint: Callable[[], Awaitable[None]]
    ) -> list[ScheduleView]:
        """Describe the selected schedules by name, with their next times after `now` (wall ms)."""
        candidates = [schedule for schedule in schedules if not (query.is_declared and schedule.is_dynamic)]
        if query.by_urgency:
            candidates = _most_urgent(candidates, query.limit)
        views: list[ScheduleView] = []
        for count, schedule in enumerate(sorted(candidates, key=attrgetter("name")), 1):
            if self._matches(schedule, query):
                views.append(_brief_view(schedule) if query.is_brief else self._describe(schedule, now))
                if len(views) == query.limit and not query.by_urgency:
                    break
            if count % SLICE == 0:
                await checkpoint()
        return views

    def _matches(self, schedule: Schedule, query: ScheduleQuery) -> bool:
        if unqualified(schedule.name) <= query.after or (query.state == "paused" and not schedule.paused):
            return False
        if query.tenant or query.search:
            tenant, text = _searched(schedule.rule)
            if query.tenant not in ("", tenant) or not all(word in text for word in query.search.casefold().split()):
                return False
        if query.broken_by:
            return bool(self._problem(schedule, query.broken_by)) and not self._problem(schedule)
        return query.state != "broken" or bool(self._problem(schedule))

    def _describe(self, schedule: Schedule, now: int) -> ScheduleView:
        _, after = pending_times(schedule)
        described = describe_rule(schedule.rule, schedule.base, schedule.paused, after, now)
        graph = self._view.plan(schedule.plan)
        problem = self._problem(schedule)
        return evolve(
            described,
            name=schedule.name,
            flow=schedule.flow,
            next_at=None if problem else described.next_at,
            past=tuple(map(_moment_view, schedule.past)),
            flow_path="" if graph is None else flow_path(graph.plan),
            is_dynamic=schedule.is_dynamic,
            problem=problem,
            waiting_runs=0 if self._waits is None else _count_waiting(self._waits.engine.state, schedule.name),
        )

    def _problem(self, schedule: Schedule, version: int = 0) -> str:
        """Return why a schedule cannot start a version of its flow, by default the current one, or ""."""
        if not _may_be_broken(schedule):
            return ""
        deployment = self._deployment(schedule.flow)
        plan_hash, _ = schedule.target(deployment)
        if version and deployment is not None:
            plan_hash = find_version(deployment, version).plan
        key = schedule.rule, plan_hash
        if (problem := _problems.get(key)) is None:
            plan = None if (graph := self._view.plan(plan_hash)) is None else graph.plan
            problem = _problems.put(key, schedule_problem(decode_schedule(schedule.rule), plan, schedule.last_time))
        return problem

    def invalid_items(self, schedules: Iterable[Schedule]) -> Iterator[InboxItem]:
        """Yield an item for each flow whose current version conflicts with dynamic schedules."""
        by_flow = defaultdict[str, list[Schedule]](list)
        for schedule in schedules:
            if _may_be_broken(schedule) and not schedule.paused:
                by_flow[schedule.flow].append(schedule)
        for flow, group in by_flow.items():
            deployment = self._deployment(flow)
            rules = () if deployment is None else deployment.current.schedules
            declared = {decode_schedule(rule).name for rule in rules}
            names = defaultdict[str, list[str]](list)
            for schedule in group:
                name = unqualified(schedule.name)
                if (problem := self._problem(schedule)) or name in declared:
                    names[problem or _SHADOWS].append(name)
            if names:
                affected = sorted(name for same in names.values() for name in same)
                text = f"{counted(len(affected), 'schedule')} ({join_names(affected)}): {min(names)}; {_REMEDY}"
                since = min(schedule.last_time for schedule in group) if deployment is None else deployment.activated_at
                yield InboxItem("", flow, unqualified(flow), "invalid_schedule", text, since)


@lru_cache(maxsize=MAX_SCHEDULES)
def _searched(rule: bytes) -> tuple[str, str]:
    """Return the tenant of an encoded schedule, and the text that a search reads."""
    declared = decode_schedule(rule)
    words = [declared.name, declared.tenant]
    with suppress(ExpressionError):  # The schedule's `problem` reports that.
        words += (str(tree[1]) for tree in walk(declared.params) if tree[0] == "const")
    return declared.tenant, " ".join(words).casefold()


def _may_be_broken(schedule: Schedule) -> bool:
    """Return False for a declared schedule that the compiler has accepted."""
    return schedule.is_dynamic or CHANGED_PARAM.encode() in schedule.rule


def _brief_view(schedule: Schedule) -> ScheduleView:
    return ScheduleView(schedule.name, schedule.flow, "", "", 0, "", "", 0, schedule.paused, None, ())


def _count_waiting(state: State, name: str) -> int:
    """Count the runs of a schedule that wait for its key, or have it but wait for something else."""
    count = 0
    for key in (schedule_key(name), schedule_key(name, backfill=1)):
        holders = (state.unfinished_run(owner[0]) for owner in state.keys.all_holders(key))
        count += state.keys.count_waiting(key) + sum(run is not None and run.activity == QUEUED for run in holders)
    return count


def _most_urgent(schedules: Iterable[Schedule], limit: int) -> list[Schedule]:
    by_flow = defaultdict[str, list[Schedule]](list)
    for schedule in schedules:
        by_flow[schedule.flow].append(schedule)
    urgent: dict[str, Schedule] = {}
    for group in by_flow.values():
        skipped = [schedule for schedule in group if schedule.past and not schedule.past[-1].run_id]
        for candidates in (group, skipped):
            urgent |= {schedule.name: schedule for schedule in heapq.nsmallest(limit, candidates, key=_due_order)}
    return list(urgent.values())


def _due_order(schedule: Schedule) -> tuple[float, str]:
    start = None if schedule.paused else next_start(*pending_times(schedule))
    return math.inf if start is None else start, schedule.name


def _moment_view(firing: ScheduleFiring) -> MomentView:
    includes_itself = firing.missed > 0 and firing.why.startswith(("missed: ", NOT_DEPLOYED))
    return MomentView(firing.moment, firing.run_id, firing.why, firing.missed, firing.missed - includes_itself)
