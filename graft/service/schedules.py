"""Operations on schedules. `graft.engine.driver.scheduler` fires them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import trio

from graft.api.bundles import absolute_base
from graft.api.starts import Start
from graft.api.validation import refuse_app_base, scheduled_params
from graft.calendars import scheduled_times
from graft.engine.commands import PauseSchedule, PutSchedule, RemoveSchedules, SetSchedules
from graft.engine.driver.host import Host
from graft.engine.graph import PlanGraph
from graft.engine.records import Schedule
from graft.engine.registries.schedules import CHANGED, UNDECLARED
from graft.errors import RunConflict, UnknownFlow, UsageError
from graft.namespaces import qualify, unqualified
from graft.plan import Plan, plan_hash
from graft.plan.apps import is_same_app, split_app_base
from graft.plan.deployment import DeclaredSchedule, RunRetention, decode_schedule, encode_schedule, scheduled_run_id
from graft.service.attribution import format_attribution
from graft.service.plan_registry import PlanRegistry


class ScheduleOperations:
    """The schedule operations of one member. `start` is `Runs.start_run`."""

    def __init__(
        self, host: Host, plans: PlanRegistry, start: Callable[[Start, str, int, str], Awaitable[str]]
    ) -> None:
        self._host, self._plans, self._start = host, plans, start

    async def declare(
        self,
        plan: Plan,
        schedules: Sequence[DeclaredSchedule],
        *,
        base: Path | str,
        retention: RunRetention | None = None,
    ) -> None:
        """Replace all schedules of a flow."""
        refuse_app_base(base)
        self._plans.check_replacement(plan)
        await self._plans.register(plan, retention)
        rules = tuple(map(encode_schedule, schedules))
        command = SetSchedules(plan_hash(plan), absolute_base(base), rules, **self._host.stamp())
        applied = await self._plans.submit_with_plan(plan, command, retention)
        if applied.refused is not None:
            raise UsageError(f"the schedules were rejected: {applied.refused}")

    async def put(self, namespace: str, schedule: DeclaredSchedule, app_base: str) -> None:
        """Create or replace a dynamic schedule. Raises UsageError.

        `app_base` is that of the caller's app, which has checked the params itself. Its release need not be the current
        one, and its flow may not be deployed yet.
        """
        from graft.api.dynamic_schedules import check_dynamic, check_schedule_params
        from graft.service.queries.deployment_views import find_deployment

        view = self._host.view
        rule = check_dynamic(schedule)
        name = qualify(namespace, schedule.name)
        flow = name.partition(":")[0]
        base = app_base if app_base and view.deployment(flow) is None else find_deployment(view, flow).current.base
        if not app_base:
            plan, _ = self._target(Schedule(name=name, flow=flow))
            check_schedule_params(schedule, plan.plan, self._host.wall_time())
        elif not is_same_app(base, app_base):
            raise UsageError(f"the flow {unqualified(flow)} that is deployed here does not belong to this app")
        while True:
            stored = view.schedule(name)
            if stored is not None and stored.is_dynamic and stored.rule == rule:
                return
            replaces = b"" if stored is None else stored.rule
            command = PutSchedule(flow, rule, replaces, base if split_app_base(base) else "", **self._host.stamp())
            refusal = (await self._host.submitter.request(command)).refused
            if refusal is None:
                return
            if refusal != CHANGED:
                raise RunConflict(f"the schedule {schedule.name} was not created: {refusal}")

    async def remove(self, names: Sequence[str]) -> list[str]:
        """Delete schedules, and return the names of those that existed. Their runs continue."""
        existing = [name for name in names if self._host.view.schedule(name) is not None]
        if existing:
            await self._host.submitter.request(RemoveSchedules(tuple(existing), **self._host.stamp()))
        return existing

    async def pause(self, name: str, reason: str = "", *, undo: bool = False, by: str = "") -> None:
        """Pause a schedule, or unpause it with `undo`. Runs missed while paused are not backfilled."""
        self._schedule(name)
        command = PauseSchedule(name, not undo, format_attribution(by, reason), **self._host.stamp())
        await self._host.submitter.request(command)
        if undo and self._schedule(name).paused == UNDECLARED:
            hint = "it resumes when a worker of its app that has imported it connects"
            raise RunConflict(f"{unqualified(name)} is still paused {UNDECLARED}", hint=hint)

    async def trigger(self, name: str, run_id: str | None = None, *, by: str = "") -> str:
        """Start a schedule's run now, unless it would overlap another. Repeating a `run_id` returns that run."""
        schedule, view = self._schedule(name), self._host.view
        plan, base = self._target(schedule)
        existing = None if run_id is None else view.run_by_id(run_id)
        scheduled_at = self._host.environment.clock.wall() if existing is None else existing.scheduled_time
        params = scheduled_params(decode_schedule(schedule.rule), plan.plan, scheduled_at)
        start = Start(plan.plan, params, base, run_id, schedule=name, moment=scheduled_at)
        try:
            return await self._start(start, plan.hash, 0, by)
        except RunConflict:
            if existing is not None or run_id is None or view.run_by_id(run_id) is None:
                raise
        return await self.trigger(name, run_id, by=by)  # a concurrent repeat started it, with another scheduled time

    async def backfill(
        self, name: str, times: Sequence[int], parallel: int, *, no_triggers: bool = False, by: str = ""
    ) -> list[str]:
        """Queue a run for each of `times` that has none, oldest first, and return their ids."""
        from graft.api.deployments import MAX_BACKFILL_BATCH
        from graft.service.backfill_limits import limit_parallel

        if len(times) > MAX_BACKFILL_BATCH or not 1 <= parallel <= MAX_BACKFILL_BATCH:
            raise UsageError(f"a backfill takes up to {MAX_BACKFILL_BATCH} times, and `parallel` from 1 to that number")
        schedule, view, now = self._schedule(name), self._host.view, self._host.environment.clock.wall()
        graph, base = self._target(schedule)
        rule = decode_schedule(schedule.rule)
        starts = []
        for at in sorted(set(times)):  # validate all of them before the first start
            if not 0 <= at <= now or next(scheduled_times(rule, at - 1), None) != at:
                raise UsageError(f"{at} is not a past scheduled time of {name}")
            if view.run_no(run_id := scheduled_run_id(name, at)) is None:
                params = scheduled_params(rule, graph.plan, at)
                start = Start(graph.plan, params, base, run_id, schedule=name, moment=at, no_triggers=no_triggers)
                starts.append(start)
            await trio.lowlevel.checkpoint()
        parallel = limit_parallel(graph.plan, ((str(start.run_id), start.params) for start in starts), parallel, now)
        return [await self._start(start, graph.hash, parallel, by) for start in starts]

    def _target(self, schedule: Schedule) -> tuple[PlanGraph, str]:
        """Return the plan and the base of a schedule's runs. Raises UnknownFlow."""
        view = self._host.view
        hash, base = schedule.target(view.deployment(schedule.flow))
        graph = view.plan(hash)
        if graph is None:
            raise UnknownFlow(f"the flow of the schedule {unqualified(schedule.name)} is not deployed")
        return graph, base

    def _schedule(self, name: str) -> Schedule:
        schedule = self._host.view.schedule(name)
        if schedule is None:
            raise UsageError(f"there is no schedule {name[:80]}", hint="`graft schedule ls` lists them")
        return schedule
