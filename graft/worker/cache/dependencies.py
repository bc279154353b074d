"""The files that a cached step turned out to depend on. They are stored with its result and checked on lookup.

They cannot be part of the key, because they are known only after the step has run. Each is named `KIND:PATH`, with a
path that is relative to the flow's directory where possible, since that differs between bundled runs and jobs.

=========  ==========================================================================================
kind       the result is valid while
=========  ==========================================================================================
`file`     the file has the same content, or is still missing
`list`     the directory has the same names, apart from the step's own files
`names`    likewise for a command. The digest has a part for each name, so a new one can be identified
`exists`   the path still exists, or still does not
`link`     the symbolic link has the same target
`tree`     the files under the directory have the same names and contents
`sqlite`   the database and its write-ahead log have the same content, or are still missing
`cwd`      the working directory is the same, so relative names lead to these files
`output`   the file that the step wrote is intact, if anyone may rely on it
`updated`  always: a hit only warns if this file, which a command has updated in place, has changed since
`own`      always: it only marks one of the step's own files
`seen`     always: it only tells an observed result from one that an earlier release stored
`native`   always: the step was watched for native opens, or with the path `unseen`, not all of them were seen
=========  ==========================================================================================

A command's entries for the run's scratch directory have the prefix `scratch-`, and paths relative to that.

An entry with an empty digest is never checked. One is kept for the dependency that invalidated the previous result, if
the new result no longer has it, so that `graft explain` can name it.
"""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Set
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote_to_bytes

import msgspec

from graft.ids import KeyParts
from graft.worker.assignment import MAX_DEPENDENCY_BYTES, CacheHit
from graft.worker.cache.accesses import Accesses, State, has_tree_changed, running, state_of
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import FileReference, normalize, with_write_ahead_log
from graft.worker.cache.footprints import FileUse, Footprint, content_digest
from graft.worker.cache.keys import CacheKey, Uncacheable
from graft.worker.cache.retained_reads import inherited_accesses, may_open_natively
from graft.worker.cache.values import digest_of
from graft.worker.files.access import AbandonFlag, in_thread

if TYPE_CHECKING:
    from graft.usercode import PythonFunction
    from graft.worker.python.current_step import PythonStep
    from graft.worker.workspace import Workspace

_CWD: Final = "cwd:"
SEEN: Final = ("seen:", b"")
_SCRATCH: Final = "scratch-"
_NAME_BYTES: Final = 6  # of the digest of each name in a listing
_UNLISTED: Final = frozenset({"__pycache__", ".graft"})
_NATIVE: Final = "native:"
NATIVE_UNSEEN: Final = "native:unseen"
_INPUT_KINDS: Final = {"read": "file", "use": "file", "probe": "exists", "database": "sqlite"} | {
    kind: kind for kind in ("list", "names", "link", "tree")
}
"""The kind of dependency for each kind of access that may be an input."""


class Dependencies(ABC):
    """The dependencies of one attempt."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._abandoned = AbandonFlag()
        self._changed = ""  # the dependency that invalidated the cached result
        self.changed_output = ""  # set if that is a file which the step wrote
        self.new_file = ""  # set if that is a command's listing, and this has appeared in it

    @property
    @abstractmethod
    def roots(self) -> tuple[str, ...]:
        """The project's directories, as in an `Observer`. The first use may block."""

    @abstractmethod
    async def are_current(self, cached: CacheHit) -> bool:
        """Return whether a cached result is still valid."""

    def with_miss_reason(self, dependencies: KeyParts) -> KeyParts:
        """Add the dependency that caused the cache miss to those of the new result, unless it is among them."""
        if not (dependencies and self._changed) or self._changed in dict(dependencies):
            return dependencies
        extended = (*dependencies, (self._changed, b""))
        return extended if len(msgspec.msgpack.encode(extended)) <= MAX_DEPENDENCY_BYTES else dependencies

    async def _compare(self, cached: CacheHit) -> bool:
        """Return whether the recorded dependencies of a cached result are unchanged."""
        if len(cached.dependencies) > 1:
            try:
                self._changed = await in_thread(partial(self._find_change, cached), self._abandoned)
            except (OSError, ValueError):
                return False
        return not self._changed

    def _find_change(self, cached: CacheHit) -> str:
        # A fresh copy of the flow's directory never has the outputs, so there they count only if a step needs them.
        needs_outputs = cached.has_dependents or self._workspace.is_shared
        if changed := next(_changes(cached.dependencies, self.roots[0], self._abandoned, outputs=needs_outputs), ""):
            kind, path = parse_dependency(changed, self.roots[0])
            if kind == "output":
                self.changed_output = self._show(path)
            elif kind == "names":
                own = _own_paths(cached.dependencies, self.roots[0])
                new = set(compare_names(path, dict(cached.dependencies)[changed], own)) - {path}
                self.new_file = self._show(min(new)) if new else ""
            return changed
        entries = cached.dependencies
        private = tuple((name.removeprefix(_SCRATCH), digest) for name, digest in entries if name.startswith(_SCRATCH))
        changed = next(_changes(private, os.fsdecode(self._workspace.scratch), self._abandoned, outputs=False), "")
        return changed and _SCRATCH + changed

    def _name(self, kind: str, path: str) -> str:
        if self._workspace.in_scratch(f"{path}/"):
            return f"{_SCRATCH}{kind}:{quote(os.path.relpath(os.fsencode(path), self._workspace.scratch))}"
        return f"{kind}:{quote(os.fsencode(self._show(path)))}"

    def _show(self, path: str) -> str:
        return os.path.relpath(path, self.roots[0]) if f"{path}/".startswith(self.roots) else path


