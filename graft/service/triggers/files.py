"""File arrival, detected by scanning. Change notifications would miss network file systems and any downtime."""

from __future__ import annotations

import heapq
import math
import os
import re
import stat
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import trio

from graft.engine.registries.triggers import IGNORED, receipt_key, receipt_prefix
from graft.errors import UsageError
from graft.plan.quantities import render_duration
from graft.service.triggers.firing import EXPIRY_INTERVAL_SECONDS, ActiveTrigger, Event, Firing, expire_receipts
from graft.storage.directory import BUNDLES, FILES, LOGS
from graft.worker.workspace import SCRATCH

MAX_FILES: Final = 100_000
MAX_NEAR_MATCHES: Final = 1000  # the paths among which those in another case are looked for
MAX_WAITING: Final = 3  # the files whose wait is explained
PARTIAL_SUFFIXES: Final = (".tmp", ".temp", ".part", ".partial", ".filepart", ".crdownload", "~")
HIDDEN_PREFIXES: Final = (".", "~$")
SKIPPED: Final = "is skipped, because its name marks it as hidden or partial"
OTHER_CASE: Final = "is skipped, because the pattern is case-sensitive"

_ESCAPED = re.compile(r"\[([*?[])\]")  # by `glob.escape`
_WILDCARD = re.compile(r"[*?[]")


class FileVersion(NamedTuple):
    """The identity of an arrival. It omits the inode, which may differ between members.

    `obstacle` is why the file is not complete, if it is not. It continues a sentence that starts with the file's name.
    """

    modified_ns: int
    path: str
    size: int
    obstacle: str = ""

    @property
    def id(self) -> str:
        return f"{self.modified_ns} {self.size} {self.path}"


class FileSource:
    """The events of one file trigger. Stability is measured on this member's clock, never by a file's timestamp."""

    def __init__(self, trigger: ActiveTrigger) -> None:
        self._trigger = trigger
        self._first_seen: dict[FileVersion, float] = {}
        self._handled: set[str] = set()  # event ids
        self._waiting: list[FileVersion] = []
        self._next_expiry = -math.inf
        self._former_names = trigger.former_names()

    def acknowledge(self, event: Event) -> None:
        self._handled.add(event.id)

    def describe_waiting(self) -> str:
        """Explain why the newest files of the last scan have not started a run."""
        unhandled = (file for file in self._waiting if not self._trigger.duplicate_of(file.id))
        text = "; ".join(f"{os.path.basename(file.path)} {file.obstacle}" for file in unhandled)
        return text.encode(errors="replace").decode()

    async def events(self) -> AsyncGenerator[Event]:
        """Yield the complete, unhandled files, oldest first. Raises UsageError if any cannot be read."""
        trigger, marker = self._trigger, self._trigger.declared.marker
        settled, misnamed = await trio.to_thread.run_sync(self._scan, abandon_on_cancel=True)
        await self._expire_receipts()
        for file in settled:
            await trio.lowlevel.checkpoint()
            if trigger.duplicate_of(file.id):
                self._handled.add(file.id)
            elif name := self._handled_by(file):  # this records it under the new name, as the old receipt will expire
                yield Event(file.id, file.path, {}, Firing(IGNORED, reason=f"handled by the trigger `{name}`"))
            # Behind a backlog, the scan may be out of date.
            elif file == await trio.to_thread.run_sync(_version_of, file.path, marker, abandon_on_cancel=True):
                yield _event(file, trigger.host.engine.state.meta.failover_at)
        if misnamed:
            raise UsageError(f"the name of {min(misnamed)!a} is not UTF-8; rename the file")

    def _handled_by(self, file: FileVersion) -> str:
        """Return the former name under which this trigger handled a file, if any."""
        view, flow = self._trigger.host.view, self._trigger.flow
        names = (name for name in self._former_names if view.get("keys", receipt_key(f"{flow}:{name}", file.id)))
        return next(names, "")

    def _scan(self) -> tuple[list[FileVersion], set[str]]:
        """Return the unhandled files that have settled, and the paths that cannot be passed to a run."""
        declared, host = self._trigger.declared, self._trigger.host
        started_at = host.environment.clock.monotonic()
        try:
            files = list(find_files(declared.source, declared.marker))
            if (logs := host.environment.log_directory) is not None:
                files = _without_run_data(files, logs.parent)
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", error)
            raise UsageError(f"member {host.member} cannot scan {declared.source}: {reason}") from None
        finished_at = host.environment.clock.monotonic()
        waiting = [file for file in files if file.obstacle]
        files = [file for file in files if not file.obstacle]
        misnamed = {file.path for file in files if file.path.encode(errors="replace").decode() != file.path}
        seen = {file: self._first_seen.get(file, finished_at) for file in files if file.path not in misnamed}
        self._first_seen, self._handled = seen, self._handled & {file.id for file in seen}
        cutoff = started_at - declared.settle_ms / 1000 if declared.settle_ms else math.inf
        unsettled = f"must stay unchanged for {render_duration(declared.settle_ms)}"
        waiting += [file._replace(obstacle=unsettled) for file in seen if seen[file] > cutoff]
        self._waiting = heapq.nlargest(MAX_WAITING, waiting)
        return sorted(file for file in seen if seen[file] <= cutoff and file.id not in self._handled), misnamed

    async def _expire_receipts(self) -> None:
        if trio.current_time() < self._next_expiry:
            return
        name = self._trigger.name
        present = await trio.to_thread.run_sync(lambda: {receipt_key(name, file.id) for file in self._first_seen})
        await expire_receipts(self._trigger.host, receipt_prefix(name), renew=present)
        self._next_expiry = trio.current_time() + EXPIRY_INTERVAL_SECONDS


