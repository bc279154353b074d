"""The command line of `nox -s release`, which runs the stages that are not done."""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import time
from dataclasses import replace
from pathlib import Path

from tests.release.plugin import SWEEP_REPORT
from tests.release.progress import WHOLE_STAGE, Progress, Result
from tests.release.report import judge_stage, report
from tests.release.stages import Stage

TESTS_FAILED = 1
NO_TESTS_COLLECTED = 5  # pytest exits with this when the remaining files have no selected tests.
INTERRUPTED = 130


def main(arguments: list[str], stages: list[Stage], root: Path) -> int:
    """Return 0 if all the selected stages have passed."""
    names = [stage.name for stage in stages]
    parser = argparse.ArgumentParser(prog="nox -s release --", description="Run the release checks that are not done.")
    parser.add_argument("stages", metavar="STAGE", nargs="*", help=f"run only these, of {', '.join(names)}")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--list", action="store_true", help="show the state of each stage, and run nothing")
    modes.add_argument("--fresh", action="store_true", help="forget the results of the stages first")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.stages if name not in names]:
        parser.error(f"there is no stage {', '.join(unknown)}: choose from {', '.join(names)}")
    selected = [stage for stage in stages if stage.name in (options.stages or names)]

    if options.list:
        report(stages, Progress(root))
        return 0
    if options.fresh:
        progress = Progress(root)
        for stage in selected:
            progress.open_log(stage.name).replace([])
    try:
        for stage in selected:
            run_stage(stage, root)
    except KeyboardInterrupt:
        report(stages, Progress(root))
        return INTERRUPTED
    # The tree is read again, since a result is stale if its files were edited while the stages ran.
    verdicts = report(stages, Progress(root))
    return 0 if all(verdicts[stage.name] == "passed" for stage in selected) else 1


def run_stage(stage: Stage, root: Path) -> None:
    """Run what is left of a stage, and log its result."""
    progress = Progress(root)
    log = progress.open_log(stage.name)
    files = log.read()
    verdict, reason = judge_stage(stage, progress)
    if verdict == "passed" and all(result.verdict == "passed" for result in files.values()):
        print(f"\n== {stage.name}: passed earlier", flush=True)
        return
    files.pop(WHOLE_STAGE, None)
    done = {
        path: result
        for path, result in files.items()
        if result.verdict == "passed" and not progress.explain_staleness(result, (path,))
    }
    whole = Result(WHOLE_STAGE, progress.tree_id, "unfinished")
    log.replace([*done.values(), whole])
    print(f"\n== {stage.name}: {stage.command}", flush=True)
    if reason:
        print(f"The earlier result is stale: {reason}.", flush=True)
    if done:
        print(f"Files that are done, and will not be collected: {len(done)}", flush=True)

    command = shlex.split(stage.command)
    if stage.is_pytest:
        command += ["-p", "tests.release.plugin", f"--release-log={log.file}", f"--release-tree={progress.tree_id}"]
    started = time.monotonic()
    cpu_at_start = _read_cpu_seconds()
    try:
        status = _run_command(stage, command, root, whole.notes)
        is_success = status == 0 or (status == NO_TESTS_COLLECTED and any(file.tests for file in done.values()))
        whole.verdict = "passed" if is_success else "failed"
    finally:
        whole.seconds = time.monotonic() - started
        whole.cpu_seconds = _read_cpu_seconds() - cpu_at_start
        log.append(whole)

    new = [result for path, result in log.read().items() if path != WHOLE_STAGE and path not in done]
    if status == TESTS_FAILED and all(result.verdict != "failed" for result in new):
        # A warning at exit, for example, fails pytest but no file. A rerun without these files would hide it.
        for result in new:
            log.append(replace(result, verdict="failed"))
    for result in new:
        for note in result.notes:
            print(f"{result.path}: {note}")


def _run_command(stage: Stage, command: list[str], root: Path, notes: list[str]) -> int:
    """Return the command's exit status, and add the reports of its sweeps to `notes`."""
    # With an option such as `-k` in PYTEST_ADDOPTS, a file that ran in part would count as done.
    environment = os.environ | {"PYTEST_ADDOPTS": ""} | stage.environment
    stdout = None if stage.is_pytest else subprocess.PIPE
    with subprocess.Popen(command, cwd=root, env=environment, stdout=stdout, text=True) as process:
        try:
            for line in process.stdout or ():
                print(line, end="", flush=True)
                notes += SWEEP_REPORT.findall(line)
            return process.wait()
        except KeyboardInterrupt:
            process.communicate()  # Ctrl-C reaches the command too, which needs time to stop its servers.
            raise


def _read_cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system
