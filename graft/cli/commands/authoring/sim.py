"""`graft sim`: simulate a flow on a cluster with injected faults."""

from __future__ import annotations

import re
import sys
import time
from typing import Any, Final

import click

from graft.api import exit_codes
from graft.cli.commands.authoring.sim_app import simulate_app
from graft.cli.options.common import outside_option
from graft.cli.options.help_sections import SectionedCommand
from graft.cli.options.location import location_options
from graft.cli.options.recorded_mocks import resolve_recording
from graft.cli.render.counterexample_page import write_page
from graft.cli.render.counterexamples import ReportedRun, TracePrinter, describe_frequency, finding_record, run_record
from graft.cli.render.junit import write_junit
from graft.cli.render.simulation_summary import Assessment, protection_notes, summary_lines
from graft.cli.render.terminal import is_terminal, note, out, out_json, width
from graft.errors import UsageError
from graft.plan.quantities import duration_ms
from graft.plan.sim_settings import FAULT_CLASSES, FAULTS
from graft.platform.system import tune_memory
from graft.sim.flow.invariants import Finding
from graft.sim.flow.sweep import FlowSweep
from graft.sim.flow.traffic import record_traffic
from graft.sim.flow.world import FlowResult
from graft.sim.full.protection import run_unconfined
from graft.sim.tiers import TIERS
from graft.use_cases.connections.location import Location
from graft.use_cases.flows.flow_environments import restart_in_environment
from graft.use_cases.flows.loading import locate_flow
from graft.use_cases.simulation.app_targets import list_app, split_app_flow
from graft.use_cases.simulation.driver import SEEDS, SimulationOptions, SweepSummary, TierRuns, simulate
from graft.use_cases.simulation.recorded_mocks import recording_notes, save_mocks

_SEEDS: Final = re.compile(r"(?:([0-9]{1,18}):)?([0-9]{1,18})")
SHOW_SECONDS = 0.5
WIDTH: Final = 78  # of the progress line


def _names(ctx: click.Context, param: click.Parameter, text: str | None) -> tuple[str, ...] | None:
    """Parse a comma-separated list."""
    return None if text is None else tuple(part.strip() for part in text.split(",") if part.strip())


def _seconds(ctx: click.Context, param: click.Parameter, text: str | None) -> float | None:
    try:
        return None if text is None else duration_ms(text) / 1000
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is {error}; expected a duration such as 60s", ctx, param) from None


def _seeds(ctx: click.Context, param: click.Parameter, text: str | None) -> range | None:
    """Parse a count (`200`) or a range (`1000:1200`)."""
    if text is None:
        return None
    match = _SEEDS.fullmatch(text)
    if match is None:
        raise click.BadParameter(f"{text!r} is neither a number nor a range such as 1000:1200", ctx, param)
    seeds = range(int(match[1] or 0), int(match[2]))
    if not seeds:
        raise click.BadParameter(f"there are no seeds in {text!r}", ctx, param)
    return seeds


def _price(ctx: click.Context, param: click.Parameter, price: float | None) -> float | None:
    if price is not None and not 0 <= price <= 10**9:  # unlike `FloatRange`, this rejects NaN
        raise click.BadParameter(f"expected a price from 0 to 1000000000, got {price:g}", ctx, param)
    return price


