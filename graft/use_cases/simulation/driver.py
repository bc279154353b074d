"""The driver of `graft sim`: compile, run without faults, sweep seeds, then shrink and report counterexamples.

A sweep uses the fast core tier. Unless a tier was chosen, the seeds that injected the most kinds of fault are then
rerun in the full tier. A flow with real tasks uses the full tier throughout.
"""

from __future__ import annotations

import math
import os
import sys
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, nullcontext
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

from attrs import Factory, evolve, frozen

from graft.api import exit_codes
from graft.errors import UsageError
from graft.sim.apps import load_django_project
from graft.sim.flow.advice import Advice
from graft.sim.flow.counterexamples import replay_command
from graft.sim.flow.coverage import CoverageReport, omission_notes, shared_disk_notes, varying_notes
from graft.sim.flow.exploration import explore, named_trial
from graft.sim.flow.invariants import Finding
from graft.sim.flow.review.records import UNREPEATABLE, Tip
from graft.sim.flow.sweep import BLOCK, FlowSimulator, FlowSweep, NotReproducible, SweepFinding, run_seeds, run_sweep
from graft.sim.flow.world import FlowResult, FlowTrial
from graft.sim.full.protection import Protection, denied_by_kernel, require_confinement, run_unconfined, scratch_root
from graft.sim.tiers import CORE, FULL, choose_tier, make_tier
from graft.use_cases.files import read_text, replace_file
from graft.use_cases.flows.flow_environments import is_command_line, restart_command
from graft.use_cases.flows.loading import ALLOW_OUTSIDE
from graft.use_cases.repairs.selection import select_targets
from graft.use_cases.simulation.advice import advise, advise_on_run, explain_coverage, explain_errors, explain_finding
from graft.use_cases.simulation.app_settings import compile_with_settings
from graft.use_cases.simulation.app_targets import split_app_flow
from graft.use_cases.simulation.declarations import check_services, declared_services, declares_real_tasks
from graft.use_cases.simulation.isolation import isolated, services_to_hide
from graft.use_cases.simulation.other_flows import with_other_flows
from graft.use_cases.simulation.recorded_mocks import RecordedMocks, apply_mocks
from graft.utilities.safe_text import one_line

if TYPE_CHECKING:
    from graft_dsl import Compiled

SEEDS = range(500)
EXTRA_SEEDS: Final = 40  # by default with `real`, beyond those that disturb each effect once
MAX_SHRUNK = 5  # counterexamples to shrink
CORE_BUDGET_SHARE: Final = 0.75  # the core tier's share of the time budget
PROBE_BUDGET_SHARE: Final = 0.5  # of what the runs without faults have left, with real tasks
_HAS_REAL_TASKS: Final = b"_GRAFT_SIM_HAS_REAL_TASKS"  # set for a restart, if only compiling revealed them
_HASH_SEED: Final = b"PYTHONHASHSEED"

REACHED_TASK_FILE: Final = b"_GRAFT_SIM_REACHED_TASK_FILE"
"""The variable by which the sweep of an app excuses a flow that reaches no task. One that does creates this file."""

NEEDS_MIGRATION: Final = 75
"""The exit code by which a flow asks the sweep of its app to repeat it without a copy of the migration."""


@frozen
class SimulationOptions:
    """The options of a simulation. `budget` is in seconds, and counts from the monotonic time `started`."""

    seeds: range = SEEDS
    seed: int | None = None
    explore: bool = False
    only: frozenset[str] | None = None
    tier: str | None = None
    members: int | None = None
    faults: tuple[str, ...] = ()
    budget: float | None = None
    jobs: int = 1
    unattended: bool = False
    trace: bool = False
    strict: bool = False
    save_seeds: str | None = None
    junit: str | None = None
    html: str | None = None
    as_json: bool = False
    allow_outside: bool = False
    recorded: RecordedMocks | None = None
    recorded_flags: str = ""  # the flags that select `recorded`, with a leading space
    real: bool = False
    up_to: tuple[str, ...] = ()
    started: float = Factory(time.monotonic)

    def rerun_command(self, flow: str, result: FlowResult) -> str:
        """Return the command that reproduces a run with the same faults."""
        same = replay_command(
            flow,
            result,
            members=self.members,
            faults=self.faults,
            explore=self.explore,
            tier=self.tier,
            unattended=self.unattended,
            real=self.real,
        )
        same += "".join(f" --up-to {node}" for node in self.up_to)
        same += self.recorded_flags
        return f"{same} {ALLOW_OUTSIDE}" if self.allow_outside else same

    @property
    def has_both_tiers(self) -> bool:
        """True for a seed sweep without an explicit tier."""
        return self.tier is None and self.seed is None and not self.explore

    def single_trial(self, simulator: FlowSimulator) -> FlowTrial | None:
        """Return the trial to run if a single one was requested."""
        if self.explore and self.only is not None:
            return named_trial(simulator, self.only)
        if self.seed is None:
            return None
        trial = simulator.trial(self.seed, self.only)
        unknown = sorted(fault for fault in self.only or () if not simulator.has_fault(trial, fault))
        if unknown:
            hint = f"it has {', '.join(trial.names)}" if trial.names else "it injects no faults"
            if any(not fault.isdigit() and "#" not in fault for fault in unknown):
                hint += "; names such as b@12 or charge:lost_reply are for --explore"
            raise UsageError(f"--only: seed {self.seed} has no fault {', '.join(unknown)}", hint=hint)
        return trial


