"""One seed: its flow and its history, run against the oracle."""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from pathlib import Path
from random import Random

from tests.reuse.channels import check_channel_seed
from tests.reuse.flows import generate_flow
from tests.reuse.harness import Project
from tests.reuse.histories import Command, History, generate_history
from tests.reuse.oracle import Oracle, Violation
from tests.reuse.sources import render_project
from tests.reuse.wide import check_wide_seed

# The seed's remainder selects these themes, so that they leave the flows of the other seeds and of `spread.py` alone.
CACHE_THEMES = {1: "variable", 2: "gap", 3: "status file", 5: "work directory", 13: "clean build"}
WIDE = 15  # the remainder of the seeds of `wide.py`
CHANNELS = 14  # likewise for `channels.py`

Verdicts = list[tuple[Command, int, list[str]]]
"""Each command that was checked, with its exit code and the tasks that it has run."""


def check_seed(seed: int, directory: Path, *, compares: bool = False) -> int:
    """Run a seed in the empty `directory`, and return the number of commands that were checked.

    If it `compares`, the history is repeated without receipts. Raises Violation, with a note on how to reproduce it.
    """
    if seed % 16 == WIDE:
        return check_wide_seed(seed, directory)
    if seed % 16 == CHANNELS:
        return check_channel_seed(seed, directory)
    verdicts = _check_flow(seed, directory / "receipts", has_receipts=True)
    ordinary = _check_flow(seed, directory / "ordinary", has_receipts=False) if compares else []
    for (command, *verdict), (_, *expected) in zip(verdicts, ordinary, strict=False):
        if verdict != expected and command.fault:
            break  # It is a matter of timing how far the other steps get, and so what the cache has from here on.
        if verdict != expected:
            violation = Violation("different verdict", f"{verdict} with receipts, and {expected} without")
            violation.add_note(f"    in graft {' '.join(command.arguments)}")
            raise violation
    return len(verdicts)


def _check_flow(seed: int, directory: Path, *, has_receipts: bool) -> Verdicts:
    directory.mkdir()
    rng = Random(seed)
    flow = generate_flow(rng, CACHE_THEMES.get(seed % 16) or CACHE_THEMES.get(seed % 8, ""))
    history = generate_history(rng, flow)
    directory /= "project"
    with ExitStack() as cleanup:
        project = Project(directory, render_project(flow, directory), cleanup)
        return _check_history(
            seed,
            history,
            project,
            Oracle(flow, history.edit_style),
            None if has_receipts else directory / ".graft/cache/receipts",
        )


def _check_history(seed: int, history: History, project: Project, oracle: Oracle, receipts: Path | None) -> Verdicts:
    """Run a history, and remove the directory `receipts` before each command."""
    verdicts = []
    for action in history.actions:
        if isinstance(action, str):
            project.run_script(action)
        elif oracle.is_applicable(action):
            if receipts is not None:
                shutil.rmtree(receipts, ignore_errors=True)
            observation = project.run_command(action)
            verdicts.append((action, observation.exit_code, sorted(observation.labels("run"))))
            try:
                oracle.check(action, observation)
            except Violation as violation:
                violation.add_note(f"    in graft {' '.join(action.arguments)}")
                violation.add_note("\n".join(["The history, as a shell script:", *project.transcript]))
                violation.add_note(f"The last command ran {observation.labels('run')}, and printed:")
                violation.add_note(observation.stderr)
                violation.add_note(f"To replay it: python -m tests.reuse --seed {seed}")
                raise
    return verdicts
