"""The check behind every reuse of a step's result: are the files that it read and wrote still as it left them?

`graft retry`, `resume` and `upgrade`, and `--from` and `--only`, all compare the run's footprints
(`graft.worker.cache.footprints`) with the current files. For a step without one, see `unrecorded_files`.

Two kinds of difference make no step stale:

* The run's own work. A later step may rewrite or remove a file, and its footprint then accounts for the change. The
  exception is a later step that runs again, since the file must then be as it was. A removed file must be so only if a
  step that is about to run may read it.
* A step that read an intermediate file computed its result from the right content, even if that has been overwritten
  since. Only the step that wrote the file is stale. Rerunning the reader alone would turn a right result into a wrong
  one.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from time import time_ns
from typing import Final

from attrs import evolve

from graft.api.bundles import is_directory_base
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.plan import Node
from graft.statuses import FINAL
from graft.use_cases.explanations.outline import plan_path, walk_nodes
from graft.use_cases.repairs.changes import FileChange
from graft.use_cases.repairs.overwrites import find_overwrites
from graft.use_cases.repairs.run_records import RunRecords, off_loop, step_directories, step_directory
from graft.use_cases.repairs.unrecorded_files import CLOCK_TICK_MS, changed_by_time, literal_inputs, named_references
from graft.worker.cache.dependencies import changed_observations
from graft.worker.cache.digests import DIGESTS, fresh_digests
from graft.worker.cache.file_references import FileReference, normalize, with_write_ahead_log
from graft.worker.cache.footprint_digests import code_digest, content_digest, tree_digest
from graft.worker.cache.footprints import MISSING, OWN_LOG, FileUse, Record, decode_footprint
from graft.worker.cache.imported_modules import target_modules
from graft.worker.files.access import AbandonFlag
from graft.worker.files.shared_results import SHARED_BY_DESIGN

Reruns = Callable[[str], bool]
"""A function that tells whether the step with a path is about to run again."""

_Steps = list[tuple[str, Record]]
"""Records, each with the path of the step that holds its result."""

LAST_ALIVE_MARGIN_MS: Final = 3000
"""For how long a process may have outlived its last heartbeat, which is every second."""

_VERBS: Final = {"script": "runs", "function": "runs", "write": "writes", "project": "may read"}


async def changed_files(source: RunReader, records: RunRecords, base: Path, reruns: Reruns) -> list[FileChange]:
    """Return a change for each stale step of a run, except those that rerun. `base` is the flow's directory now."""
    recorded = {path for path, record in records.footprints if decode_footprint(record.footprint) is not None}
    with fresh_digests():
        changes = await off_loop(_Comparison(records, base, reruns).changes)
        # Timestamps may point to the run itself, but the footprint of another run is proof.
        if doubtful := {change.step for change in changes if change.is_inconclusive and change.verb == "writes"}:
            foreign = {(found.step, found.file) for found in await find_overwrites(source, records, doubtful)}
            changes = [
                evolve(change, is_inconclusive=False) if (change.step, change.file) in foreign else change
                for change in changes
            ]
        return changes + await changed_by_time(source, records.run, base, lambda path: path in recorded or reruns(path))