@frozen
class TierRuns:
    """The simulator and the results for one tier."""

    options: SimulationOptions
    simulator: FlowSimulator
    compiled: Compiled
    sweep: FlowSweep = Factory(FlowSweep)
    run_warnings: list[Advice] = Factory(list)  # the warnings and tips that a single run reproduces

    @classmethod
    def of(cls, compiled: Compiled, options: SimulationOptions) -> TierRuns:
        simulation = compiled.simulation.with_overrides(options.members, options.faults, unattended=options.unattended)
        simulation = with_other_flows(evolve(simulation, runs_all=options.real, budget_seconds=options.budget))
        if options.recorded is not None:
            simulation = apply_mocks(compiled.plan, simulation, options.recorded)
        simulator = FlowSimulator.of(compiled.plan, simulation, make_tier(options.tier or CORE))
        return cls(options, simulator, compiled)

    def coverage_report(self, *sweeps: FlowSweep) -> CoverageReport:
        """Report what the sweeps tested, with notes on what the simulation as a whole leaves out."""
        plan = self.compiled.plan
        notes = (
            *omission_notes(plan, self.compiled.declared.root.nodes),
            *shared_disk_notes(plan, self.simulator.scenario.simulation, self.simulator.baseline.coverage),
            *varying_notes(self.simulator.scenario.simulation, [sweep.coverage for sweep in sweeps]),
        )
        return evolve(self.simulator.coverage_report(*sweeps), notes=notes)

    def explain(self, finding: Finding, result: FlowResult) -> Finding:
        return explain_finding(self.compiled.declared, self.simulator.scenario, finding, result)

    @property
    def has_real_tasks(self) -> bool:
        return self.options.tier == FULL and self.simulator.scenario.simulation.has_real_steps

    def take_notes(self) -> list[str]:
        """Return the notes about the start-up code that have not been reported yet."""
        if not self.has_real_tasks:
            return []
        from graft.sim.full.migrations import notes

        taken = notes.copy()
        notes.clear()
        return taken

    @property
    def protection(self) -> Protection | None:
        """The protection that applies to the real tasks, if there are any."""
        if not self.has_real_tasks:
            return None
        from graft.sim.full.scratch import shared_view

        return Protection(denied_by_kernel(), [] if shared_view.view is None else shared_view.view.not_copied())


@frozen
class SweepSummary:
    """The coverage of a sweep. `reruns` holds the full-tier results, if any.

    `untried` counts the runs with a targeted fault for which there were too few seeds.
    """

    sweep: FlowSweep
    missing: Sequence[str]
    finding_count: int
    reruns: FlowSweep | None = None
    coverage: CoverageReport = Factory(CoverageReport)
    advice: Sequence[Advice] = ()
    untried: int = 0

    @property
    def seconds(self) -> float:
        return self.sweep.seconds + (0.0 if self.reruns is None else self.reruns.seconds)

    def record(self) -> dict[str, Any]:
        """Return the JSON summary."""
        sweep, reruns = self.sweep, self.reruns
        return {
            "runs": sweep.seeds,
            "seconds": round(self.seconds, 3),
            "statuses": dict(sorted(sweep.statuses.items())),
            "faults": dict(sorted(sweep.fired.items())),
            "found": self.finding_count,
            "needed_a_person": sorted(sweep.helped),
            "repeated": sorted(sweep.repeated),
            "not_tested": list(self.missing),
            "coverage": self.coverage.record(),
            "advice": [advice.record() for advice in self.advice],
            "explored": {name: {"tried": fault.tried, "of": fault.there_are} for name, fault in sweep.explored.items()},
            "additional": {"runs": sweep.additional.total(), "statuses": dict(sorted(sweep.additional.items()))},
            "untried_targeted_runs": self.untried,
            "again": None if reruns is None else {"runs": reruns.seeds, "faults": dict(sorted(reruns.fired.items()))},
        }


