"""The command line of the Raft simulator. See docs/internals/simulation.md.

A sweep exits with status 1 if an invariant is violated or an expected fault is never injected.
"""

from __future__ import annotations

import argparse
import shlex
import statistics
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from tests.simulators.engine import command
from tests.simulators.executors import command as executors_command
from tests.simulators.raft.bugbank import BUGS, BY_NAME, KINDS, Bug, planted, shipped
from tests.simulators.raft.faults import SimulationPlan, draw, draw_nearly_full, draw_slow_link, loads
from tests.simulators.raft.phases import Result, run
from tests.simulators.raft.region_plans import draw_regional
from tests.simulators.raft.shrink import shrink
from tests.simulators.raft.sweep import BugSearch, Summary, search_all, sweep
from tests.simulators.sweeps import BLOCK, add_budget_options, describe_seeds, limit_seeds, make_parser, select_seeds

RANGES = 9
END = "<!-- end measured -->"
VARIANTS: dict[str, Callable[[int], SimulationPlan]] = {
    "--regions": draw_regional,
    "--nearly-full": draw_nearly_full,
    "--slow-link": draw_slow_link,
}


def main(arguments: list[str] | None = None) -> int:
    argv = sys.argv[1:] if arguments is None else arguments
    if "--engine" in argv:
        return command.main([argument for argument in argv if argument != "--engine"])
    if "--executors" in argv:
        return executors_command.main([argument for argument in argv if argument != "--executors"])
    options = _parser().parse_args(argv)
    if options.bugs:
        return _bugs(options)
    if options.replay or options.shrink:
        return _replay(options)
    return _sweep(options)


def _parser() -> argparse.ArgumentParser:
    parser = make_parser("python -m tests.simulators", "Simulate Raft clusters.", seeds="0:200")
    add_budget_options(parser)
    parser.add_argument("--trace", metavar="N", type=int, default=40, help="trace records to show (0 for all)")
    parser.add_argument("--hash", action="store_true", help="show only the hash of the trace")
    parser.add_argument("--bug", metavar="NAME", choices=sorted(BY_NAME), help="plant this bug")
    parser.add_argument("--kinds", action="store_true", help="with --bugs: use Graft-specific bugs, not published ones")
    parser.add_argument("--only", metavar="NAMES", help="with --bugs: comma-separated bug names")
    parser.add_argument("--ranges", metavar="N", type=int, default=RANGES, help="with --bugs: number of seed ranges")
    parser.add_argument("--table", metavar="FILE", type=Path, help="with --bugs: write the table into this page")
    variants = parser.add_mutually_exclusive_group()
    subjects = ("a region loss or a failover", "nearly full stores", "a catch-up over a slow link")
    for flag, subject in zip(VARIANTS, subjects, strict=True):
        variants.add_argument(flag, dest="variant", action="store_const", const=flag, help=f"draw plans with {subject}")
    parser.add_argument("--engine", action="store_true", help="simulate the workflow engine (see --engine --help)")
    parser.add_argument("--executors", action="store_true", help="simulate external jobs (see --executors --help)")
    return parser


# Sweeps


def _sweep(options: argparse.Namespace) -> int:
    seeds = select_seeds(options)
    print(f"seeds {seeds.start}:{seeds.stop}", flush=True)
    on_progress = _progress(len(seeds)) if not options.quiet else lambda summary: None
    limited = limit_seeds(seeds, options.budget, options.at_least)
    total = sweep(limited, options.jobs, on_progress, VARIANTS.get(options.variant, draw))
    print(describe_seeds(seeds, total.seeds))
    return _report(total, options.variant)


def _progress(count: int) -> Callable[[Summary], None]:
    reported = 0

    def report(summary: Summary) -> None:
        nonlocal reported
        for seed, rule, _ in summary.failures[reported:]:
            print(f"  seed {seed}: {rule}", flush=True)
        reported = len(summary.failures)
        if summary.seeds % 1_000 < BLOCK:
            print(f"  {summary.seeds} of {count}, {len(summary.failures)} failed", flush=True)

    return report


def _report(total: Summary, variant: str | None = None) -> int:
    for name, count in sorted(total.fired.items()):
        print(f"  {name:34} {count:>10,}")
    rate = total.events / total.seconds if total.seconds else 0
    print(f"{total.seeds:,} seeds, {total.events:,} events, {rate:,.0f} events per second per core")
    for seed, rule, text in total.failures:
        print(f"\nseed {seed}: {rule}: {text.strip()[:2000]}")
        print(f"  python -m tests.simulators --shrink {seed} {variant or ''}".rstrip())
    missing = [] if variant else total.missing()
    if missing:
        print(f"not covered: {', '.join(missing)}")
    return 1 if total.failures or missing else 0


# Single runs


