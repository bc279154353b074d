"""The additional trials that give the review of real tasks something to judge.

Random seeds reach a given error handler, or a given order of steps, only now and then. These trials reach each once.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Final

from attrs import evolve

from graft.plan.sim_settings import CANCEL, NO_ANSWER, TASK_CRASH
from graft.sim.faults import Fault
from graft.sim.flow.steps import known_name
from graft.sim.flow.task_faults import SLOW_BRANCH, cancellation, no_answer, step_error
from graft.sim.flow.world import FlowResult, FlowTrial, Scenario, run_trial

MAX_FAILURES: Final = 10  # steps that fail in turn
MAX_TIMINGS: Final = 20  # trials that vary the timing of a step
MESSAGE_SEEDS: Final = range(4, 36, 4)  # which slow no mocked step down


def busiest_run(scenario: Scenario, baseline: FlowResult) -> FlowResult:
    """Return a run without faults in which many messages arrive. In the baseline, the last one may come first."""
    if scenario.program is None or not scenario.should_end or not baseline.course.has_lost_wait:
        return baseline
    seeds = (seed for seed in MESSAGE_SEEDS if scenario.probing.allows_probe())
    runs = (run_trial(scenario, evolve(baseline.trial, seed=seed)) for seed in seeds)
    finished = (run for run in runs if run.status == baseline.status)
    return max((baseline, *finished), key=lambda run: len(run.course.steps))


def failure_trials(scenario: Scenario, run: FlowResult, kinds: Container[str]) -> Iterator[FlowTrial]:
    """Yield trials like a run, in which each of its last steps fails for good, and each wait gets no answer."""
    for kind, paths, make_fault in (
        ("step_error", run.course.steps, step_error),
        (NO_ANSWER, run.course.prompted, no_answer),
    ):
        last = {known_name(path, scenario.simulation.results): path for path in paths}
        for path in list(last.values())[-MAX_FAILURES:] if kind in kinds else ():
            yield _with_fault(run.trial, make_fault(path))


def review_trials(run: FlowResult, failures: Sequence[FlowResult], kinds: Container[str]) -> Iterator[FlowTrial]:
    """Yield the trials of the `failures`, those that also cancel their cleanup, and those that vary a run's timing."""
    yield from (failure.trial for failure in failures)
    # The cleanup that also follows a success is cancelled anyway.
    sites = {run.locations.get(path) for path in run.course.cleanup}
    for failure in failures if CANCEL in kinds else ():
        for path in failure.course.cleanup:
            if failure.locations.get(path) not in sites:
                sites.add(failure.locations.get(path))
                yield _with_fault(failure.trial, cancellation(path))
    if TASK_CRASH in kinds:
        yield from _timing_trials(run, failures)


def _timing_trials(run: FlowResult, failures: Sequence[FlowResult]) -> list[FlowTrial]:
    """Return a trial for each site at which a run's timing can vary, or a failure's cleanup can overtake a step."""
    trials: dict[str, FlowTrial] = {}
    for fault, site in run.course.timings:
        trials.setdefault(site, _with_fault(run.trial, fault))
    late_branches: dict[str, FlowTrial] = {}
    for failure in failures:
        for fault, site in failure.course.timings:
            if fault.operation == SLOW_BRANCH:
                late_branches.setdefault(site, _with_fault(failure.trial, fault))
    # A `finally` also runs after a success, but a failure is what lets it overtake a branch, so those trials win.
    return list((trials | late_branches).values())[:MAX_TIMINGS]


def _with_fault(trial: FlowTrial, fault: Fault) -> FlowTrial:
    return evolve(trial, faults=(*trial.faults, fault), only=frozenset({*(trial.only or ()), fault.name}))
