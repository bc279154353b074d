"""The choice of a new run's release: the app's current one, or its candidate.

Every start passes through here, whether a client, a schedule, a trigger or another run has made it. Proposers build it
for the current release, and a ramped run then takes the candidate's plan, so that its graph, hooks and options are
tried too. Choosing in each proposer instead would race with a rollback.
"""

from __future__ import annotations

from hashlib import blake2b

import msgspec
from msgspec.structs import replace

from graft.engine.commands import StartRun
from graft.engine.graph import PlanGraph
from graft.engine.records import App, Run
from graft.engine.scheduler import shared_pools
from graft.engine.state import State
from graft.namespaces import unqualified
from graft.plan import Block
from graft.plan.apps import AppRelease, app_base, is_same_app, release_key, release_of
from graft.plan.calls import is_async


def is_ramped(run_id: str, percent: int) -> bool:
    """Return whether a run is within a share. It is then within every larger share too."""
    return int.from_bytes(blake2b(run_id.encode(), digest_size=8).digest()) % 100 < percent


def route(s: State, command: StartRun) -> StartRun:
    """Return a start with the base, and the plan, of the release that gets its run."""
    name = s.plans[command.plan].plan.stored_name
    deployment = s.deployments.get(name)
    version = None
    if deployment is not None and is_same_app(deployment.current.base, command.base):
        version = deployment.current
    own = release_of(name, command.base)
    if own is not None and (app := s.apps.get(own.app)) is not None:
        has_current_plan = version is not None and version.plan == command.plan
        if own.release == app.candidate and not has_current_plan:
            # Its proposer has found that only the candidate has the flow, or accepts the params.
            return command
        is_in_share = app.percent and is_ramped(command.run_id, app.percent)
        if is_in_share and (ramped := _on_candidate(s, app, command, has_current_plan=has_current_plan)):
            return ramped
        release = s.releases.get(release_key(*own))
        if release is not None and not release.takes_runs:
            return replace(command, base=app_base(unqualified(app.name), app.current))
    return command if version is None or version.base == command.base else replace(command, base=version.base)


def record_start(s: State, run: Run, starter_base: str) -> None:
    """Mark a new run that a candidate has got or started. Shared pools affect all runs, so they keep their limits."""
    own = release_of(run.name, run.base)
    if own is None or (app := s.apps.get(own.app)) is None or not app.candidate:
        return
    if app_base(unqualified(app.name), app.candidate) in (run.base, starter_base):
        run.candidate = app.candidate
        if (current := s.plan_of_release(AppRelease(app.name, app.current), run.name)) is not None:
            shared_pools.declare(s, run, shared_pools.declared(current))


def _on_candidate(s: State, app: App, command: StartRun, *, has_current_plan: bool) -> StartRun | None:
    """Return a start for the candidate, or None if that has no worker, or lacks the flow or a param that it needs."""
    old = s.plans[command.plan].plan
    graph = s.plan_of_release(AppRelease(app.name, app.candidate), old.stored_name)
    if graph is None or not s.releases[release_key(app.name, app.candidate)].has_workers:
        return None
    params = msgspec.json.decode(command.params, type=dict[str, msgspec.Raw])
    if any(param.is_required and param.name not in params for param in graph.plan.root.params):
        return None
    command = replace(command, base=app_base(unqualified(app.name), app.candidate))
    if graph.hash == command.plan or not (has_current_plan and _fits(command, old.root, graph)):
        return command  # It keeps its plan, like a run that has moved.
    for param in graph.plan.root.params:
        if param.default is not None:
            params.setdefault(param.name, msgspec.Raw(param.default))
    return replace(command, plan=graph.hash, params=msgspec.json.encode(params), decided=())


def _fits(command: StartRun, old: Block, graph: PlanGraph) -> bool:
    """Return whether all that the proposer has validated or evaluated for one plan holds for another."""
    new = graph.plan.root
    if command.reused or command.excluded or command.reused_items:
        return False
    if (command.alias or command.first_signal) and not (is_async(new) or new.is_task):
        return False  # Its messages are for the nodes of the old plan.
    if new.concurrency is not None and _key(new) != _key(old):
        return False
    declared = {param.name: (param.type, param.secret) for param in new.params}
    added = [param for param in new.params if all(param.name != other.name for other in old.params)]
    keeps_params = all(declared.get(param.name) == (param.type, param.secret) for param in old.params)
    return keeps_params and not any(param.secret for param in added)


def _key(block: Block) -> object:
    return None if block.concurrency is None else (block.concurrency.key, block.concurrency.computed_rate)
