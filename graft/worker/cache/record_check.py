"""The rules for reusing a cached result. The ordinary lookup and the check of receipts share them."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from itertools import chain, filterfalse, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from graft.ids import KeyParts
from graft.plan.artifacts import files_in, is_stored
from graft.plan.types import problems
from graft.worker.assignment import Assignment, CacheHit
from graft.worker.cache.dependencies import SCRATCH_PREFIX, changed_entries, compare_names, own_paths, parse_dependency
from graft.worker.cache.inherited_variables import Variables, explain_change
from graft.worker.cache.installed import Software
from graft.worker.cache.keys import Contents, Coverage, Uncacheable
from graft.worker.cache.local_store import LocalStore
from graft.worker.cache.project import Left, Project, SharedProject
from graft.worker.cache.retained_reads import project_roots
from graft.worker.cache.values import EXTENT, MAX_NAME, PROJECT, VARIABLES, digest_of
from graft.worker.failures import StepFailure
from graft.worker.files.access import AbandonFlag
from graft.worker.files.shared_directories import locate_results
from graft.worker.files.write_ledger import writer_of
from graft.worker.python.process_state import inherited_environment

if TYPE_CHECKING:
    from graft.worker.attempt import RunningAttempt

MAX_CHANGED_OUTPUTS: Final = 1000  # that a hit may restore
DECLARE_OUTPUT: Final = 'declare it with `output = "file"` or `"files"`, and `output_path`'
_COMMON_KINDS: Final = (VARIABLES, EXTENT, "file:", "exists:", "link:", "directory:", "program:", "package@")
"""The entries whose checks do not depend on the rest of their records."""


class Extent(msgspec.Struct, frozen=True, array_like=True):
    """How much of a step was observed, and so what its record makes up for."""

    coverage: Coverage = "guesses"  # of its key
    is_native: bool = False  # The opens of its native libraries were watched.
    left: Left | None = None  # It is set if the step has a gap, and so depends on its project.


def extent_of(cached: CacheHit) -> Extent:
    entry = next((data for name, data in reversed(cached.dependencies) if name == EXTENT), None)
    return msgspec.msgpack.decode(entry, type=Extent) if entry else Extent()


def environment_of_run(step: Assignment) -> dict[str, str]:
    """Return the environment at a run's first cached step. Libraries add to it, but not when their steps hit."""
    return _first_environment(step.run_id, step.run_started_ms, step.token >> 32) | step.activation


@lru_cache(maxsize=64)
def _first_environment(run_id: str, started_ms: int, generation: int) -> dict[str, str]:
    return inherited_environment()


def latest_result(
    found: Iterable[tuple[KeyParts, Collection[Coverage], CacheHit | None]],
) -> tuple[KeyParts, CacheHit] | None:
    """Return a command's newest result and its key, given what each of `CommandObservation.keys` has found."""
    usable = ((parts, hit) for parts, coverages, hit in found if hit and extent_of(hit).coverage in coverages)
    return max(usable, key=lambda result: result[1].created_at, default=None)


class CheckedKey(Protocol):
    """The part of a `CacheKey` that a check needs."""

    created_ns: int
    variables: Mapping[str, str]
    contents: Contents

    def variable(self, name: str) -> str: ...

    def digest_values(self) -> bytes: ...

    def covered_files(self) -> Iterable[str]: ...

    def writes(self, file: str) -> bool: ...


