"""The messages about the files that hold a run on a member, and that a step lacks elsewhere. Nothing here does I/O."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from graft.formatting import common_prefix, join_names
from graft.service.carried_files import journal
from graft.service.carried_files.journal import Change, Pending, Reader, Writer
from graft.utilities.missing_paths import Lack
from graft.worker.workspace import MissingFile

MAX_MISSING: Final = 1000  # Beyond this, an attempt is told about directories instead of their files.
_LACKS: Final[dict[str, Lack]] = {journal.CONFLICT: "conflict", journal.TOOL: "tool"}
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


def is_other_item(path: str, other: str) -> bool:
    """Return whether two steps are, or are inside, different items of one map."""
    common = common_prefix(path, other)
    return path != other and common.count("[") > common.count("]")


def earliest(lacking: Unavailable, reader: Reader) -> tuple[Pending, str, Writer]:
    """Return the lacking change with the earliest writer, the reason, and that writer."""
    first, reason = min(lacking, key=lambda item: [writer.lineage for writer in item[0].writers])
    writers = [writer for writer in first.writers if reader.follows(writer)] or first.writers
    return first, reason, writers[0]


def start_of(writer: Writer) -> str:
    """Return the step from which to repeat a writer. The other items of its map may have left files elsewhere."""
    return writer.path.partition("[")[0]


def describe_lack(lacking: Unavailable, reader: Reader) -> str:
    first, reason, writer = earliest(lacking, reader)
    names = join_names([pending.change.name for pending, _ in lacking])
    return f"{names} ({start_of(writer)} has left {first.change.name} on {first.member}, and it {reason})"


def describe_conflicts(conflicts: Sequence[Sequence[Pending]]) -> str:
    """Describe the files of which each member has its own version. The text does not depend on a step."""
    names = join_names([tips[0].change.name for tips in conflicts])
    writers = sorted({node_of(tip.writers[0].path) for tips in conflicts for tip in tips})
    return (
        f"{join_names(writers)} changed {names} differently on several members, so no version has all changes; "
        "give each step its own file, or run them one after the other, as with `max_parallel = 1`"
    )


def list_missing(
    conflicts: Iterable[Sequence[Pending]], unavailable: Unavailable, results: tuple[str, ...]
) -> tuple[MissingFile, ...]:
    """Return the list for a worker (`graft.worker.files.missing_files`). `results` are the names of staged inputs."""
    changes = (tips[0].change for tips in conflicts)
    missing = [MissingFile(change.path, journal.CONFLICT, 0, change.is_tool, lack="conflict") for change in changes]
    for pending, reason in unavailable:
        change = pending.change
        lack = _LACKS.get(reason, "file")
        is_passed = os.fsdecode(change.path).endswith(results)
        missing.append(
            MissingFile(change.path, reason, change.mtime_ns, lack == "tool", lack=lack, is_passed=is_passed)
        )
    if len(missing) <= MAX_MISSING:
        return tuple(missing)
    reason = Counter(file.reason for file in missing).most_common(1)[0][0]
    return tuple(MissingFile(path, reason) for path in journal.summarize((file.path for file in missing), MAX_MISSING))