@click.command(
    "sim",
    cls=SectionedCommand,
    sections={
        "Reports": ("--trace", "--save-seeds", "--junit", "--html", "--json"),
        "Faults and cluster": ("--explore", "--only", "--tier", "--members", "--faults", "--unattended"),
        "Recorded runs": ("--from", "--save-mocks", "--mocks"),
        "Capacity planning": ("--workload", "--slots", "--hourly-cost"),
    },
)
@click.argument("flow", metavar="[FLOW]", required=False)
@click.option(
    "--seeds",
    metavar="N",
    callback=_seeds,
    help="Simulate N seeds, or the range A:B.  [default: 500; with --real, fewer if they cover every crash point]",
)
@click.option("--seed", metavar="S", type=click.IntRange(0), help="Simulate one seed and print its trace.")
@click.option(
    "--real",
    is_flag=True,
    envvar="GRAFT_SIM_REAL",
    show_envvar=True,
    help="Run all Python tasks and commands in a sandbox, crash them at each effect and fail their requests.",
)
@click.option(
    "--up-to",
    metavar="NODE",
    multiple=True,
    envvar="GRAFT_SIM_UP_TO",
    show_envvar=True,
    help="Simulate NODE and its dependencies instead of the flow's `targets`. May be repeated.",
)
@click.option("--explore", is_flag=True, help="Try every single fault, and every pair in small flows.")
@click.option(
    "--only", metavar="FAULTS", callback=_names, help="With --seed or --explore: inject only these, or `none`."
)
@click.option(
    "--tier",
    type=click.Choice(TIERS),
    help="Simulate only the state machines (fast) or full members (slower); `core` conflicts with --real.  "
    "[default: core, with one run in fifty repeated in the full tier]",
)
@click.option("--members", metavar="N", type=click.IntRange(1, 1000), help="Cluster size (usually 3).")
@click.option(
    "--faults",
    metavar="NAMES",
    callback=_names,
    help=f"Inject only these faults: {', '.join(FAULTS)}. Or whole classes: {', '.join(FAULT_CLASSES)}.",
)
@click.option("--unattended", is_flag=True, help="Simulate without an operator to rescue parked or uncertain steps.")
@click.option("--budget", metavar="TIME", callback=_seconds, help="Time limit, such as 60s.")
@click.option("--jobs", metavar="N", type=click.IntRange(1), default=1, help="Use N processes.")
@click.option(
    "--strict",
    is_flag=True,
    envvar="GRAFT_SIM_STRICT",
    show_envvar=True,
    help="Also fail on warnings and coverage gaps.",
)
@click.option("--trace", is_flag=True, help="Print complete traces, and a sweep's counts of faults and outcomes.")
@click.option("--save-seeds", metavar="FILE", help="Run the seeds in FILE first, and append new failing seeds.")
@click.option("--junit", metavar="FILE", help="Also write the results to FILE as JUnit XML.")
@click.option("--html", metavar="FILE", help="Also write a self-contained HTML report to FILE.")
@click.option("--workload", metavar="FILE", help="Replay a file from `graft runs --workload` instead of a FLOW.")
@click.option("--slots", metavar="KIND=N", multiple=True, help="With --workload: slots per member, such as run=8.")
@click.option("--hourly-cost", metavar="PRICE", type=float, callback=_price, help="With --workload: price per member.")
@click.option("--json", "as_json", is_flag=True, help="Print each finding and a final summary as JSON Lines.")
@outside_option
@click.option("--from", metavar="RUN", help="Take params, results and durations from a recorded run.")
@click.option("--save-mocks", metavar="FILE", help="With --from: save them as JSON, with secrets removed.")
@click.option("--mocks", metavar="FILE", help="Take them from a file that --save-mocks wrote.")
@location_options
def command(
    flow: str | None,
    workload: str | None,
    slots: tuple[str, ...],
    hourly_cost: float | None,
    seeds: range | None,
    faults: tuple[str, ...] | None,
    only: tuple[str, ...] | None,
    location: Location,
    **given: Any,
) -> int:
    """Run FLOW repeatedly on a simulated cluster with member crashes, network partitions and lost responses.

    Steps are mocked according to the flow's `[sim.mock]`. Each run is checked against the invariants in `[sim]` and
    several built-in ones. Exits with 1 if any is violated.

    FLOW can also be an app, as `module:app`, or one of its flows and tasks, as `module:app.name`. An app also takes
    settings from `[tool.graft.sim]` in pyproject.toml.

    With --real, all Python tasks and commands execute; otherwise only tasks with `real = true`. They run in a copy of
    the working directory, with outside writes and the network blocked. A run that succeeds after a fault must leave
    the same files, rows and requests as one without faults. --real requires Linux 5.19 or later.

    With --workload, no faults are injected. Recorded runs are replayed with their original arrival times and step
    durations on the given --members and --slots, to estimate queue times, slot utilization and cost.
    """
    if workload is not None:
        return _run_workload(
            workload, flow, slots, hourly_cost or 0.0, given | {"seeds": seeds, "faults": faults, "only": only}
        )
    if hourly_cost is not None:
        raise UsageError("--hourly-cost works only with --workload")
    if flow is None or slots:
        raise UsageError("FLOW is missing" if flow is None else "--slots works only with --workload")
    if given["explore"] and (seeds, given["seed"], given["save_seeds"]) != (None, None, None):
        raise UsageError("--explore does not use seeds", hint="it is deterministic; limit it with --budget")
    if only is not None and given["seed"] is None and not given["explore"]:
        raise UsageError("--only works with --seed or --explore", hint="it names the faults of one run")
    run, mocks_file, save_to = given.pop("from"), given.pop("mocks"), given.pop("save_mocks")
    if save_to is not None and run is None:
        raise UsageError("--save-mocks works only with --from", hint="for example, --from last")
    given["recorded"], given["recorded_flags"] = resolve_recording(run, mocks_file, location)
    selected = None if only is None else frozenset(only) - {"none"}
    options = SimulationOptions(SEEDS if seeds is None else seeds, faults=faults or (), only=selected, **given)
    if split_app_flow(flow) is None:
        restart_in_environment(*locate_flow(flow))  # for tasks with `real = true`
        if (flows := list_app(flow, is_real=options.real)) is not None:
            return simulate_app(flow, flows, options)
    tune_memory()
    return simulate(flow, options, SimulationReport(flow, options, save_to))


def _run_workload(
    workload: str, flow: str | None, slots: tuple[str, ...], hourly_cost: float, given: dict[str, Any]
) -> int:
    from graft.cli.render.capacity import capacity_lines, capacity_record
    from graft.use_cases.simulation.workloads import parse_slots, simulate_workload

    others = [
        name for name, value in given.items() if value and name not in ("members", "as_json", "jobs", "strict", "real")
    ]
    if flow is not None or others:
        what = "a FLOW" if flow is not None else f"--{others[0].replace('_', '-')}"
        raise UsageError(
            f"--workload and {what} are mutually exclusive",
            hint="it takes --members, --slots, --hourly-cost and --json",
        )
    report = simulate_workload(workload, given["members"] or 1, parse_slots(slots), hourly_cost)
    if given["as_json"]:
        out_json(capacity_record(*report))
    else:
        out("\n".join(capacity_lines(*report)))
    return exit_codes.SUCCEEDED


