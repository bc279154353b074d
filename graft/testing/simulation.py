"""The `simulate` decorator, which runs `graft sim` from a test."""

from __future__ import annotations

import os
import shlex
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial, wraps
from inspect import Signature, iscoroutinefunction
from itertools import tee
from pathlib import Path
from traceback import extract_tb
from typing import Any, Final

from attrs import define, evolve, field, frozen

from graft.errors import UsageError
from graft.sim.flow.counterexamples import format_counterexample, replay_command
from graft.sim.flow.exploration import explore
from graft.sim.flow.invariants import Finding
from graft.sim.flow.sweep import FlowSimulator, FlowSweep, run_sweep
from graft.sim.flow.world import FlowResult
from graft.sim.full.protection import SWITCH, exposure, require_confinement
from graft.sim.full.scratch import shared_view
from graft.sim.tiers import CORE, FULL, choose_tier, make_tier
from graft.testing.confined_calls import call_confined
from graft.testing.monkeypatches import IgnoredPatch, Monkeypatches
from graft.testing.notices import report_notice
from graft.use_cases.simulation.advice import FlowDecl, advise, explain_errors, explain_finding
from graft.use_cases.simulation.app_settings import compile_with_settings
from graft.use_cases.simulation.database_urls import working_urls
from graft.use_cases.simulation.declarations import check_services, declared_services
from graft.use_cases.simulation.isolation import isolated, services_to_hide
from graft.use_cases.simulation.mocked_flows import NamedFlow
from graft.use_cases.simulation.other_flows import with_other_flows
from graft.use_cases.simulation.recorded_mocks import apply_mocks, load_mocks
from graft.utilities.type_hints import signature


@frozen(eq=False)
class TestedFlow:
    """A flow under test, with the test's overrides of its simulation settings."""

    __test__ = False  # keep pytest from collecting this class

    flow: str
    members: int | None
    faults: tuple[str, ...]
    tier: str | None
    simulator: FlowSimulator
    declared: FlowDecl
    mocks: str | Path | None

    @classmethod
    def of(
        cls,
        flow: NamedFlow,
        members: int | None,
        faults: Sequence[str],
        tier: str | None,
        *,
        unattended: bool = False,
        mocks: str | Path | None = None,
        real: bool = False,
        imported: list[Path] | None = None,
    ) -> TestedFlow:
        """Compile and prepare a flow. `imported` is as in `compile_flow`. Raises `InvalidFlow` or `UsageError`."""
        faults = faults.split(",") if isinstance(faults, str) else faults
        if real:
            require_confinement()
        compiled = compile_with_settings(str(flow), allow_outside=True, imported=imported)
        simulation = compiled.simulation.with_overrides(members, faults, unattended=unattended)
        if mocks is not None:
            simulation = apply_mocks(compiled.plan, simulation, load_mocks(mocks))
        simulation = with_other_flows(evolve(simulation, runs_all=real))
        tier = choose_tier(tier, simulation)
        if tier == FULL and simulation.has_real_steps:
            check_services(str(flow), simulation.environment.services)
        if real and tier == CORE:
            raise UsageError('real=True and tier="core" are mutually exclusive')
        with explain_errors(compiled.declared):
            simulator = FlowSimulator.of(compiled.plan, simulation, make_tier(tier or CORE))
            simulator.check_results()
        return cls(str(flow), members, tuple(faults), tier, simulator, compiled.declared, mocks)

    def exposure(self) -> str:
        """Return a notice about the real data that the flow's tasks can reach in this process, or ""."""
        has_real_tasks = self.tier == FULL and self.simulator.scenario.simulation.has_real_steps
        return f"{self.flow}: {exposure()}" if has_real_tasks and exposure() else ""

    def failure(self, result: FlowResult, finding: Finding, *, explore: bool) -> AssertionError:
        """Build an error that contains the trace and the replay command."""
        finding = explain_finding(self.declared, self.simulator.scenario, finding, result)
        lines = [format_counterexample(finding, result), self.exposure(), self.replay_command(result, explore=explore)]
        return AssertionError("\n".join(filter(None, lines)))

    def describe_gaps(self, sweep: FlowSweep) -> str:
        """Describe what a sweep has left untested, or return ""."""
        coverage = self.simulator.coverage_report(sweep)
        lines = [f"  not tested: {gap.text}" for gap in coverage.gaps]
        return "\n".join([f"{self.flow}: {coverage.real_share}", *lines]) if lines else ""

    def replay_command(self, result: FlowResult, *, explore: bool) -> str:
        """Return the command that reproduces a run."""
        command = replay_command(
            self.flow,
            result,
            members=self.members,
            faults=self.faults,
            explore=explore,
            tier=self.tier,
            unattended=self.simulator.scenario.simulation.unattended,
            real=self.simulator.scenario.simulation.runs_all,
        )
        return command if self.mocks is None else f"{command} --mocks {shlex.quote(str(self.mocks))}"


