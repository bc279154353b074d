"""The verdict of each stage, and the closing message, which names everything that qualifies a success."""

from __future__ import annotations

from collections import Counter

from tests.release.progress import WHOLE_STAGE, Progress, Result
from tests.release.stages import Stage

MAX_REMARKS = 20  # per stage


def judge_stage(stage: Stage, progress: Progress) -> tuple[str, str]:
    """Return a stage's verdict for the present tree, and the reason if it is stale."""
    results = progress.open_log(stage.name).read()
    if WHOLE_STAGE not in results:
        return "not run", ""
    if results[WHOLE_STAGE].verdict != "passed":
        return results[WHOLE_STAGE].verdict, ""
    for path, result in results.items():
        if reason := progress.explain_staleness(result, stage.inputs if path == WHOLE_STAGE else (path,)):
            return "stale", reason
    return "passed", ""


def report(stages: list[Stage], progress: Progress) -> dict[str, str]:
    """Print the table of stages, the remarks on them and the conclusion, and return the verdicts."""
    verdicts = {}
    remarks = []
    carried_over = []
    unseen_changes = set()
    print(f"\n{'stage':14}{'verdict':12}{'wall (s)':>9}{'CPU (s)':>9}")
    for stage in stages:
        verdict, reason = judge_stage(stage, progress)
        verdicts[stage.name] = verdict
        results = progress.open_log(stage.name).read()
        whole = results.pop(WHOLE_STAGE, Result(WHOLE_STAGE, progress.tree_id))
        files = [result for result in results.values() if result.tests or result.verdict != "passed"]
        details = reason or _count_files(files)
        print(f"{stage.name:14}{verdict:12}{whole.seconds:9.0f}{whole.cpu_seconds:9.0f}  {details}".rstrip())

        lines = _list_remarks(whole, files)
        if len(lines) > MAX_REMARKS:
            lines[MAX_REMARKS:] = [f"{len(lines) - MAX_REMARKS} more are in {progress.open_log(stage.name).file}"]
        remarks += [f"{stage.name}: {line}" for line in lines]

        earlier_files = [result for result in files if result.tree_id != progress.tree_id]
        if verdict == "passed" and (earlier_files or whole.tree_id != progress.tree_id):
            unseen_changes.update(*map(progress.list_changes, [whole, *earlier_files]))
            carried_over.append(f"{stage.name} ({len(earlier_files)} of {len(files)} files)" if files else stage.name)

    print("", *remarks, sep="\n")
    if carried_over:
        print(f"Carried over from an earlier state of the tree: {', '.join(carried_over)}")
        print(f"Changed since then: {', '.join(sorted(unseen_changes))}")
    exceptions = ", apart from the skipped tests and unfinished sweeps above" if remarks else ""
    if remaining := [name for name, verdict in verdicts.items() if verdict != "passed"]:
        print(f"The release checks have NOT passed. Left to do: {', '.join(remaining)}")
    elif carried_over:
        print(f"Every stage has passed{exceptions}, but NOT all on this tree. `--fresh` runs everything again.")
    else:
        print(f"Every stage has passed on this tree{exceptions}.")
    return verdicts


def _count_files(files: list[Result]) -> str:
    counts = Counter(result.verdict for result in files)
    if not counts:
        return ""
    return "files: " + ", ".join(f"{count} {verdict}" for verdict, count in sorted(counts.items()))


def _list_remarks(whole: Result, files: list[Result]) -> list[str]:
    """Return the failed files, the skips and the sweeps that ran out of time."""
    notes = [*whole.notes, *(f"{result.path}: {note}" for result in files for note in result.notes)]
    failures = [f"{result.path}: failed" for result in files if result.verdict == "failed"]
    return failures + [note for note in notes if "skipped: " in note or "out of time" in note]
