"""The tips about files that steps share with each other or with their flow. A correct flow may get them too."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import chdir
from typing import Final

from graft.sim.flow.review.records import Tip
from graft.sim.full.environment import RunEnvironment
from graft.sim.full.real_files import is_ignored
from graft.sim.patches import patched

_TEMPORARY: Final = re.compile(r"(?<![a-z])(te?mp|scratch|part(ial)?)(?![a-z])|(^|/)tmp", re.IGNORECASE)
_READ_IN_TASK: Final = "read them in a task, whose result is recorded"
_USE_FINALLY: Final = "delete it in a `finally` node, unless `graft retry` needs it"


def flow_read_tips(run: RunEnvironment) -> Iterator[Tip]:
    """Yield a tip if an async flow's function diverges when it is replayed in the files that its tasks have left.

    The execution that drives the run stays in the real directory, because its imports outlive the copy.
    """
    view = run.sandbox.view
    functions = run.world.steps.functions
    if view is None or functions is None or not any(view.changes()):
        return
    # A function that passes on absolute paths must not diverge merely because the copy lies elsewhere.
    same_location = [(os, "getcwd", lambda: str(view.original))]
    with chdir(view.cwd), patched(same_location):
        difference = functions.find_divergence()
    if difference and not functions.find_divergence():
        message = f"the flow's function depends on files that its tasks change, so a replay diverges: {difference}"
        yield Tip("flow_reads_file", "", message, _READ_IN_TASK, "")


def left_file_tips(run: RunEnvironment) -> Iterator[Tip]:
    """Yield a tip if a DAG has failed between the step that creates a file and the one that usually deletes it."""
    world = run.world
    view = run.sandbox.view
    if view is None or world.scenario.program is not None:  # An async flow gets the tip `one_path`.
        return
    deleters = world.scenario.deleters
    if world.trial.only == frozenset():
        deleters.update(_deletions(run))
    if not world.injected or world.run_fault or run.finished.status != "failed":
        return
    for name, step in sorted(deleters.items()):
        is_left = (view.cwd / name).exists() and not (view.original / name).exists()
        is_exempt = _TEMPORARY.search(name) or is_ignored(name, world.scenario.simulation.environment.ignore)
        if is_left and not is_exempt and step not in world.checker.measures.started_steps:
            yield Tip("left_file", step, f"if a step fails before `{step}`, {name} is left behind", _USE_FINALLY, "")
            return


def _deletions(run: RunEnvironment) -> Iterator[tuple[str, str]]:
    """Yield each path that a step has deleted for good, with the step's name."""
    view = run.sandbox.view
    assert view is not None
    for call in run.calls:
        names = [name for verb, name in call.changes if verb == "deleting"]
        names += (effect.text.removeprefix("deletes ") for effect in call.effects if effect.text.startswith("deletes "))
        yield from ((name, call.name) for name in view.without_tool_files(names) if not (view.cwd / name).exists())
