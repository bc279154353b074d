"""A prediction of the cached results that a run would reuse (see `graft.member.embedded.lookups`)."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, Literal

import trio
from attrs import evolve, frozen

from graft.api.runs import StepView
from graft.api.starts import Start
from graft.engine.driver.state.cache_misses import (
    APPEARED,
    CHANGED,
    DISAPPEARED,
    EXPIRED,
    READ_KINDS,
    MissContext,
    describe_dependency,
    describe_files,
    describe_key_change,
    nearest_result,
)
from graft.engine.driver.state.cached_results import MAX_SEARCHED, NeededKeys, find_result
from graft.engine.driver.state.view import StateView
from graft.engine.registries.cache import CachedResult, node_prefix
from graft.member.embedded.lookups import Lookup, LookupRunner, open_lookup_engine, without_limits
from graft.namespaces import qualify
from graft.plan import Node
from graft.service.local import LocalService
from graft.service.queries.history import RunReader, open_history
from graft.service.runs import Runs
from graft.statuses import FINAL
from graft.use_cases.connections.data_directory import require_data_directory
from graft.use_cases.connections.location import Location
from graft.use_cases.explanations.outline import plan_path, walk
from graft.worker.cache.dependencies import changed_paths
from graft.worker.cache.footprint_digests import content_digest
from graft.worker.cache.footprints import MISSING, Footprint
from graft.worker.files.access import AbandonFlag

RESTORED: Final = "its output files would be restored"
MAX_NEW_FILES: Final = 1000  # counted in one directory
FLUSH_TIMEOUT_SECONDS: Final = 2.0  # how long to wait for the recent writes of the data directory's owner


@frozen
class StepForecast:
    """The predicted outcome of a step of a cached node.

    Attributes:
        path: That of the node itself if its items are not known yet.
        reason: For a step that would run, what has changed, if there is an earlier result to compare with. For a
            reused one, why later steps are undecided nevertheless.
        after: For an undecided step, the nodes that would have to run before its key is known.
    """

    path: str
    fate: Literal["reused", "run", "undecided"]
    reason: str = ""
    after: tuple[str, ...] = ()


Forecast = Mapping[str, Sequence[StepForecast]]
"""The predictions by the path of their node."""


async def forecast_cache(start: Start, location: Location) -> Forecast | None:
    """Predict a local run without running a step. Return None if its id is taken, so that it would not start."""
    data = require_data_directory(location.data)
    with open_history(data, FLUSH_TIMEOUT_SECONDS) as history:
        if start.run_id and history.view.run_no(qualify(location.namespace, start.run_id)) is not None:
            return None
        async with open_lookup_engine(data, history.view) as runner:
            service = LocalService(Runs(runner.host), namespace=location.namespace)
            run_id = await service.start_run(evolve(start, plan=without_limits(start.plan)))
            await runner.wait_stalled()
            steps = service.stored_run(run_id).steps
            nodes = {path: node for _, path, node, _ in walk(start.plan)}
            reasons = _MissReasons(runner, history)
            forecast: dict[str, list[StepForecast]] = {}
            for step in _predict(steps, nodes, runner.lookups):
                reason = await reasons.of(runner.lookups[step.path]) if step.fate == "run" else step.reason
                forecast.setdefault(plan_path(step.path), []).append(evolve(step, reason=reason))
            return forecast


def _predict(
    siblings: Sequence[StepView], nodes: Mapping[str, Node], lookups: Mapping[str, Lookup]
) -> Iterator[StepForecast]:
    """Yield the predictions for the steps of one scope, and for those inside them."""
    unfinished = {step.node: step for step in siblings if step.status not in FINAL}
    for step in siblings:
        if step.path in lookups:
            lookup = lookups[step.path]
            yield StepForecast(step.path, "reused" if lookup.is_hit else "run", RESTORED * lookup.would_restore)
        elif step.status == "pending":
            own_path = plan_path(step.path)
            cached = [path for path, node in nodes.items() if node.cache and f"{path}/".startswith(f"{own_path}/")]
            after = _awaited_nodes(step, unfinished, nodes) if cached else ()
            for path in cached:
                yield StepForecast(step.path + path.removeprefix(own_path), "undecided", after=after)
        else:
            yield from _predict(step.children, nodes, lookups)


def _awaited_nodes(step: StepView, unfinished: Mapping[str, StepView], nodes: Mapping[str, Node]) -> tuple[str, ...]:
    """Return the started nodes that a pending step waits for, directly or through other pending steps."""
    started = {name for name, other in unfinished.items() if other.status != "pending"}
    names = [step.node]
    for name in names:
        node = nodes.get(plan_path(unfinished[name].path))
        if node is not None and name not in started:
            names += [need for need in (*node.needs, *node.after) if need in unfinished and need not in names]
    # A handler or a `finally` node waits for others without needing them.
    awaited = started.intersection(names) or started
    return tuple(sorted(plan_path(unfinished[name].path) for name in awaited))


class _MissReasons:
    """A comparison of missed lookups with the stored results, and of those with the current files."""

    def __init__(self, runner: LookupRunner, history: RunReader) -> None:
        self._host = runner.host
        self._history = history
        self._view: StateView = history.view
        self._results: dict[str, dict[str, list[CachedResult]]] = {}  # by node and path

    def _earlier_results(self, node: str, path: str) -> Sequence[CachedResult]:
        """Return the stored results of a step. The items of a map share one scan."""
        if node not in self._results:
            by_path = self._results[node] = {}
            for _, result in islice(self._view.cached_results(node_prefix(node)), MAX_SEARCHED):
                by_path.setdefault(result.path, []).append(result)
        return self._results[node].get(path, ())

    async def of(self, lookup: Lookup) -> str:
        """Return what has changed, or "" if that is not known."""
        assignment = lookup.assignment
        state = self._host.engine.state
        if not lookup.parts or assignment.key not in state.steps:
            return ""
        name = state.name_of(state.steps[assignment.key])
        context = MissContext(self._view, self._history.paths, assignment.node)
        path_part = NeededKeys(self._host.engine, self._host.values).path_part(assignment.key)
        same_key = find_result(self._view, name, lookup.parts, path_part)
        earlier = same_key or nearest_result(
            self._earlier_results(name, assignment.path), assignment.path, (*lookup.parts, *path_part)
        )
        if earlier is None:
            return ""
        if same_key is not None and same_key.until <= state.meta.wall:
            return EXPIRED
        if same_key is not None and (changed := lookup.needs.changes(earlier.dependencies)):
            return describe_dependency(min(changed)[0], earlier.run, earlier.path)
        read, written = await trio.to_thread.run_sync(
            _changed_files, context.footprint_of(earlier), earlier if same_key else None, assignment.base
        )
        if same_key is None:
            return describe_key_change(earlier, lookup.parts, context.node, read or written)
        return describe_files(read or written, earlier.run, earlier.path) if read or written else ""


def _changed_files(
    footprint: Footprint, same_key: CachedResult | None, base: Path
) -> tuple[dict[str, str], dict[str, str]]:
    """Return what has happened to the inputs and the outputs of an earlier step that differ now. This blocks."""
    read: dict[str, str] = {}
    written: dict[str, str] = {}
    directory = None  # whose listing has changed
    listed = {use.path(base) for use in footprint if use.kind != "listing"}
    with suppress(OSError, ValueError):
        if same_key is not None:
            paths = changed_paths(same_key.dependencies, str(base), AbandonFlag(), outputs=False)
            read |= {path.removeprefix(f"{base}/"): CHANGED for path in islice(paths, 1)}
            directory = next((name for name in read if os.path.isdir(base / name)), None)
        for use in footprint:
            if use.kind == "write":
                if content_digest(use.path(base), AbandonFlag()) != use.digest:
                    written[use.name] = CHANGED
            elif same_key is not None and directory is None:  # An equal key vouches for the inputs.
                continue
            elif use.kind == "listing":
                new = (file for file in use.reference(base).files() if file not in listed)
                read |= {file.removeprefix(f"{base}/"): APPEARED for file in islice(new, MAX_NEW_FILES)}
            elif use.kind in READ_KINDS and (digest := content_digest(use.path(base), AbandonFlag())) != use.digest:
                read[use.name] = DISAPPEARED if digest == MISSING else CHANGED
    # A changed listing is best explained by the files that came or went. The directory is the fallback.
    if directory is not None:
        read = {name: event for name, event in read.items() if event != CHANGED} or {directory: CHANGED}
    return read, written
