"""The messages about the files that hold a run on a member, and that a step lacks elsewhere. Nothing here does I/O."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from graft.formatting import join_names
from graft.service.carried_files import journal
from graft.service.carried_files.journal import Change, Pending, Reader
from graft.worker.workspace import MissingFile

MAX_MISSING: Final = 1000  # Beyond this, an attempt is told about directories instead of their files.
_INDEX: Final = re.compile(r"\[[^\]]*\]")

Unavailable = Sequence[tuple[Pending, str]]
"""Changes that a step does not get, each with the reason."""


def node_of(path: str) -> str:
    """Return a step's path without the indexes of items and iterations."""
    return _INDEX.sub("", path)


def describe_hold(changes: Sequence[Change], writer: str) -> str:
    """Return why later steps should stay on the member that has made some changes, or ""."""
    for change in changes:
        if change.is_database:
            return f"{node_of(writer)} has changed the database {change.name}"
    for change in changes:
        if change.problem and change.kind != "directory" and not change.is_mere_cache:
            return f"{node_of(writer)} has left {change.name}, which {change.problem}"
    return ""


def describe_lack(lacking: Unavailable, reader: Reader) -> tuple[str, str]:
    """Return what a step lacks, and the earliest writer of those files, from which a retry has to start."""
    first, reason = min(lacking, key=lambda item: [writer.lineage for writer in item[0].writers])
    writers = [writer for writer in first.writers if reader.follows(writer)] or first.writers
    names = join_names([pending.change.name for pending, _ in lacking])
    # The items of one map may have left files on several members, so all of them have to run again.
    writer = writers[0].path.partition("[")[0]
    return f"{names} ({writer} has left {first.change.name} on {first.member}, and it {reason})", writer


def describe_remedy(run_id: str, writer: str, lacking: Unavailable, *, is_placed: bool, is_partial: bool) -> str:
    """Say how to get the files. `is_placed` says that the flow itself has sent the step away from them."""
    withheld = [pending for pending, reason in lacking if reason == journal.NOT_TURNED_ON]
    if len({pending.writers[0].path for pending in withheld}) > 1:  # A retry would scatter them again.
        return "set `carry_files` to true on the flow, and start a new run"
    remedy = f"`{shlex.join(['graft', 'retry', run_id, '--from', writer])}` recreates the files"
    if is_placed:
        remedy += ", but the step gets them only once you change its `affinity` or `runs_on`"
    if is_partial:
        remedy += f". The other files of {writer} do follow, unless the flow sets `carry_files = false`"
    return remedy


def describe_conflicts(conflicts: Sequence[Sequence[Pending]]) -> str:
    """Describe the files of which a step gets only one member's version. The text does not depend on the step."""
    names = join_names([tips[0].change.name for tips in conflicts])
    writers = sorted({node_of(tip.writers[0].path) for tips in conflicts for tip in tips})
    return (
        f"{join_names(writers)} changed {names} differently on several members, so later steps see only one version; "
        "give each step its own file, or run them one after the other, as with `max_parallel = 1`"
    )


def list_missing(conflicts: Iterable[Sequence[Pending]], unavailable: Unavailable) -> tuple[MissingFile, ...]:
    """Return the files that a worker compares with those that a step names (`graft.worker.files.missing_files`)."""
    missing = [MissingFile(tips[0].change.path, journal.CONFLICT) for tips in conflicts]
    for pending, reason in unavailable:
        change = pending.change
        is_tool = change.problem == journal.TOOL
        may_be_result = change.problem not in (journal.TOOL, journal.CREDENTIAL)
        missing.append(MissingFile(change.path, reason, change.mtime_ns, is_tool, may_be_result))
    if len(missing) <= MAX_MISSING:
        return tuple(missing)
    reason = Counter(file.reason for file in missing).most_common(1)[0][0]
    return tuple(MissingFile(path, reason) for path in journal.summarize((file.path for file in missing), MAX_MISSING))
