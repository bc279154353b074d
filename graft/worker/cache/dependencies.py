"""The files that a Python step turned out to depend on. They are stored with its result and checked on lookup.

They cannot be part of the key, because they are known only after the step has run. Each is named `KIND:PATH`, with a
path that is relative to the flow's directory where possible, since that differs between bundled runs and jobs.

=========  ==========================================================================================
kind       the result is valid while
=========  ==========================================================================================
`file`     the file has the same content, or is still missing
`list`     the directory has the same names, apart from the step's own files
`exists`   the path still exists, or still does not
`cwd`      the working directory is the same, so relative names lead to these files
`output`   the file that the step wrote is intact, if a later step may rely on it
`own`      always: it only marks one of the step's own files
`seen`     always: it only tells an observed result from one that an earlier release stored
=========  ==========================================================================================
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Set
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote_to_bytes

import msgspec

from graft.ids import KeyParts
from graft.worker.assignment import MAX_DEPENDENCY_BYTES, CacheHit
from graft.worker.cache.accesses import Accesses, State, running, state_of
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import FileReference
from graft.worker.cache.keys import CacheKey, Uncacheable
from graft.worker.cache.retained_reads import inherited_accesses
from graft.worker.cache.values import digest_of
from graft.worker.files.access import AbandonFlag, in_thread

if TYPE_CHECKING:
    from graft.targets import PythonFunction
    from graft.worker.python.current_step import PythonStep
    from graft.worker.workspace import Workspace

_CWD: Final = "cwd:"
_SEEN: Final = "seen:"


class Dependencies:
    """The dependencies of one attempt. Construction raises OSError."""

    def __init__(self, step: PythonStep, workspace: Workspace) -> None:
        self._step, self._workspace, self._observer = step, workspace, running[step]
        self._base = self._observer.roots[0]
        self._directory = digest_of(ascii(os.curdir if workspace.bundle else os.path.relpath(os.curdir, self._base)))
        self._started_ns = time.time_ns()
        self._abandoned = AbandonFlag()

    async def are_current(self, cached: CacheHit) -> bool:
        """Return whether the dependencies of a cached result are known and unchanged."""
        if (_SEEN, b"") not in cached.dependencies:
            return False
        try:
            return len(cached.dependencies) == 1 or await in_thread(partial(self._are_current, cached), self._abandoned)
        except (OSError, ValueError):
            return False

    async def record(self, function: PythonFunction, key: CacheKey, staged: list[Path]) -> KeyParts:
        """Return those of the step that has just run, except the files in its key. Raises Uncacheable or OSError."""
        return await in_thread(partial(self._record, function, key, staged), self._abandoned)

    # These methods run in a thread

    def _are_current(self, cached: CacheHit) -> bool:
        if dict(cached.dependencies).get(_CWD, self._directory) != self._directory:
            return False
        return not any(changed_paths(cached.dependencies, self._base, self._abandoned, outputs=cached.has_dependents))

    def _record(self, function: PythonFunction, key: CacheKey, staged: list[Path]) -> KeyParts:
        self._observer.read_journal()
        inherited, in_key = inherited_accesses(self._step, function, key.modules), key.files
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
            is_covered = kind != "list" and os.path.realpath(path) in in_key
            if kind == "own" or (kind == "output" and (is_covered or not state)):
                if os.path.dirname(path) in listed and state is not None:
                    parts[self._name("own", path)] = b""
            elif not is_covered:
                parts[self._name(kind, path)] = _digest(kind, path, state, own, self._abandoned)
                if kind == "file" and state_of("read", path) != state:
                    raise Uncacheable(f"{os.path.relpath(path, self._base)} changed while the step ran")
        if any(not name.endswith(".py") for name in parts):
            parts[_CWD] = self._directory
        parts[_SEEN] = b""
        if len(msgspec.msgpack.encode(list(parts.items()))) > MAX_DEPENDENCY_BYTES:
            raise Uncacheable(f"it used {len(parts)} files; add their directory to the key as `file:DIRECTORY`")
        return tuple(sorted(parts.items()))

    def _inherited(self, accesses: Accesses) -> Iterator[tuple[str, str, State]]:
        for (kind, path), state in accesses.items():
            if (kind, path) not in self._observer.accesses:
                current = state_of(kind, path) if kind == "use" else state  # an open database is read on demand
                yield {"list": "list", "probe": "exists"}.get(kind, "file"), path, current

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
            else:
                yield "output" if kind == "write" or now != state else "file", path, now

    def _name(self, kind: str, path: str) -> str:
        name = os.path.relpath(path, self._base) if f"{path}/".startswith(self._observer.roots) else path
        return f"{kind}:{quote(os.fsencode(name))}"


def changed_paths(dependencies: KeyParts, base: str, abandoned: AbandonFlag, *, outputs: bool) -> Iterator[str]:
    """Yield the inputs, and optionally the `outputs`, that no longer have their digest. It blocks; raises OSError."""
    entries = [(*_parse(name, base), digest) for name, digest in dependencies]
    own = {path for kind, path, _ in entries if kind in ("output", "own")}
    for kind, path, digest in entries:
        is_checked = kind in ("file", "list", "exists") or (kind == "output" and outputs)
        if is_checked and _digest(kind, path, state_of(kind, path), own, abandoned) != digest:
            yield path


def _digest(kind: str, path: str, state: State, own: Set[str], abandoned: AbandonFlag) -> bytes:
    if isinstance(state, frozenset):
        return digest_of(sorted(ascii(name) for name in state if os.path.join(path, name) not in own))
    if kind == "exists" or not state or not os.path.isfile(path):
        return digest_of(state is not None)
    return digest_of(DIGESTS.digest(path, abandoned))


def _parse(entry: str, base: str) -> tuple[str, str]:
    kind, _, name = entry.partition(":")
    return kind, os.path.normpath(os.path.join(base, os.fsdecode(unquote_to_bytes(name))))
