"""The checks of work that a flow's own code repeats.

The idempotency check exempts a failure that the flow handles, because the handler may do anything. But if the handler
calls the same task again, that is a retry, and more rows or requests than without the failure are duplicates.

After an outage that outlasts the retries, the flow may fail, wait or do something else instead. Only a request that
takes effect again under another key, or at another service, is a duplicate then.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations
from typing import Final

from graft.plan.sim_settings import Mock
from graft.sim.flow.invariants import Finding
from graft.sim.flow.models import fields
from graft.sim.flow.review.records import Tip
from graft.sim.flow.steps import known_name, task_name
from graft.sim.flow.world import FlowWorld
from graft.sim.full.comparison import Difference, compare
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.http.messages import Request
from graft.sim.full.idempotency import SAMPLES, comparable_states
from graft.sim.full.interleaving import Rerun, fault_free_run
from graft.utilities.safe_text import one_line

MAX_REQUESTS: Final = 200  # of a run, that are compared in pairs

_SAME_KEY: Final = (
    "a call that fails may have taken effect, so create one idempotency key before the first call and pass it to "
    "every call, or use the task's `retry`, whose attempts share `ctx.idempotency_key`; if the service ignores such "
    "keys, ask it whether the first call took effect"
)
_NO_FAILOVER: Final = (
    "a request whose response was lost may have taken effect, so keep retrying it with the same idempotency key, or "
    "ask the service; fall back only after an error that rules that out, such as a refused connection"
)
_CARRY_PROGRESS: Final = (
    "pass the progress, such as a cursor, to `graft.restart(…)`; if the flow polls, sleep before it restarts"
)


def repeated_calls(run: RunEnvironment, rerun: Rerun) -> Iterator[Finding]:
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
    if (surplus := next(_surpluses(run, rerun), None)) is not None:
        message = (
            f"calling `{failed.name}` again after it failed repeats its effect: the run succeeded, "
            f"but {surplus.describe()} (fault: {failed.disturbance})"
        )
        message = one_line(run.sandbox.view.hide_location(message))
        location = world.checker.locations.get(failed.path, "")
        yield Finding("repeated_call", failed.name, message, _SAME_KEY + surplus.ignore_hint, location=location)


def repeated_requests(run: RunEnvironment, rerun: Rerun) -> Iterator[Finding]:
    """Yield a finding if the run's only fault was an outage, and a request has taken effect twice because of it."""
    world = run.world
    failed = next((call for call in run.calls if call.disturbance), None)
    # An operator who has to guess may repeat anything.
    if failed is None or len(world.injected) != 1 or world.operators.unblocked or run.sandbox.view is None:
        return
    # A plain retry is judged when only one request fails.
    repeats = [
        second
        for (sender, first), (repeater, second) in combinations(run.router.accepted[:MAX_REQUESTS], 2)
        if sender.key != repeater.key or first.idempotency_key or not first.is_equivalent(second)
        if _is_repeat(first, second)
    ]
    remote = (surplus for surplus in _surpluses(run, rerun) if run.router.holds(surplus))
    if repeats and (surplus := next(remote, None)) is not None:
        lines = (
            f"an outage of `{failed.name}` repeats an effect: the run {surplus.describe()}",
            f"fault: {failed.disturbance}",
            f"repeat: {repeats[-1].operation.removeprefix('sends ')}",
        )
        message = "\n".join(one_line(run.sandbox.view.hide_location(line)) for line in lines)
        location = world.checker.locations.get(failed.path, "")
        yield Finding("repeated_call", failed.name, message, _NO_FAILOVER + surplus.ignore_hint, location=location)


def _is_repeat(first: Request, second: Request) -> bool:
    """Return whether a request has the values of an earlier one, although no service could recognize it."""
    if first.idempotency_key and (first.idempotency_key, first.origin) == (second.idempotency_key, second.origin):
        return False
    earlier, later = ({text for _, text in fields(request.data)} for request in (first, second))
    # Another provider has other names for the fields, and may need more or fewer.
    return (earlier <= later or later <= earlier) if earlier and later else first.is_equivalent(second)


def _surpluses(run: RunEnvironment, rerun: Rerun) -> Iterator[Difference]:
    """Yield the parts of the state that have grown. One that is usually empty, such as a log of errors, is exempt."""
    references = [fault_free_run(run.world, rerun, sample) for sample in range(SAMPLES)]
    own, *states = comparable_states(run.finished, references)
    yield from (entry for entry in compare(states, own).differences if entry.growth > 0 and entry.expected.items)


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