class FunctionDependencies(Dependencies):
    """The dependencies of one attempt of a function. Construction raises OSError."""

    def __init__(self, step: PythonStep, function: PythonFunction, workspace: Workspace) -> None:
        super().__init__(workspace)
        self._function = function
        self._step = step
        self._observer = running[step]
        self._base = self.roots[0]
        self._directory = digest_of(ascii(os.curdir if workspace.bundle else os.path.relpath(os.curdir, self._base)))
        self._started_ns = time.time_ns()

    @property
    def roots(self) -> tuple[str, ...]:
        return self._observer.roots

    async def are_current(self, cached: CacheHit) -> bool:
        """Return whether the dependencies of a cached result are known and unchanged."""
        if SEEN not in cached.dependencies:
            return False
        if (_NATIVE, b"") not in cached.dependencies and may_open_natively(self._step, self._function):
            return False
        if dict(cached.dependencies).get(_CWD) not in (None, b"", self._directory):
            self._changed = _CWD
            return False
        return await self._compare(cached)

    def stop_recording(self) -> str:
        """Stop recording native opens, before Graft opens the files itself. Return why some may be missing, if so."""
        self._observer.stop_recording()
        return self._observer.native_problem

    async def record(self, key: CacheKey, staged: list[Path]) -> KeyParts:
        """Return those of the step that has just run, except the files in its key. Raises Uncacheable or OSError."""
        return await in_thread(partial(self._record, key, staged), self._abandoned)

    # These methods run in a thread

    def _record(self, key: CacheKey, staged: list[Path]) -> KeyParts:
        self._observer.read_journal()
        inherited, in_key = inherited_accesses(self._step, self._function, key.modules), key.files
        in_key.update(map(os.path.realpath, staged))  # by their hashes
        if self._observer.is_outdated:
            raise Uncacheable("its modules were reloaded while the step ran")
        entries = {
            (kind, path): state
            for kind, path, state in (*self._inherited(inherited), *self._passed(key), *self._observed())
            if not self._workspace.in_scratch(f"{path}/")
        }
        own = {path for kind, path in entries if kind in ("output", "own")}
        listed = {path for kind, path in entries if kind == "list"}
        parts = {}
        for (kind, path), state in entries.items():
            is_covered = kind not in ("list", "link", "sqlite") and os.path.realpath(path) in in_key
            if kind == "own" or (kind == "output" and (is_covered or not state)):
                if os.path.dirname(path) in listed and state is not None:
                    parts[self._name("own", path)] = b""
            elif not is_covered:
                parts[self._name(kind, path)] = digest_state(kind, path, state, own, self._abandoned)
                if kind in ("file", "sqlite") and state_of("read" if kind == "file" else "database", path) != state:
                    raise Uncacheable(f"{os.path.relpath(path, self._base)} changed while the step ran")
        if any(not name.endswith(".py") for name in parts):
            parts[_CWD] = self._directory
        parts.update([SEEN])
        if self._observer.is_native:
            parts[_NATIVE] = b""
        if self._observer.native_problem:
            parts[NATIVE_UNSEEN] = b""
        if len(msgspec.msgpack.encode(list(parts.items()))) > MAX_DEPENDENCY_BYTES:
            raise Uncacheable(f"it used {len(parts)} files; add their directory to the key as `file:DIRECTORY`")
        return tuple(sorted(parts.items()))

    def _inherited(self, accesses: Accesses) -> Iterator[tuple[str, str, State]]:
        for (kind, path), state in accesses.items():
            if (kind, path) not in self._observer.accesses:
                is_live = kind in ("use", "database")  # it may be read on demand
                yield _INPUT_KINDS.get(kind, "file"), path, state_of(kind, path) if is_live else state

    def _passed(self, key: CacheKey) -> Iterator[tuple[str, str, State]]:
        """Yield the files in the arguments, which native code may have read or written."""
        for path in key.uncovered_paths(self._step.arguments):
            for file in map(os.path.abspath, [*FileReference(path, "unknown").files()] or [str(path)]):
                state = state_of("read", file)
                yield "output" if self._is_new(state) else "file", file, state

    def _is_new(self, state: State) -> bool:
        """Return whether a file was last changed while the step ran."""
        return isinstance(state, tuple) and bool(state) and state[-1] >= self._started_ns

    def _observed(self) -> Iterator[tuple[str, str, State]]:
        """Yield the step's own dependencies. Its reads come last, to override other entries for the same files."""
        accesses = self._observer.accesses.copy()
        for (kind, path), state in sorted(accesses.items(), key=lambda entry: entry[0][0] == "read"):
            now = state_of("read", path)
            if kind == "list":
                if now is not None or accesses.get(("mkdir", path), ()) is not None:  # not a temporary directory
                    yield "list", path, state
            elif kind == "read":
                is_own = (now is None and self._is_new(state)) or (state is None and ("write", path) in accesses)
                yield ("output", path, now) if is_own else ("file", path, state)
            elif kind in ("append", "mkdir"):
                yield "own", path, now
            elif kind == "database":
                is_own = ("update", path) in accesses and state_of(kind, path) != state
                yield ("output", path, now) if is_own else ("sqlite", path, state)
                yield "output" if is_own else "own", f"{path}-wal", state_of("read", f"{path}-wal")
                yield "own", f"{path}-shm", state_of("read", f"{path}-shm")
            elif kind == "link":
                if state_of(kind, path) is not None:  # not a temporary link
                    yield kind, path, state
            elif kind == "tree":
                if not has_tree_changed(path, state):  # otherwise, native code wrote it
                    yield kind, path, state
            elif kind != "update":
                yield "output" if kind == "write" or is_modified(state, now) else "file", path, now


