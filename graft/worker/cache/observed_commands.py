"""The dependencies of a cached command, from the journal of its tracer (`graft.worker.processes.tracer`).

They form the same record as those of a function (`graft.worker.cache.dependencies`). But a tracer sees every write, so
a file that has changed without one was changed by another process.

===============================================  ===============================================================
the command                                      the result is valid while
===============================================  ===============================================================
reads or checks a file                           it has the same content, or is still missing
lists a directory                                it has the same names, apart from the command's own files
writes a file, even after reading it             it is as the command left it
reads a file and removes it                      it is still missing
only appends to a file                           always
updates an existing file in place                it exists. The steps that share a database must not rerun each
                                                 other, so the record is incomplete here.
===============================================  ===============================================================

If a command cannot be observed, it *falls back*: its key covers the files that it names, and its record is empty.
"""

from __future__ import annotations

import io
import marshal
import os
import shutil
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, cached_property, lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from graft.ids import KeyParts
from graft.plan.codec import encode_action
from graft.platform import file_tracing
from graft.worker.assignment import MAX_DEPENDENCY_BYTES, CacheHit
from graft.worker.cache.accesses import State, is_foreign, is_outside_data, state_of
from graft.worker.cache.dependencies import SEEN, Dependencies, digest_state, is_modified, parse_dependency
from graft.worker.cache.file_references import DATA_MARKERS, normalize
from graft.worker.cache.footprints import UNSTABLE
from graft.worker.cache.keys import CacheKey
from graft.worker.cache.retained_reads import project_roots
from graft.worker.cache.values import digest_of
from graft.worker.files.access import in_thread
from graft.worker.files.output_locks import machine_directory
from graft.worker.files.write_ledger import COMMANDS_DIRECTORY, short_digest, writer_of
from graft.worker.processes.tracer import TOO_MANY_FILES

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

VARIABLE: Final = "GRAFT_OBSERVE"
DEBUGGERS: Final = frozenset({"gdb", "lldb", "ltrace", "rr", "strace"})
_TURNED_OFF: Final = ("unobserved:", b"")  # Such a result is not reused once observation is turned on.
_WRITES: Final = frozenset({"write", "patch", "append", "mkdir"})

_Entry = tuple[str, str, State]
"""The kind of a dependency, its path, and the state that it must keep."""


class _Lessons(msgspec.Struct):
    """The facts from a command's earlier attempts on this machine that are needed before it starts.

    Attributes:
        interference: Why it had to be started again unobserved.
        logs: The files that it names but only appends to, relative to the flow's directory. Its key omits them.
    """

    interference: str = ""
    logs: frozenset[bytes] = frozenset()