class _Comparison:
    """One comparison of a run's footprints with the files. Its methods block."""

    def __init__(self, records: RunRecords, base: Path, reruns: Reruns) -> None:
        self._records = records
        self._base = Path(normalize(base.absolute()))
        self._reruns = reruns
        self._abandoned = AbandonFlag()
        self._directories = step_directories(records.run.plan, self._base)
        self._decode = cache(lambda data: decode_footprint(data) or ())
        # The items of a map mostly name the same files.
        self._digest = cache(self._read_digest)
        self._files = cache(self._list_files)
        self._edits = cache(self._find_edits)
        self._changed_module = cache(self._find_changed_module)
        # The steps that have left a digest in a file, by the file and the digest.
        self._writers = defaultdict[tuple[str, bytes], _Steps](list)
        self._written: set[str] = set()
        self._removed: set[str] = set()
        self._guessed: set[str] = set()  # They have changed during a step that is not known to write them.
        self._all = [*records.footprints, *((record.path, record) for record in records.unfinished)]

    def changes(self) -> list[FileChange]:
        certain: set[tuple[str, bytes]] = set()
        for step, record in self._all:
            for use in self._decode(record.footprint):
                if use.is_written:
                    content = (use.path(self._directory(record)), use.digest)
                    self._writers[content].append((step, record))
                    if not use.is_guess:
                        certain.add(content)
        self._written = {path for path, digest in certain if digest not in (MISSING, OWN_LOG)}
        self._guessed = {path for path, digest in self._writers.keys() - certain if digest == self._digest(path)}
        self._removed = {path for path, digest in self._writers if digest == MISSING}
        changes: dict[str, FileChange] = {}
        for step, record in self._records.footprints:
            if not self._reruns(step):
                found = [*self._changes_of(step, record), *filter(None, [changes.get(step)])]
                if found:
                    changes[step] = min(found, key=self._precedence)
        return list(changes.values())

    def _list_files(self, reference: FileReference) -> list[str]:
        """Return the files of a reference, without the logs of the commands that have executed the run."""
        return [file for file in reference.files() if (file, OWN_LOG) not in self._writers]

    def _precedence(self, change: FileChange) -> tuple[bool, bool, str, bool, str]:
        """Return the key by which the most telling of a step's changes sorts first."""
        is_directory = os.path.isdir(self._base / change.file)
        return change.is_inconclusive, not change.is_code, change.verb, is_directory, change.file

    def _directory(self, record: Record) -> Path:
        return step_directory(self._directories, record, self._base)

    def _changes_of(self, step: str, record: Record) -> Iterator[FileChange]:
        """Yield the differences between a step's footprint and the files. See `footprints` for the kinds of entry."""
        directory = self._directory(record)
        footprint = self._decode(record.footprint)
        listed = {use.path(directory) for use in footprint if use.kind not in ("listing", "tree", "names")}
        written = {use.path(directory) for use in footprint if use.is_written and not use.is_guess}

        for use in footprint:
            path = use.path(directory)
            # If the step has overwritten its own input, the content that it read is no longer expected.
            if use.kind == "write" or (use.kind in ("read", "script") and path not in written):
                if self._has_changed(record, use, path, listed):
                    yield self._file_change(step, record, use, path)
            elif use.kind == "name":
                if not (os.path.lexists(path) or self._later_writer(record, path)):
                    yield self._file_change(step, record, use, path)
            elif use.kind == "listing":
                if (file := self._find_new_input(use.reference(directory), listed)) is not None:
                    yield self._change(step, record, use, file, "has appeared")
            elif use.kind == "outputs":
                if (file := self._find_foreign_output(record, use.reference(directory))) is not None:
                    yield self._change(step, record, FileUse("write", b""), file, "has appeared", is_inconclusive=True)
            elif use.kind in ("tree", "names"):
                reference = use.reference(directory)
                if self._has_tree_changed(record, reference, use):
                    is_inconclusive = not self._files(reference) or any(map(reference.covers, self._guessed))
                    yield self._change(step, record, use, _name_of(reference), is_inconclusive=is_inconclusive)
            elif use.kind == "function" and (module := self._changed_module(use, directory)):
                yield self._change(step, record, use, module)
            elif use.kind == "project":
                edits = (file for file, time in self._edits(directory) if time > record.started_at)
                if (file := next((file for file in edits if file not in listed or file == path), None)) is not None:
                    yield self._change(step, record, use, file, is_inconclusive=True)

        if any(use.kind == "observed" for use in footprint):
            yield from self._observed_changes(step, record)

    def _change(
        self,
        step: str,
        record: Record,
        use: FileUse,
        file: str,
        event: str = "has changed",
        *,
        is_inconclusive: bool = False,
    ) -> FileChange:
        """Describe what has happened to a file. A change that rests on a guess is always inconclusive."""
        verb = _VERBS.get(use.kind, "reads")
        name = os.path.relpath(file, self._base) if Path(file).is_relative_to(self._base.parent) else file
        is_inconclusive = is_inconclusive or use.is_guess or file in self._guessed
        if event == "has appeared" and (node := plan_path(record.path)) in self._unsuccessful:
            # The user has supplied what a failed item lacked, and this one has succeeded without it.
            is_inconclusive |= any(reference.covers(file) for reference in self._upcoming_inputs.get(node, ()))
        return FileChange(
            plan_path(record.path), step, name, verb, event, is_recorded=True, is_inconclusive=is_inconclusive
        )

    def _find_new_input(self, reference: FileReference, listed: set[str]) -> str | None:
        """Return a match that the footprint lacks. A file that another step has written is that step's concern."""
        files = map(normalize, self._files(reference))
        return next((file for file in files if file not in listed and file not in self._written), None)

    def _find_foreign_output(self, record: Record, reference: FileReference) -> str | None:
        """Return a match of an `output_path` that something other than the run has changed since the step."""
        others = (file for file in self._files(reference) if file not in self._written)
        return next((file for file in others if self._is_foreign_change(record, file)), None)

    def _find_edits(self, directory: Path) -> list[tuple[str, int]]:
        """Return the files and then the directories of a project that the run has not written, with their times."""
        from graft.worker.cache.keys import Uncacheable
        from graft.worker.cache.project import Snapshot
        from graft.worker.cache.retained_reads import project_roots

        roots = project_roots(directory, str(directory), is_bundled=False)
        try:
            files = Snapshot(roots, b"", self._abandoned).files
        except Uncacheable:  # It has become too large to search.
            return [(str(directory), time_ns() // 1_000_000)]
        busy = [(record.started_at, record.ended_at) for _, record in self._all]
        first_start = min(start for start, _ in busy)
        names = sorted(files, key=lambda name: (name.endswith(b"/"), name))
        times = ((normalize(directory / os.fsdecode(name)), files[name].ctime_ns // 1_000_000) for name in names)
        return [
            (file, time)
            for file, time in times
            if time >= first_start
            and file not in self._written
            and (file, OWN_LOG) not in self._writers
            and not any(start - CLOCK_TICK_MS <= time <= end for start, end in busy)
        ]

    def _observed_changes(self, step: str, record: Record) -> Iterator[FileChange]:
        """Yield the changes to the `observed` entries, which the cache's own check compares all at once."""
        directory = self._directory(record)
        footprint = self._decode(record.footprint)
        created = {parent for path in self._written for parent in _with_parents(path)}
        removed = {path for path in self._removed if self._later(record, [path], MISSING)}
        use = FileUse("observed", b"")
        with suppress(OSError):
            for kind, path in changed_observations(footprint, str(directory), self._abandoned, removed):
                # Many tools list a directory of which they use little, and a later script may have added to it.
                if kind == "new" and path not in created:
                    yield self._change(step, record, use, path, "has appeared", is_inconclusive=True)
                elif kind != "new":
                    yield self._change(step, record, use, path, is_inconclusive=kind in ("names", "exists"))

    # Single files

    def _file_change(self, step: str, record: Record, use: FileUse, path: str) -> FileChange:
        """Describe a file that has changed, naming the later step that changed it if there is one."""
        later = self._later_writer(record, path)
        event = _event(use.digest, self._digest(path))
        is_missing = self._digest(path) == MISSING
        if later is not None:
            event = f"was then {'removed' if is_missing else 'changed'} by {later.path}"
        may_be_own = not use.is_named and self._changed_during_later_step(record, path)
        is_inconclusive = may_be_own
        if use.kind == "write" and not is_directory_base(self._records.run.flow_base):
            is_inconclusive = True  # The run's outputs are in its own copy of the bundle.
        elif use.kind == "write" and is_missing:
            is_inconclusive |= not self._is_named_again(path, self._later_writers(record, path))
        elif later is not None:
            # Steps share logs and databases on purpose, and a failed step may always have left partial work.
            is_inconclusive |= path.endswith(SHARED_BY_DESIGN) or later.path in self._unsuccessful
        elif use.kind == "write":
            is_inconclusive |= self._changed_during_killed_attempt(path)
        change = self._change(step, record, use, path, event, is_inconclusive=is_inconclusive)
        if (use.kind, event) == ("read", "has changed"):
            listings = (item for item in self._decode(record.footprint) if item.kind == "listing" and not item.pattern)
            directories = (item.path(self._directory(record)) for item in listings)
            return evolve(change, is_in_directory=any(path.startswith(f"{name}/") for name in directories))
        return change

    def _read_digest(self, path: str) -> bytes:
        try:
            return content_digest(path, self._abandoned)
        except OSError, ValueError:
            return b""

    def _has_changed(self, record: Record, use: FileUse, path: str, listed: set[str]) -> bool:
        if self._digest(path) == use.digest:
            # A SQLite database can gain commits in its log alone.
            logs = with_write_ahead_log(path)[1:] if use.kind == "read" else ()
            return any(log not in listed and not self._later_writer(record, log) for log in logs)
        if use.kind == "write":
            writers = self._later_writers(record, path)
            if writers and self._digest(path) == MISSING:
                return self._any_reruns(writers) and (
                    self._is_named_again(path, writers) or self._has_next_step(record)
                )
            # A later step that runs again must find the file as this one left it.
            return all(self._reruns(step) for step, _ in writers)
        # A step that has only appended to the file is never checked, so it cannot be reported instead of the reader.
        is_intermediate = any(
            other.path != record.path and other.started_at <= record.started_at and self._has_written(other, path)
            for _, other in self._writers.get((path, use.digest), ())
        )
        return not (is_intermediate or self._later_writer(record, path))

    def _is_foreign_change(self, record: Record, path: str) -> bool:
        """Return whether a file has changed since a step ended, and while no later one was running."""
        with suppress(OSError):
            is_newer = os.lstat(path).st_ctime_ns // 1_000_000 > record.ended_at
            return is_newer and not self._changed_during_later_step(record, path)
        return False

    def _changed_during_later_step(self, record: Record, path: str) -> bool:
        """Return whether a script of the run may have changed a file without naming it."""
        try:
            changed_at = os.lstat(path).st_ctime_ns // 1_000_000
        except OSError:
            return False
        later = (other for _, other in self._all if other.path != record.path and other.ended_at >= record.ended_at)
        return any(other.started_at - CLOCK_TICK_MS <= changed_at <= other.ended_at for other in later)

    def _changed_during_killed_attempt(self, path: str) -> bool:
        """Return whether an attempt that died with its process, and so left no record, may have changed a file."""
        run = self._records.run
        if not (run.is_interrupted and run.idle):
            return False
        steps = walk_steps(run.steps)
        if all(step.status in (*FINAL, "pending") or step.kind in ("wait", "sleep", "until") for step in steps):
            return False
        try:
            return os.lstat(path).st_ctime_ns // 1_000_000 <= run.idle[-1][0] + LAST_ALIVE_MARGIN_MS
        except OSError:
            return False

    def _has_written(self, record: Record, path: str) -> bool:
        directory = self._directory(record)
        return any(use.kind == "write" and use.path(directory) == path for use in self._decode(record.footprint))

    def _later_writer(self, record: Record, path: str) -> Record | None:
        if path in self._guessed:
            return None
        return next((other for _, other in self._later_writers(record, path)), None)

    def _later_writers(self, record: Record, path: str) -> _Steps:
        """Return the later steps of the run that have left a file as it is now."""
        digest = self._digest(path)
        # Removing a directory removes its files.
        return self._later(record, _with_parents(path) if digest == MISSING else [path], digest)

    def _later(self, record: Record, paths: list[str], digest: bytes) -> _Steps:
        return [
            (step, other)
            for path in paths
            for step, other in self._writers.get((path, digest), ())
            if other.path != record.path and (not other.ended_at or other.ended_at >= record.started_at)
        ]

    def _any_reruns(self, steps: _Steps) -> bool:
        return any(self._reruns(step) for step, _ in steps)

    # Files that the run has removed

    @cached_property
    def _unsuccessful(self) -> set[str]:
        """The paths of the steps that have not succeeded, and of their nodes."""
        paths = {step.path for step in walk_steps(self._records.run.steps) if step.status != "succeeded"}
        return paths | set(map(plan_path, paths))

    @cached_property
    def _upcoming(self) -> dict[str, Node]:
        """The nodes that are about to run, by path. A `finally` step is left out, since it can rely on no file."""
        plan = self._records.run.plan
        finals = {id(node) for block in plan.blocks for node in block.finals}
        items = {plan_path(record.path) for step, record in self._all if self._reruns(step)}
        if self._records.run.status not in FINAL:
            items |= self._unsuccessful
        nodes = walk_nodes(plan, plan.root)
        return {
            path: node for path, node, _ in nodes if (path in items or self._reruns(path)) and id(node) not in finals
        }

    @cached_property
    def _upcoming_inputs(self) -> dict[str, set[FileReference]]:
        """The files that each upcoming node names, or that its earlier attempts have read."""
        references = {
            path: set(named_references(node, literal_inputs(node.action), self._directories[path]))
            for path, node in self._upcoming.items()
        }
        for step, record in self._all:
            if self._reruns(step) and (path := plan_path(record.path)) in references:
                uses = (use for use in self._decode(record.footprint) if use.kind in ("read", "listing", "tree"))
                references[path].update(use.reference(self._directory(record)) for use in uses)
        return references

    def _is_named_again(self, path: str, removers: _Steps) -> bool:
        """Return whether an upcoming node names a file. A cleanup such as `find . -delete` does not need it."""
        cleanups = {plan_path(record.path) for _, record in removers}
        return any(
            _name_of(reference) == path if node in cleanups else reference.covers(path)
            for node, references in self._upcoming_inputs.items()
            for reference in references
        )

    def _has_next_step(self, record: Record) -> bool:
        """Return whether a node that is about to run depends directly on a step, and so may open its files unseen."""
        needed = (
            f"{path.removesuffix(node.name)}{name}/"
            for path, node in self._upcoming.items()
            for name in (*node.needs, *node.after)
        )
        return f"{plan_path(record.path)}/".startswith(tuple(needed))

    # Directories and patterns with many files

    def _has_tree_changed(self, record: Record, reference: FileReference, use: FileUse) -> bool:
        digest = use.digest
        files = self._files(reference)
        name = _name_of(reference)
        removers = self._later(record, [*_with_parents(name), *filter(reference.covers, self._removed)], MISSING)
        if removers and not files:
            is_named = any(self._is_named_again(path, removers) for path in (name, os.path.join(name, "*")))
            # Of the trees that are small enough to hash, only an output directory has no digest.
            return self._any_reruns(removers) and (is_named or (not digest and self._has_next_step(record)))
        if digest:
            with suppress(OSError):
                hashes = {file: "" if use.kind == "names" else DIGESTS.digest(file, self._abandoned) for file in files}
                if tree_digest(reference, hashes) == digest:
                    return False
            if any(map(reference.covers, self._guessed)) or not (removers or any(map(reference.covers, self._written))):
                return True
        # No digest tells the run's own work from other changes here, so whatever changed during a step counts as that.
        periods = [(other.started_at - CLOCK_TICK_MS, other.ended_at) for _, other in self._all]
        for path in (*files, *reference.directories()):
            with suppress(OSError):
                changed_at = max(os.stat(path).st_ctime_ns, os.lstat(path).st_ctime_ns) // 1_000_000
                if changed_at > record.started_at and not any(start <= changed_at <= end for start, end in periods):
                    return True
        return not (files or use.is_guess)

    # Python code

    def _find_changed_module(self, use: FileUse, directory: Path) -> str:
        """Return "" if a function's code is unchanged, and otherwise the module that was edited last."""
        target = os.fsdecode(use.pattern)
        try:
            modules = target_modules(target, directory)
            if modules and code_digest(target, modules) == use.digest:
                return ""
            return str(max(modules, key=lambda module: module.stat().st_ctime_ns, default=use.path(directory)))
        except OSError:
            return use.path(directory)


def _with_parents(path: str) -> list[str]:
    return [path, *map(str, Path(path).parents)]


def _name_of(reference: FileReference) -> str:
    return normalize(reference.path / reference.pattern)


def _event(before: bytes, now: bytes) -> str:
    if now == MISSING:
        return "no longer exists"
    return "has appeared" if before == MISSING else "has changed"