class Reporter(Protocol):
    """A receiver of results while a simulation runs."""

    def tier_ready(self, tier: TierRuns) -> None: ...

    def progress(self, tier: TierRuns, total: int) -> None:
        """Called after each run of a sweep."""

    def counterexample(self, tier: TierRuns, finding: Finding, result: FlowResult, runs: int, total: int) -> None:
        """Called once for each finding, which occurred in `runs` of `total` runs."""

    def passed(self, tier: TierRuns, result: FlowResult) -> None:
        """Called if a single run was requested and it violated no invariant."""

    def finished(self, tier: TierRuns, summary: SweepSummary | None) -> None:
        """Called last. `summary` is None if no sweep ran."""


def simulate(flow: str, options: SimulationOptions, reporter: Reporter) -> int:
    """Simulate a flow and return the exit code. Raises UsageError.

    With real tasks, the `graft` command continues in a confined fork, so the reporter must write with `run_unconfined`.
    """
    if options.real and options.tier == CORE:
        raise UsageError("--real and --tier core are mutually exclusive", hint="only the full tier runs real code")
    if not _has_real_tasks(flow, options):
        return _simulate(flow, options, reporter)
    if is_command_line() and not os.environb.get(_HASH_SEED, b"").isdigit():
        _restart_for_real_tasks()
    from graft.sim.full.imports import confined_imports
    from graft.sim.full.migrations import sharing_migrations
    from graft.use_cases.simulation.database_urls import working_urls

    in_app = split_app_flow(flow)
    services = declared_services(flow, may_import=True) if in_app is None else in_app[0].services()
    with (
        confined_imports(owns_process=is_command_line(), services=services),
        sharing_migrations() if options.jobs > 1 else nullcontext(),
    ):
        if options.real:
            require_confinement()
        if in_app is not None:  # An app has always been given the driver's name.
            return _simulate(flow, options, reporter)
        with working_urls(
            flow, real=options.real, allow_outside=options.allow_outside, recorded=options.recorded, up_to=options.up_to
        ):
            return _simulate(flow, options, reporter)


def _has_real_tasks(flow: str, options: SimulationOptions) -> bool:
    return options.tier != CORE and (options.real or _HAS_REAL_TASKS in os.environb or declares_real_tasks(flow))


def command_variables(flow: str, options: SimulationOptions) -> Mapping[bytes, bytes]:
    """Return the environment in which a new `graft sim` need not restart, and so imports Graft only once."""
    return _variables_for_real_tasks() if _has_real_tasks(flow, options) else os.environb


def _restart_for_real_tasks() -> NoReturn:
    restart_command(sys.executable, _variables_for_real_tasks())


def _variables_for_real_tasks() -> dict[bytes, bytes]:
    """Return an environment with a fixed hash seed, so that a replay iterates over sets in the same order."""
    return {**os.environb, _HAS_REAL_TASKS: b"1", _HASH_SEED: fixed_hash_seed()}


def fixed_hash_seed() -> bytes:
    """Return the hash seed for a process with real tasks: the user's, unless that is random."""
    given = os.environb.get(_HASH_SEED, b"")
    return given if given.isdigit() else b"1"


def _simulate(flow: str, options: SimulationOptions, reporter: Reporter) -> int:
    in_app = split_app_flow(flow)
    hidden = services_to_hide(flow) if in_app is None else in_app[0].services_to_hide()

    def load() -> Compiled:
        if in_app is not None:
            app, name = in_app
            return app.compile(name)
        load_django_project()
        return compile_with_settings(flow, allow_outside=options.allow_outside)

    with isolated(hidden, load) as (compiled, _):
        is_confined = scratch_root() is not None
        has_real_tasks = compiled.simulation.real_steps and options.tier != CORE
        if is_confined:
            check_services(flow, compiled.simulation.environment.services)
        if is_confined or not (has_real_tasks and is_command_line()):
            with explain_errors(compiled.declared):
                return _simulate_compiled(flow, compiled, options, reporter)
    _restart_for_real_tasks()  # its modules may hold real files