class CommandDependencies(Dependencies):
    """The observation of one attempt of a command whose key has `code`. The key has been read."""

    def __init__(self, attempt: RunningAttempt, key: CacheKey) -> None:
        assignment = attempt.assignment
        super().__init__(assignment.workspace)
        self._attempt = attempt
        self._key = key
        self._is_off = (
            not (assignment.node.cache and assignment.node.cache.observe) or os.environ.get(VARIABLE) == "off"
        )
        self._lessons = _Lessons()
        self._obstacle = ""  # why the command falls back
        self._accesses = defaultdict[str, dict[str, State]](dict)  # by path and kind, in order
        self._updated: list[str] = []
        self.overwritten: set[str] = set()  # the files of its key that it has written without reading them
        self.ignored_change = ""  # a file that the cached command updated in place, if that has changed since
        self.is_tracing = False
        with suppress(OSError, msgspec.DecodeError):
            self._lessons = msgspec.msgpack.decode(self._lessons_file().read_bytes(), type=_Lessons)
            self._lessons_file().touch()
        key.observe({normalize(assignment.base / os.fsdecode(name)) for name in self._lessons.logs})

    @cached_property
    def roots(self) -> tuple[str, ...]:
        assignment = self._attempt.assignment
        return _roots_in_run(assignment.run_id, assignment.base, bool(assignment.workspace.bundle))

    async def start(self) -> None:
        """Decide whether to trace the command, which is about to run."""
        obstacle = "" if self._is_off else await in_thread(self._find_obstacle, self._abandoned)
        self.is_tracing = True
        if self._is_off or obstacle:
            self._fall_back(obstacle)

    def _find_obstacle(self) -> str:
        attempt = self._attempt
        if attempt.resources.settings.is_job:
            return "it runs on an external executor"
        if getattr(attempt.assignment.node.action, "services", ()):
            return "it has services"
        if not attempt.assignment.may_hint:  # The same cluster version lets a result have dependencies.
            return "that needs cluster version 12"
        if obstacle := file_tracing.find_obstacle() or self._lessons.interference:
            return obstacle
        directory = self.roots[0]
        for name in sorted(self._key.command.programs if self._key.command else ()):
            if os.path.basename(name) in DEBUGGERS:
                return f"it runs {name}"
            program = os.path.join(directory, name) if "/" in name else shutil.which(name)
            if program and file_tracing.grants_privileges(program):
                return f"it runs {name}, which needs privileges"
        return ""

    def _lessons_file(self) -> Path:
        assignment = self._attempt.assignment
        directory = "" if assignment.workspace.bundle else assignment.base  # Each run has its own copy of a bundle.
        name = short_digest(f"{directory} {writer_of(assignment)} {encode_action(assignment.node.action).decode()}")
        return machine_directory() / COMMANDS_DIRECTORY / name

    def _learn(self, lessons: _Lessons) -> None:
        if lessons != self._lessons:
            self._lessons = lessons
            with suppress(OSError):
                self._lessons_file().parent.mkdir(exist_ok=True)
                self._lessons_file().write_bytes(msgspec.msgpack.encode(lessons))

    # Lookup

    async def are_current(self, cached: CacheHit) -> bool:
        """Return whether a cached result is still valid. One without a record is, as far as its key can tell."""
        if SEEN in cached.dependencies:
            if updated := [entry for entry in cached.dependencies if entry[0].startswith("updated:")]:
                self.ignored_change = await in_thread(lambda: self._find_ignored_change(updated), self._abandoned)
            return await self._compare(cached)
        return self._is_off or _TURNED_OFF not in cached.dependencies

    def _find_ignored_change(self, updated: list[tuple[str, bytes]]) -> str:
        paths = ((parse_dependency(name, self.roots[0])[1], digest) for name, digest in updated)
        return next((self._show(path) for path, digest in paths if _version_digest(path) != digest), "")

    # The journal

    async def receive(self, journal: bytes) -> str:
        """Take the journal of the command. If the command must start again unobserved, return why."""
        return await in_thread(lambda: self._read(journal), self._abandoned) if self.is_tracing else ""

    def _read(self, journal: bytes) -> str:
        notes: dict[str, str] = {}
        searches = Counter[str]()
        stream = io.BytesIO(journal)
        with suppress(EOFError, ValueError):
            while True:
                kind, name, state = marshal.load(stream)
                path = os.fsdecode(name)
                if not path:
                    notes[kind] = state
                elif kind != "import":
                    self._accesses[path].setdefault(kind, state)
                searches[path] += (kind == "search") - (kind == "import")
        for path, count in searches.items():
            if (names := self._accesses.get(path, {}).pop("search", None)) is not None and count:
                self._accesses[path].setdefault("list", names)
        interference = notes.get("restart", "")
        if interference:
            self._learn(_Lessons(interference.encode(errors="replace").decode()))
        if "traced" not in notes:
            self._fall_back("this system does not allow tracing")
        elif obstacle := interference or notes.get("blind") or self._find_nested_graft():
            self._fall_back(obstacle)
        return interference

    def _find_nested_graft(self) -> str:
        """Detect the use of a data directory, whose owner may run steps in processes that are not traced."""
        for path, kinds in self._accesses.items():
            if os.path.basename(path) == "lock" and "use" in kinds and _is_data_directory(os.path.dirname(path)):
                return "it runs Graft"
        return ""

    def _fall_back(self, obstacle: str) -> None:
        self._obstacle = obstacle
        self.is_tracing = False
        self._key.stop_observing()

    # The record

    async def record(self) -> KeyParts:
        """Return the dependencies of the command that has just run. Its key has been refreshed. Raises OSError."""
        if self.is_tracing:
            return await in_thread(self._record, self._abandoned)
        return (_TURNED_OFF,) if self._is_off and self._attempt.assignment.may_hint else ()

    @property
    def gap(self) -> str:
        """A description of the files whose changes the cache may miss, or ""."""
        if self._obstacle:
            return f"the command was not observed, because {self._obstacle}, so the cache sees only the files it names"
        if self._updated:
            return f"the command updates {self._show(min(self._updated))} in place, so the cache ignores changes to it"
        return ""

    def _record(self) -> KeyParts:
        roles = self._key.named_files()
        named = {os.path.realpath(file): file for file in roles}
        inputs = {path for path, file in named.items() if roles[file] != "output"}
        staged = tuple(os.path.join(os.path.realpath(path.parent), "") for path in self._attempt.files.staged)
        is_data = cache(_is_data_directory)
        accesses = {
            path: kinds
            for path, kinds in self._accesses.items()
            if not f"{path}/".startswith(staged) and self._counts(path, is_data)
        }
        # The key or the result already covers these as outputs.
        outputs = {*map(os.path.realpath, self._key.result_files()), *(named.keys() - inputs)}
        own = {path for path, kinds in accesses.items() if _WRITES.intersection(kinds)}
        entries = [entry for path, kinds in accesses.items() for entry in self._entries(path, kinds)]
        logs = {path for path in named if accesses.get(path, {}).keys() - {"probe"} == {"append"}}
        # A named file that is only appended to may be the command's product rather than a log.
        entries += (("exists", path, ()) for path in logs)
        own |= {path for kind, path, _ in entries if kind in ("output", "own")}
        listed = {path for kind, path, _ in entries if kind == "names"}
        parents = {os.path.dirname(path) for kind, path, state in entries if kind == "file" and state is not None}
        parts = {}
        for kind, path, state in entries:
            in_scratch = self._workspace.in_scratch(f"{path}/")
            if kind == "own" or (kind == "output" and (path in outputs or in_scratch)):
                if os.path.dirname(path) in listed:
                    parts[self._name("own", path)] = b""
            elif kind == "updated":
                parts[self._name(kind, path)] = _version_digest(path)
            elif kind == "changed":
                parts[self._name("file", path)] = UNSTABLE
            elif kind == "file" and path in inputs:
                continue  # The key covers it as an input.
            elif state is None and self._attempt.redact(path) != path:
                continue  # It may have been a password.
            elif not (kind == "exists" and path in parents):
                parts[self._name(kind, path)] = digest_state(kind, path, state, own, self._abandoned)
                if kind == "file" and is_modified(state, state_of("read", path)):
                    parts[self._name(kind, path)] = UNSTABLE
        record = (*sorted(parts.items()), SEEN)
        if len(msgspec.msgpack.encode(record)) > MAX_DEPENDENCY_BYTES * 0.9:  # Others add a few entries.
            self._fall_back(TOO_MANY_FILES)
            return ()
        base = self._attempt.assignment.base
        self._learn(_Lessons(logs=frozenset(os.fsencode(os.path.relpath(named[path], base)) for path in logs)))
        self._key.observe({named[path] for path in logs})
        self.overwritten = {file for path, file in named.items() if _is_replaced(accesses.get(path, {}))}
        return record

    def _counts(self, path: str, is_data: Callable[[str], bool]) -> bool:
        if self._workspace.in_scratch(f"{path}/"):
            return True
        root = next((root for root in self.roots if f"{path}/".startswith(root)), None)
        if root is None:
            return is_outside_data(path, self.roots) and not self.roots[0].startswith(os.path.join(path, ""))
        directory = path
        while len(directory) > len(root) and not is_data(directory):
            directory = os.path.dirname(directory)
        return len(directory) <= len(root) and not is_foreign(path, self.roots)

    def _entries(self, path: str, kinds: dict[str, State]) -> Iterator[_Entry]:
        """Yield the dependencies for the accesses to one path. `own` marks a name that a listing ignores."""
        now = state_of("read", path)
        if "list" in kinds and ("write" not in kinds or path in self._read_directories):
            # A directory that the command removes or replaces is listed only to empty it.
            yield "names", path, kinds["list"]
        if "link" in kinds and "write" not in kinds:
            yield "link", path, kinds["link"]
        states = [state for kind, state in kinds.items() if kind not in ("list", "link")]
        if not states:
            return
        before = states[0]
        is_read = _is_read(kinds)
        is_written = bool(_WRITES.intersection(kinds)) or ("use" in kinds and is_modified(before, now))
        if not is_written:
            if is_modified(before, now) and "touch" not in kinds:
                yield "changed", path, None
            else:
                yield "exists" if now == () else "file", path, now
        elif now is None:
            if is_read and before is not None:
                yield "file", path, None
        elif now == () and not os.path.islink(path):
            yield "own", path, now
        elif "write" in kinds or _is_replaced(kinds) or (is_read and before is None):
            yield "output", path, now
        else:
            yield "own", path, now
            if is_read and is_modified(before, now):
                self._updated.append(path)
                yield "exists", path, now
                yield "updated", path, now
            elif is_read:
                yield "file", path, now

    @cached_property
    def _read_directories(self) -> set[str]:
        """The directories that had a file which the command has read before writing it."""
        files = (path for path, kinds in self._accesses.items() if _is_read(kinds) and kinds.get("read"))
        return {
            str(parent) for directory in set(map(os.path.dirname, files)) for parent in Path(directory, "x").parents
        }


@lru_cache(maxsize=64)
def _roots_in_run(run_id: str, base: Path, is_bundled: bool) -> tuple[str, ...]:
    return project_roots(base, str(base), is_bundled)


def _is_read(kinds: dict[str, State]) -> bool:
    """Return whether a file's earlier content may have been read."""
    return next((kind for kind in kinds if kind in ("read", "use", "write")), "write") != "write"


def _is_replaced(kinds: dict[str, State]) -> bool:
    return ("write" in kinds or "patch" in kinds) and not _is_read(kinds)


def _version_digest(path: str) -> bytes:
    """Return a digest of a database's metadata, since hashing it would cost too much for a warning."""
    return digest_of(state_of("database", path))


def _is_data_directory(path: str) -> bool:
    return all(os.access(f"{path}/{marker}", os.F_OK) for marker in DATA_MARKERS)