def changed_paths(dependencies: KeyParts, base: str, abandoned: AbandonFlag, *, outputs: bool) -> Iterator[str]:
    """Yield the inputs, and optionally the `outputs`, that no longer have their digest. It blocks; raises OSError."""
    return (parse_dependency(name, base)[1] for name in _changes(dependencies, base, abandoned, outputs=outputs))


def input_paths(dependencies: KeyParts, base: str, scratch: str) -> Iterator[tuple[str, bool]]:
    """Yield the path of each input, and whether that is a directory which was listed."""
    for name, digest in dependencies:
        kind, path = parse_dependency(name.removeprefix(_SCRATCH), scratch if name.startswith(_SCRATCH) else base)
        if digest and kind in _INPUT_KINDS.values():
            yield path, kind in ("list", "names", "tree")


def as_file_uses(dependencies: KeyParts) -> Iterator[FileUse]:
    """Yield the entries of a footprint for the dependencies of a cached result. Both use the same digests."""
    for name, digest in dependencies:
        kind, _, quoted = name.partition(":")
        if digest and kind in ("file", "output"):
            yield FileUse("read" if kind == "file" else "write", unquote_to_bytes(quoted), digest)
        elif kind == "own" or (digest and kind in _INPUT_KINDS.values()):
            yield FileUse("observed", name.encode(), digest)


