"""Dismissal of a failed run. It lasts until the run is reopened (`graft.engine.operations.reopen`)."""

from __future__ import annotations

from graft.engine.commands import DismissRun
from graft.engine.state import State
from graft.statuses import BAD


def dismiss(s: State, command: DismissRun) -> str | None:
    """Record who dismissed a run, or return the reason for rejecting that. The first dismissal stands."""
    run = s.runs.get(command.run)
    if run is None:
        return "it was removed in the meantime"
    s.edit(run)  # If the run was loaded for this command, the next drain evicts it again.
    if run.generation != command.generation or run.status not in BAD:
        return "it was retried in the meantime"
    run.dismissed = run.dismissed or command.note
    return None
