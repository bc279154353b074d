"""Changes to the files of steps that have no footprint (`graft.worker.cache.footprints`).

These are the steps of earlier releases, of bundled runs and of external executors. The files are those that a cache key
would cover. They are compared with the run's bundle if it has one, and otherwise by their timestamps. A deleted file
shows only in the timestamp of its directory. For a cached function, the cache also has the digests of the files that it
was seen to use.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from glob import iglob
from pathlib import Path
from typing import Any, Final

from graft.api.bundles import BundledFile
from graft.api.json_records import walk_steps
from graft.api.protocol import RunReader
from graft.api.runs import RunView, StepView
from graft.errors import GraftError
from graft.expressions import evaluate, free_vars
from graft.plan import Node, Tree
from graft.plan.actions import TASK_KINDS, Action, ExecAction, PythonAction, RunAction, evaluated_fields
from graft.plan.flow_paths import flow_path, is_other_flow
from graft.plan.records import FILES
from graft.plan.validators import is_validator
from graft.platform.files import read_file
from graft.statuses import REUSED
from graft.use_cases.explanations.outline import plan_path, walk_nodes
from graft.use_cases.repairs.changes import FileChange, bundled_files
from graft.use_cases.repairs.previous_run import MAX_RUNS_SEARCHED
from graft.usercode.importer import source_of
from graft.usercode.source_tracking import is_project_code
from graft.worker.cache.command_files import CommandFiles
from graft.worker.cache.dependencies import changed_paths
from graft.worker.cache.digests import DIGESTS
from graft.worker.cache.file_references import FileReference
from graft.worker.cache.function_inputs import argument_references
from graft.worker.cache.function_source import function_digest, is_self_contained
from graft.worker.cache.imported_modules import target_modules
from graft.worker.cache.source_history import SourceHistory
from graft.worker.cache.values import has_computed_inputs
from graft.worker.files.access import AbandonFlag
from graft.worker.inputs import partial_value

CLOCK_SKEW_MS: Final = 100  # between engine time and a worker's clock; widening a step only adds versions
CLOCK_TICK_MS: Final = 10  # file timestamps lag the wall clock by up to this much


class FunctionChanges:
    """A comparison of functions with their earlier source. `bundled` has the digests of the run's bundle."""

    def __init__(self, source: RunReader, bundled: Mapping[str, str]) -> None:
        self._source, self._bundled = source, bundled
        self._history = cache(SourceHistory)
        self._downloaded: dict[str, bytes] = {}

    async def unaffected_module(self, target: str, directory: Path, run_id: str, step: StepView) -> Path | None:
        """Return the target's module if what the step used of it is known to be unchanged."""
        with suppress(OSError, GraftError):
            if (module := source_of(target, directory)) and is_self_contained(target_modules(target, directory)):
                digests = {function_digest(old, target) for old in await self._sources(str(module), run_id, step)}
                return module if digests == {function_digest(read_file(module), target)} else None
        return None

    async def _sources(self, file: str, run_id: str, step: StepView) -> list[bytes]:
        if (digest := self._bundled.get(os.path.normpath(file))) is not None:  # noqa: ASYNC240 - no I/O
            if digest not in self._downloaded:
                self._downloaded[digest] = b"".join([chunk async for chunk in self._source.file(digest)])
            return [self._downloaded[digest]]
        if step.started_at is None or step.ended_at is None:
            return []
        start = step.started_at - CLOCK_SKEW_MS if step.map_total is None and step.rounds is None else 0
        return self._history(file).sources(run_id, step.path, start, step.ended_at + CLOCK_SKEW_MS)