Check = Callable[[FlowResult, str], Finding | None]
Test = Callable[..., None]
RUN: Final = "run"
"""The name of the test parameter that receives the result."""


@define(eq=False)
class simulate:
    """A test decorator that runs a flow on a simulated cluster and calls the test with each result.

    Example::

        @simulate("flow.toml", seeds=200, faults=["crash"])
        def test_receipt_is_sent(run: FlowResult) -> None:
            assert run.status != "succeeded" or "receipt" in run.course.steps

    The flow's invariants are checked too. A failure is shrunk, and reported with its trace and a replay command.

    With `real=True`, or if the flow declares `[sim.services]`, the simulation runs in a subprocess that is confined
    like `graft sim`. It has the test's `sys.path`, environment and working directory. The test itself still runs in the
    test process, with its fixtures. Its monkeypatches do not reach the subprocess, so install fakes in `[sim] setup`.
    A patch of a module that the simulation imports raises `UsageError`.

    Otherwise, tasks with `real = true` run in the test process, in a copy of the working directory. So does
    `real=True` with `GRAFT_SIM_CONFINE=0`, or with `partial` instead of that error, unless the flow declares services.
    Monkeypatches then apply, but native code and programs can reach real files and databases, as pytest's summary
    points out.

    Args:
        flow: The flow to simulate.
        seeds: The number of seeds, or an iterable of seeds.
        faults: The fault kinds to inject, overriding the flow's `[sim]` table.
        members: The cluster size, overriding the flow's `[sim]` table.
        unattended: Simulate without an operator to rescue parked or uncertain steps.
        explore: Enumerate faults exhaustively instead of drawing them from seeds.
        tier: `"core"` or `"full"`. The default is `"core"`, unless the flow has real tasks.
        mocks: A file of recorded mocks, from `graft sim --from RUN --save-mocks FILE`.
        strict: Also fail on warnings and coverage gaps, such as a step that never ran.
        real: Run all Python tasks and commands, as `graft sim --real` does.
    """

    flow: NamedFlow
    seeds: int | Iterable[int] = field(default=200, kw_only=True)
    faults: Sequence[str] = field(default=(), kw_only=True)
    members: int | None = field(default=None, kw_only=True)
    unattended: bool = field(default=False, kw_only=True)
    explore: bool = field(default=False, kw_only=True)
    tier: str | None = field(default=None, kw_only=True)
    mocks: str | Path | None = field(default=None, kw_only=True)
    strict: bool = field(default=False, kw_only=True)
    real: bool = field(default=False, kw_only=True)
    _is_used: bool = field(default=False, init=False)

    def __del__(self) -> None:
        if not getattr(self, "_is_used", True):  # otherwise the test would pass without simulating anything
            warnings.warn("`simulate(…)` alone does nothing: use it as a decorator, or call `.play()`", stacklevel=2)

    def __call__(self, test: Test) -> Test:
        self._is_used = True
        if iscoroutinefunction(test):  # it would never be awaited, and so always pass
            raise UsageError(f"the test `{test.__name__}` is `async`", hint="define it with a plain `def`")

        @wraps(test)
        def simulated(*args: Any, **fixtures: Any) -> None:
            self.play(lambda result: test(*args, **fixtures, **{RUN: result}))

        others = [parameter for name, parameter in signature(test).parameters.items() if name != RUN]
        simulated.__signature__ = Signature(others)  # type: ignore[attr-defined]  # pytest injects these
        return simulated

    def play(self, claim: Callable[[FlowResult], object] = lambda result: None) -> FlowSweep:
        """Run the simulation now and return its statistics.

        Args:
            claim: A function that receives each result, and raises `AssertionError` to reject it.

        Raises:
            AssertionError: If `claim` or an invariant fails. The message includes the trace.
            InvalidFlow: If the flow does not compile.
            UsageError: If the flow cannot be simulated.
        """
        self._is_used = True
        sweep = _Sweep(
            flow=str(self.flow),
            faults=self.faults if isinstance(self.faults, str) else tuple(self.faults),
            members=self.members,
            unattended=self.unattended,
            explore=self.explore,
            tier=self.tier,
            mocks=self.mocks,
            strict=self.strict,
            real=self.real,
        )
        seeds = self._seeds()
        check = partial(_check_claim, claim)
        # With services, modules must be imported anew: those of this process may have connected to real databases.
        services = () if self.tier == CORE else declared_services(sweep.flow, may_import=self.real)
        if services or (self.real and os.environ.get(SWITCH) != "0"):
            run = partial(sweep.run_without, Monkeypatches.find())
            confined_seeds, seeds = tee(seeds)
            try:
                return call_confined(run, [partial(next, confined_seeds, None), check, report_notice], services)
            except IgnoredPatch:
                if services or not _accepts_exposure():
                    raise
        return sweep.run(partial(next, seeds, None), check, report_notice)

    def _seeds(self) -> Iterator[int]:
        is_empty = True
        for seed in range(self.seeds) if isinstance(self.seeds, int) else self.seeds:
            is_empty = False
            yield seed
        if is_empty:
            raise UsageError(f"there are no seeds in {self.seeds!r}", hint="pass a number, a list or a range")


