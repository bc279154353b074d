"""A run's journal of changed files. Its entries are opaque to the engine: see `graft.dispatch.carried_files`."""

from __future__ import annotations

from typing import Final

from graft.engine.commands import RecordFiles
from graft.engine.records import FILE_CHANGES, series_key
from graft.engine.state import State
from graft.ids import StepKey

MAX_WARNINGS: Final = 5


def is_running(s: State, key: StepKey, token: int) -> bool:
    """Return whether an attempt is still its step's current one."""
    step = s.steps.get(key)
    return step is not None and bool(step.member) and step.token == token


def record(s: State, command: RecordFiles) -> None:
    """Record the changes or the warning of an attempt, unless its member has lost it."""
    if not is_running(s, command.step, command.token):
        return
    run = s.runs[command.step[0]]
    s.edit(run)
    if command.entry:
        s.write("values", series_key(run.no, FILE_CHANGES, run.file_changes), command.entry)
        run.file_changes += 1
        run.carried_bytes += command.size
    if command.warning and command.warning not in run.file_warnings:
        run.file_warnings = (*run.file_warnings, command.warning)[:MAX_WARNINGS]
