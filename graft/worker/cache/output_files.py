"""The files at the `output_path` of a cache hit.

Any later step can open such a file by name, and the user expects to find it, so a hit counts only once the files match
the result. One that does not is restored from its stored copy if that loses nothing, and otherwise the step runs.

A file that has appeared there since the step ended is never deleted, since only the step knows whether it would remove
it. The step runs instead, unless a later step of the flow wrote the file. To tell which files are new, a result lists
the others that were there among its dependencies.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import cache, partial
from itertools import filterfalse
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from graft.errors import StorageError
from graft.ids import KeyParts
from graft.plan.artifacts import files_in, is_stored, mode_of
from graft.platform.files import temporary_sibling
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import normalize
from graft.worker.cache.values import MAX_NAME
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.files.output_claim import writes_nothing
from graft.worker.files.output_paths import OutputPath
from graft.worker.files.step_periods import periods_of, start_recording_periods
from graft.worker.files.write_ledger import WriteLedger, short_digest

if TYPE_CHECKING:
    from graft.worker.assignment import CacheHit
    from graft.worker.attempt import RunningAttempt
    from graft.worker.cache.earlier_outputs import EarlierOutputs
    from graft.worker.cache.keys import CacheKey

MAX_OTHER_FILES: Final = 2000  # With more, timestamps tell which are new.
_PRESENT: Final = "present:"  # Followed by the digest of a name. By itself, it marks a complete list.

_Records = dict[str, dict[str, Any]]
"""The stored files of a result, by their locations."""


async def put_outputs_in_place(
    attempt: RunningAttempt, key: CacheKey | None, cached: CacheHit, earlier: EarlierOutputs | None
) -> str | None:
    """Make the files at `output_path` match a cached result. If the step has to run instead, return why.

    Without a `key`, nothing is restored.
    """
    if getattr(attempt.assignment.node.action, "output", "") not in ("file", "files"):
        return None
    records = declared_files(attempt, cached.value)
    abandoned = AbandonFlag()
    access = attempt.resources.file_systems.access
    pattern = attempt.files.own_pattern()

    async def check_additions() -> str | None:
        if pattern is None:
            return None
        added = await in_thread(partial(_find_added_file, attempt, pattern, records, cached), abandoned)
        return f"{added[:MAX_NAME]} had appeared" if added else None

    if reason := await check_additions():
        return reason
    differing = await access(records, lambda: _differing(records, abandoned))
    obstacle = next(iter(differing), None)
    if differing and key is not None:
        obstacle = await _restore_if_safe(attempt, key, differing, earlier)
    if obstacle is not None:
        return f"{obstacle[:MAX_NAME]} was missing or had changed"
    # Another run may have added a file while this one waited for the lock.
    if differing and (reason := await check_additions()):
        await attempt.files.release_claim()
        return reason
    if pattern is not None:
        start_recording_periods(attempt.assignment)
    return None


async def list_other_files(attempt: RunningAttempt, value: bytes | None) -> KeyParts:
    """Return the dependencies that list the matches of `output_path` which are not in the result of a finished step."""
    pattern = attempt.files.own_pattern()
    if pattern is None:
        return ()
    start_recording_periods(attempt.assignment)
    records = declared_files(attempt, value)
    others = await in_thread(lambda: _other_files(pattern, records), AbandonFlag())
    if len(others) > MAX_OTHER_FILES:
        return ()
    return ((_PRESENT, b""), *((_PRESENT + short_digest(name), b"") for name in others))


def _other_files(pattern: OutputPath, records: _Records) -> dict[str, str]:
    """Return the matches that are not among `records`, by their relative names."""
    files = (file for file in map(normalize, pattern.files()) if file not in records)
    return {os.path.relpath(file, pattern.directory): file for file in files}


def _find_added_file(attempt: RunningAttempt, pattern: OutputPath, records: _Records, cached: CacheHit) -> str | None:
    """Return the name of a match that was absent when the cached step ended, and that no later step has written."""
    assignment = attempt.assignment
    locks = attempt.resources.output_locks
    present = {name.removeprefix(_PRESENT) for name, _ in cached.dependencies if name.startswith(_PRESENT)}
    # The later calls of an async flow are not known in advance.
    nodes = None if assignment.is_awaited else cached.later_nodes
    periods = cache(lambda: list(periods_of(assignment, locks, nodes)))
    for name, file in _other_files(pattern, records).items():
        if short_digest(name) in present:
            continue
        with suppress(OSError):
            ctime_ns = max(os.stat(file).st_ctime_ns, os.lstat(file).st_ctime_ns)
            if not present and ctime_ns // 1_000_000 <= cached.created_at:
                continue
            ledger = WriteLedger(locks.directory(), assignment)
            last_write = ledger.get(file)
            # This node's own file from another run stays that, even if a later step has edited it.
            is_own = last_write is not None and last_write.writer == ledger.writer
            if is_own or not any(ctime_ns in period for period in periods()):
                return name
    return None


async def _restore_if_safe(
    attempt: RunningAttempt, key: CacheKey, records: _Records, earlier: EarlierOutputs | None
) -> str | None:
    """Restore the files that differ. Return the name of one for which the step has to run."""
    abandoned = AbandonFlag()
    access = attempt.resources.file_systems.access
    pattern = attempt.files.output_pattern()

    def find_obstacle() -> str | None:
        # A link that has appeared since the step ran must not redirect a write.
        if pattern is not None and (outside := next(filterfalse(pattern.inside_predicate(), records), None)):
            return str(records[outside]["path"])
        blocked = (record for file, record in records.items() if not _may_restore(attempt, key, file, record))
        return next((record["path"] for record in blocked), None)

    def restore() -> str | None:
        if earlier is not None:
            earlier.preserve_declared(records.keys())
        obstacle = _restore(attempt, records)
        if earlier is not None and obstacle is None:
            earlier.note_outputs(map(os.path.realpath, records))
        return obstacle

    obstacle = await access(records, find_obstacle)
    if obstacle is not None or attempt.assignment.is_preview:
        return obstacle
    await attempt.files.claim_outputs()
    attempt.set_waiting(True)
    try:
        obstacle = await in_thread(lambda: find_obstacle() or restore(), abandoned)
    finally:
        attempt.set_waiting(False)
    if obstacle is not None:
        await attempt.files.release_claim()
    return obstacle


def declared_files(attempt: RunningAttempt, value: bytes | None) -> _Records:
    """Return the files at `output_path` that are in a result."""
    if getattr(attempt.assignment.node.action, "output", "") not in ("file", "files"):
        return {}
    files = files_in(msgspec.json.decode(value or b"null"))
    return {normalize(attempt.files.locate(record["path"])): record for record in files}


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
        attempt.written.add(str(target))
        try:
            target.parent.mkdir(parents=True, exist_ok=True)
            try:
                blobs.hand_out(record["sha256"], temporary)
                temporary.chmod(mode_of(record))
                temporary.replace(target)
            finally:
                temporary.unlink(missing_ok=True)
        except OSError, StorageError:
            return str(record["path"])
    return None
