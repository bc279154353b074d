"""`graft test`: run the cases in `*.flowtest.toml` files."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
from attrs import frozen

from graft.api import exit_codes
from graft.cli.options.common import outside_option
from graft.cli.options.env_file import env_file_option
from graft.cli.render.counterexamples import TracePrinter
from graft.cli.render.junit import write_suite
from graft.cli.render.styles import style, symbol
from graft.cli.render.terminal import Paint, out, out_json, supports_unicode
from graft.errors import UsageError
from graft.plan.validators import without_validators
from graft.sim.flow.cases import CaseResult
from graft.sim.flow.invariants import planned_steps
from graft.use_cases.simulation.flow_tests import coverage_gaps, read_cases, run_flow_case
from graft_dsl.reader.flow_tests import FlowCase, find_flow_tests


@frozen
class CaseOutcome:
    case: FlowCase
    result: CaseResult


@click.command("test")
@click.argument("paths", nargs=-1, metavar="[PATH…]")
@click.option("-k", "name_filter", metavar="TEXT", default="", help="Only cases with TEXT in their names.")
@click.option("--trace", is_flag=True, help="Print a trace for every case, not only for failures.")
@click.option("--junit", metavar="FILE", help="Also write the results to FILE as JUnit XML.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per case.")
@outside_option
@env_file_option
def command(
    paths: tuple[str, ...], name_filter: str, trace: bool, junit: str | None, as_json: bool, allow_outside: bool
) -> int:
    """Run flow tests. PATH is a flow, its `*.flowtest.toml`, or a directory (default: the current one).

    Steps are mocked and time is virtual, so even a month-long sleep finishes immediately. Steps, conditions and joins
    that no case covers are listed at the end. Exits with 1 if a case fails.
    """
    files = list(find_flow_tests(paths or (".",)))
    if not files:
        raise UsageError("no tests found", hint="test files are named `*.flowtest.toml`")
    for path, _ in files:  # A mistyped path is reported before any case runs.
        if not path.exists():
            first = "a minimal test file is `[tests.it-succeeds]`, which expects the run to succeed"
            raise UsageError(f"there is no file {path}", hint=first)
    everything: dict[Path, list[CaseOutcome]] = {}
    start = time.monotonic()
    for path, named in files:
        cases = read_cases(path, named, allow_outside=allow_outside)
        outcomes = [CaseOutcome(case, run_flow_case(case)) for case in cases if name_filter in case.name]
        everything.setdefault(path, []).extend(outcomes)
        if as_json:
            for outcome in outcomes:
                out_json({"file": str(path), **_record(outcome)})
        elif outcomes:
            _print_results(path, outcomes, is_whole=trace, is_all=len(outcomes) == len(cases))
    results = [outcome for outcomes in everything.values() for outcome in outcomes]
    failed = sum(bool(outcome.result.problems) for outcome in results)
    if junit is not None:
        failures = {
            (str(path), outcome.case.name): "\n".join(outcome.result.problems)
            for path, outcomes in everything.items()
            for outcome in outcomes
        }
        write_suite(junit, "graft test", failures, time.monotonic() - start)
    if not results:  # Running nothing must not count as success.
        raise UsageError(
            f"no case has {name_filter!r} in its name" if name_filter else "there are no cases in these files"
        )
    if not as_json:
        out(f"{len(results)} case{'s' * (len(results) != 1)}, {failed or 'none'} failed")
    return exit_codes.FAILED if failed else exit_codes.SUCCEEDED


def _print_results(path: Path, outcomes: Sequence[CaseOutcome], *, is_whole: bool, is_all: bool) -> None:
    paint = Paint.of(sys.stdout)
    telling = TracePrinter(full_trace=is_whole)
    out(str(path))
    for outcome in outcomes:
        problems = outcome.result.problems
        status = "failed" if problems else "succeeded"
        mark = symbol(status, unicode=supports_unicode(sys.stdout))
        out(f"  {paint(mark, style(status))} {outcome.case.name}")
        for problem in problems:
            out(f"      {problem}")
        if problems or is_whole:
            telling.print_trace(outcome.result.run.story)
    planned = planned_steps(without_validators(outcomes[0].case.compiled.plan))
    missed = list(coverage_gaps([outcome.result.steps for outcome in outcomes], planned))
    if is_all and missed:
        out(paint(f"  not covered: {'; '.join(missed)}", "dim"))


def _record(outcome: CaseOutcome) -> dict[str, Any]:
    result = outcome.result
    return {
        "name": outcome.case.name,
        "passed": not result.problems,
        "problems": list(result.problems),
        "status": result.run.status,
        "steps": {path: end.status for path, end in result.steps.items()},
    }
