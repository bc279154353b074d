"""The day that every project goes through, and the comparison of each run with that of its twin.

Graft's plain output is parsed, because `--json` omits the reasons for misses, and a warning counts if a user sees it.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

from tests.field.project import Action, Project
from tests.field.workspace import Result, ScenarioError, Workspace

ACTIONS = ("edit-data", "edit-code", "revert", "switch-branch", "change-variable", "upgrade-package", "fail", "retry")
RERUN_AFTER = ("switch-branch", "upgrade-package", "retry")
UNCHANGED = Action(affects=[])
SURROUNDINGS = {
    "third-run": {},
    "new-terminal": {"TERM_SESSION_ID": "2", "SSH_AUTH_SOCK": "/run/2", "ATUIN_SESSION": "2", "SHLVL": "7"},
    "next-job": {"GITHUB_RUN_ID": "2", "RUNNER_NAME": "2", "BUILD_NUMBER": "2", "HOSTNAME": "2", "API_TOKEN": "2"},
}
"""The variables of the last runs of a day, in which every step must hit."""
STEP_END = re.compile(r"^ *[\d.]+s  (\w+) +(succeeded|failed)\b(.*)", re.MULTILINE)
WARNING = re.compile(r"^ *(?:[\d.]+s  .*?)?\b(?:warning|hint|note): (.*)", re.MULTILINE)


@dataclass
class Tally:
    """The counts and findings of a day. Each finding starts with the name of its run."""

    runs: int = 0
    noisy_runs: int = 0
    expected_hits: int = 0
    verdicts: set[str] = field(default_factory=set)  # whether each step of each run was a hit
    wrong_results: list[str] = field(default_factory=list)
    lasting_misses: list[str] = field(default_factory=list)
    needless_misses: list[str] = field(default_factory=list)
    needless_warnings: list[str] = field(default_factory=list)
    useful_warnings: list[str] = field(default_factory=list)

    def compare(self, run: str, actual: Result, expected: Result) -> None:
        self.runs += 1
        differences = [
            f"{name} {getattr(actual, name)!r}, but without Graft {value!r}"
            for name, value in asdict(expected).items()
            if getattr(actual, name) != value
        ]
        if differences:
            self.wrong_results.append(f"{run}: {'; '.join(differences)}")

    def count_misses(self, run: str, action: Action, stderr: str) -> None:
        for step, _, detail in STEP_END.findall(stderr):
            self.verdicts.add(f"{run}: {step}: {'hit' if 'taken from' in detail else 'miss'}")
            if step in action.affects:
                continue
            self.expected_hits += 1
            if "taken from" not in detail:
                self.needless_misses.append(f"{run}: {step}: {_find_reason(step, stderr)}")

    def count_warnings(self, run: str, action: Action, stderr: str) -> None:
        is_noisy = False
        for warning in dict.fromkeys(WARNING.findall(stderr)):
            if any(re.search(pattern, warning) for pattern in action.useful_warnings):
                self.useful_warnings.append(f"{run}: {warning}")
            else:
                self.needless_warnings.append(f"{run}: {warning}")
                is_noisy = True
        self.noisy_runs += is_noisy


def plan_day(project: Project) -> Iterator[tuple[str, Action]]:
    """Yield the name of each run, and the action that precedes it."""
    yield "first", Action(affects=list(project.commands))
    yield "rerun", UNCHANGED
    for name in ACTIONS:
        yield name, project.actions[name]
        if name in RERUN_AFTER and not project.is_slow:
            yield f"rerun-after-{name}", UNCHANGED


def run_day(workspace: Workspace, graft: Path, tally: Tally, *, has_receipts: bool = True) -> None:
    """Run the day with the command `graft`, and add the findings to `tally`."""
    expected = None
    has_failed = False
    for run, action in plan_day(workspace.project):
        workspace.log(f"===== {run}")
        workspace.apply(action)
        if not has_receipts:
            shutil.rmtree(workspace.directory / ".graft/cache/receipts", ignore_errors=True)
        # If a stale result hid the failure, there is nothing to retry.
        arguments = "retry fail" if run == "retry" and has_failed else f"run flow.toml --id {run}"
        # Graft goes first, so that it meets the tools' shared caches as cold as a user would.
        process = workspace.shell(f"{shlex.quote(str(graft))} {arguments}", workspace.directory)
        has_failed = process.returncode != 0
        steps = STEP_END.findall(process.stderr)
        if not steps:
            raise ScenarioError(f"{run}: Graft reported no step")
        failed_steps = [step for step, status, _ in steps if status == "failed"]
        outputs = json.loads(process.stdout or "{}")
        actual = Result(process.returncode, failed_steps, outputs, workspace.inspect(workspace.directory))
        if action is not UNCHANGED:
            expected = _run_twin(workspace, run, previous=expected)
        tally.compare(run, actual, expected)
        tally.count_misses(run, action, process.stderr)
        tally.count_warnings(run, action, process.stderr)
    if has_receipts:
        _check_hits(workspace, graft, tally)


def _check_hits(workspace: Workspace, graft: Path, tally: Tally) -> None:
    """Check that the project, which is now unchanged, hits by its third run."""
    command = f"{shlex.quote(str(graft))} run flow.toml"
    for _ in range(1 + workspace.project.is_slow):  # The retry was no whole run.
        workspace.shell(command, workspace.directory, check=True)
    for run, variables in SURROUNDINGS.items():
        workspace.env |= variables
        stderr = workspace.shell(f"{command} --id {run}", workspace.directory, check=True).stderr
        misses = (step for step, _, detail in STEP_END.findall(stderr) if "taken from" not in detail)
        tally.lasting_misses += (f"{run}: {step}: {_find_reason(step, stderr)}" for step in misses)


def _run_twin(workspace: Workspace, run: str, previous: Result | None) -> Result:
    result = workspace.run_twin()
    if bool(result.exit_status) != (run == "fail"):
        raise ScenarioError(f"{run}: the exit status without Graft is {result.exit_status}")
    if result == previous:
        raise ScenarioError(f"{run}: the action changes no result, so it cannot reveal a stale one")
    return result


def _find_reason(step: str, stderr: str) -> str:
    """Return why a step ran, from the summary, and why it was not stored, from the step's own line."""
    reasons = re.findall(rf"^  {step} (ran because .*)", stderr, re.MULTILINE)
    reasons += re.findall(rf"s  {step} +(?:succeeded|failed) in [^:\n]*: (.*)", stderr)
    return "; ".join(dict.fromkeys(reasons)) or "no reason given"
