"""The choice between the two forms of a simulated PostgreSQL URL, for a variable that names a driver of SQLAlchemy.

Code that passes the URL to SQLAlchemy may need `postgresql+asyncpg://`, and code that passes it to psycopg needs
`postgresql://`. Releases have provided each form, so both kinds of code exist, and only running it tells them apart.

A *rehearsal* therefore runs the flow without faults in a child process, before this one imports any of the user's code.
Trying again in the same process would not do, because modules and their engines remember the first URL. The child has
its own databases and scratch directory, so nothing that it has half done remains. The choice is made once for a
simulation, and the processes of `--jobs` inherit it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence, Set
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Final

from attrs import evolve, frozen

from graft.sim.apps import load_django_project
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowResult
from graft.sim.services.proxy import start_proxy, stop_proxy
from graft.sim.services.servers import names_driver, plain_urls
from graft.sim.tiers import CORE, choose_tier, make_tier
from graft.use_cases.repairs.selection import select_targets
from graft.use_cases.simulation.app_settings import compile_with_settings
from graft.use_cases.simulation.other_flows import with_other_flows
from graft.use_cases.simulation.recorded_mocks import RecordedMocks, apply_mocks
from graft.usercode.forked_resolver import MAX_SECONDS, ForkedResolver
from graft.usercode.importer import TargetProblem

MAX_SEEDS: Final = 20  # in which a rehearsal looks for a real task, if the run without faults reaches none


@frozen
class _Rehearsal:
    """The outcome of a rehearsal.

    Attributes:
        has_passed: Whether the imports, `setup` and the run have passed, so that a sweep could start.
        returned: The names of the real tasks that have returned.
        raised: The names of those that have raised, even if the flow has handled that.
        connections: The number of connections to the services.
    """

    has_passed: bool
    returned: Set[str] = frozenset()
    raised: Set[str] = frozenset()
    connections: int = 0

    def is_better_than(self, other: _Rehearsal) -> bool:
        if self.has_passed != other.has_passed:
            return self.has_passed
        if self.has_passed:
            return self._fixes_task_of(other) and not other._fixes_task_of(self)
        # The code has another problem, whose error is hidden by the URL with which it cannot even connect.
        return self.connections > other.connections

    def _fixes_task_of(self, other: _Rehearsal) -> bool:
        return any(name in self.returned and name not in self.raised for name in other.raised)


@contextmanager
def working_urls(
    flow: str,
    *,
    real: bool,
    allow_outside: bool = True,
    recorded: RecordedMocks | None = None,
    up_to: Sequence[str] = (),
) -> Iterator[None]:
    """Remove the drivers' names from the URLs until the block ends, if the flow does better without them.

    Enter it inside `confined_imports`, before the flow is compiled.
    """
    with ExitStack() as stack:
        if names_driver():
            with_driver = _rehearse_in_child(flow, real, allow_outside, recorded, up_to)
            if not with_driver.has_passed or with_driver.raised:
                stack.enter_context(plain_urls())
                if not _rehearse_in_child(flow, real, allow_outside, recorded, up_to).is_better_than(with_driver):
                    stack.close()
        yield


def _rehearse_in_child(*arguments: object) -> _Rehearsal:
    try:
        with ForkedResolver(MAX_SECONDS) as child:
            return child.call(_rehearse, *arguments, description="the rehearsal")
    except TargetProblem:  # The user's code has ended the process.
        return _Rehearsal(has_passed=False)


def _rehearse(
    flow: str, real: bool, allow_outside: bool, recorded: RecordedMocks | None, up_to: Sequence[str]
) -> _Rehearsal:
    """Run the flow silently. The simulation itself meets any error again, and reports it."""
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, 1)
    os.dup2(null, 2)
    proxy = start_proxy()
    assert proxy is not None, "a variable names a driver"
    rehearsal = _Rehearsal(has_passed=False)
    with suppress(Exception):
        rehearsal = _run_flow(flow, real, allow_outside, recorded, up_to)
    stop_proxy()
    return evolve(rehearsal, connections=proxy.connection_count)


def _run_flow(
    flow: str, real: bool, allow_outside: bool, recorded: RecordedMocks | None, up_to: Sequence[str]
) -> _Rehearsal:
    load_django_project()
    compiled = compile_with_settings(flow, allow_outside=allow_outside)
    simulation = with_other_flows(evolve(compiled.simulation, runs_all=real))
    if simulation.environment.migrate or simulation.environment.lifespan:
        # These hooks have always been given the driver's name. They may also create a role, which would outlast the
        # rehearsal's database.
        return _Rehearsal(has_passed=True)
    if recorded is not None:
        simulation = apply_mocks(compiled.plan, simulation, recorded)
    tier = make_tier(choose_tier(None, simulation) or CORE)
    plan = select_targets(compiled.plan, up_to, simulation.params).plan if up_to else compiled.plan
    with closing(FlowSimulator.of(plan, simulation, tier)) as simulator:
        simulator.check_results()
        coverage = _first_run_with_real_task(simulator).coverage
    return _Rehearsal(has_passed=True, returned=coverage.returned, raised=coverage.raised)


def _first_run_with_real_task(simulator: FlowSimulator) -> FlowResult:
    """Return a run that has called `setup`, which only precedes a real task, or else the baseline."""
    if simulator.scenario.simulation.has_real_steps and not simulator.baseline.coverage.real:
        for trial in simulator.sweep_trials(range(MAX_SEEDS)):
            result = simulator.replay(trial)
            if result.coverage.real:
                return result
    return simulator.baseline
