"""`App.schedule` and its relatives. A test that only records starts has no engine, so it keeps the schedules itself."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen

from graft.api.dynamic_schedules import (
    ScheduleKeys,
    ScheduleName,
    build_dynamic,
    check_schedule_params,
    full_name,
    params_as_given,
)
from graft.errors import UsageError
from graft.plan import Plan
from graft.plan.deployment import DeclaredSchedule, decode_schedule
from graft.plan.params import fields_read
from graft.platform.wall_clock import now_ms
from graft.sdk.app_tests import recorder_at
from graft.sdk.apps import apps_at
from graft.sdk.arguments import check_caller
from graft.sdk.calls import session_at
from graft.sdk.django_tests import refuse_start_in_django_test
from graft.sdk.in_steps import confine
from graft.sdk.waiters import Waiter
from graft.use_cases.connections.location import Location, LocationArguments
from graft.usercode.input_forms import input_form
from graft.usercode.task_params import task_params
from graft_dsl.python.app_tasks import as_flow, declared_function
from graft_dsl.python.options import Configured
from graft_dsl.python.recording import in_async_flow
from graft_dsl.python.references import Reference
from graft_dsl.python.runtime import get_runtime

if TYPE_CHECKING:
    from graft.api.deployments import Deploy, ScheduleView
    from graft.sdk.recorded_starts import RecordedSchedules
    from graft.sdk.session import CallerSession
    from graft_dsl.python.steps import FlowFunction


@frozen
class Scheduling:
    """The dynamic schedules of an app, for one call. `deploy_of` compiles a flow, given its name."""

    app: str
    flows: Mapping[str, FlowFunction]
    deploy_of: Callable[[str], Deploy]
    location: Location
    declared_location: LocationArguments
    waiter: Waiter

    async def put(self, flow: object, name: ScheduleName, keys: ScheduleKeys) -> None:
        store = await self._store()
        flow_name = self._name_of(flow)
        if flow_name not in self.flows:
            raise UsageError(f"the app {self.app} has no flow or task `{flow_name:.80}`")
        await store.put_schedule(*await self.waiter.compute(partial(self._prepare, flow_name, name, keys)))

    def _prepare(self, flow_name: str, name: ScheduleName, keys: ScheduleKeys) -> tuple[DeclaredSchedule, str]:
        """Return a valid schedule and the app's base. This may trace the flow and call its validators, so it blocks."""
        deploy = self.deploy_of(flow_name)
        rule = build_dynamic(deploy.plan.name, name, self._with_json_params(deploy.plan, self.flows[flow_name], keys))
        if any(declared.name == rule.name for declared in deploy.schedules):
            raise UsageError(f"the schedule {rule.name} is declared by its flow", hint="choose another name")
        check_schedule_params(rule, deploy.plan, now_ms())
        return rule, str(deploy.base)

    @staticmethod
    def _with_json_params(plan: Plan, flow: FlowFunction, keys: ScheduleKeys) -> ScheduleKeys:
        given = keys.get("params")
        if not isinstance(given, Mapping):
            return keys
        annotations = task_params(declared_function(flow)).annotations
        # These options see the JSON itself, before a model has added its defaults.
        options = plan.root.concurrency, plan.hooks, plan.root.nodes if plan.root.is_task else ()
        read_fields = set(fields_read(options))
        forms = {
            param.name: input_form(param.name, given[param.name], annotations.get(param.name, Any), read_fields)
            for param in plan.root.params
            if param.name in given and not (param.secret or isinstance(given[param.name], Reference))
        }
        return {**keys, "params": {**given, **forms}}

    async def remove(self, flow: object, name: ScheduleName) -> bool:
        store = await self._store()
        return await store.unschedule(full_name(self._name_of(flow), name))

    async def views(self, flow: object) -> list[ScheduleView]:
        store = await self._store()
        views = await store.schedules("" if flow is None else self._name_of(flow))
        # The values of its next run would stay the same for ever, once a program has saved the schedule again.
        return [
            evolve(view, params=params_as_given(decode_schedule(view.rule.encode()), Reference))
            for view in views
            if view.is_dynamic and view.app == self.app
        ]

    def _name_of(self, flow: object) -> str:
        """Return the name of a flow or a task. A string stands for itself, since a release may have dropped it."""
        if isinstance(flow, str):
            return flow
        for name, own in self.flows.items():
            if own is as_flow(flow):
                return name
        if isinstance(flow, Configured):
            raise UsageError("a schedule takes no options of a start", hint="pass the flow or the task without `using`")
        label = getattr(flow, "__name__", None) or repr(flow)
        hint = "declare it with `@app.flow` or `@app.task`"
        raise UsageError(f"`{label:.80}` is not a flow or a background task of the app {self.app}", hint=hint)

    async def _store(self) -> CallerSession | RecordedSchedules:
        if in_async_flow():
            get_runtime().refuse("a flow function cannot read or change schedules", "move the call into a task")
        check_caller("reads or changes schedules")
        if (recorder := recorder_at(self.location)) is not None:
            return recorder.schedules
        if not apps_at(self.location):
            refuse_start_in_django_test(is_app=True)
        given = LocationArguments(None, None, None)
        location = await confine(self.waiter, self.location, given, self.declared_location)
        return session_at(location, self.waiter, is_app=True)