def _without_run_data(files: list[FileVersion], data: Path) -> list[FileVersion]:
    """Omit the files that Graft stores for runs, whose names would reveal the runs and blobs of other namespaces."""
    stored = re.compile(rf"{re.escape(str(data.resolve()))}/({FILES}(-\d+)?|{LOGS}|{SCRATCH}|{BUNDLES})(/|$)")
    parents = {os.path.dirname(file.path) for file in files}
    hidden = {parent for parent in parents if stored.match(os.path.realpath(parent))}
    return [file for file in files if os.path.dirname(file.path) not in hidden]


def _event(file: FileVersion, failover_at: int) -> Event:
    data: dict[str, object] = {"path": file.path, "name": os.path.basename(file.path), "size": file.size}
    with suppress(OverflowError, ValueError, OSError):  # a file can have any timestamp
        data["modified_at"] = datetime.fromtimestamp(file.modified_ns / 1e9, UTC).isoformat(timespec="milliseconds")
    return Event(file.id, file.path, data, may_repeat=bool(failover_at) and file.modified_ns <= failover_at * 1_000_000)


def find_files(pattern: str, marker: str) -> Iterator[FileVersion]:
    """Yield the matching files, except markers. Raises OSError or ValueError."""
    root, rest = _split_pattern(pattern)
    os.scandir(root).close()  # `glob` would hide a missing or unreadable directory
    skips_hidden = not any(part.startswith(HIDDEN_PREFIXES) for part in rest)
    suffixes = tuple(suffix for suffix in PARTIAL_SUFFIXES if not pattern.lower().endswith(suffix))
    skips_markers = not pattern.lower().endswith(marker.lower())
    matches: set[Path] = set()
    for path in root.glob("/".join(rest)):
        matches.add(path)
        if len(matches) > MAX_FILES:
            raise ValueError(f"more than {MAX_FILES:,} files match; move the processed ones elsewhere")
        is_hidden = skips_hidden and any(part.startswith(HIDDEN_PREFIXES) for part in path.parts[len(root.parts) :])
        name = path.name.lower()
        if not (skips_markers and name.endswith(marker.lower())) and (file := _version_of(str(path), marker)):
            yield file._replace(obstacle=SKIPPED) if is_hidden or name.endswith(suffixes) else file
    for path in islice(root.glob("/".join(rest), case_sensitive=False), MAX_NEAR_MATCHES):
        if path not in matches and (file := _version_of(str(path), "")):
            yield file._replace(obstacle=OTHER_CASE)


def _split_pattern(pattern: str) -> tuple[Path, tuple[str, ...]]:
    """Split a pattern into its deepest literal directory and the remaining components."""
    parts = Path(f"{pattern}/*" if pattern.endswith("**") else pattern).parts
    depth = next((i for i, part in enumerate(parts) if _WILDCARD.search(_ESCAPED.sub("", part))), len(parts) - 1)
    return Path(*(_ESCAPED.sub(r"\1", part) for part in parts[:depth])), parts[depth:]


def _version_of(path: str, marker: str) -> FileVersion | None:
    """Inspect a regular file. A marker that is older than the file belongs to an earlier version."""
    try:
        status = os.stat(path)
    except OSError:  # it was moved meanwhile, or is a broken link
        return None
    obstacle = ""
    try:
        if marker and os.stat(path + marker).st_mtime_ns < status.st_mtime_ns:
            obstacle = f"is newer than its marker {os.path.basename(path)}{marker}"
    except OSError:
        obstacle = f"has no marker {os.path.basename(path)}{marker}"
    return FileVersion(status.st_mtime_ns, path, status.st_size, obstacle) if stat.S_ISREG(status.st_mode) else None
