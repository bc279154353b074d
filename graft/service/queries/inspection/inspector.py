"""The entry point for inspections, and the selection of the scopes that make up an outline."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any, Final

from attrs import evolve

from graft.api.inspection import (
    MAX_CALLS,
    MAX_STEPS,
    CallQuery,
    EventQuery,
    FootprintQuery,
    Inspection,
    ItemCounts,
    ItemQuery,
    ItemSlice,
    OutlineQuery,
    RequestQuery,
    RetryQuery,
    RunOutline,
    SampleQuery,
    StartedQuery,
)
from graft.api.runs import WIDE_MAP, RunSummary
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.journal import Journal
from graft.engine.records import NONE, UNDO, Run, Scope, Step
from graft.errors import UsageError
from graft.plan.undo_blocks import undo_paths
from graft.service.queries.artifacts import step_artifacts
from graft.service.queries.inspection.call_index import CallIndexes, is_met_deadline
from graft.service.queries.inspection.calls import CallLister
from graft.service.queries.inspection.events import find_events, last_seq, sample_events
from graft.service.queries.inspection.exchanges import find_requests, find_started
from graft.service.queries.inspection.footprints import find_footprints
from graft.service.queries.inspection.items import count_items, find_items, item_step, slowest_items
from graft.service.queries.inspection.joint_retries import joint_retry_effect
from graft.service.queries.inspection.redo import redo_effect
from graft.service.queries.inspection.states import Checkpoint, Pacer, PastState, RunState
from graft.service.queries.run_views import MAX_HOOKS, TreeBuilder, summary
from graft.service.queries.waits import WaitInspector
from graft.statuses import FINAL, NOTHING_TO_UNDO
from graft.utilities.caches import LruCache

CACHED_COUNTS: Final = 4096  # of finished scopes
BRIEF_CALLS: Final = 20  # a brief outline lists all the calls of a flow that has no more


class Inspector:
    """An executor of inspections. `summarize` returns a run's summary, including what it is waiting for."""

    def __init__(
        self,
        view: StateView,
        values: Values,
        waits: WaitInspector | None,
        summarize: Callable[[Run], RunSummary],
        checkpoint: Checkpoint,
    ) -> None:
        self._view, self._values, self._waits = view, values, waits
        self._summarize, self._checkpoint = summarize, checkpoint
        self._counts = LruCache[tuple[int, int, int], dict[str, int]](CACHED_COUNTS)
        self.indexes = CallIndexes()

    async def inspect(self, run: Run, query: Inspection[Any], expired_by: int) -> Any:
        """Execute a query. Waits that expired by `expired_by` (wall ms) are shown as timed out."""
        state, pacer = RunState(self._view, self._values, run), Pacer(self._checkpoint)
        if isinstance(query, EventQuery):
            return await find_events(state, query, pacer)
        if isinstance(query, SampleQuery):
            return await sample_events(state, query.limit, pacer)
        if isinstance(query, RetryQuery) and query.release:
            return redo_effect(state, query.release, query.repeat)
        if isinstance(query, RetryQuery):
            return await joint_retry_effect(state, query, self._checkpoint)
        if isinstance(query, RequestQuery):
            return await find_requests(state, query, pacer)
        if isinstance(query, StartedQuery):
            return await find_started(state, query, self._summarize, pacer)
        if isinstance(query, FootprintQuery):
            return await find_footprints(state, query, pacer)
        if isinstance(query, CallQuery):
            tree = self._new_tree(state, query.path, expired_by)
            return await CallLister(state, tree, self.indexes, pacer).list_calls(query)
        assert isinstance(query, OutlineQuery | ItemQuery), query
        if query.at is not None:
            state = PastState(self._view, self._values, run)
            await state.load(query.at, pacer)
        tree = self._new_tree(state, query.path, expired_by)
        if isinstance(query, ItemQuery):
            return await _item_slice(state, tree, query, pacer)
        return await self._outline(state, tree, query, pacer)

    def _new_tree(self, state: RunState, path: str, expired_by: int) -> TreeBuilder:
        key = state.resolve(path)

        def queue_reason(step: Step) -> str:
            if self._waits is None or isinstance(state, PastState):
                return step.reason
            return self._waits.step_reason(step, with_position=(step.scope, step.ordinal) == key)

        wall = expired_by and expired_by - self._view.meta().clock_offset
        return TreeBuilder(self._view, self._values, self._values.paths, state.run, queue_reason, wall)

    async def _outline(self, state: RunState, tree: TreeBuilder, query: OutlineQuery, pacer: Pacer) -> RunOutline:
        run, paths = state.run, self._values.paths
        seq = state.seq if isinstance(state, PastState) else last_seq(state)  # first, so that the steps are no older
        selection = _Selection(state, tree, query, self.indexes, pacer)
        step = await selection.select(query.path)
        if isinstance(state, PastState):
            view = evolve(tree.run_view(summary(run)), state={}, is_queued=False)
        else:
            hooks = tuple(map(self._summarize, self._view.hooks_of(run, MAX_HOOKS)))
            view = evolve(tree.run_view(self._summarize(run)), hooks=hooks)
        artifacts = () if step is None else tuple(step_artifacts(self._view, self._values, paths, step))
        counts, total = [], Counter(view.counts) + selection.omitted
        for scope in selection.repeated:
            counts.append(ItemCounts(paths.path(run.no, scope.no, NONE), await self._count(state, scope, pacer)))
            if scope.no in selection.collapsed:
                total.update(counts[-1].counts)
        collapsed = tuple(paths.path(run.no, no, NONE) for no in sorted(selection.collapsed))
        view = evolve(view, counts=dict(total))
        return RunOutline(view, seq, tuple(counts), collapsed, selection.is_truncated, artifacts)

    async def _count(self, state: RunState, scope: Scope, pacer: Pacer) -> dict[str, int]:
        if scope.status != "ended" or isinstance(state, PastState):
            return await count_items(state, scope, pacer)
        key = (scope.run, scope.no, state.run.generation)
        return self._counts.get(key) or self._counts.put(key, await count_items(state, scope, pacer))


