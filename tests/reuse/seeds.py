"""One seed: its flow and its history, run against the oracle."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from random import Random

from tests.reuse.flows import generate_flow
from tests.reuse.harness import Project
from tests.reuse.histories import History, generate_history
from tests.reuse.oracle import Oracle, Violation
from tests.reuse.sources import render_project

# The seed's remainder selects these themes, so that they leave the flows of the other seeds and of `spread.py` alone.
CACHE_THEMES = {1: "variable", 2: "gap", 3: "status file", 5: "work directory", 13: "clean build"}


def check_seed(seed: int, directory: Path) -> int:
    """Run a seed in the empty `directory`, and return the number of commands that were checked.

    Raises Violation, with a note that has a shell script to reproduce it.
    """
    rng = Random(seed)
    flow = generate_flow(rng, CACHE_THEMES.get(seed % 16) or CACHE_THEMES.get(seed % 8, ""))
    history = generate_history(rng, flow)
    directory /= "project"
    with ExitStack() as cleanup:
        project = Project(directory, render_project(flow, directory), cleanup)
        return _check_history(seed, history, project, Oracle(flow, history.edit_style))


def _check_history(seed: int, history: History, project: Project, oracle: Oracle) -> int:
    count = 0
    for action in history.actions:
        if isinstance(action, str):
            project.run_script(action)
        elif oracle.is_applicable(action):
            observation = project.run_command(action)
            count += 1
            try:
                oracle.check(action, observation)
            except Violation as violation:
                violation.add_note(f"    in graft {' '.join(action.arguments)}")
                violation.add_note("\n".join(["The history, as a shell script:", *project.transcript]))
                violation.add_note(f"The last command ran {observation.labels('run')}, and printed:")
                violation.add_note(observation.stderr)
                violation.add_note(f"To replay it: python -m tests.reuse --seed {seed}")
                raise
    return count
