"""A member's check that the executors of a submitted plan exist, so that a typo fails before any step runs."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio
from attrs import frozen

from graft.config.namespaces import namespace_settings
from graft.dispatch.run_environments import RunEnvironments
from graft.engine.driver.host import Host
from graft.errors import UsageError
from graft.plan import Plan
from graft.plan.placement import EXECUTOR_NAME, external_executors
from graft.usercode.environments.flow_base import base_directory


@frozen
class ExecutorCheck:
    """A `PlanCheck`. `configured` and `namespaces` are this member's `executors` and `namespaces` settings."""

    host: Host
    environments: RunEnvironments
    configured: Mapping[str, Any]
    namespaces: Mapping[str, Any]

    async def __call__(self, plan: Plan, base: Path | str, run_id: str) -> None:
        if not (names := external_executors(plan)):
            return
        own = namespace_settings(self.namespaces).get(namespace := plan.namespace)
        if own and own.executors and (forbidden := names.keys() - own.executors):
            message = f"the namespace {namespace} may not use the executor `{min(forbidden)}`"
            raise UsageError(message, hint=f"it may use {', '.join(own.executors)}")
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
