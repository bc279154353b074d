"""Storage of a step's output files, and staging of its input files.

Files named by `output_path` or `artifacts` are hashed and copied to the blob store in one pass. Stored files in a
step's inputs are staged as private copies, under their original names, for the duration of the attempt.
"""

from __future__ import annotations

import os
import shutil
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from graft.errors import StorageError, StoreCorrupt
from graft.formatting import join_names
from graft.plan.artifacts import (
    PERMISSIONS,
    SCRATCH_VARIABLE,
    files_in,
    is_stored,
    mode_of,
    replace_stored,
    stored_file,
)
from graft.plan.error_types import MISSING_FILES
from graft.worker.failures import AttemptLost, StepFailure, UnstorableResult
from graft.worker.files.access import AbandonFlag, evaluate_path, in_thread, is_os_safe, read_chunks
from graft.worker.files.appends import Appends
from graft.worker.files.artifact_patterns import evaluate_pattern, written_part
from graft.worker.files.file_clock import file_clock_ns
from graft.worker.files.output_claim import ClaimedPaths, OutputClaim
from graft.worker.files.output_paths import OutputPath, literal_prefix
from graft.worker.files.shared_results import SHARED_BY_DESIGN, SharedInputs, SharedResults
from graft.worker.files.write_ledger import WriteLedger
from graft.worker.inputs import field_values

if TYPE_CHECKING:
    from graft.plan import Node, Tree
    from graft.worker.assignment import Assignment
    from graft.worker.files.content_search import ContentSearch
    from graft.worker.logs.store import StepLog
    from graft.worker.resources import WorkerResources

MAX_ARTIFACTS: Final = 1000  # per attempt
MAX_NAMES: Final = 128 * 1024  # total length of their names, which are written to the Raft log
LEFTOVERS_SHOWN: Final = 10
EXPANSION_HINT: Final = "braces and shell variables are not expanded: use wildcards, or a template such as `${ item }`"
LEFTOVER_HINT: Final = "if the step deliberately leaves a file as it is, let it `touch` the file"


class FileAttempt(Protocol):
    """The subset of `RunningAttempt` that this module uses."""

    assignment: Assignment
    resources: WorkerResources
    written: set[str]

    @property
    def log(self) -> StepLog: ...

    def evaluate(self, tree: Tree) -> Any: ...

    def set_waiting(self, is_waiting: bool) -> None: ...

    def warn(self, text: str) -> None: ...

    def warn_of_pattern(self, text: str) -> None: ...

    def redact_result(self, data: bytes) -> bytes: ...


