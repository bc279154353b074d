"""A member's checks that it can run a plan, so that a typo or a missing setting fails before any step runs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio
from attrs import frozen

from graft.api.bundles import split_base
from graft.dispatch.isolation.confinement import lacks_worker_user
from graft.dispatch.run_environments import RunEnvironments
from graft.engine.driver.host import Host
from graft.engine.driver.state.view import StateView
from graft.errors import UsageError
from graft.plan import Plan
from graft.plan.apps import split_app_base
from graft.plan.placement import EXECUTOR_NAME, external_executors, has_local_tasks
from graft.usercode.environments.flow_base import base_directory
from graft.worker.settings import HostSettings


@frozen
class ExecutorCheck:
    """A `PlanCheck`. `configured` is this member's `executors` setting."""

    host: Host
    environments: RunEnvironments
    configured: Mapping[str, Any]
    hosting: HostSettings

    async def __call__(self, plan: Plan, base: Path | str, run_id: str) -> None:
        policy = self.hosting.policy(namespace := plan.namespace)
        if policy.lacks_user:
            run = None if base else self.host.view.run_by_id(run_id)
            _refuse_member_access(plan, run.base if run else str(base), f"the flow {plan.name}")
        if not (names := external_executors(plan)):
            return
        if policy.executors and (forbidden := names.keys() - policy.executors):
            message = f"the namespace {namespace} may not use the executor `{min(forbidden)}`"
            raise UsageError(message, hint=f"it may use {', '.join(policy.executors)}")
        from graft.executors.definitions import check_executors, unknown_executor

        if (caller := self.environments.caller_of(run_id)) is not None:
            run = self.host.view.run_by_id(run_id)
            project = Path(base_directory(str(base) or (run.base if run else "")))
            environ = {os.fsdecode(name): os.fsdecode(value) for name, value in caller.variables.items()}
            await trio.to_thread.run_sync(check_executors, plan, project, self.configured, environ)
            return
        offered = (name for member in self.host.engine.state.members.values() for name in member.executors)
        known = {*self.configured, *filter(EXECUTOR_NAME.fullmatch, offered)}
        if unknown := names.keys() - known:
            raise unknown_executor(min(unknown), sorted(known))


def check_stored_plans(view: StateView, hosting: HostSettings) -> None:
    """Raise UsageError if a deployment, schedule or unfinished run has steps that this member would refuse."""
    if not hosting.lacks_user:
        return
    for subject, records in (
        ("the deployed flow", (deployment.current for deployment in view.deployments())),
        ("the scheduled flow", view.schedules()),
        ("an unfinished run of", view.heads_of(view.resident_runs())),  # Only apps have shelved runs.
    ):
        for hash, base in sorted({(record.plan, record.base) for record in records}):
            graph = None if split_app_base(base) else view.plan(hash)
            if graph is not None and hosting.policy(graph.plan.namespace).lacks_user:
                _refuse_member_access(graph.plan, base, f"{subject} {graph.plan.name}")


def _refuse_member_access(plan: Plan, base: str, subject: str) -> None:
    """Raise UsageError if a plan runs steps on a member, or has it send any directory to a job."""
    if has_local_tasks(plan) or (external_executors(plan) and split_base(base) is None):
        raise lacks_worker_user(plan.namespace, subject)
