"""Execution of dynamically added nodes (`expands`; see `graft.plan.added_nodes`).

The added plan arrives with the step's success and is stored before it runs. The step opens a scope on it and finishes
with that scope, so added nodes are cancelled, undone and retried like any group. Nested scopes find the plan through
`Scope.source`.

If added nodes have lasting effects (`Step.earlier`), a manual retry reruns them instead of the step's code, which might
add different nodes.
"""

from __future__ import annotations

from graft.engine import steps
from graft.engine.additions import check_limits, count_nodes
from graft.engine.commands import AttemptSettled
from graft.engine.graph import PlanGraph
from graft.engine.records import ADDED, NONE, PARAMS, Scope, Step
from graft.engine.replay_rules import ADDITION_LIMIT_RULES
from graft.engine.scheduler import pools, shared_pools
from graft.engine.state import State
from graft.plan.added_nodes import GROUP


def start_added(s: State, item: tuple[Step, AttemptSettled, PlanGraph]) -> None:
    """Open a scope for the nodes that a successful attempt added."""
    step, command, graph = item
    assert step.status == "running", f"{step} adds nodes but is not running"
    assert command.adds is not None, f"{step} adds nothing"
    assert command.value is not None, f"{step} adds nodes but has no result"
    if s.meta.rules < ADDITION_LIMIT_RULES and (error := check_limits(s, step, graph)) is not None:
        steps.finish(s, step, "failed", f"{error.type}: {error.title}", error=error)
        return
    run = s.run_of(step)
    s.edit(run)
    run.added += count_nodes(graph)
    scope = steps.open_scope(s, step, GROUP)
    scope.source = scope.no
    scope.added = s.write_value(scope.run, scope.no, NONE, ADDED, command.adds)
    scope.params = s.write_value(scope.run, scope.no, NONE, PARAMS, command.value)
    retain_plan(s, scope, graph)
    pools.declare(s, [pool for pool in pools.declared(graph).items() if pool[0] not in s.pools])
    shared_pools.declare(s, run, shared_pools.declared(graph))
    s.agenda.append((steps.FILL, scope))


def retain_plan(s: State, scope: Scope, graph: PlanGraph) -> None:
    """Hold an added plan in memory for as long as its run."""
    s.added.setdefault(scope.run, {})[scope.no] = graph


def restart_added(s: State, step: Step) -> None:
    """Rerun the nodes that a step added in an earlier generation."""
    if step.status != "ready":
        return  # cancelled by something earlier on the agenda
    previous = s.scopes[step.run, step.child]
    s.move(step, "open")
    scope = steps.open_scope(s, step, previous.block)
    scope.source, scope.added, scope.params = previous.no, previous.added, previous.params
    s.agenda.append((steps.FILL, scope))