async def changed_by_time(
    source: RunReader, run: RunView, base: Path, is_exempt: Callable[[str], bool]
) -> list[FileChange]:
    """Return a change for each affected task whose step is not exempt. `base` is the flow's directory now."""
    base = base.resolve()  # noqa: ASYNC240 - this is the flow's directory
    nodes = {path: (node, base / directory) for path, node, directory in walk_nodes(run.plan, run.plan.root)}
    roots = [root for root in run.steps if next(_tasks(root, nodes, is_exempt), None)]
    if not roots:
        return []
    baseline = _Baseline(run, base, await bundled_files(source, run))
    functions = FunctionChanges(source, baseline.bundled)
    changes: dict[tuple[str, str], FileChange] = {}
    for root in roots:
        run_id, origin = await _origin(source, run, root)
        for path, step in _tasks(origin, nodes, is_exempt):
            holder = step if origin is root else root
            # The items of a map share one change, and only a suspicion is worth replacing.
            if (path, holder.path) in changes and not changes[path, holder.path].is_suspicion:
                continue
            node, directory = nodes[path]
            inputs, observed = literal_inputs(node.action), dict[str, str]()
            if (has_computed_inputs(node.action) or node.cache is not None) and plan_path(step.path) == path:
                result = await source.step(run_id, step.path)
                inputs |= result.inputs.values
                observed |= result.dependencies
            references = named_references(node, inputs, directory)
            candidates = list(baseline.changes(path, references, holder))
            # An edit to a part of the module that the function does not use does not make the step stale.
            if candidates and isinstance(node.action, PythonAction):
                module = await functions.unaffected_module(node.action.target, directory, run_id, step)
                references = [item for item in references if (item.path, item.role) != (module, "code")]
                candidates = list(baseline.changes(path, references, holder))
            candidates += baseline.observed_changes(path, observed, directory, holder)
            if candidates:
                changes[path, holder.path] = max(
                    candidates, key=lambda change: (not change.is_suspicion, change.is_code, change.file)
                )
    return list(changes.values())


async def _origin(source: RunReader, run: RunView, root: StepView) -> tuple[str, StepView]:
    """Return the run and the step that computed a root step's result, if that run still exists.

    A map or a group that was taken from an earlier run has no steps inside whose inputs could be looked up.
    """
    if root.reason == REUSED:
        for summary in await source.list(MAX_RUNS_SEARCHED, name=run.name):
            if (
                summary.started_at <= run.started_at
                and (older := await source.get(summary.run_id)).params == run.params
                and not is_other_flow(flow_path(run.plan), flow_path(older.plan))
            ):
                for step in older.steps:
                    if step.node == root.node and step.status == "succeeded" and step.reason != REUSED:
                        return older.run_id, step
    return run.run_id, root


def _tasks(
    root: StepView, nodes: Mapping[str, tuple[Node, Path]], is_exempt: Callable[[str], bool]
) -> Iterator[tuple[str, StepView]]:
    """Yield the path of each task that has a result, with the innermost step that records it."""
    for step in walk_steps((root,)):
        if step.status == "succeeded" and not step.children and step.map_total != 0 and not is_exempt(step.path):
            own = plan_path(step.path)
            is_leaf = own in nodes and nodes[own][0].action.opens() is None
            for path in [own] if is_leaf else (path for path in nodes if f"{path}/".startswith(f"{own}/")):
                if nodes[path][0].action.is_task and not is_validator(nodes[path][0].name):
                    yield path, step


def literal_inputs(action: Action) -> dict[str, Any]:
    def value(tree: Tree) -> Any:
        with suppress(GraftError):
            return None if free_vars(tree) else evaluate(tree, lambda _: None)
        return None

    return {name.rstrip("_"): partial_value(getattr(action, name), value) for name in evaluated_fields(type(action))}


def named_references(node: Node, inputs: Mapping[str, Any], directory: Path) -> list[FileReference]:
    """Return the files that a node names, other than its outputs. This blocks."""
    parts = (part for part in (node.cache.key if node.cache else ()) if isinstance(part, str))
    references = [
        FileReference(directory, "input", part.removeprefix(FILES)) for part in parts if part.startswith(FILES)
    ]
    with suppress(OSError):
        if isinstance(node.action, PythonAction):
            references += argument_references(inputs.get("with") or {}, Path.cwd())
            # An installed module gets a new timestamp from every installation.
            modules = target_modules(node.action.target, directory)
            own = (file for file in modules if file.is_relative_to(directory) or is_project_code(str(file)))
            references += (FileReference(file, "code") for file in own)
        elif isinstance(node.action, (RunAction, ExecAction)):
            references += CommandFiles(node.action, inputs, directory, os.environ).references
    result = directory / str(inputs.get("output_path") or "\0")
    return [reference for reference in references if reference.role != "output" and reference.path != result]


