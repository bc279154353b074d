"""The files at the `output_path` of a cache hit.

Any later step can open such a file by name, and the user expects to find it, so a hit counts only once the files match
the result. One that does not is restored from its stored copy if that loses nothing, and otherwise the step runs.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from graft.errors import StorageError
from graft.plan.artifacts import files_in, is_stored, mode_of
from graft.platform.files import temporary_sibling
from graft.worker.cache.digests import DIGESTS
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.files.output_claim import writes_nothing
from graft.worker.files.write_ledger import WriteLedger

if TYPE_CHECKING:
    from graft.worker.assignment import CacheHit
    from graft.worker.attempt import RunningAttempt
    from graft.worker.cache.keys import CacheKey

_Records = dict[str, dict[str, Any]]
"""The stored files of a result, by their locations."""


async def put_outputs_in_place(attempt: RunningAttempt, key: CacheKey, cached: CacheHit) -> str | None:
    """Make the files at `output_path` match a cached result. Return the name of one for which the step has to run."""
    if getattr(attempt.assignment.node.action, "output", "") not in ("file", "files"):
        return None
    files = files_in(msgspec.json.decode(cached.value))
    records = {_location(attempt, record): record for record in files}
    abandoned = AbandonFlag()
    access = attempt.resources.file_systems.access
    records = await access(records, lambda: _differing(records, abandoned))
    if not records:
        return None

    def find_obstacle() -> str | None:
        blocked = (record for file, record in records.items() if not _may_restore(attempt, key, file, record))
        return next((record["path"] for record in blocked), None)

    obstacle = await access(records, find_obstacle)
    if obstacle is not None or attempt.assignment.is_preview:
        return obstacle
    await attempt.files.claim_outputs()
    attempt.set_waiting(True)
    try:
        obstacle = await in_thread(lambda: find_obstacle() or _restore(attempt, records), abandoned)
    finally:
        attempt.set_waiting(False)
    if obstacle is not None:
        await attempt.files.release_claim()
    return obstacle


def _location(attempt: RunningAttempt, record: dict[str, Any]) -> str:
    return os.path.normpath(attempt.files.locate(record["path"]))


def _differing(records: _Records, abandoned: AbandonFlag) -> _Records:
    def is_in_place(file: str) -> bool:
        record = records[file]
        try:
            return bool(os.path.getsize(file) == record["size"] and DIGESTS.digest(file, abandoned) == record["sha256"])
        except OSError:
            return False

    return {file: record for file, record in records.items() if not is_in_place(file)}


def _may_restore(attempt: RunningAttempt, key: CacheKey, file: str, record: dict[str, Any]) -> bool:
    """Return whether running the step would replace the file too, so that restoring it destroys no work."""
    assignment = attempt.assignment
    if not is_stored(record) or writes_nothing(assignment.node.action):
        return False
    if not os.path.lexists(file):
        return True
    if not os.path.isfile(file):
        return False
    references = key.command.references if key.command else ()
    if roles := {item.role for item in references if item.path == Path(file) or (item.pattern and item.covers(file))}:
        # A command that names the file in any other way may edit it in place.
        return roles == {"output"}
    if assignment.workspace.is_private(file):
        return True
    try:
        last_write = WriteLedger(attempt.resources.output_locks.directory(), assignment).get(file)
        return last_write is not None and last_write.ctime_ns == os.stat(file).st_ctime_ns
    except OSError:
        return False


def _restore(attempt: RunningAttempt, records: _Records) -> str | None:
    """Replace each file atomically. Return the name of the first for which that fails."""
    blobs = attempt.resources.blobs
    assert blobs is not None, "a result with stored files is valid only where they are"
    for file, record in records.items():
        target = Path(os.path.realpath(file))
        temporary = temporary_sibling(target)
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            try:
                blobs.hand_out(record["sha256"], temporary)
                temporary.chmod(mode_of(record))
                temporary.replace(target)
            finally:
                temporary.unlink(missing_ok=True)
        except (OSError, StorageError):
            return str(record["path"])
    return None
