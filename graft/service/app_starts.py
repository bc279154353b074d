"""The plan of a new run of an app, whose starter may have another release than the current one.

The run gets the current release's code, so it must also get the limits and hooks that this code relies on. Usually it
simply gets the current plan. If the params of an async flow differ, the run keeps those that its starter declares, and
the worker that binds them decides whether it can continue. A DAG keeps them only if the current plan rejects them.

Schedules, triggers and flows start the deployed plan in the first place. The engine then ramps any of these starts
(`graft.engine.operations.ramps`). One that keeps the plan of a candidate always goes to that.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Protocol

from attrs import evolve

from graft.api.starts import Start
from graft.api.validation import validate_params
from graft.engine.driver.host import Host
from graft.engine.records import DeployedVersion
from graft.engine.state import State
from graft.errors import InvalidParams
from graft.plan import Plan
from graft.plan.apps import is_same_app, release_key, release_of
from graft.plan.calls import is_async
from graft.plan.params import params_read
from graft.plan.targets import partial_hooks
from graft.plan.task_runs import required_by_options


class _Named(Protocol):
    @property
    def name(self) -> str: ...


def current_version(state: State, start: Start) -> DeployedVersion | None:
    """Return the version of a start's flow in the current release of its app, if there is one."""
    deployment = state.deployments.get(start.plan.stored_name)
    if deployment is None or not is_same_app(deployment.current.base, str(start.base)):
        return None
    return deployment.current


def on_current_release(host: Host, start: Start, hash: str, named: Collection[str]) -> Start:
    """Return a validated start with the limits and hooks of the current release. Raises InvalidParams.

    `hash` is that of its plan, and `named` has the params that its caller gave.
    """
    state = host.engine.state
    version = current_version(state, start)
    if version is None or version.plan == hash or version.base == str(start.base):
        return start

    own = release_of(start.plan.stored_name, str(start.base))
    assert own is not None, "only an app has a current release"
    is_upcoming = release_key(*own) not in state.releases
    if is_upcoming and state.apps[own.app].vacant_since:
        # The old workers have stopped, and the starter's release becomes current when its first one connects.
        return start

    graph = host.view.plan(version.plan)
    assert graph is not None, "the plan of a deployed version is never dropped"
    current = graph.plan
    is_partial = start.given or start.excluded or start.plan.up_to
    if own.release == state.apps[own.app].candidate:
        params = None if is_partial else _accepted_params(current, start, named)
        return start if params is None else evolve(start, plan=current, params=params)
    if start.plan.root.is_task and current.root.is_task and required_by_options(current.root) <= start.params.keys():
        # Its node takes any params, and the worker that binds them decides whether it can continue.
        return evolve(start, plan=current)
    params = None if is_partial else _accepted_params(current, start, named)
    missing = set(params_read((current.root.concurrency, current.hooks))) - start.params.keys()
    prefers_own_params = is_async(current.root) and current.root.params != start.plan.root.params
    if params is not None and (missing or not prefers_own_params):
        return evolve(start, plan=current, params=params)
    if missing:
        raise InvalidParams(
            f"the current release of the flow `{current.name}` does not take these params, "
            f"and its `concurrency` or a hook needs `{min(missing)}`",
            hint="start the run from a process that has the current release",
        )
    return evolve(start, plan=_with_settings(start.plan, current, is_upcoming=is_upcoming))


def _accepted_params(current: Plan, start: Start, named: Collection[str]) -> Mapping[str, Any] | None:
    """Return the params of a start for the current plan, or None if that would reject, change or reveal one."""
    declared = {param.name: param for param in current.root.params}
    kept = {name: value for name, value in start.params.items() if name in declared or name in named}
    try:
        params = validate_params(current, kept)
    except InvalidParams:
        return None
    if any(params[name] != value for name, value in kept.items()):
        return None
    if any(param.secret and param.name in kept and not declared[param.name].secret for param in start.plan.root.params):
        return None
    return params


def _with_settings(own: Plan, current: Plan, *, is_upcoming: bool) -> Plan:
    """Return the starter's plan with the limits and hooks of the current one."""
    concurrency = current.root.concurrency
    timeout_ms = current.root.timeout_ms
    hooks = current.hooks
    if is_upcoming:
        # The run may have to wait for the starter's release, so it also keeps what that adds.
        concurrency = concurrency or own.root.concurrency
        timeout_ms = timeout_ms or own.root.timeout_ms
        hooks = tuple(sorted(_overlay(own.hooks, hooks), key=lambda hook: hook.name))
    if own.up_to:
        hooks = partial_hooks(hooks)
    root = evolve(
        own.root,
        concurrency=concurrency,
        timeout_ms=timeout_ms,
        resources=_overlay(own.root.resources, current.root.resources),
        secrets=_overlay(own.root.secrets, current.root.secrets),
        state=_overlay(own.root.state, current.root.state),
    )
    return evolve(own, blocks=(root, *own.blocks[1:]), hooks=hooks)


def _overlay[Named: _Named](own: tuple[Named, ...], current: tuple[Named, ...]) -> tuple[Named, ...]:
    """Return the declarations of both plans. For a name that they share, that is the current one."""
    return tuple({declaration.name: declaration for declaration in (*own, *current)}.values())