class SimulationReport:
    """A `Reporter` that prints to the terminal and writes the requested JUnit and HTML files."""

    def __init__(self, flow: str, options: SimulationOptions, mocks_file: str | None) -> None:
        self._unreported_mocks, self._mocks_file = options.recorded, mocks_file
        self._flow, self._options = flow, options
        self._printer = TracePrinter(full_trace=options.trace)
        self._runs: list[tuple[TierRuns, ReportedRun]] = []
        self._shows_progress = is_terminal(sys.stderr) and not options.as_json
        self._shown_at = 0.0

    def tier_ready(self, tier: TierRuns) -> None:
        for text in (*protection_notes(tier.protection), *tier.take_notes()):
            note(f"note: {text}")
        if (recorded := self._unreported_mocks) is not None:
            self._unreported_mocks = None
            for text in recording_notes(tier.compiled.plan, tier.compiled.simulation, recorded):
                note(f"note: {text}")
            if self._mocks_file is not None:  # only now are they known to fit the flow
                run_unconfined(save_mocks, self._mocks_file, recorded)
                note(f"saved {self._mocks_file}; check it for sensitive data before you commit it")

    def progress(self, tier: TierRuns, total: int) -> None:
        sweep = tier.sweep
        if self._shows_progress and min(sweep.seconds, time.monotonic() - self._shown_at) > SHOW_SECONDS:
            self._shown_at = time.monotonic()
            total = sum(coverage.there_are for coverage in sweep.explored.values()) or total
            kinds = f"{len(sweep.fired)} of {len(tier.simulator.kinds)} fault kinds"
            line = (
                f"  {sweep.seeds} of {total}, {sweep.seeds / sweep.seconds:.0f}/s, {len(sweep.findings)} found, {kinds}"
            )
            note(line.ljust(WIDTH), end="\r")

    def counterexample(self, tier: TierRuns, finding: Finding, result: FlowResult, runs: int, total: int) -> None:
        self._clear_progress()
        command = tier.options.rerun_command(self._flow, result)
        run = ReportedRun(result, command, finding, describe_frequency(result.story[: finding.line], runs, total))
        self._runs.append((tier, run))
        if self._options.as_json:
            out_json(finding_record(finding, result, runs, command) | _run_coverage(tier, result))
        else:
            self._printer.print_finding(finding, run)

    def passed(self, tier: TierRuns, result: FlowResult) -> None:
        self._runs.append((tier, ReportedRun(result, tier.options.rerun_command(self._flow, result))))
        if self._options.as_json:
            out_json(run_record(result) | _run_coverage(tier, result))
        else:
            self._printer.print_run(result, tier.run_warnings)

    def finished(self, tier: TierRuns, summary: SweepSummary | None) -> None:
        self._clear_progress()
        options, scene, runs = self._options, tier.simulator.scenario, [run for _, run in self._runs]
        coverage = tier.coverage_report(tier.sweep) if summary is None else summary.coverage
        finding_count = sum(run.finding is not None for run in runs)
        untested = tier.simulator.untested_code(tier.sweep)
        if summary is not None and summary.missing:
            untested += [gap for gap in tier.simulator.unreached_code(tier.sweep) if gap in summary.missing]
        assessment = Assessment(
            coverage, finding_count, summary, options.strict, tier.run_warnings, tier.protection, untested
        )
        if not options.as_json:
            out("\n".join(summary_lines(assessment, self._printer.paint, width(sys.stdout), is_detailed=options.trace)))
        elif summary is not None:
            out_json(summary.record() | _protection_record(tier))
        if options.junit is not None:
            run_unconfined(write_junit, options.junit, self._flow, scene.simulation, runs, assessment)
        if options.html is not None:
            traces = [(run, record_traffic(origin.simulator.scenario, run.result.trial)) for origin, run in self._runs]
            run_unconfined(write_page, options.html, self._flow, scene.cluster.members, traces, assessment)

    def _clear_progress(self) -> None:
        if self._shown_at:
            note(" " * WIDTH, end="\r")
            self._shown_at = 0.0


def _run_coverage(tier: TierRuns, result: FlowResult) -> dict[str, Any]:
    """Return the JSON coverage and warnings of one run."""
    sweep = FlowSweep()
    sweep.add(result)
    advice = {"advice": [warning.record() for warning in tier.run_warnings]} if tier.run_warnings else {}
    untested = {"not_tested": texts} if (texts := tier.simulator.untested_code(sweep)) else {}
    coverage = tier.coverage_report(sweep).record()
    return {"coverage": coverage, **advice, **untested, **_protection_record(tier)}


def _protection_record(tier: TierRuns) -> dict[str, Any]:
    return {} if (protection := tier.protection) is None else {"protection": protection.record()}