def _simulate_compiled(flow: str, compiled: Compiled, options: SimulationOptions, reporter: Reporter) -> int:
    if options.up_to:
        selection = select_targets(compiled.plan, options.up_to, compiled.simulation.params)
        compiled = evolve(compiled, plan=selection.plan)
    options = evolve(options, tier=FULL if options.real else choose_tier(options.tier, compiled.simulation))
    try:
        first = TierRuns.of(compiled, options)
    except UsageError:
        if _has_copied_migration(options):
            return NEEDS_MIGRATION
        raise
    if _has_copied_migration(options) and first.simulator.baseline_problems:
        return NEEDS_MIGRATION
    reporter.tier_ready(first)
    if (trial := options.single_trial(first.simulator)) is not None:
        result = first.simulator.replay(trial)
        return _report_run(flow, first, result, result.findings, reporter)
    tiers = [first]
    spans_regions = bool(first.simulator.scenario.cluster.setup.regions)  # which the full tier cannot simulate
    if options.has_both_tiers and not spans_regions and not first.simulator.baseline.findings:
        reruns = TierRuns.of(compiled, evolve(options, tier=FULL))
        tiers.append(evolve(reruns, simulator=evolve(reruns.simulator, hash_seeds=None)))
        reporter.tier_ready(tiers[-1])
    for tier in tiers:
        tier.simulator.check_results()
        baseline = tier.simulator.baseline
        if baseline.findings:  # the flow fails even without faults
            return _report_run(flow, tier, baseline, baseline.findings[:1], reporter)
    if first.has_real_tasks and not options.explore:
        options = _plan_real_sweep(first.simulator, options)
    return _sweep(flow, tiers, options, reporter)


def _plan_real_sweep(simulator: FlowSimulator, options: SimulationOptions) -> SimulationOptions:
    """Find the faults to inject into real tasks, and by default choose enough seeds to try them all."""
    # A saved seed is a position among the faults, so it needs the complete list.
    if options.budget is not None and options.save_seeds is None:
        now = time.monotonic()
        simulator.scenario.probing.deadline = now + PROBE_BUDGET_SHARE * (options.started + options.budget - now)
    seed_count = max(simulator.seeds_for_targets, simulator.seeds_for_tasks + EXTRA_SEEDS)
    return evolve(options, seeds=SEEDS[:seed_count]) if options.real and options.seeds is SEEDS else options


def _has_copied_migration(options: SimulationOptions) -> bool:
    if not options.real:
        return False
    from graft.sim.full.migrations import copied

    return bool(copied)


def _report_run(flow: str, tier: TierRuns, result: FlowResult, findings: Sequence[Finding], reporter: Reporter) -> int:
    tier.sweep.add(result)
    rerun = partial(tier.options.rerun_command, flow)
    tier.run_warnings.extend(advise_on_run(tier.compiled.declared, tier.simulator, tier.sweep, rerun))
    for finding in findings:
        reporter.counterexample(tier, tier.explain(finding, result), result, 1, 1)
    if not findings:
        reporter.passed(tier, result)
    reporter.finished(tier, None)
    has_warning = any(entry.is_warning for entry in tier.run_warnings)
    fails_strict = tier.options.strict and (has_warning or tier.simulator.coverage_report(tier.sweep).gaps)
    is_untested = tier.simulator.untested_code(tier.sweep)
    return exit_codes.FAILED if findings or is_untested or fails_strict else exit_codes.SUCCEEDED


def _sweep(flow: str, tiers: Sequence[TierRuns], options: SimulationOptions, reporter: Reporter) -> int:
    """Sweep the tiers, report the findings and return the exit code. After Ctrl-C, report what was found so far."""
    first = tiers[0]
    is_interrupted = False
    try:
        _run_tiers(tiers, options, reporter)
    except KeyboardInterrupt:
        is_interrupted = True
    # `missing` has the failures without a counterexample. An interrupted sweep is expected to leave gaps.
    missing = [] if is_interrupted else first.simulator.coverage_gaps(*(tier.sweep for tier in tiers))
    if marker := os.environb.get(REACHED_TASK_FILE):
        unreached = first.simulator.unreached_code(first.sweep)
        missing = [gap for gap in missing if gap not in unreached]
        if not unreached:
            run_unconfined(Path(os.fsdecode(marker)).touch)

    # A finding of both tiers is reported once. The findings are copied, because `_withdraw` removes some.
    reported: set[tuple[str, str]] = set()
    for tier in tiers:
        for number, failure in enumerate(list(tier.sweep.findings.values())):
            if failure.finding.key in reported:
                continue
            try:
                result, finding = tier.simulator.reproduce(failure.first, failure.finding, is_short=number < MAX_SHRUNK)
            except NotReproducible as error:
                missing += _withdraw(tier.sweep, failure, error)
            else:
                reporter.counterexample(tier, tier.explain(finding, result), result, failure.runs, tier.sweep.runs)
                reported.add(finding.key)
    coverage = first.coverage_report(*(tier.sweep for tier in tiers))
    coverage = explain_coverage(first.compiled.declared, coverage)
    advice = advise(first.compiled.declared, first.simulator, first.sweep, partial(first.options.rerun_command, flow))
    reruns = tiers[1].sweep if len(tiers) > 1 else None
    untried = 0
    if not (options.explore or is_interrupted):
        untried = len(first.simulator.targeted_trials) - first.sweep.additional.total()
    reporter.finished(first, SweepSummary(first.sweep, missing, len(reported), reruns, coverage, advice, untried))
    if options.save_seeds is not None:
        failures = [failure for tier in tiers for failure in tier.sweep.findings.values()]
        findings = {failure.first.drawn_from or failure.first.seed: failure.finding.text for failure in failures}
        run_unconfined(save_seeds, options.save_seeds, findings)
    if is_interrupted:
        return exit_codes.INTERRUPTED
    fails_strict = options.strict and (coverage.gaps or any(entry.is_warning for entry in advice))
    return exit_codes.FAILED if reported or missing or fails_strict else exit_codes.SUCCEEDED


