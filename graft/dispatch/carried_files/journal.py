"""The entries of a run's journal of changed files, and their effect on one member's copy. Nothing here does I/O.

A path starts with `.` for the bundle or with `$GRAFT_SCRATCH`. It is bytes, since a file name need not be UTF-8.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

import msgspec

from graft.worker.workspace import MissingFile

MAX_CHANGES: Final = 5000  # in one entry

# The reasons why a file cannot be provided. Each completes "FILE …".
TOO_LARGE: Final = "exceeds the limit on the files that members share"
TOO_MANY: Final = f"is part of a change of more than {MAX_CHANGES} files, which members do not share"
CREDENTIAL: Final = "may hold a credential or a secret, so members do not share it"
TOOL: Final = "is an environment or a cache, which members do not share"
TURNED_OFF: Final = "stays on its member, because of `carry_files = false`"
NOT_STORED: Final = "could not be stored for the other members"
UNREACHABLE: Final = "is on no reachable member"
NOT_WRITTEN: Final = "could not be written on this member"
CONFLICT: Final = "was changed differently on several members"
OTHER_PLACE: Final = "was written by a step with another `runs_on` or executor"

Kind = Literal["file", "link", "directory", "deleted", "opaque"]
"""An `opaque` change stands for a whole directory, whose contents are not listed."""


class Change(msgspec.Struct, array_like=True):
    """The new state of a path.

    Attributes:
        version: Equal for equal contents and modes.
        before: The `version` that the writer's copy had, which is empty if no entry had changed the path.
        offset: Of a file's content in the entry's pack.
        target: Of a link. One that led into the writer's copy is a null byte followed by a path of the journal.
        problem: Why only its name is recorded, or "".
    """

    path: bytes
    kind: Kind
    version: bytes = b""
    before: bytes = b""
    mode: int = 0
    size: int = 0
    mtime_ns: int = 0
    offset: int = 0
    target: bytes = b""
    problem: str = ""


class Entry(msgspec.Struct, frozen=True):
    """The changes that a member has found after a step of the scope `scope`, in its copy of `bundle`.

    It is stored as JSON, in which the blob collector finds `pack`, the reference to the contents of its files.
    `follows_loss` says that they may be those of an attempt that has replaced a lost one. `has_paths` says that a
    step's result has an absolute path into the member's copy.
    """

    scope: int
    runs_on: tuple[tuple[str, str], ...]
    bundle: str
    compressed: bytes
    pack: dict[str, Any] | None = None
    follows_loss: bool = False
    has_paths: bool = False

    @property
    def changes(self) -> list[Change]:
        return msgspec.msgpack.decode(zlib.decompress(self.compressed), type=list[Change])


def compress(changes: list[Change]) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(changes), 1)


def summarize(paths: Iterable[bytes], limit: int) -> set[bytes]:
    """Replace the deepest paths with their directories, until at most `limit` are left."""
    summary = set(paths)
    while len(summary) > limit:
        depth = max(path.count(b"/") for path in summary)
        summary = {os.path.dirname(path) if path.count(b"/") == depth else path for path in summary}
    return summary


class Pending(NamedTuple):
    """The latest change of a path, with the hash of its pack and the `runs_on` of its step."""

    change: Change
    pack: str
    runs_on: tuple[tuple[str, str], ...]


class CopyState:
    """The journal's state in one copy of a run's directories. `cursor` counts the entries read so far."""

    def __init__(self, bundle: str) -> None:
        self.cursor = 0
        self.bundled: set[bytes] = set()  # the paths of the bundle's files
        self.has_paths = False  # see `Entry`
        self._bundle = bundle
        self._heads: dict[bytes, Change] = {}  # the latest in the journal
        self._present: dict[bytes, Change] = {}  # the latest on the disk
        self._pending: dict[bytes, Pending] = {}  # the heads that are not on the disk
        self._failures: dict[bytes, str] = {}  # why the latest try to apply a pending change failed
        self._conflicts: set[bytes] = set()
        self._redone_ns: dict[bytes, int] = {}  # when the successor of a lost attempt last wrote in each directory

    def read(self, entry: Entry) -> None:
        self.cursor += 1
        self.has_paths |= entry.has_paths
        pack = "" if entry.pack is None else entry.pack["sha256"]
        for change in entry.changes:
            path = change.path
            if entry.bundle != self._bundle and path in self.bundled:
                continue  # An upgrade has brought another version.
            if entry.follows_loss:
                directory = os.path.dirname(path)
                self._redone_ns[directory] = max(change.mtime_ns, self._redone_ns.get(directory, 0))
            head = self._heads.get(path)
            if change.kind != "file":
                self._conflicts.discard(path)
            elif head is not None and head.kind == "file" and head.version not in (change.before, change.version):
                self._conflicts.add(path)
            self._heads[path] = change
            self._pending[path] = Pending(change, pack, entry.runs_on)
            self._failures.pop(path, None)
            present = self._present.get(path)
            if present is not None and (present.version, present.mtime_ns) == (change.version, change.mtime_ns):
                self.note_present([change])

    def due(self, runs_on: tuple[tuple[str, str], ...]) -> list[Pending]:
        """Return the changes to apply before a step, with each directory ahead of its contents."""
        due = (
            pending
            for pending in self._pending.values()
            if pending.runs_on == runs_on or pending.change.kind in ("directory", "deleted")
        )
        return sorted(due, key=lambda pending: pending.change.path)

    def note_present(self, changes: Iterable[Change]) -> None:
        """Note that the disk has these changes, because they were applied or made here."""
        for change in changes:
            self._present[change.path] = change
            self._pending.pop(change.path, None)
            self._failures.pop(change.path, None)

    def note_failures(self, failures: Mapping[bytes, str]) -> None:
        self._failures |= failures

    def is_settled(self, pending: Pending) -> bool:
        """Return whether trying a change again is pointless."""
        return bool(pending.change.problem) and pending.change.path in self._failures

    def is_superseded(self, path: bytes, changed_ns: int) -> bool:
        """Return whether the journal lacks a file that a lost attempt left, and a successor has written beside it."""
        if changed_ns >= self._redone_ns.get(os.path.dirname(path), 0):
            return False
        if path in self._heads or path in self.bundled:
            return path not in self.bundled and self._heads[path].kind == "deleted"
        while path := os.path.dirname(path):
            if path in self._heads and self._heads[path].kind == "opaque":
                return False
        return True

    def version_of(self, path: bytes) -> bytes:
        return self._present[path].version if path in self._present else b""

    def missing(self, *, is_job: bool) -> Iterator[MissingFile]:
        """Yield the files that a step would not find as the earlier steps have left them."""
        yield from (MissingFile(path, CONFLICT) for path in sorted(self._conflicts))
        # A job may work in a fresh copy of the bundle.
        changes = self._heads.values() if is_job else (pending.change for pending in self._pending.values())
        for change in changes:
            if change.kind not in ("directory", "deleted") or change.path in self._failures:
                reason = self._failures.get(change.path) or change.problem or OTHER_PLACE
                yield MissingFile(
                    change.path,
                    reason,
                    change.mtime_ns,
                    change.problem == TOOL,
                    change.problem not in (TOOL, CREDENTIAL),
                )
