"""`App.schedule` and its relatives. A test that only records starts has no engine, so it keeps the schedules itself."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from graft.api.dynamic_schedules import ScheduleKeys, ScheduleName, build_dynamic, check_schedule_params, full_name
from graft.errors import UsageError
from graft.plan.deployment import DeclaredSchedule
from graft.platform.wall_clock import now_ms
from graft.programs.params import check_as_json
from graft.sdk.app_tests import recorder_at
from graft.sdk.apps import apps_at
from graft.sdk.arguments import check_caller
from graft.sdk.calls import session_at
from graft.sdk.django_tests import refuse_start_in_django_test
from graft.sdk.in_steps import confine
from graft.sdk.waiters import Waiter
from graft.use_cases.connections.location import LocationArguments
from graft.usercode.task_params import task_params
from graft_dsl.python.app_tasks import TaskFlow, as_flow
from graft_dsl.python.references import Reference

if TYPE_CHECKING:
    from graft.api.deployments import ScheduleView
    from graft.apps.app import App
    from graft.sdk.recorded_starts import RecordedSchedules
    from graft.sdk.session import CallerSession


async def schedule(app: App, waiter: Waiter, flow: object, name: ScheduleName, keys: ScheduleKeys) -> None:
    store = await _store(app, waiter)
    flow_name = _name_of(app, flow)
    if flow_name not in app.flows:
        raise UsageError(f"the app {app.name} has no flow or task `{flow_name:.80}`")
    rule, base = await waiter.compute(partial(_prepare, app, flow_name, name, keys))
    await store.put_schedule(rule, base)


def _prepare(app: App, flow_name: str, name: ScheduleName, keys: ScheduleKeys) -> tuple[DeclaredSchedule, str]:
    """Return a valid schedule and the app's base. This may trace the flow and call its validators, so it blocks."""
    deploy = app._deploys.get(flow_name) or app._compile(flow_name)
    rule = build_dynamic(deploy.plan.name, name, keys)
    if any(declared.name == rule.name for declared in deploy.schedules):
        raise UsageError(f"the schedule {rule.name} is declared by its flow", hint="choose another name")
    check_schedule_params(rule, deploy.plan, now_ms())
    flow = app.flows[flow_name]
    annotations = task_params(flow.task.function if isinstance(flow, TaskFlow) else flow.function).annotations
    given = keys.get("params") or {}
    for param in deploy.plan.root.params:
        if param.name in given and not isinstance(given[param.name], Reference):
            check_as_json(param, annotations.get(param.name, Any), given[param.name])
    return rule, str(deploy.base)


async def unschedule(app: App, waiter: Waiter, flow: object, name: ScheduleName) -> bool:
    store = await _store(app, waiter)
    return await store.unschedule(full_name(_name_of(app, flow), name))


async def list_schedules(app: App, waiter: Waiter, flow: object) -> list[ScheduleView]:
    store = await _store(app, waiter)
    views = await store.schedules("" if flow is None else _name_of(app, flow))
    return [view for view in views if view.is_dynamic and view.app == app.name]


def _name_of(app: App, flow: object) -> str:
    """Return the name of one of an app's flows or tasks. A string stands for itself, since a release may drop one."""
    if isinstance(flow, str):
        return flow
    function = as_flow(flow)
    for name, own in app.flows.items():
        if own is function:
            return name
    hint = "declare it with `@app.flow` or `@app.task`"
    raise UsageError(f"{flow!r:.80} is not a flow or a background task of the app {app.name}", hint=hint)


async def _store(app: App, waiter: Waiter) -> CallerSession | RecordedSchedules:
    check_caller()
    if (recorder := recorder_at(app.location)) is not None:
        return recorder.schedules
    if not apps_at(app.location):
        refuse_start_in_django_test(is_app=True)
    location = await confine(waiter, app.location, LocationArguments(None, None, None), app._location_arguments)
    return session_at(location, waiter, is_app=True)
