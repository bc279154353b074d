"""The change of plan with which a task that was started alone gets the options of the release that first runs it.

Otherwise a backlog would run new code without the `effect`, the pool or the queue that it relies on. An upgrade
(`graft.engine.operations.upgrade`) would take a log entry per run, and lose the step's place in the queue. Here both
plans have one node of the same name, which takes any params (`graft.plan.task_runs`), so the step can stay.
"""

from __future__ import annotations

from graft.engine import steps
from graft.engine.records import NONE, Run, Step
from graft.engine.scheduler import gates, queue_timeout, rate_grants, shared_pools
from graft.engine.state import State
from graft.plan import Node
from graft.plan.apps import release_of
from graft.plan.task_runs import required_by_options


def follow_release(s: State, run: Run) -> None:
    """Give a task's run the plan of its release, unless it has had an attempt. This does nothing to other runs."""
    old = s.plans[run.plan].plan.root
    if not old.is_task or run.status not in ("queued", "running"):
        return
    root = s.scopes[run.no, 0]
    step = s.step_in(root, 0)
    if run.status == "running" and (step is None or not _is_unstarted(step)):
        return
    own = release_of(run.name, run.base)
    graph = None if own is None else s.plan_of_release(own, run.name)
    if graph is None or not graph.plan.root.is_task:
        return
    new = graph.plan.root
    if (old.nodes, old.resources) == (new.nodes, new.resources):
        return
    if not required_by_options(new) <= {param.name for param in old.params if param.is_required}:
        # The option could not be evaluated. If the argument is missing, the worker parks the run.
        return
    if step is not None and step.status == "ready" and _decided(old.nodes[0]) != _decided(new.nodes[0]):
        # The leader may have evaluated the old expressions already.
        return

    if step is not None:
        # Its line depends on its node.
        steps.leave_queue(s, step)
    # This invalidates any `DropPlans` in flight.
    s.meta.next_run += 1
    s.edit(run)
    run.previous_plans = (*run.previous_plans, run.plan)
    run.plan = graph.hash
    s.index_plans(run, is_used=True)
    shared_pools.declare(s, run, shared_pools.declared(graph))
    s.edit(root)
    root.plan = len(run.previous_plans)
    if step is not None:
        _apply_options(s, step, old.nodes[0], new.nodes[0])


def _is_unstarted(step: Step) -> bool:
    # A retry that starts with the check has only put that on the agenda.
    awaits_check = step.status == "uncertain" and step.is_unchecked and step.child == NONE
    is_waiting = awaits_check or step.status in ("ready", "queued")
    return is_waiting and not (step.attempt or step.lost or step.may_have_effect)


def _key(node: Node) -> object:
    return None if node.concurrency is None else (node.concurrency.key, node.concurrency.computed_rate)


def _decided(node: Node) -> object:
    """Return the options that are evaluated before a step is queued."""
    return _key(node), node.priority, node.computed_limits


def _leave_changed_key(s: State, step: Step, old: Node, new: Node) -> None:
    gates.leave(s, step)
    if _key(old) != _key(new) and step.holds_key:
        s.keys.leave(step.concurrency_key, steps.key_of(step))
        rate_grants.record_start(s, step.concurrency_key, steps.key_of(step))
        step.holds_key = False
    if not step.holds_key:
        step.concurrency_key = ""


def _apply_options(s: State, step: Step, old: Node, new: Node) -> None:
    """Renew what a step has derived from the options that have changed, and return it to the queue."""
    s.edit(step)
    if step.concurrency_key:
        # The limit may have been raised.
        s.keys.freed[step.concurrency_key] = None
    if _key(old) == _key(new) and old.concurrency != new.concurrency:
        gates.follow_rate(s, step)
    if step.status == "uncertain":
        # It is evaluated after its check.
        _leave_changed_key(s, step, old, new)
        return
    if old.total_timeout_ms != new.total_timeout_ms:
        step.deadline = 0
        steps.start_total_timeout(s, step, new)
    needs_check = steps.needs_check(step, new)
    if needs_check or _decided(old) != _decided(new):
        _leave_changed_key(s, step, old, new)
        if step.status != "ready":
            s.move(step, "admit")
        step.due = 0
        step.limits = ()
        step.priority = s.run_of(step).priority
        if needs_check:
            # The step has failed before a retry, and only the new release has a check.
            steps.check_failure(s, step)
        else:
            steps.evaluate(s, step, new, level=0)
    elif step.status == "queued":
        if old.queue_timeout_ms != new.queue_timeout_ms:
            step.due = 0
            queue_timeout.start(s, step)
        s.enter_queue(step)