def changed_observations(
    footprint: Footprint, base: str, abandoned: AbandonFlag, removed: Set[str]
) -> Iterator[tuple[str, str]]:
    """Yield the kind and the path of each `observed` entry that no longer has its digest. It blocks; raises OSError.

    `removed` has the paths that later steps of the run have removed, which is no change. A file that has appeared in a
    command's listing has the kind `new`.
    """
    observed = [(use.name, use.digest) for use in footprint if use.kind == "observed"]
    entries = (*observed, *((f"own:{quote(use.encoded_name)}", b"") for use in footprint if use.is_written))
    own = _own_paths(entries, base)
    for name in _changes(entries, base, abandoned, outputs=False):
        kind, path = parse_dependency(name, base)
        if kind == "names" and path not in removed:
            files = compare_names(path, dict(observed)[name], own, removed)
            yield from ((kind if file == path else "new", file) for file in files)
            continue
        names = {os.path.basename(file) for file in removed if os.path.dirname(file) == path}
        if isinstance(state := state_of(kind, path), frozenset) and path not in removed:
            is_cleanup = (name, digest_state(kind, path, state | names, own, abandoned)) in observed
        else:
            is_cleanup = bool(names) or not removed.isdisjoint(map(str, (path, *Path(path).parents)))
        if not is_cleanup:
            yield kind, path


def _own_paths(dependencies: KeyParts, base: str) -> set[str]:
    entries = (
        (*parse_dependency(name, base), digest) for name, digest in dependencies if name.startswith(("own:", "output:"))
    )
    return {path for kind, path, digest in entries if kind == "own" or digest}


def _changes(dependencies: KeyParts, base: str, abandoned: AbandonFlag, *, outputs: bool) -> Iterator[str]:
    own = _own_paths(dependencies, base)
    for name, digest in dependencies:
        kind, path = parse_dependency(name, base)
        is_checked = digest and (kind in _INPUT_KINDS.values() or (kind == "output" and outputs))
        if is_checked and digest_state(kind, path, state_of(kind, path), own, abandoned) != digest:
            yield name


def is_modified(before: State, after: State) -> bool:
    """Compare two states of a file, ignoring the change time: SQLite may update that even if it only reads."""
    return before[:-1] != after[:-1] if isinstance(before, tuple) and isinstance(after, tuple) else before != after


def digest_state(kind: str, path: str, state: State, own: Set[str], abandoned: AbandonFlag) -> bytes:
    """Return the digest of a dependency. The names of the `own` files do not count in a listing. Raises OSError."""
    if kind == "names" and isinstance(state, frozenset):
        return b"".join(sorted(_listed_names(path, state, own)))
    if isinstance(state, frozenset):
        return digest_of(sorted(ascii(name) for name in state if os.path.join(path, name) not in own))
    if kind == "link":
        return digest_of(ascii(state))
    if kind == "tree":
        files = FileReference(Path(path), "input").files()
        return digest_of([(ascii(os.path.relpath(file, path)), DIGESTS.digest(file, abandoned)) for file in files])
    if kind == "sqlite" and os.path.isfile(path):
        return digest_of([DIGESTS.digest(file, abandoned) for file in with_write_ahead_log(path)])
    if kind == "exists" or not state:
        return digest_of(state is not None)
    return content_digest(path, abandoned)


def _listed_names(directory: str, names: frozenset[str], own: Set[str]) -> dict[bytes, str]:
    """Return the paths that count in a command's listing, by their digests. The directory stands for itself."""
    counted = (name for name in (os.curdir, *names - _UNLISTED) if os.path.join(directory, name) not in own)
    return {
        blake2b(os.fsencode(name), digest_size=_NAME_BYTES).digest(): os.path.join(directory, name) for name in counted
    }


def compare_names(directory: str, digest: bytes, own: Set[str], removed: Set[str] = frozenset()) -> list[str]:
    """Return the paths that are new in a command's listing, and the directory if any but the `removed` have gone."""
    names = state_of("names", directory)
    assert isinstance(names, frozenset)
    names |= {os.path.basename(path) for path in removed if os.path.dirname(path) == directory}
    current = _listed_names(directory, names, own)
    recorded = {digest[start : start + _NAME_BYTES] for start in range(0, len(digest), _NAME_BYTES)}
    new = sorted(path for part, path in current.items() if part not in recorded and path not in removed)
    return [*new, directory] if recorded - current.keys() else new


def parse_dependency(entry: str, base: str) -> tuple[str, str]:
    """Return the kind and the absolute path of an entry."""
    kind, _, name = entry.partition(":")
    return kind, normalize(os.path.join(base, os.fsdecode(unquote_to_bytes(name))))