async def _item_slice(state: RunState, tree: TreeBuilder, query: ItemQuery, pacer: Pacer) -> ItemSlice:
    key = state.resolve(query.path)
    step = None if key is None else state.step(state.run.no, *key)
    if step is None or step.child == NONE:
        return ItemSlice((), None)
    scope = state.scope(step.run, step.child)
    if scope.node == NONE:
        raise UsageError(f"step {query.path} is not a map or a loop")
    if query.slowest:
        ordinals, following = await slowest_items(state, scope, query.limit, pacer), None
    else:
        ordinals, following = await find_items(state, scope, query, pacer)
    tree.add(scope, filter(None, (item_step(state, scope, ordinal) for ordinal in ordinals)))
    items = tree.scope_steps(scope)
    has_undo = scope.node in state.graph(scope).undoable
    return ItemSlice(items, following, tuple(item.path for item in items if has_undo and _is_undone(state, item.path)))


def _undo_steps(state: RunState, path: str) -> list[Step]:
    keys = filter(None, map(state.resolve, undo_paths(path)))
    return [step for key in keys if (step := state.step(state.run.no, *key)) and step.reason != NOTHING_TO_UNDO]


def _is_undone(state: RunState, path: str) -> bool:
    return any(undo.status == "succeeded" for undo in _undo_steps(state, path))


def _representatives(journal: Journal, ordinals: Iterable[int]) -> list[int]:
    """Return the last of some calls for each name and template, and all the calls that contain other steps."""
    groups: dict[tuple[str, int], list[int]] = {}
    for ordinal in ordinals:
        call = journal.calls[ordinal].call
        groups.setdefault((call.name, call.template), []).append(ordinal)
    selected: list[int] = []
    for group in groups.values():
        node = journal.template(group[0]).blocks[0].nodes[0]
        has_children = node.layer(0) is not None or node.action.opens() is not None
        selected += group if has_children else group[-1:]
    return selected


