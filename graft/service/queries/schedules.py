"""Listings of schedules, and the inbox items of dynamic ones that cannot start their flow.

There may be thousands, and a view is expensive, so the stored records are filtered first.
"""

from __future__ import annotations

import heapq
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from attrs import evolve

from graft.api.deployments import MomentView, ScheduleQuery, ScheduleView
from graft.api.dynamic_schedules import describe_rule, schedule_problem
from graft.api.runs import InboxItem
from graft.calendars import next_start
from graft.engine.driver.scheduler import NOT_DEPLOYED
from graft.engine.driver.state.view import StateView
from graft.engine.records import Deployment, Schedule, ScheduleFiring
from graft.formatting import counted, join_names
from graft.namespaces import belongs_to, unqualified
from graft.plan.deployment import MAX_SCHEDULES, decode_schedule
from graft.plan.flow_paths import flow_path
from graft.utilities.caches import LruCache

_SHADOWS: Final = "the flow now declares the same name, which has no effect"
_REMEDY: Final = "roll back, or replace or remove the schedules"

# By rule and plan hash. The inbox is polled, and evaluating all params each time would take too long.
_problems: Final = LruCache[tuple[bytes, str], str](2 * MAX_SCHEDULES)


def select_schedules(schedules: Iterable[Schedule], namespace: str, flow: str, query: ScheduleQuery) -> list[Schedule]:
    """Return the selected schedules of a namespace by name. `flow` is a stored name, or "" for all."""
    own = (schedule for schedule in schedules if flow in ("", schedule.flow) and belongs_to(namespace, schedule.name))
    found = {schedule.name: schedule for schedule in own if query.matches(unqualified(schedule.name))}
    if not query.by_urgency:
        return [found[name] for name in sorted(found)[: query.limit or None]]
    by_flow = defaultdict[str, list[Schedule]](list)
    for schedule in found.values():
        by_flow[schedule.flow].append(schedule)
    urgent: set[str] = set()
    for group in by_flow.values():
        skipped = [schedule for schedule in group if schedule.past and not schedule.past[-1].run_id]
        for candidates in (group, skipped):
            urgent.update(schedule.name for schedule in heapq.nsmallest(query.limit, candidates, key=_due_order))
    return [found[name] for name in sorted(urgent)]


def _due_order(schedule: Schedule) -> tuple[float, str]:
    start = None if schedule.paused else next_start(schedule.rule, schedule.last_time)
    return math.inf if start is None else start, schedule.name


def schedule_view(view: StateView, schedule: Schedule, now: int) -> ScheduleView:
    """Describe a schedule, with its next time after `now` (wall ms)."""
    described = describe_rule(schedule.rule, schedule.base, schedule.paused, schedule.last_time, now)
    graph = view.plan(schedule.plan)
    problem = _problem(view, schedule, view.deployment(schedule.flow)) if schedule.is_dynamic else ""
    return evolve(
        described,
        name=schedule.name,
        flow=schedule.flow,
        next_at=None if problem else described.next_at,
        past=tuple(map(_moment_view, schedule.past)),
        flow_path="" if graph is None else flow_path(graph.plan),
        is_dynamic=schedule.is_dynamic,
        problem=problem,
    )


def _moment_view(firing: ScheduleFiring) -> MomentView:
    includes_itself = firing.missed > 0 and firing.why.startswith(("missed: ", NOT_DEPLOYED))
    return MomentView(firing.moment, firing.run_id, firing.why, firing.missed, firing.missed - includes_itself)


def _problem(view: StateView, schedule: Schedule, deployment: Deployment | None) -> str:
    """Return why a dynamic schedule cannot start the current version of its flow, or ""."""
    plan_hash, _ = schedule.target(deployment)
    key = schedule.rule, plan_hash
    if (problem := _problems.get(key)) is None:
        plan = None if (graph := view.plan(plan_hash)) is None else graph.plan
        problem = _problems.put(key, schedule_problem(decode_schedule(schedule.rule), plan, schedule.last_time))
    return problem


def invalid_schedules(view: StateView, schedules: Iterable[Schedule]) -> Iterator[InboxItem]:
    """Yield an item for each flow whose current version conflicts with dynamic schedules."""
    by_flow = defaultdict[str, list[Schedule]](list)
    for schedule in schedules:
        if schedule.is_dynamic and not schedule.paused:
            by_flow[schedule.flow].append(schedule)
    for flow, group in by_flow.items():
        deployment = view.deployment(flow)
        rules = () if deployment is None else deployment.current.schedules
        declared = {decode_schedule(rule).name for rule in rules}
        names = defaultdict[str, list[str]](list)
        for schedule in group:
            name = unqualified(schedule.name)
            if (problem := _problem(view, schedule, deployment)) or name in declared:
                names[problem or _SHADOWS].append(name)
        if names:
            affected = sorted(name for same in names.values() for name in same)
            text = f"{counted(len(affected), 'schedule')} ({join_names(affected)}): {min(names)}; {_REMEDY}"
            since = min(schedule.last_time for schedule in group) if deployment is None else deployment.activated_at
            yield InboxItem("", flow, unqualified(flow), "invalid_schedule", text, since)