class StepFiles:
    """The files of one attempt. `artifacts` lists its stored artifacts as JSON, or is None."""

    def __init__(self, attempt: FileAttempt) -> None:
        self._attempt, self._blobs = attempt, attempt.resources.blobs
        self._staged: dict[tuple[str, str, int], Path] = {}  # by name, hash and mode
        self._copies: list[Path] = []  # to clean up, including failed copies
        self.artifacts: bytes | None = None
        self.claim: OutputClaim | None = None
        self.ignored = 0  # leftovers that its patterns matched
        self.function: Callable[..., Any] | None = None  # Python steps only
        self.keeps_files = False  # its function calls `ctx.keep`
        self.returns_paths = False  # strings in its result may name files that it wrote
        self.search: ContentSearch | None = None  # of the files that a cached step stores
        self._since_ns = file_clock_ns(time.time_ns())

    def locate(self, name: str) -> Path:
        """Return the location of a path that the flow names."""
        assignment = self._attempt.assignment
        return Path(*assignment.workspace.locate(assignment.base, name))

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        self._attempt.set_waiting(True)
        try:
            yield
        finally:
            self._attempt.set_waiting(False)

    # Locking

    async def claim_outputs(
        self,
        stored: Sequence[str] = (),
        function: str = "",
        returned: Sequence[str] = (),
        on_wait: Callable[[], None] | None = None,
    ) -> None:
        """Wait until no other attempt writes to the node's output paths, or to the files that its function keeps.

        The worker releases `claim`. For `function` and `returned` see `LockRequest`. Raises StepFailure.
        """
        attempt, action = self._attempt, self._attempt.assignment.node.action
        paths = [path for locations in self._artifact_paths for path in locations]
        paths += (OutputPath(os.getcwd(), name) for name in stored if is_os_safe(name))
        build_inputs = ""
        if output := self.output_pattern() or self._output_file():
            paths.append(output)
            from graft.worker.files.incremental_commands import is_incremental

            build_inputs = ascii(self._inputs) if is_incremental(action, self._inputs) else ""
        names = (name for name in returned if is_os_safe(name) and not name.endswith(SHARED_BY_DESIGN))
        shared = [OutputPath(os.getcwd(), name) for name in names if not attempt.assignment.workspace.is_private(name)]
        await self._claim(paths, shared, function, build_inputs, on_wait)

    async def claim_inputs(self) -> None:
        """Lock and verify only the shared files that the step reads. Raises StepFailure."""
        await self._claim([], [], "", "", None)

    async def release_claim(self) -> None:
        """Give up the claim before the attempt ends, so that it can make another."""
        claim, self.claim = self.claim, None
        if claim is not None:
            await claim.release()

    async def _claim(
        self,
        declared: list[OutputPath],
        returned: list[OutputPath],
        function: str,
        build_inputs: str,
        on_wait: Callable[[], None] | None,
    ) -> None:
        attempt = self._attempt
        read = SharedInputs({}, None)
        attempt.written.update(path.root() for path in (*declared, *returned))

        def report(owner: str) -> None:
            attempt.log.note(f"waiting for {owner}, which may use the same output path")
            if on_wait is not None:
                on_wait()

        try:
            with self._waiting():
                if attempt.assignment.may_read_shared_results() and await self._shared.has_any():
                    read = await self._shared.read_by(self._inputs)
                locked = [OutputPath("/", file) for file in read.files]
                if read.directories is not None:
                    locked += (OutputPath(directory, ".", is_pattern=True) for directory in read.directories.protected)
                paths = ClaimedPaths(declared, returned, locked)
                if any(paths) or self.keeps_files:
                    self.claim = OutputClaim(
                        attempt.assignment, attempt.resources, paths, build_inputs, self._appends_to
                    )
                    await self.claim.acquire(function, report)
                if any(read) and (warning := await self._shared.verify(read)):
                    attempt.warn(warning)
        except OSError as error:
            raise AttemptLost("shortage", f"cannot lock the step's output paths: {error}") from None

    def _appends_to(self, file: str) -> bool:
        return not file.endswith(SHARED_BY_DESIGN) and self._appends.includes(file)

    async def find_appended(self) -> tuple[bytes, ...]:
        """Return the value of `Outcome.appended` for a step that has run."""
        if self._attempt.assignment.node.kind == "python":  # A thread would cost more than many a task.
            return Appends(self._attempt.assignment, {}, self.function).names()
        inputs = self._inputs
        return await in_thread(lambda: Appends(self._attempt.assignment, inputs, None).names(), AbandonFlag())

    @cached_property
    def _appends(self) -> Appends:
        return Appends(self._attempt.assignment, self._inputs, self.function)

    @cached_property
    def _inputs(self) -> dict[str, Any]:
        return field_values(self._attempt.assignment.node.action, self._attempt.evaluate)

    @cached_property
    def _shared(self) -> SharedResults:
        assignment, resources = self._attempt.assignment, self._attempt.resources
        return SharedResults(
            assignment, WriteLedger(resources.output_locks.directory(), assignment), resources.file_systems
        )

    async def record_result(self, result: bytes) -> None:
        """Record the shared files in a JSON result, so that later steps notice if another run overwrites them."""
        if self._attempt.assignment.workspace.is_shared and (b'"' if self.returns_paths else b'"sha256"') in result:
            with self._waiting(), suppress(OSError):
                pattern = self.output_pattern()
                declared = "" if pattern is None else pattern.root()
                value = msgspec.json.decode(result)
                await self._shared.record(value, self._since_ns, has_paths=self.returns_paths, declared=declared)

    def output_pattern(self) -> OutputPath | None:
        """Return the `output_path` of a step with `output = "files"`. Raises StepFailure."""
        pattern = self._declared_path("files")
        if not pattern:
            return None
        base = self._attempt.assignment.base
        name = evaluate_pattern(pattern, self._attempt.evaluate, base, "output_path")
        return self._output_path(base, name, written=written_part(pattern))

    def own_pattern(self) -> OutputPath | None:
        """Return the `output_pattern`, unless the items of a map or a loop share it, and add files in turn."""
        is_shared = "[" in self._attempt.assignment.path and isinstance(self._declared_path("files"), str)
        return None if is_shared else self.output_pattern()

    def _output_file(self) -> OutputPath | None:
        name = evaluate_path(self._attempt, self._declared_path("file"), "output_path")
        return self._output_path(self._attempt.assignment.base, name, is_pattern=False) if name else None

    def _declared_path(self, output: str) -> str | Tree | None:
        action = self._attempt.assignment.node.action
        return getattr(action, "output_path", None) if getattr(action, "output", "") == output else None

    def _output_path(
        self, directory: Path, name: str, *, is_pattern: bool = True, written: str | None = None
    ) -> OutputPath:
        """Locate an output. If `name` comes from a template, `written` is the part that precedes its values."""
        workspace = self._attempt.assignment.workspace
        if is_pattern:
            workspace.check_pattern(name)
        _, written = workspace.locate(directory, name if written is None else written)
        prefix = "" if workspace.is_confined else literal_prefix(written)
        directory, name = workspace.locate(directory, name)
        if workspace.forbids_writing(os.path.join(directory, name)):
            title = f"the output `{name}` is in the flow's directory: declare it as `${SCRATCH_VARIABLE}/{name}`"
            raise StepFailure("output_schema", title, workspace.read_only_hint)
        return OutputPath(str(directory), name or ".", is_pattern, prefix)

    @cached_property
    def _artifact_paths(self) -> list[list[OutputPath]]:
        """The locations in which to search for each pattern in `artifacts`. They are fixed before the step starts."""
        node = self._attempt.assignment.node
        directory = self.locate(evaluate_path(self._attempt, getattr(node.action, "cwd", None), "cwd") or "")
        directories = [directory]
        if node.artifacts and node.kind == "python":
            with suppress(OSError):  # The working directory has been deleted.
                if Path.cwd() != directory.resolve():
                    directories.append(Path.cwd())
        locations = []
        for pattern in node.artifacts:
            name = evaluate_pattern(pattern, self._attempt.evaluate, directory, "artifacts")
            paths = (self._output_path(base, name, written=written_part(pattern)) for base in directories)
            locations.append(list(dict.fromkeys(paths)))
        return locations

    # Storing outputs

    async def store_output(self, name: str | None) -> dict[str, Any]:
        """Store an output file and return its reference. `name` is relative to the flow's directory."""
        base = self._attempt.assignment.base
        if name is None:
            raise StepFailure("output_schema", '`output = "file"` requires `output_path`')
        try:
            return await in_thread(partial(self._store_result, name, abandoned := AbandonFlag()), abandoned)
        except FileNotFoundError, NotADirectoryError:
            raise StepFailure("output_schema", f"the step did not create the file {name}", f"searched {base}") from None
        except OSError as error:
            raise StepFailure("output_schema", f"the file {name} cannot be read: {error.strerror}") from None
        except StorageError as error:
            raise storage_failure(self._attempt.assignment.node, error) from None

    def _store_result(self, name: str, abandoned: AbandonFlag) -> dict[str, Any]:
        file = self.locate(name)
        if self._leftovers([str(file)]):
            title = f"the step did not write {name}: the file is left over from before"
            raise StepFailure("output_schema", title, LEFTOVER_HINT)
        return self._store(name, file, abandoned)

    def _leftovers(self, files: Sequence[str], *, is_result: bool = True) -> set[str]:
        return set() if self.claim is None else self.claim.leftovers(files, is_result=is_result)

    def keep(self, name: str) -> dict[str, Any]:
        """Store a file for `ctx.keep`. Blocks. Raises OSError, StorageError, StepFailure."""
        assignment, file = self._attempt.assignment, Path(name).absolute()
        if self.claim is not None:
            self.claim.check_not_appended([str(file)])
            self.claim.check_uncontested(file)
        return self._store(assignment.workspace.portable_name(name, assignment.base), file, AbandonFlag())

    def _store(self, name: str, file: Path, abandoned: AbandonFlag) -> dict[str, Any]:
        """Store `file` as `name`, or only describe it if there is no store. Blocks. Raises OSError, StorageError."""
        self._attempt.written.add(str(file))
        chunks = read_chunks(file, abandoned)
        if self.search is not None:
            chunks = self.search.watch(chunks)
        if self._blobs is not None:
            mode = file.stat().st_mode
            blob = self._blobs.put(chunks)
            return stored_file(name, blob.size, blob.sha256, mode & PERMISSIONS)
        digest, size = sha256(), 0
        for chunk in chunks:
            digest.update(chunk)
            size += len(chunk)
        return {"path": name, "size": size, "sha256": digest.hexdigest()}

    async def store_outputs(self) -> list[dict[str, Any]]:
        """Store the files that match `output_path`, and return their references sorted by name."""
        if (pattern := self.output_pattern()) is None:
            raise StepFailure("output_schema", '`output = "files"` requires a pattern')
        return await self._store_matching("output_path", [[pattern]])

    async def store_artifacts(self) -> None:
        """Store the files that match the node's `artifacts`. Raises StepFailure."""
        attempt, node = self._attempt, self._attempt.assignment.node
        if not node.artifacts:
            return
        if self._blobs is None:
            raise AttemptLost("shortage", "this member has no directory for artifacts")
        if self.claim is None:  # the step failed before it started
            return
        stored = await self._store_matching("artifacts", self._artifact_paths)
        self.artifacts = attempt.redact_result(msgspec.json.encode(stored)) if stored else None

    async def _store_matching(self, key: str, patterns: Sequence[Sequence[OutputPath]]) -> list[dict[str, Any]]:
        """Store the files that match `patterns`. `key` names the setting in messages."""
        names = await in_thread(partial(self._matching, key, patterns), AbandonFlag())
        if len(names) > MAX_ARTIFACTS or sum(map(len, names)) > MAX_NAMES:
            title = f"`{key}` matches {len(names)} files; the limit is {MAX_ARTIFACTS}, or fewer with long names"
            raise UnstorableResult("too_large", title, "pack them into an archive", is_trusted=True)
        try:
            return await in_thread(partial(self._store_all, names, abandoned := AbandonFlag()), abandoned)
        except OSError as error:
            title = f"the file {error.filename}, which `{key}` matches, cannot be read: {error.strerror}"
            raise StepFailure("output_schema", title) from None
        except StorageError as error:
            raise storage_failure(self._attempt.assignment.node, error) from None

    def _matching(self, key: str, patterns: Sequence[Sequence[OutputPath]]) -> dict[str, str]:
        """Return the matching files by name, and report the leftovers, skipped links and patterns without a match.

        Each pattern has one or more locations. The first in which the run has written a matching file is used.
        """
        assignment = self._attempt.assignment
        matches, leftovers = dict[str, str](), dict[str, str]()
        for locations in patterns:
            found = [(pattern, files) for pattern in locations if (files := pattern.files())]
            self._warn_of_omissions(key, locations, is_empty=not found)
            if not found:
                continue
            for pattern, files in found:  # noqa: B007 - the last one counts if all have only leftovers
                ignored = self._leftovers(files, is_result=key == "output_path")
                if len(ignored) < len(files):
                    break
            else:
                self._attempt.warn_of_pattern(describe_search(key, locations, "only leftover files (see the log)"))
            for file in files:
                name = file if assignment.workspace.in_scratch(file) else pattern.name_of(file)
                name = assignment.workspace.portable_name(name, assignment.base)
                (leftovers if file in ignored else matches)[name] = file
        self.ignored += len(leftovers)
        if leftovers:
            more = f" and {len(leftovers) - LEFTOVERS_SHOWN} more" if len(leftovers) > LEFTOVERS_SHOWN else ""
            shown = ", ".join(sorted(leftovers)[:LEFTOVERS_SHOWN])
            self._attempt.log.note(f"{key}: ignored leftover files: {shown}{more}; {LEFTOVER_HINT}")
        return matches

    def _warn_of_omissions(self, key: str, locations: Sequence[OutputPath], *, is_empty: bool) -> None:
        name = locations[0].name
        if links := [link for pattern in locations for link in pattern.skipped_links()]:
            text = f"`{name}` in `{key}` skips links that lead outside: {join_names(links)}"
            if key == "output_path" and self._attempt.assignment.workspace.stops_if_missing:
                hint = "have the step copy their targets instead, or narrow the pattern, and retry it"
                raise AttemptLost(MISSING_FILES, text, hint)
            self._attempt.warn_of_pattern(text)
        if is_empty:
            self._attempt.warn_of_pattern(describe_search(key, locations))

    async def repeat_warnings(self, result: bytes) -> None:
        """Warn about `output_path` for a cached result, as running the step would."""
        if (pattern := self.output_pattern()) is not None:
            warn = partial(self._warn_of_omissions, "output_path", [pattern], is_empty=result == b"[]")
            await in_thread(warn, AbandonFlag())

    def _store_all(self, files: dict[str, str], abandoned: AbandonFlag) -> list[dict[str, Any]]:
        return [self._store(name, Path(file), abandoned) for name, file in sorted(files.items())]

    async def store_failure_artifacts(self) -> None:
        """Store a failed step's artifacts without masking its error."""
        try:
            await self.store_artifacts()
        except StepFailure as failure:
            self._attempt.log.note(f"artifacts: nothing was stored: {failure.title}")

    # Staging inputs

    async def stage_inputs(self, value: Any, form: Callable[[Path], Any] = str) -> Any:
        """Replace the stored files in `value` with the paths of local copies. Raises AttemptLost."""
        references = [reference for reference in files_in(value) if is_stored(reference)]
        if not references or self._blobs is None:
            return value
        with self._waiting():
            await in_thread(partial(self._stage, references, abandoned := AbandonFlag()), abandoned)
        return replace_stored(value, lambda file: form(self._staged[file["path"], file["sha256"], mode_of(file)]))

    @property
    def staged(self) -> list[Path]:
        """The local copies of its stored inputs."""
        return self._copies

    async def has_all(self, files: Sequence[dict[str, Any]]) -> bool:
        """Return whether this member has all of these stored files, and if so defer their removal."""
        if (blobs := self._blobs) is None:
            return False
        try:
            await in_thread(lambda: list(map(blobs.touch, (file["sha256"] for file in files))), AbandonFlag())
        except StorageError:
            return False
        return True

    def _stage(self, files: Sequence[dict[str, Any]], abandoned: AbandonFlag) -> None:
        assert self._blobs is not None
        for reference in files:
            if abandoned.is_set:  # further copies would never be cleaned up
                return
            key = (reference["path"], reference["sha256"], mode_of(reference))
            if key in self._staged:
                continue
            try:
                path = self._blobs.new_path(reference["path"])
                self._copies.append(path)
                self._blobs.hand_out(reference["sha256"], path)
                with suppress(OSError):  # the file system has no modes
                    path.chmod(mode_of(reference) | stat.S_IRUSR)
            except StorageError as error:
                raise missing_input(f"the file {reference['path']}", reference["sha256"], error) from None
            self._staged[key] = path

    def close(self) -> None:
        """Remove the staged copies."""
        for path in self._copies:
            shutil.rmtree(path.parent, ignore_errors=True)


def describe_search(key: str, locations: Sequence[OutputPath], found: str = "no file") -> str:
    """Return the warning for a pattern that has yielded nothing. `key` names its setting."""
    name = locations[0].name
    searched = " or ".join(os.path.realpath(Path(pattern.directory, pattern.name)) for pattern in locations)
    hint = f"; {EXPANSION_HINT}" if "{" in name or "$" in name else ""
    return f"`{name}` in `{key}` matches {found}: looked for {searched}{hint}"


def storage_failure(node: Node, error: StorageError) -> AttemptLost:
    """Report a storage error after the step has run, when a retry could repeat its side effect."""
    has_effect = node.effect == "once" or node.undo is not None
    return AttemptLost("lost_member" if has_effect else "shortage", error.message, error.hint or "")


def missing_input(subject: str, sha256: str, error: StorageError) -> AttemptLost:
    """Report a blob that cannot be read before the step has started."""
    if not isinstance(error, StoreCorrupt):
        return AttemptLost("shortage", error.message)
    lost = AttemptLost("shortage", f"{subject} is not available on this member: {error.message}", error.hint or "")
    lost.missing_blob = sha256
    return lost