class _Selection:
    """The scopes of an outline, which it adds to `tree`.

    Attributes:
        repeated: The maps and loops.
        collapsed: The numbers of the scopes whose steps were not read.
        omitted: The number of calls that are left out, by status.
    """

    def __init__(
        self, state: RunState, tree: TreeBuilder, query: OutlineQuery, indexes: CallIndexes, pacer: Pacer
    ) -> None:
        self._state = state
        self._tree = tree
        self._query = query
        self._indexes = indexes
        self._pacer = pacer
        self._run = state.run.no
        self.repeated: list[Scope] = []
        self.collapsed: set[int] = set()
        self.omitted = Counter[str]()
        self.is_truncated = False

    async def select(self, path: str) -> Step | None:
        """Add the whole run, or a step with its surroundings. Return that step's record, if it has one."""
        if not path:
            await self._add_descendants(0)
            return None
        for undo in _undo_steps(self._state, path):
            await self._add_ancestors(undo.scope, undo.ordinal)
            if undo.child != NONE:
                await self._add_descendants(undo.child)
        known = path
        while (key := self._state.resolve(known)) is None and known:  # its scope has not been opened
            known = known.rpartition("/")[0]
        await self._add_ancestors(*key or (0, NONE))
        step = self._state.step(self._run, *key) if key and known == path else None
        if step is not None and step.child != NONE:
            await self._add_descendants(step.child)
        return step

    async def _add_ancestors(self, no: int, ordinal: int) -> None:
        while no != NONE:
            scope = self._state.scope(self._run, no)
            if scope.node == NONE:
                self._tree.add(scope, await self._steps(scope, ordinal))
            else:
                self._tree.add(scope, filter(None, [item_step(self._state, scope, ordinal)]))
            no, ordinal = scope.parent_scope, scope.parent_ordinal

    async def _steps(self, scope: Scope, named: int = NONE) -> list[Step]:
        """Return a scope's steps. Of many calls, keep the latest, the unfinished, `named` and what it follows."""
        journal = self._state.graph(scope).journal
        is_indexed = scope.of == NONE and not isinstance(self._state, PastState)
        if (
            journal is not None
            and is_indexed
            and len(journal.calls) > (BRIEF_CALLS if self._query.brief else MAX_CALLS)
        ):
            return await self._indexed_steps(scope, named)
        steps = list(self._state.steps(scope))
        if journal is None or len(steps) <= MAX_CALLS:
            return steps
        steps.sort(key=lambda step: step.ordinal)
        calls = [step for step in steps if step.ordinal in journal.calls]
        kept = {step.ordinal for step in calls[-MAX_CALLS:]}
        kept.update([step.ordinal for step in calls if step.status not in FINAL][:MAX_CALLS])
        kept.update((named, *journal.calls[named].call.after) if named in journal.calls else ())
        self.is_truncated |= any(step.ordinal not in kept for step in calls)
        self.omitted.update(step.status for step in calls if step.ordinal not in kept)
        return [step for step in steps if step.ordinal in kept or step.ordinal not in journal.calls]

    async def _indexed_steps(self, scope: Scope, named: int) -> list[Step]:
        """Return the steps of an async flow as `_steps` does, without reading the calls that are left out."""
        index, journal = await self._indexes.read(self._state, scope, self._pacer)
        latest = index.ordinals[-MAX_CALLS:]
        if self._query.brief:
            latest = _representatives(journal, latest)
        kept = {*latest, *islice(index.unfinished, MAX_CALLS)}
        kept.update((named, *journal.calls[named].call.after) if named in journal.calls else ())

        omitted = index.finished.copy()
        steps = []
        for ordinal in {*range(len(self._state.graph(scope).static.nodes)), UNDO, *kept, *index.unfinished}:
            step = self._state.step(self._run, scope.no, ordinal)
            if step is None:
                continue
            if ordinal in index.unfinished and ordinal not in kept:
                omitted[step.status] += 1
                continue
            steps.append(step)
            is_counted = ordinal in index.ranks and ordinal not in index.unfinished
            if is_counted and not is_met_deadline(step, journal.calls[ordinal].call):
                omitted[step.status] -= 1
        self.omitted += omitted
        self.is_truncated |= bool(+omitted)
        self._tree.call_ranks[scope.no] = index.ranks
        return steps

    async def _add_descendants(self, root: int) -> None:
        """Add scopes breadth first, so that the deepest ones are cut off in a large run."""
        queue, count = deque([root]), 0
        while queue:
            scope = self._state.scope(self._run, queue.popleft())
            is_listed = scope.node == NONE or (self._query.with_items and scope.created <= WIDE_MAP)
            if scope.node != NONE:
                self.repeated.append(scope)
            if is_listed and count < MAX_STEPS:
                steps = await self._steps(scope)
            else:
                steps = list(filter(None, [self._state.step(self._run, scope.no, UNDO)]))
                self.collapsed.add(scope.no)
                self.is_truncated |= is_listed
                if scope.node == NONE:
                    continue
            self._tree.add(scope, steps)
            count += len(steps)
            queue += sorted(step.child for step in steps if step.child != NONE)
