"""The observation of a cached function: its own accesses, those that its modules retain, and its arguments' files."""

from __future__ import annotations

import os
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from graft.ids import KeyParts
from graft.worker.assignment import CacheHit
from graft.worker.cache.accesses import running, state_of
from graft.worker.cache.file_references import FileReference, is_data_directory
from graft.worker.cache.imported_modules import imported_libraries
from graft.worker.cache.keys import CacheKey, Uncacheable
from graft.worker.cache.observation import AccessesByPath, Observation
from graft.worker.cache.record_check import extent_of
from graft.worker.cache.retained_reads import inherited_accesses, may_open_natively
from graft.worker.cache.rules import State, is_newer
from graft.worker.cache.values import digest_of
from graft.worker.files.access import AbandonFlag

if TYPE_CHECKING:
    from graft.usercode.functions import PythonFunction
    from graft.worker.attempt import RunningAttempt
    from graft.worker.python.current_step import PythonStep

_CWD: Final = "cwd:"


class FunctionObservation(Observation):
    """The observation of one attempt of a function. Construction raises OSError."""

    def __init__(
        self, attempt: RunningAttempt, key: CacheKey, abandoned: AbandonFlag, step: PythonStep, function: PythonFunction
    ) -> None:
        super().__init__(attempt, key, abandoned)
        self._function = function
        self._step = step
        self._observer = running[step]
        directory = os.curdir if self._workspace.bundle else os.path.relpath(os.curdir, self.roots[0])
        self._directory = digest_of(ascii(directory))

    @property
    def roots(self) -> tuple[str, ...]:
        return self._observer.roots

    def are_inputs_current(self, parts: KeyParts, cached: CacheHit) -> bool:
        if may_open_natively(self._step, self._function) and not extent_of(cached).is_native:
            return False
        if dict(cached.dependencies).get(_CWD) not in (None, b"", self._directory):
            self._changed = _CWD
            return False
        return super().are_inputs_current(parts, cached)

    def finish(self, result: bytes) -> KeyParts:
        self._observer.stop_recording()  # before Graft opens the files itself
        self._key.refresh(self._abandoned)
        self._observer.read_journal()
        accesses = self._collect_accesses()
        if self._observer.is_outdated:
            raise Uncacheable("its modules were reloaded while the step ran")
        self._derive(accesses, result, self._observer.native_problem, is_traced=False)

        in_key = self._key.files | set(map(os.path.realpath, self._attempt.files.staged))  # the latter by their hashes
        covered = {path for path in accesses if os.path.realpath(path) in in_key}
        # The key compares the content of its files before and after the step, which is more exact.
        entries = self.record.entries
        self.record.entries = [entry for entry in entries if entry.kind != "changed" or entry.path not in covered]
        parts = self._encode(covered, covered)
        if any(digest and not name.endswith(".py") for name, digest in parts.items()):
            parts[_CWD] = self._directory
        # A job's result is looked up on a member, which has other packages.
        if not self._attempt.resources.settings.is_job:
            parts |= self._software_entries()
        files = {entry.path for entry in self.record.entries if entry.kind == "file" and entry.state}
        names, _ = self._search_sources(files.union(map(str, self._key.modules)))
        self._has_installed = self._observer.has_installed
        is_connected = any("connect" in kinds for kinds in accesses.values())
        return self._complete(parts, names, is_connected=is_connected, is_native=self._observer.is_native)

    def _software_entries(self) -> dict[str, bytes]:
        libraries = imported_libraries(self._function.target, self._attempt.assignment.base, self._key.modules)
        software = self._software()
        programs = software.of_command(self._observer.programs, {}, set())
        unseen = software.of_unseen(self._observer.programs) if self.record.gaps else {}
        return programs | unseen | software.of_function(libraries | self._observer.libraries)

    def _collect_accesses(self) -> AccessesByPath:
        """Merge the step's own accesses, those that its modules retain, and its arguments' files, in that order."""
        accesses = defaultdict[str, dict[str, State]](dict)
        own = self._observer.accesses.copy()
        for (kind, path), state in own.items():
            # All that is known of a file that a subprocess names is whether it changes, as after a probe.
            accesses[path].setdefault("probe" if kind == "use" else kind, state)

        for (kind, path), state in inherited_accesses(self._step, self._function, self._key.modules).items():
            if (kind, path) in own:
                continue
            if kind in ("use", "database"):  # It may be read on demand.
                accesses[path].setdefault("probe" if kind == "use" else kind, state_of(kind, path))
            else:
                accesses[path]["exists" if kind == "probe" else kind] = state

        # Native code may have read or written the files in the arguments.
        for argument in self._key.uncovered_paths(self._step.arguments):
            for file in map(os.path.abspath, [*FileReference(argument, "unknown").files()] or [str(argument)]):
                state = state_of("read", file)
                accesses[file].setdefault("write" if is_newer(state, self._started_ns) else "probe", state)

        for database in [path for path, kinds in accesses.items() if "database" in kinds]:
            accesses.setdefault(f"{database}-wal", {})
            accesses.setdefault(f"{database}-shm", {})
        return {path: kinds for path, kinds in accesses.items() if self._counts(path)}

    def _counts(self, path: str) -> bool:
        # The key covers the scratch files, and the hook has already left out what is inside a data directory.
        if self._workspace.in_scratch(f"{path}/"):
            return False
        return f"{path}/" in self.roots or not is_data_directory(path)
