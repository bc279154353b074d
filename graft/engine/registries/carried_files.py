"""A run's journal of changed files. Its entries are opaque to the engine: see `graft.dispatch.carried_files`."""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from graft.engine.commands import RecordFiles
from graft.engine.records import FILE_CHANGES, Run, Step, series_key
from graft.engine.scheduler import staying
from graft.engine.state import State
from graft.ids import StepKey

MAX_WARNINGS: Final = 5


def is_running(s: State, key: StepKey, token: int) -> bool:
    """Return whether an attempt is still its step's current one."""
    step = s.steps.get(key)
    return step is not None and bool(step.member) and step.token == token


def has_staying_rules(s: State, run: Run) -> bool:
    """Return whether a run has started under `STAYING_RULES`. An older one treats its files as its release did."""
    return 0 < s.meta.first_staying_run <= run.no


def record(s: State, command: RecordFiles) -> None:
    """Record the changes or the warning of an attempt, unless its member has lost it."""
    if not is_running(s, command.step, command.token):
        return
    run = s.runs[command.step[0]]
    s.edit(run)
    if command.entry:
        s.write("values", series_key(run.no, FILE_CHANGES, run.file_changes), command.entry)
        run.file_changes += 1
        run.carried_bytes = max(0, run.carried_bytes + command.size)
    for key in command.writers if command.holds else ():
        writer = s.steps.get(key)
        if writer is not None and writer.member == s.steps[command.step].member:
            staying.add_holder(s, writer, command.holds, is_database=command.is_database)
    if command.warning and command.warning not in run.file_warnings and len(run.file_warnings) < MAX_WARNINGS:
        run.file_warnings += (command.warning,)
        if has_staying_rules(s, run):
            run.warned_steps += (_warned_step(s, s.steps[command.step]),)


def _warned_step(s: State, step: Step) -> tuple[int, int]:
    """Return the step for which a warning stands. One item's stands for the whole map, since the others get none."""
    lineage = staying.lineage_of(s, step)
    for outer, inner in pairwise(lineage):
        if s.scopes[step.run, inner.scope].kind != "body":
            return outer.scope, outer.ordinal
    return step.scope, step.ordinal


def forget_warnings(s: State, step: Step) -> None:
    """Remove the warnings of a step that a retry is going to run again."""
    run = s.run_of(step)
    place = (step.scope, step.ordinal)
    if place in run.warned_steps:
        s.edit(run)
        kept = [index for index, other in enumerate(run.warned_steps) if other != place]
        run.file_warnings = tuple(run.file_warnings[index] for index in kept)
        run.warned_steps = tuple(run.warned_steps[index] for index in kept)
