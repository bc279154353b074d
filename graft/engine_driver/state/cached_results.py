"""Lookup and listing of cached results, and explanation of cache misses."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final
from urllib.parse import unquote

from graft.api.results import CachedView
from graft.engine.cache import CachedResult, key_digest, node_prefix, result_key, value_key_of
from graft.engine.records import Run
from graft.engine.state import State
from graft.engine.undo import is_under_undo
from graft.engine_driver.state.needed_keys import NEEDS, NeededKeys
from graft.engine_driver.state.view import StateView
from graft.ids import KeyParts, StepKey
from graft.namespaces import belongs_to, unqualified
from graft.plan import Node
from graft.plan.quantities import DURATION_UNITS
from graft.statuses import CACHED
from graft.worker.assignment import CacheHit, CacheLookup

DELETE_BATCH_SIZE: Final = 200  # per command
MAX_COMPARED: Final = 1000  # cached results examined to explain a miss
LARGEST_FIRST: Final = ("d", "h", "m", "s")


def cache_lookup(
    view: StateView, state: State, needed: NeededKeys, node: Node, key: StepKey, path: str
) -> CacheLookup | None:
    """Return the cache lookup for an attempt, or None if its node is not cached."""
    if node.cache is None:
        return None
    step = state.steps[key]
    if is_under_undo(state, step):
        return lambda _parts, take: take(None)
    run, name = state.run_of(step), state.name_of(step)
    return partial(_look_up, view, state, run, name, path, needed.of(key, node), needed.has_dependents(key))


def _look_up(
    view: StateView,
    state: State,
    run: Run,
    node: str,
    path: str,
    needs: KeyParts,
    has_dependents: bool,
    parts: KeyParts,
    take: Callable[[CacheHit | None], None],
) -> None:
    """Look up a cached result. A step never reuses its own, because a rerun is always deliberate."""
    key = result_key(node, parts)
    cached = None if run.no_cache else view.cached_result(key)
    if cached is None or cached.until <= state.meta.wall or (cached.run, cached.path) == (run.id, path):
        take(None)
        return
    files = tuple(entry for entry in cached.dependencies if not entry[0].startswith(NEEDS))
    value = view.get("values", value_key_of(key)) if cached.dependencies == (*needs, *files) else None
    age = _format_age(state.meta.wall - cached.created_at)
    source = f"{_origin(cached.run, cached.path)}{age} old"
    created_at, digest = cached.created_at + state.meta.clock_offset, key_digest(parts, cached.dependencies)
    take(None if value is None else CacheHit(value, source, created_at, files, has_dependents, digest))


def _origin(run_id: str, path: str) -> str:
    """Return the start of the reason of each step that reuses this step's result."""
    return f"{CACHED}{unqualified(run_id)}/{path}, "


def _format_age(milliseconds: int) -> str:
    """Format a duration in its largest whole unit."""
    unit = next((name for name in LARGEST_FIRST if milliseconds >= DURATION_UNITS[name]), "s")
    return f"{milliseconds // DURATION_UNITS[unit]}{unit}"


def cached_views(view: StateView, node: str, limit: int, namespace: str | None = None) -> list[CachedView]:
    """List the cached results under `node`, newest first. It names a node, group or flow; "" matches all."""
    offset = view.meta().clock_offset
    views = [_to_view(result, offset) for _, result in results_of(view, node, namespace)]
    return sorted(views, key=lambda result: (-result.made_at, result.node, result.path))[:limit]


def results_of(view: StateView, node: str, namespace: str | None = None) -> Iterator[tuple[bytes, CachedResult]]:
    """Yield the storage keys and cached results under `node`, in no particular order."""
    for key, result in view.cached_results():
        if (not node or f"{result.node}/".startswith(f"{node}/")) and belongs_to(namespace, result.node):
            yield key, result


def _to_view(result: CachedResult, offset: int) -> CachedView:
    return CachedView(
        node=result.node,
        run_id=result.run,
        path=result.path,
        made_at=result.created_at + offset,
        until=result.until + offset,
        size=result.size,
        parts={name: digest.hex() for name, digest in result.parts},
    )


def results_to_compare(view: StateView, node: str) -> list[CachedResult]:
    """Return a bounded number of a node's cached results."""
    return [result for _, result in islice(view.cached_results(node_prefix(node)), MAX_COMPARED)]


def file_dependencies(results: Sequence[CachedResult], run: Run, path: str, reason: str) -> dict[str, str]:
    """Return the digests of the files behind the entry that a step stored or reused, if it is among `results`."""
    for result in results:
        if (result.run, result.path) == (run.id, path) or reason.startswith(_origin(result.run, result.path)):
            return {name: digest.hex() for name, digest in result.dependencies if not name.startswith(NEEDS)}
    for result in results:
        if result.replaces and not result.replaces[0].startswith(NEEDS):
            name, earlier_run, earlier_path = result.replaces
            if (earlier_run, earlier_path) == (run.id, path) or reason.startswith(_origin(earlier_run, earlier_path)):
                return {name: "00"}  # its digest is gone, but it has changed since, and this one matches nothing
    return {}


def explain_cache_miss(results: Sequence[CachedResult], run: Run, path: str) -> str:
    """Explain a cache miss by comparing the step's key with the most similar earlier one.

    Returns "" if there is no earlier result, or the step's own has been cleared.
    """
    if run.no_cache:
        return "caching is disabled for this run"
    current = next((result for result in results if (result.run, result.path) == (run.id, path)), None)
    if current is not None and current.is_renewal:
        return "it ran because its cached result had expired"
    if current is not None and current.replaces:
        dependency, earlier_run, earlier_path = current.replaces
        name = unquote(dependency.partition(":")[2])
        subject = f"`{name}`" if name else "the working directory"
        return f"it ran because {subject} changed since {unqualified(earlier_run)}/{earlier_path}"
    earlier = [
        result
        for result in results
        if current is not None and result is not current and result.created_at <= current.created_at
    ]
    if current is None or not earlier:
        return ""
    nearest = max(earlier, key=lambda result: (len(set(result.parts) & set(current.parts)), result.created_at))
    changed = [name for name, _ in set(current.parts) - set(nearest.parts)]
    names = ", ".join(f"`{name}`" for name, _ in current.parts if name in changed) or "`cache.key`"
    return f"it ran because {names} changed since {unqualified(nearest.run)}/{nearest.path}"