class RecordCheck:
    """The check of the dependencies of one attempt's cached result. The methods block.

    Steps that are checked together share a `project`, and if they have the same variables, the `verified` entries.
    """

    def __init__(
        self,
        attempt: RunningAttempt,
        key: CheckedKey,
        abandoned: AbandonFlag,
        verified: set[tuple[str, bytes]] | None = None,
        project: SharedProject | None = None,
    ) -> None:
        assignment = attempt.assignment
        self._attempt = attempt
        self._key = key
        self._workspace = assignment.workspace
        self._abandoned = abandoned
        self._verified = set() if verified is None else verified
        self._shared_project = project
        self.initial_variables = key.variables  # before any step of the run has changed them
        self._changed = ""  # the dependency that invalidated the cached result
        self.cause = ""  # describes that, if the member cannot tell it from the two records
        self.changed_outputs: list[str] = []  # the files that the cached step wrote, if nothing else has changed
        # If the step has an unseen effect, this note has the key of its last execution, or nothing if that has failed.
        directory = "" if assignment.workspace.bundle else str(assignment.base)
        self.notes = LocalStore(assignment.workspace)
        self.last_sent = ("last sent", directory, writer_of(assignment), key.digest_values())

    @property
    def roots(self) -> tuple[str, ...]:
        """The project's directories, as in an `Observer`. The first use may block."""
        return roots_of(self._attempt)

    @cached_property
    def _project(self) -> Project:
        return Project(self._attempt, roots_of(self._attempt), self._abandoned, self._shared_project)

    def show(self, path: str) -> str:
        """Return a path as a record names it."""
        if not f"{path}/".startswith(self.roots):
            return path
        if path.startswith(self.roots[0]):
            return path.removeprefix(self.roots[0]) or os.curdir
        return os.path.relpath(path, self.roots[0])

    def are_inputs_current(self, parts: KeyParts, cached: CacheHit) -> bool:
        """Return whether the result for a key is still valid, apart from its `changed_outputs`."""
        if cached.is_superseded or self.notes.read(self.last_sent, bytes) not in (None, digest_of(parts)):
            self.cause = "it may use a server or install files, and had since failed or run with other code or inputs"
            return False
        entries = dict(cached.dependencies)
        if VARIABLES not in entries:  # Another member has taken over its job.
            return False
        if (VARIABLES, entries[VARIABLES]) not in self._verified:
            variables = msgspec.msgpack.decode(entries[VARIABLES], type=Variables)
            self.cause = explain_change(variables, self.initial_variables, self._key.variables)
        try:
            is_current = not self.cause and self._is_project_current(cached) and self._are_files_current(cached)
        except OSError, ValueError, Uncacheable:
            return False
        if is_current and not self._abandoned.is_set:
            self._verified.update(entry for entry in cached.dependencies if entry[0].startswith(_COMMON_KINDS))
        return is_current

    def _is_project_current(self, cached: CacheHit) -> bool:
        left = extent_of(cached).left
        if left is None:
            return True
        change = self._project.find_change(
            dict(cached.dependencies).get(PROJECT, b""),
            left,
            cached.created_at,
            self._covered_files(cached.dependencies),
            has_dependents=cached.has_dependents,
            is_written=self._key.writes,
        )
        if change:
            self.cause = (
                f"{change[:MAX_NAME]} had changed, and Graft cannot see whether the step reads it; "
                "list its inputs as `file:` parts of the key"
            )
        return not change

    def _covered_files(self, dependencies: KeyParts) -> Iterator[str]:
        """Yield the files of the project that the key, the result or a partial trace already vouches for."""
        yield from map(os.path.realpath, self._key.covered_files())
        yield from own_paths(dependencies, self.roots[0])

    def _are_files_current(self, cached: CacheHit) -> bool:
        entries = tuple(filterfalse(self._verified.__contains__, cached.dependencies))
        if not entries:
            return True
        base = self.roots[0]
        # A fresh copy of the flow's directory never has the outputs, so there they count only if a step needs them.
        needs_outputs = cached.has_dependents or self._workspace.is_shared
        files = changed_entries(entries, base, self._abandoned, outputs=needs_outputs, metadata=cached.follows_change)
        software = self._software().changes(entries, self._key.created_ns)
        changes = chain(files, self._scratch_changes(cached), software)
        outputs = []
        for name in islice(changes, MAX_CHANGED_OUTPUTS + 1):
            self._changed = name
            kind, path = parse_dependency(name, base)
            if kind == "names":
                new = set(compare_names(path, dict(entries)[name], own_paths(entries, base))) - {path}
                new = new.difference(*self._key.contents.values())  # The footprints have these.
                self.cause = f"{self.show(min(new))} had appeared" if new else ""
            elif kind == f"{SCRATCH_PREFIX}output":
                self.cause = f"later steps may need the scratch file {self.show(path)}; for a hit, {DECLARE_OUTPUT}"
            if kind != "output":
                return False
            outputs.append(path)
        self.changed_outputs = outputs
        return len(outputs) <= MAX_CHANGED_OUTPUTS

    def _scratch_changes(self, cached: CacheHit) -> Iterator[str]:
        private = tuple(
            (name.removeprefix(SCRATCH_PREFIX), digest)
            for name, digest in cached.dependencies
            # A command always finds the directory itself, although it is created only when the first one starts.
            if name.startswith(SCRATCH_PREFIX) and name != f"{SCRATCH_PREFIX}exists:."
        )
        scratch = os.fsdecode(self._workspace.scratch)
        names = changed_entries(
            private, scratch, self._abandoned, outputs=cached.has_dependents, metadata=cached.follows_change
        )
        return (SCRATCH_PREFIX + name for name in names)

    def _software(self) -> Software:
        return Software(self._key.variable("PATH") or os.defpath, self.roots[0], self._abandoned)


def roots_of(attempt: RunningAttempt) -> tuple[str, ...]:
    """Return the flow's directory, and the repository or Python project around it. The first call for a run blocks."""
    assignment = attempt.assignment
    return _roots_in_run(assignment.run_id, assignment.base, bool(assignment.workspace.bundle))


@lru_cache(maxsize=64)
def _roots_in_run(run_id: str, base: Path, is_bundled: bool) -> tuple[str, ...]:
    return project_roots(base, str(base), is_bundled)


async def is_still_valid(attempt: RunningAttempt, data: bytes) -> bool:
    """Return whether a cached result still matches `returns` and the size limit, and its files still exist."""
    assignment = attempt.assignment
    if not attempt.may_reuse(data):
        return False
    value = msgspec.json.decode(data)
    if len(data) > assignment.max_result_bytes or (
        assignment.node.returns is not None and problems(assignment.node.returns, value)
    ):
        return False
    stored = [file for file in files_in(value) if is_stored(file)]
    if stored:
        return await attempt.files.has_all(stored)
    output = getattr(assignment.node.action, "output", "")
    if output != "file":
        return output != "files" or not value
    try:  # without a blob store, the file on disk must be unchanged
        return bool(await attempt.files.store_output(value["path"]) == value)
    except StepFailure:
        return False


async def adopt_result(attempt: RunningAttempt, result: bytes) -> None:
    """Do for the shared files of a hit what running the step would. Raises StepFailure."""
    assignment = attempt.assignment
    # The key may be that of another run's file.
    may_read = attempt.claim is None and assignment.may_read_shared_results()
    if may_read and os.access(locate_results(assignment.workspace), os.F_OK):
        await attempt.files.claim_inputs()
    await attempt.files.record_result(result)
    if not assignment.is_preview:
        await attempt.files.repeat_warnings(result)