def _withdraw(sweep: FlowSweep, failure: SweepFinding, error: NotReproducible) -> list[str]:
    """Turn a finding that did not recur into a tip. For a violated invariant, return a failure instead.

    Only the checks of retries and races compare runs, and so can mistake chance for the effect of a fault.
    """
    finding = failure.finding
    message = f"a finding of seed {failure.first.seed} did not recur in a replay: {one_line(finding.text)}"
    if finding.rule not in ("not_idempotent", "failed_request", "repeated_call", "race"):
        return [f"{message}; {error.hint}"]
    del sweep.findings[finding.key]
    tip = Tip(UNREPEATABLE, finding.subject, message, "check whether the step depends on real time or chance", "")
    sweep.remarks[tip] = failure.runs
    sweep.first_remarked[tip] = failure.first
    return []


def _run_tiers(tiers: Sequence[TierRuns], options: SimulationOptions, reporter: Reporter) -> None:
    """Run the requested seeds, then rerun the most eventful ones in the next tier."""
    first, saved = tiers[0], [] if options.save_seeds is None else read_seeds(options.save_seeds)
    start, budget = options.started, math.inf if options.budget is None else options.budget
    until = start + budget * (CORE_BUDGET_SHARE if len(tiers) > 1 else 1)
    if options.explore:
        _collect(first, explore(first.simulator, first.sweep.explored, options.jobs), 0, until, reporter)
        return
    others = (seed for seed in options.seeds if seed not in saved)
    _collect(first, run_sweep(first.simulator, chain(saved, others), options.jobs), len(options.seeds), until, reporter)
    for tier in tiers[1:]:
        seeds = list(dict.fromkeys([*saved, *first.sweep.busiest]))
        jobs = min(options.jobs, math.ceil(len(seeds) / BLOCK))  # a worker process takes a second to start
        _collect(tier, run_seeds(tier.simulator, seeds, jobs), len(seeds), start + budget, reporter)


def _collect(tier: TierRuns, results: Generator[FlowResult], total: int, deadline: float, reporter: Reporter) -> None:
    started = time.monotonic()
    with closing(results):
        for result in results:
            tier.sweep.add(result)
            tier.sweep.seconds = time.monotonic() - started
            reporter.progress(tier, total)
            if time.monotonic() > deadline:
                break


def read_seeds(file: str) -> list[int]:
    """Return the distinct seeds in a seed file, which need not exist. Each line is a seed and an optional comment."""
    path = Path(file)
    lines = read_text(path).splitlines() if path.exists() else []
    seeds: dict[int, None] = {}
    for number, line in enumerate(lines, 1):
        word = line.partition("#")[0].strip()
        if word and not (word.isascii() and word.isdecimal()):
            raise UsageError(
                f"{file}:{number}: `{word[:40]}` is not a seed", hint="expected one number per line, such as 17"
            )
        if word:
            seeds[int(word)] = None
    return list(seeds)


def save_seeds(file: str, findings: Mapping[int, str]) -> None:
    """Append new failing seeds, with their findings as comments. The next sweep runs them first."""
    path, known = Path(file), set(read_seeds(file))
    text = read_text(path) if path.exists() else ""
    text += "\n" if text and not text.endswith("\n") else ""
    new = [f"{seed}  # {one_line(what)}\n" for seed, what in findings.items() if seed not in known]
    replace_file(path, text + "".join(new))