class _Baseline:
    """The state of the files at the time of a run, as far as it is known."""

    def __init__(self, run: RunView, base: Path, bundled: Sequence[BundledFile]) -> None:
        self.base = base = base.resolve()
        below = run.flow_base.partition("/")[2] or "."
        self.bundled = {os.path.normpath(base / os.path.relpath(file.path, below)): file.sha256 for file in bundled}
        self._deleted = [file for file in self.bundled if not os.path.exists(file)]
        self._is_in_place = Path(run.flow_base).resolve() == base
        tasks = (step for step in walk_steps(run.steps) if step.kind in TASK_KINDS and not step.children)
        self._busy = [(step.started_at, step.ended_at or math.inf) for step in tasks if step.started_at]

    def changes(self, node: str, references: Iterable[FileReference], step: StepView) -> Iterator[FileChange]:
        for reference in references:
            is_code, files = reference.role == "code", set(reference.files())
            changed = [file for file in files if self._has_changed(file, step, is_code=is_code)]
            for file in (*changed, *filter(reference.covers, self._deleted)):
                yield FileChange(node, step.path, os.path.relpath(file, self.base), "runs" if is_code else "reads")
            if self._is_in_place and not changed:
                name = os.path.relpath(reference.path / reference.pattern, self.base)
                for suspicion in self._deletions(reference, files, step):
                    yield FileChange(node, step.path, name, "reads", suspicion or "has changed", bool(suspicion))

    def observed_changes(
        self, node: str, dependencies: Mapping[str, str], directory: Path, step: StepView
    ) -> Iterator[FileChange]:
        """Yield the dependencies of a cached result that differ now, unless the run itself changed them."""
        digests = tuple((name, bytes.fromhex(digest)) for name, digest in dependencies.items())
        with suppress(OSError):
            for path in changed_paths(digests, str(directory), AbandonFlag(), outputs=False):
                is_code, is_missing = path.endswith(".py"), not os.path.exists(path)
                witness = str(next(filter(os.path.exists, Path(path).parents))) if is_missing else path
                is_dated = self._is_in_place or not is_missing  # elsewhere, a file that the run created is missing too
                if path in self._deleted or (is_dated and self._has_changed(witness, step, is_code=is_code)):
                    yield FileChange(node, step.path, os.path.relpath(path, self.base), "runs" if is_code else "reads")

    def _deletions(self, reference: FileReference, files: set[str], step: StepView) -> Iterator[str]:
        """Yield a `suspicion` for each sign of a deletion. It is empty if the directory holds nothing but `files`."""
        for directory in reference.directories():
            if self._has_changed(directory, step):
                names = (os.path.join(directory, name) for name in iglob("*", root_dir=directory))
                others = set(filter(os.path.isfile, names)) - files
                is_shared = others or Path(directory) == self.base or os.path.isdir(f"{directory}/__pycache__")
                yield "may have lost files" if is_shared else ""
        path = reference.path / reference.pattern
        is_file_name = reference.includes_directories and re.fullmatch(r"\.[a-zA-Z]\w*", path.suffix)
        if is_file_name and not files and not os.path.exists(path):
            parent = next(filter(os.path.exists, path.parents))
            if self._has_changed(str(parent), step):
                yield "is missing"

    def _has_changed(self, file: str, step: StepView, *, is_code: bool = False) -> bool:
        try:
            if (digest := self.bundled.get(os.path.normpath(file))) is not None:
                return DIGESTS.digest(file, AbandonFlag()) != digest
            status = os.stat(file)
        except OSError:
            return False
        # `mv` and `cp -p` preserve the modification time, but not the change time.
        written = max(status.st_mtime_ns, status.st_ctime_ns if self._is_in_place else 0) // 1_000_000
        if step.started_at is None or written <= step.started_at:
            return False
        # Data that changed while a step was running is the run's own work.
        return is_code or not any(start - CLOCK_TICK_MS <= written <= end for start, end in self._busy)
