"""The runs in which something times out, which reach the tasks that expire, remind and refund."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterator
from typing import Final

from graft.plan.computed_limits import has_timeout
from graft.plan.sim_settings import NO_ANSWER
from graft.sim.faults import Fault
from graft.sim.flow.steps import known_name
from graft.sim.flow.task_faults import SLOW_END, no_answer, step_timeout
from graft.sim.flow.world import FlowResult, Scenario

MAX_TIMEOUTS: Final = 20


def timed_out_runs(
    scenario: Scenario, usual: FlowResult, kinds: Container[str], rerun: Callable[[FlowResult, Fault], FlowResult]
) -> Iterator[FlowResult]:
    """Yield a run for each timeout, including those that only follow another. `rerun` adds a fault to a run."""
    tried = set[tuple[str, str]]()
    pending = deque([usual])
    while pending:
        run = pending.popleft()
        for site, fault in _timeouts(scenario, run, kinds).items():
            if (fault.kind, site) in tried or len(tried) == MAX_TIMEOUTS:
                continue
            tried.add((fault.kind, site))
            result = rerun(run, fault)
            if not result.findings:
                pending.append(result)
                yield result


def _timeouts(scenario: Scenario, run: FlowResult, kinds: Container[str]) -> dict[str, Fault]:
    """Return the faults that let a wait, a step or a timer around a step expire, by site."""
    results = scenario.simulation.results
    faults: dict[str, Fault] = {}
    for path in run.course.prompted if NO_ANSWER in kinds else ():
        # A wait that follows an unanswered one is a new site even in a loop, which may give up after some reminders.
        if no_answer(path) not in run.trial.faults:
            name = known_name(path, results)
            expired = sum(known_name(fault.step, results) == name for fault in run.trial.faults)
            faults[f"{name} {run.locations.get(path, '')} {expired}"] = no_answer(path)
    for path in run.course.steps if "step_error" in kinds else ():
        name = known_name(path, results)
        planned = scenario.planned.get(name)
        node = run.coverage.calls.get(name) if planned is None else planned.node
        if node is not None and has_timeout(node) and (planned is None or node.catch):
            faults[f"{name} {run.locations.get(path, '')}"] = step_timeout(path)
    # A trial can vary the timing of only one step.
    if scenario.program is not None and all(fault.operation != SLOW_END for fault in run.trial.faults):
        faults |= {site: fault for fault, site in run.course.timings if fault.operation == SLOW_END}
    return faults
