"""The checks of work that a flow's own code repeats.

The idempotency check exempts a failure that the flow handles, because the handler may do anything. But if the handler
calls the same task again, that is a retry, and more rows or requests than without the failure are duplicates.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from graft.plan.sim_settings import Mock
from graft.sim.flow.invariants import Finding
from graft.sim.flow.review.records import Tip
from graft.sim.flow.steps import known_name, task_name
from graft.sim.flow.world import FlowTrial, FlowWorld
from graft.sim.full.comparison import Difference, compare
from graft.sim.full.environment import FinishedRun, RunEnvironment, Script
from graft.sim.full.idempotency import SAMPLES, comparable_states
from graft.sim.full.interleaving import fault_free_run
from graft.utilities.safe_text import one_line

_SAME_KEY: Final = (
    "a call that fails may have taken effect, so create one idempotency key before the first call and pass it to "
    "every call, or use the task's `retry`, whose attempts share `ctx.idempotency_key`; if the service ignores such "
    "keys, ask it whether the first call took effect"
)
_CARRY_PROGRESS: Final = (
    "pass the progress, such as a cursor, to `graft.restart(…)`; if the flow polls, sleep before it restarts"
)


def repeated_calls(run: RunEnvironment, rerun: Callable[[FlowTrial, Script], FinishedRun]) -> Iterator[Finding]:
    """Yield a finding if the run's only fault failed a step, and the next call of that task repeated its effect."""
    world = run.world
    failed = next((call for call in run.latest.values() if call.disturbance and not call.has_returned), None)
    if failed is None or len(world.injected) != 1 or run.finished.status != "succeeded" or run.sandbox.view is None:
        return
    if world.scenario.simulation.mocks.get(failed.name, Mock()).may_fall_back:
        return

    def is_same_task(path: str) -> bool:
        return task_name(known_name(path, world.scenario.simulation.results)) == task_name(failed.name)

    if not any(is_same_task(call.path) for call in run.calls[run.calls.index(failed) + 1 :]):
        return
    # A loop that only continues with its next item makes no more calls than usual.
    usual = fault_free_run(world, rerun, 0)
    if sum(is_same_task(path) for path, _ in run.latest) <= sum(is_same_task(path) for path, _ in usual.returned):
        return
    surplus = _surplus(run.finished, [fault_free_run(world, rerun, sample) for sample in range(SAMPLES)])
    if surplus is not None:
        message = (
            f"calling `{failed.name}` again after it failed repeats its effect: the run succeeded, "
            f"but {surplus.describe()} (fault: {failed.disturbance})"
        )
        message = one_line(run.sandbox.view.hide_location(message))
        location = world.checker.locations.get(failed.path, "")
        yield Finding("repeated_call", failed.name, message, _SAME_KEY + surplus.ignore_hint, location=location)


def _surplus(actual: FinishedRun, references: list[FinishedRun]) -> Difference | None:
    """Return a part of the state that has grown. One that is usually empty, such as a log of errors, is exempt."""
    own, *states = comparable_states(actual, references)
    differences = compare(states, own).differences
    return next((difference for difference in differences if difference.growth > 0 and difference.expected.items), None)


def restart_loop_tips(world: FlowWorld) -> Iterator[Tip]:
    """Yield a tip if a run was still restarting at the end, always with the same params and without ever waiting."""
    functions = world.steps.functions
    # A mock returns the same result every time, so even a correct flow makes no progress with it.
    if functions is None or not world.scenario.simulation.runs_all or world.trial.mocked or world.scenario.mocked:
        return
    if not world.scenario.is_endless or world.latest.status != "running" or world.review.events:
        return
    params = functions.restart_params
    if len(params) > 1 and all(other == params[0] for other in params):
        message = "the flow keeps restarting with the same params, without waiting for a message or a timer"
        yield Tip("restart_loop", "", message, _CARRY_PROGRESS, "")