def _replay(options: argparse.Namespace) -> int:
    text = options.replay or options.shrink
    bug = BY_NAME[options.bug] if options.bug else None
    draw_plan = VARIANTS.get(options.variant, bug.draw if bug else draw)
    plan = loads(text) if text.startswith("{") else draw_plan(int(text))
    context: AbstractContextManager[None] = planted(bug) if bug else nullcontext()
    with context:
        keep = None if options.trace == 0 else options.trace
        result = run(plan, keep_trace=keep)
        if options.shrink and not result.ok:
            small = shrink(result, show=lambda smaller: print(f"  {len(smaller.faults)} faults", file=sys.stderr))
            result = run(small.plan, keep_trace=keep)
    if options.hash:
        print(result.trace_hash)
    else:
        _show(result, options.bug)
    return 0 if result.ok else 1


def _show(result: Result, bug: str | None) -> None:
    for record in result.records:
        print(" ".join(str(part) for part in record))
    print(f"{result.rule or 'held'}: {result.text.strip()}" if result.rule else "all invariants held")
    print(f"{result.events:,} events, {result.virtual_us / 1e6:.3f} s of virtual time, trace {result.trace_hash}")
    print(replay_command(result.plan, bug))


def replay_command(plan: SimulationPlan, bug: str | None = None) -> str:
    """Return the command that reproduces a plan."""
    return f"python -m tests.simulators --replay {shlex.quote(plan.dumps())}" + (f" --bug {bug}" if bug else "")


# Planted bugs


def _bugs(options: argparse.Namespace) -> int:
    bank = [bug for bug in BUGS if (bug in shipped.BUGS) is not options.kinds and not bug.harmless]
    names = options.only.split(",") if options.only else [bug.name for bug in bank]
    report = (lambda hunt: None) if options.quiet else _report_hunt
    hunts = search_all(names, options.ranges, options.limit, options.jobs, report)
    table = render_table(hunts, options.limit)
    print(table)
    if options.table:
        table = f"Measured with `--ranges {options.ranges} --limit {options.limit}`.\n\n{table}"
        if options.kinds:
            table += f"\n\nExcluded as harmless:\n\n{render_harmless()}"
        _write_table(options.table, table, "bug kinds" if options.kinds else "bug bank")
    return 1 if any(not hunt.seeds for hunt in hunts) else 0


def _write_table(page: Path, table: str, label: str) -> None:
    """Replace the text between the page's markers. Raises `ValueError` if they are missing."""
    text, mark = page.read_text(), f"<!-- measured: {label} -->"
    before, opened, rest = text.partition(mark)
    _, closed, after = rest.partition(END)
    if not opened or not closed:
        raise ValueError(f"{page} is missing the table markers: {mark} … {END}")
    page.write_text(f"{before}{mark}\n{table}\n{END}{after}")


def _report_hunt(hunt: BugSearch) -> None:
    outcome = f"{hunt.seeds} seeds, {hunt.rule}" if hunt.seeds else "not found"
    print(f"  bug {hunt.bug} from {hunt.first}: {outcome}, {hunt.seconds:.1f} s", flush=True)


def render_table(hunts: list[BugSearch], limit: int) -> str:
    """Render a Markdown row per bug with its median over the ranges. A miss counts as more than `limit`."""
    rows = [
        "| bug | | median seeds | min | max | found | longest search (s) | detected by |",
        "| --- | --- | ---: | ---: | ---: | ---: | ---: | --- |",
    ]
    for kind, bugs in KINDS.items():
        bug_rows = [row for bug in bugs if (row := _row(bug, [hunt for hunt in hunts if hunt.bug == bug.name], limit))]
        if bug_rows:
            rows += [f"| | **{kind}** |{' |' * 6}", *bug_rows]
    return "\n".join(rows)


def _row(bug: Bug, hunts: list[BugSearch], limit: int) -> str:
    """Render a bug's row, or "" if it was not searched for."""
    if not hunts:
        return ""
    needed = sorted(hunt.seeds or limit + 1 for hunt in hunts)
    rules = ", ".join(sorted({hunt.rule for hunt in hunts if hunt.rule}))
    cells = [
        bug.name,
        bug.title,
        _count(statistics.median_low(needed), limit),
        _count(needed[0], limit),
        _count(needed[-1], limit),
        f"{sum(bool(hunt.seeds) for hunt in hunts)}/{len(hunts)}",
        f"{max(hunt.seconds for hunt in hunts):.1f}",
        rules,
    ]
    return f"| {' | '.join(cells)} |"


def render_harmless() -> str:
    """Render a Markdown list of the mutations that have no observable effect."""
    return "\n".join(f"* {bug.name}, {bug.title}: {bug.harmless}." for bug in BUGS if bug.harmless)


def _count(seeds: int, limit: int) -> str:
    return str(seeds) if seeds <= limit else f"> {limit}"


if __name__ == "__main__":
    sys.exit(main())
