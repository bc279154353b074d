"""Observation of the project files that native libraries open, which no audit hook sees.

inotify reports every open in a directory, but not who made it. A step is therefore charged with all opens that happen
while it runs, which costs at most a cache miss. To keep that rare, only code that imports one of `LIBRARIES` is
watched.

A user may have only 128 instances and 8,192 watches. So the steps of a process share one instance, which is closed when
the last of them finishes. Whatever keeps an open from being seen is reported as the `problem` of a `Recording`.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import CodeType
from typing import Final, Literal

from attrs import Factory, define

from graft.platform import inotify
from graft.worker.files.file_clock import wait_for_file_clock

LIBRARIES: Final = frozenset({"duckdb", "polars", "pyarrow"})
MAX_DIRECTORIES: Final = 2000
MAX_ENTRIES: Final = 200_000

_ADDED: Final = inotify.CREATE | inotify.MOVED_TO
_REMOVED: Final = inotify.DELETE | inotify.MOVED_FROM
_EVENTS: Final = inotify.OPEN | inotify.CLOSE_WRITE | inotify.CLOSE_NOWRITE | _ADDED | _REMOVED
_PROBLEMS: Final[dict[int | None, str]] = {
    errno.ENOSYS: "this system has no inotify",
    errno.EMFILE: "the limit of open files or `fs.inotify.max_user_instances` is reached",
    errno.ENOSPC: "the limit `fs.inotify.max_user_watches` is reached",
}
_OVERFLOW: Final = "more files were opened than `fs.inotify.max_queued_events` allows"
_TOO_LARGE: Final = f"the project has more than {MAX_DIRECTORIES:,} directories or {MAX_ENTRIES:,} files"

Use = Literal["opened", "read", "written", "reopened"]
"""The state of a file. It is `read` if something may have seen its content from before a write."""

_NEXT_USE: Final[dict[tuple[Use | None, int], Use]] = {
    (None, inotify.OPEN): "opened",
    (None, inotify.MOVED_TO): "written",
    ("opened", inotify.CLOSE_NOWRITE): "read",
    ("opened", inotify.CLOSE_WRITE): "written",
    ("written", inotify.OPEN): "reopened",
    ("written", inotify.CLOSE_NOWRITE): "read",  # by a reader that opened it before the write
}
"""The transitions of a file's use, by event. Any other event leaves it as it is."""


@define(eq=False)
class Recording:
    """The file events in some directories between `start_recording` and `stop_recording`. Paths are resolved.

    Attributes:
        files: The use of each file that was opened or replaced.
        existed: For each path that was added or removed, whether it existed at the start.
        listings: The names that each directory which was opened had at the start.
        links: The symbolic links that lead to any of those files and directories.
        problem: Why some opens may be missing, if any may be.
    """

    roots: tuple[str, ...]
    started_ns: int = 0
    files: dict[str, Use] = Factory(dict)
    existed: dict[str, bool] = Factory(dict)
    listings: dict[str, set[str]] = Factory(dict)
    links: list[str] = Factory(list)
    problem: str = ""


