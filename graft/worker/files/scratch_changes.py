"""The warning that a step of an app has another scratch directory than the earlier steps of its run.

Each worker has its own directories. An attempt that leaves files in one reports its id, the engine keeps that in the
run, and later attempts compare it with theirs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from graft.statuses import WARNING_PREFIX

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

CHANGED: Final = (
    "`ctx.scratch` lacks the files that earlier steps of the run have left on another worker: return a file as a "
    "`Path`, and pass that to the steps that need it"
)

_warned: Final[set[tuple[str, str]]] = set()  # the flows and nodes that this process has warned of


def open_scratch(attempt: RunningAttempt) -> str:
    """Return the directory for `ctx.scratch`. Raises OSError."""
    assignment = attempt.assignment
    workspace = assignment.workspace
    is_changed = workspace.scratch_id and workspace.earlier_scratch_id not in (0, workspace.scratch_id)
    if is_changed and not attempt.has_warned_of_scratch:
        attempt.has_warned_of_scratch = True
        site = (assignment.flow, assignment.node.name)
        if site in _warned:
            attempt.log.note(WARNING_PREFIX + CHANGED)
        else:
            _warned.add(site)
            attempt.warn(CHANGED)
    return workspace.make_scratch()
