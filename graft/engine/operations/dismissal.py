"""Dismissal of a run's notices and of its failure. The latter lasts until the run is reopened."""

from __future__ import annotations

from graft.engine import notices
from graft.engine.commands import DismissRun
from graft.engine.registries import aliases
from graft.engine.state import State
from graft.statuses import BAD


def dismiss(s: State, command: DismissRun) -> str | None:
    """Record who dismissed a run, or return the reason for rejecting that. The first dismissal stands."""
    run = s.runs.get(command.run)
    if run is None:
        return "it was removed in the meantime"
    s.edit(run)  # If the run was loaded for this command, the next drain evicts it again.
    if run.generation != command.generation or not (run.status in BAD or command.last_notice):
        return "it was retried in the meantime"
    notices.dismiss(s, run, command.last_notice)
    if run.status in BAD:
        run.dismissed = run.dismissed or command.note
        aliases.end_hold(s, run)
    return None