@frozen(kw_only=True)
class _Sweep:
    """The part of `simulate` that runs either in the test process or in a confined subprocess."""

    flow: str
    faults: Sequence[str]
    members: int | None
    unattended: bool
    explore: bool
    tier: str | None
    mocks: str | Path | None
    strict: bool
    real: bool

    def run_without(
        self, patches: Monkeypatches, next_seed: Callable[[], int | None], check: Check, report: Callable[[str], None]
    ) -> FlowSweep:
        """Run the sweep in a process that lacks the test's patches. Raises `UsageError` once one of them matters."""
        imported: list[Path] = []

        def check_unpatched(result: FlowResult, command: str) -> Finding | None:
            patches.refuse_ignored(imported)
            return check(result, command)

        patches.refuse_ignored()
        recorded = None if self.mocks is None else load_mocks(self.mocks)
        try:
            with working_urls(self.flow, real=self.real, recorded=recorded):
                return self.run(next_seed, check_unpatched, report, imported)
        finally:
            patches.refuse_ignored(imported)  # An ignored patch may also be the cause of a failure.

    def run(
        self,
        next_seed: Callable[[], int | None],
        check: Check,
        report: Callable[[str], None],
        imported: list[Path] | None = None,
    ) -> FlowSweep:
        """Run the sweep. The callbacks always run in the test process.

        Args:
            next_seed: Returns the next seed, or None after the last.
            check: Applies the test's claim to a result, given the command that reproduces it.
            report: Receives the notices about exposed data and coverage gaps.
            imported: Receives the project's files that the compiler imports, which it does in a fork.
        """
        try:
            load = partial(
                TestedFlow.of,
                self.flow,
                self.members,
                self.faults,
                self.tier,
                unattended=self.unattended,
                mocks=self.mocks,
                real=self.real,
                imported=imported,
            )
            with isolated(services_to_hide(self.flow), load) as (tested, _), closing(tested.simulator):
                if notice := tested.exposure():
                    report(notice)
                sweep = self._simulate(tested, iter(next_seed, None), check)
                if self.real and (notice := tested.describe_gaps(sweep)):
                    report(notice)
                return sweep
        finally:
            shared_view.discard()

    def _simulate(self, tested: TestedFlow, seeds: Iterable[int], check: Check) -> FlowSweep:
        sweep = FlowSweep()
        command = partial(tested.replay_command, explore=self.explore)

        def assertion(result: FlowResult) -> Finding | None:
            # The claim sees the runs of its seeds. Those include cancellations and late errors if it names them.
            return None if result.trial.is_additional else check(result, command(result))

        simulator = evolve(tested.simulator, assertion=assertion)
        runs = explore(simulator, sweep.explored, 1) if self.explore else run_sweep(simulator, seeds, 1)
        with closing(runs) as results:
            for result in results:
                sweep.add(result)
                if result.findings:
                    raise tested.failure(*simulator.reproduce(result.trial, result.findings[0]), explore=self.explore)
        missing = simulator.coverage_gaps(sweep)
        for finding in simulator.baseline.findings:  # the seeds need not include a fault-free run
            raise tested.failure(simulator.baseline, finding, explore=self.explore)
        sweep.advice = advise(tested.declared, tested.simulator, sweep, command)
        if self.strict:
            missing += [f"{advice.location}: {advice.message}" for advice in sweep.advice if advice.is_warning]
            missing += [gap.text for gap in simulator.coverage_report(sweep).gaps]
        if simulator.untested_code(sweep):
            mocked = (gap for gap in sweep.coverage.gaps if gap.subject in sweep.coverage.unrunnable)
            missing += sorted(f"{gap.text}\n  {gap.hint}" for gap in mocked)
        if missing:
            raise AssertionError("\n".join(filter(None, [*missing, tested.exposure()])))
        return sweep


def _accepts_exposure() -> bool:
    """Return whether the user accepts as little confinement as the test process has, where patches apply."""
    return os.environ.get(SWITCH) == "partial"


def _check_claim(claim: Callable[[FlowResult], object], result: FlowResult, command: str) -> Finding | None:
    try:
        claim(result)
    except AssertionError as error:
        frame = extract_tb(error.__traceback__)[-1]
        message = str(error) or frame.line
        return Finding(
            "test", "", f"{Path(frame.filename).name}, line {frame.lineno}: {message}", line=len(result.story)
        )
    except BaseException as error:  # `pytest.fail` raises a BaseException
        error.add_note(command)
        raise
    return None
