"""The output of `graft check --live`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from graft.api.deployments import UNSCHEDULABLE
from graft.api.inspection import FINISHED, INCOMPATIBLE, NO_HISTORY, REPLAYED, UNCHECKED
from graft.formatting import counted, join_names
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.use_cases.bulk.live_checks import LiveReport

VERDICTS: Final = {
    REPLAYED: "replayed",
    NO_HISTORY: "had no calls to replay",
    FINISHED: "finished meanwhile",
    INCOMPATIBLE: "cannot continue with this code",
    UNCHECKED: "could not be checked",
}


def report_lines(target: str, report: LiveReport) -> Iterator[str]:
    """Describe each problem and each old branch that is still needed, and end with the totals."""
    for problem in report.problems:
        error = problem.error
        if problem.verdict == UNSCHEDULABLE:
            yield f"{counted(len(problem.run_ids), 'schedule')} cannot start this code: {join_names(problem.run_ids)}"
            yield plain_text(f"  {error.title}")
            continue
        yield f"{counted(len(problem.run_ids), 'run')} {VERDICTS[problem.verdict]}: {join_names(problem.run_ids)}"
        step = f"{problem.run_ids[0]}/{error.node}" if error.node else problem.run_ids[0]
        yield plain_text(f"  {step}: {error.title}")
        for line in error.detail.splitlines():
            yield plain_text(f"    {line}")
    for name, count in report.old_branches.items():
        verb = "needs" if count == 1 else "need"
        yield f"{counted(count, 'run')} still {verb} the old branch of graft.patched({name!r})"
    parts = [f"{report.counts[verdict]} {text}" for verdict, text in VERDICTS.items() if report.counts[verdict]]
    if parts:
        total = sum(report.counts[verdict] for verdict in VERDICTS)
        yield f"{target}: {counted(total, 'unfinished run')}: {', '.join(parts)}"
    else:
        yield f"{target}: no unfinished runs"


def report_record(target: str, report: LiveReport) -> dict[str, Any]:
    """Return the JSON record of a report."""
    problems = [
        {
            "verdict": problem.verdict,
            "type": problem.error.type,
            "message": problem.error.title,
            "detail": problem.error.detail,
            "path": problem.error.node,
            "runs": problem.run_ids,
        }
        for problem in report.problems
    ]
    return {
        "severity": "error" if report.has_failed else "info",
        "target": target,
        "counts": {verdict: report.counts[verdict] for verdict in VERDICTS},
        "problems": problems,
        "old_branches": report.old_branches,
    }
