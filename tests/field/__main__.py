"""Run projects with real tools through a day of changes, with and without Graft. See tests/field/README.md."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.field.day import Tally, run_day
from tests.field.project import NAMES, load_project
from tests.field.tools import install_graft, install_tools
from tests.field.workspace import ScenarioError, Workspace

ROW = "{:<14}{:>15}{:>20}{:>32}"
LOG_TAIL_LINES = 40


def main() -> int:
    options = _parse_arguments()
    projects = [load_project(name) for name in options.projects or NAMES]
    graft = install_graft()
    for project in projects:
        install_tools(project)
    print(f"testing {graft}", flush=True)
    tallies = {project.name: Tally() for project in projects}
    with tempfile.TemporaryDirectory(prefix="field-") as temporary, ThreadPoolExecutor(options.jobs) as pool:
        root = Path(options.keep or temporary).resolve()
        workspaces = [Workspace(project, root / project.name) for project in projects]
        verdicts = list(
            pool.map(
                lambda workspace: _test(workspace, graft, tallies[workspace.project.name], options.compare), workspaces
            )
        )
    print(ROW.format("project", "wrong results", "needless misses", "runs with needless warnings"))
    for name, tally in tallies.items():
        print(_format_row(name, [tally]))
    print(_format_row("total", list(tallies.values())))
    print(ROW.format("target", 0, "", "at most 5%"))
    failed = [name for name, has_passed in zip(tallies, verdicts, strict=True) if not has_passed]
    if failed:
        print(f"\nfailed: {', '.join(failed)}")
    return 1 if failed else 0


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.field", description=__doc__)
    parser.add_argument("projects", nargs="*", metavar="PROJECT", help=f"{', '.join(NAMES)} (default: all)")
    parser.add_argument("--keep", metavar="DIR", help="work in DIR/PROJECT and keep it, replacing an earlier day")
    parser.add_argument("--jobs", type=int, default=1, metavar="N", help="run N projects at once")
    parser.add_argument("--compare", action="store_true", help="repeat each day without receipts, for equal verdicts")
    options = parser.parse_args()
    if unknown := sorted(set(options.projects) - set(NAMES)):
        parser.error(f"unknown project {unknown[0]}; choose from {', '.join(NAMES)}")
    return options


def _test(workspace: Workspace, graft: Path, tally: Tally, compares: bool) -> bool:
    """Run a project's day, print its findings, and return whether it passed."""
    started = time.monotonic()
    log = workspace.root / "day.log"
    if log.exists():
        shutil.rmtree(workspace.root)
    errors = []
    differences = []
    try:
        workspace.create()
        run_day(workspace, graft, tally)
        if compares:
            shutil.rmtree(workspace.root)
            workspace = Workspace(workspace.project, workspace.root)
            workspace.create()
            run_day(workspace, graft, ordinary := Tally(), has_receipts=False)
            differences = sorted(tally.verdicts - ordinary.verdicts)
    except (ScenarioError, subprocess.TimeoutExpired) as error:
        errors.append("\n    | ".join([str(error), *log.read_text().splitlines()[-LOG_TAIL_LINES:]]))
    findings = {
        "WRONG RESULT": tally.wrong_results,
        "LASTING MISS": tally.lasting_misses,
        "DIFFERENT WITH RECEIPTS": differences,
        "needless miss": tally.needless_misses,
        "needless warning": tally.needless_warnings,
        "useful warning": tally.useful_warnings,
        "ABORTED": errors,
    }
    heading = f"{workspace.project.name}: {tally.runs} runs in {time.monotonic() - started:.0f} s\n"
    lines = [f"  {label}: {text}\n" for label, texts in findings.items() for text in texts]
    print(heading + "".join(lines), flush=True)
    return not (errors or differences or tally.wrong_results or tally.lasting_misses)


def _format_row(name: str, tallies: list[Tally]) -> str:
    wrong_results = sum(len(tally.wrong_results) for tally in tallies)
    misses = sum(len(tally.needless_misses) for tally in tallies)
    expected_hits = sum(tally.expected_hits for tally in tallies)
    noisy_runs = sum(tally.noisy_runs for tally in tallies)
    runs = sum(tally.runs for tally in tallies)
    return ROW.format(name, wrong_results, _format_share(misses, expected_hits), _format_share(noisy_runs, runs))


def _format_share(count: int, total: int) -> str:
    return f"{count} of {total} ({count / max(total, 1):.0%})"


if __name__ == "__main__":
    sys.exit(main())