class _Watcher:
    """The watches of this process, and the recordings that their events go to. Construction raises OSError."""

    def __init__(self) -> None:
        self.inotify = inotify.Inotify()
        self.recordings: list[Recording] = []
        self.problems: dict[tuple[str, ...], str] = {}  # by the roots that are watched
        self.names: dict[str, set[str]] = {}  # by watched directory
        self.links: dict[str, str] = {}  # the real path of each symbolic link
        self.expected: Counter[str] = Counter()  # the listings by Python whose events have not been read yet
        self._paths: dict[int, str] = {}  # by watch
        self._filters: dict[str, Callable[[str], bool]] = {}  # with which each directory was reached

    def watch_tree(self, top: str, is_excluded: Callable[[str], bool]) -> str:
        """Watch a directory, all below it, and the targets of its links. Return why that is incomplete, if it is."""
        pending = deque([top])
        entries = sum(map(len, self.names.values()))
        while pending:
            path = pending.popleft()
            if os.path.islink(path):
                self.links[path] = os.path.realpath(path)
                path = self.links[path]
            if path in self.names or is_excluded(path):
                continue
            if len(self.names) >= MAX_DIRECTORIES or entries >= MAX_ENTRIES:
                return _TOO_LARGE
            try:
                pending += self._watch(path, is_excluded)
            except OSError as error:
                if error.errno in _PROBLEMS:  # otherwise, a step cannot open it either
                    return _PROBLEMS[error.errno]
            entries += len(self.names.get(path, ()))
        return ""

    def _watch(self, path: str, is_excluded: Callable[[str], bool]) -> list[str]:
        """Watch a directory or the target of a link, and return its subdirectories and links."""
        self._paths[self.inotify.watch(path, _EVENTS)] = path
        if not os.path.isdir(path):
            return []
        self.names[path] = set()
        self._filters[path] = is_excluded
        with os.scandir(path) as listing:
            entries = list(listing)
        self.names[path].update(entry.name for entry in entries)
        return [entry.path for entry in entries if entry.is_symlink() or entry.is_dir()]

    def read_events(self) -> None:
        for event in self.inotify.read():
            if event.mask & inotify.OVERFLOW:
                self._report(_OVERFLOW)
                self.names.clear()  # they may be outdated, so the next recording scans its directories again
                self.problems.clear()
                self.expected.clear()
            elif (watched := self._paths.get(event.watch)) is not None:
                self._handle(watched, event)

    def _handle(self, watched: str, event: inotify.Event) -> None:
        path = os.path.join(watched, event.name) if event.name else watched
        if event.mask & (_ADDED | _REMOVED) and watched in self.names:
            self._update_entry(watched, event.name, exists=bool(event.mask & _ADDED))
        if not event.mask & inotify.IS_DIRECTORY:
            for recording in self.recordings:
                if use := _NEXT_USE.get((recording.files.get(path), event.mask)):
                    recording.files[path] = use
        elif event.mask & inotify.OPEN and not event.name:  # its parent reports it too, with a name
            if self.expected[path]:
                self.expected[path] -= 1
            else:
                for recording in self.recordings:
                    recording.listings.setdefault(path, set())

    def _update_entry(self, directory: str, name: str, *, exists: bool) -> None:
        path = os.path.join(directory, name)
        for recording in self.recordings:
            recording.existed.setdefault(path, name in self.names[directory])
        self.links.pop(path, None)
        if path in self.names:
            for outdated in [other for other in self.names if _is_within(other, [path])]:
                del self.names[outdated]
                del self.expected[outdated]
        if not exists:
            self.names[directory].discard(name)
            return
        self.names[directory].add(name)
        if (os.path.isdir(path) or os.path.islink(path)) and (
            problem := self.watch_tree(path, self._filters[directory])
        ):
            self._report(problem)
            self.problems = dict.fromkeys(self.problems, problem)

    def _report(self, problem: str) -> None:
        for recording in self.recordings:
            recording.problem = recording.problem or problem

    def complete(self, recording: Recording) -> None:
        """Drop what belongs to other projects from a recording, and fill in its listings and links."""
        links = {link: target for link, target in self.links.items() if _is_within(link, recording.roots)}
        tops = [*recording.roots, *links.values()]
        links |= {link: target for link, target in self.links.items() if _is_within(link, tops)}
        tops = [*recording.roots, *links.values()]
        recording.files = {path: use for path, use in recording.files.items() if _is_within(path, tops)}
        recording.listings = {
            path: set(self.names[path]) for path in recording.listings if path in self.names and _is_within(path, tops)
        }
        for path, existed in recording.existed.items():
            directory, name = os.path.split(path)
            if (names := recording.listings.get(directory)) is not None:
                (names.add if existed else names.discard)(name)
        used = {ancestor for path in (*recording.files, *recording.listings) for ancestor in _ancestors(path)}
        recording.links = [link for link, target in links.items() if target in used]


_lock = threading.RLock()  # the audit hook takes it again while a directory is scanned
_watcher: _Watcher | None = None


def _is_within(path: str, tops: Iterable[str]) -> bool:
    return not _ancestors(path).isdisjoint(tops)


def _ancestors(path: str) -> set[str]:
    """Return a path and the directories above it."""
    parts = path.split("/")
    return {"/".join(parts[:count]) for count in range(2, len(parts) + 1)}


def is_library(module: object) -> bool:
    """Return whether a module's name is that of one of `LIBRARIES`, or of its submodules or its C extension."""
    return isinstance(module, str) and module.partition(".")[0].lstrip("_") in LIBRARIES


def imports_library(code: CodeType) -> bool:
    """Return whether some code, or a function that it defines, may import one of `LIBRARIES`."""
    inner = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return any(map(is_library, code.co_names)) or any(map(imports_library, inner))


def start_recording(roots: tuple[str, ...], is_excluded: Callable[[str], bool]) -> Recording:
    """Record the opens under some directories until `stop_recording`. It blocks while it scans new ones."""
    global _watcher
    recording = Recording(tuple(map(os.path.realpath, roots)))
    with _lock:
        try:
            watcher = _watcher = _watcher or _Watcher()
        except OSError as error:
            recording.problem = _PROBLEMS.get(error.errno, str(error))
            return recording
        watcher.read_events()
        if roots not in watcher.problems:
            problems = [watcher.watch_tree(root, is_excluded) for root in recording.roots]
            problems += watcher.problems.values()  # a tree that was scanned in part is not scanned again
            watcher.problems[roots] = next(filter(None, problems), "")
        recording.problem = watcher.problems[roots]
        watcher.read_events()
        watcher.recordings.append(recording)
    recording.started_ns = time.time_ns()
    wait_for_file_clock(recording.started_ns)  # so that a file's change time tells whether it was written since
    return recording


def stop_recording(recording: Recording) -> None:
    global _watcher
    with _lock:
        if _watcher is not None and recording in _watcher.recordings:
            _watcher.read_events()
            _watcher.recordings.remove(recording)
            _watcher.complete(recording)
            if not _watcher.recordings:
                _watcher.inotify.close()
                _watcher = None


def expect_listing(directory: str) -> None:
    """Ignore one open of a directory, because Python is about to list it. Every import lists the flow's directory."""
    if _watcher is not None:
        with _lock:
            if _watcher is not None and (path := os.path.realpath(directory)) in _watcher.names:
                _watcher.expected[path] += 1


def _leave_to_parent() -> None:
    """Keep a forked process from taking its parent's events."""
    global _lock, _watcher
    _lock = threading.RLock()
    if _watcher is not None:
        with suppress(OSError):
            _watcher.inotify.close()
    _watcher = None


os.register_at_fork(after_in_child=_leave_to_parent)
