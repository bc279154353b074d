"""The check whether a step of an app has another scratch directory than the earlier steps of its run.

Each worker has its own directories. An attempt that leaves files in one reports its id, the engine keeps that in the
run, and later attempts compare it with theirs. Most steps only want a place for their own files, so one with another
directory is observed from the time that it asks for it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from graft.worker.workspace import SCRATCH_ROOT, MissingFile

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

CHANGED: Final = (
    "lacks the files that earlier steps of the run have left on another worker: return a file as a `Path`, and pass "
    "that to the steps that need it"
)


def open_scratch(attempt: RunningAttempt) -> str:
    """Return the directory for `ctx.scratch`. Raises OSError."""
    workspace = attempt.assignment.workspace
    directory = workspace.make_scratch()
    is_changed = workspace.scratch_id and workspace.earlier_scratch_id not in (0, workspace.scratch_id)
    if is_changed and not workspace.stops_if_missing:
        attempt.warn(f"`ctx.scratch` {CHANGED}")
    elif is_changed and attempt.file_watch is None and attempt.python_step is not None:
        from graft.worker.cache.accesses import watch_app_step
        from graft.worker.files.missing_files import FileWatch

        lost = MissingFile(SCRATCH_ROOT, CHANGED, lack="unlisted")
        watch = attempt.file_watch = FileWatch(attempt, [lost])
        watch_app_step(attempt.python_step, watch.note_access)
    return directory
