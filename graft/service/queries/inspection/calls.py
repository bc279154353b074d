"""Paging, searching and folding the calls of an async flow."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

import msgspec

from graft.api.inspection import MAX_PAGE, CallEntry, CallLoop, CallQuery, CallRow, CallSlice
from graft.api.runs import work_ms
from graft.engine.driver.state.interaction import stored_reply, stored_request
from graft.engine.journal import Journal
from graft.engine.records import NONE, UNDO, Scope, Step
from graft.errors import UsageError, unknown_step
from graft.formatting import format_value
from graft.plan.actions import WaitAction
from graft.plan.records import Node
from graft.plan.tags import displayed
from graft.service.queries.inspection.call_index import CallIndex, CallIndexes, Stretch
from graft.service.queries.inspection.states import Pacer, RunState
from graft.service.queries.run_views import TreeBuilder
from graft.statuses import BAD, FINAL, NOTHING_TO_UNDO, REQUEST_PREFIX

MAX_CURRENT: Final = 20
MAX_LOOP_NAMES: Final = 8
MAX_UNFINISHED_IN_LOOP: Final = 5
MAX_PAYLOAD_CHARACTERS: Final = 200
MAX_DECODED_BYTES: Final = 1 << 14


class CallLister:
    """The executor of one `CallQuery`."""

    def __init__(self, state: RunState, tree: TreeBuilder, indexes: CallIndexes, pacer: Pacer) -> None:
        self._state = state
        self._tree = tree
        self._indexes = indexes
        self._pacer = pacer

    async def list_calls(self, query: CallQuery) -> CallSlice:
        """Return a page of calls. Raises UnknownRun, or UsageError if the step is not an async flow."""
        scope = self._find_scope(query.path)
        if scope is None:
            return CallSlice()
        assert scope.history is not None
        index, journal = await self._indexes.read(self._state, scope, self._pacer)
        unfinished = self._unfinished(scope, index, journal)
        failures = await self._failures(scope, index, unfinished)
        open_failures = await self._open_failures(scope)
        counts = index.finished + Counter(step.status for step in unfinished if step.ordinal in index.positions)
        total = len(index.ordinals)
        page, earlier, later = await self._select(query, index, journal, failures)

        entries = []
        for item in page:
            if isinstance(item, Stretch):
                entries.append(
                    CallEntry(loop=self._loop(scope, journal, index, item, unfinished, failures, open_failures))
                )
            elif step := self._state.step(scope.run, scope.no, index.ordinals[item]):
                entries.append(CallEntry(call=self._row(scope, journal, step, failures.get(item, 0), open_failures)))
        return CallSlice(
            entries=tuple(entries),
            earlier=earlier,
            later=later,
            total=total,
            counts=dict(sorted(counts.items())),
            failures=sum(failures.values()),
            restarts=scope.history.restarts,
            current=tuple(await self._current(scope, MAX_CURRENT)),
            has_continued=bool(failures) and not open_failures,
        )

    def _find_scope(self, path: str) -> Scope | None:
        """Return the scope of the async flow at `path`, or None if it has not started."""
        state = self._state
        number = 0
        if path:
            key = state.resolve(path)
            step = None if key is None else state.step(state.run.no, *key)
            if step is None:
                raise unknown_step(f"run {state.run.id} has no step {path[:200]}")
            number = step.child
        elif state.view.scope(state.run.no, 0) is None:
            return None
        scope = None if number == NONE else state.scope(state.run.no, number)
        if scope is None or scope.node != NONE or scope.of != NONE or not state.graph(scope).is_async:
            subject = f"step {path}" if path else "this run"
            raise UsageError(f"{subject} is not an async flow", hint="read its graph instead")
        return None if scope.history is None else scope

    def _unfinished(self, scope: Scope, index: CallIndex, journal: Journal) -> list[Step]:
        steps = (self._state.step(scope.run, scope.no, i) for i in index.unfinished if i in journal.calls)
        return [step for step in steps if step is not None]

    async def _failures(self, scope: Scope, index: CallIndex, unfinished: Iterable[Step]) -> dict[int, int]:
        """Return the number of failed steps in each call that has any, by position. A failed undo is one of them."""
        counts = Counter(index.failures)
        for step in unfinished:
            counts[step.ordinal] = await self._indexes.count_failures(self._state, step, self._pacer)
        counts.update(self._failed_undos(scope))
        return {index.positions[i]: count for i, count in counts.items() if count and i in index.positions}

    def _failed_undos(self, scope: Scope) -> list[int]:
        """Return the ordinals of the calls whose undo has failed."""
        undoing = self._state.step(scope.run, scope.no, UNDO)
        if undoing is None or undoing.child == NONE:
            return []
        statuses = self._state.statuses(self._state.scope(scope.run, undoing.child))
        return [ordinal for ordinal, status in statuses if status in BAD]

    async def _open_failures(self, scope: Scope) -> set[int]:
        """Return the ordinals of the calls with a failure that the flow is not known to have continued after."""
        index, journal = await self._indexes.read(self._state, scope, self._pacer)
        function = self._state.step(scope.run, scope.no, self._state.graph(scope).body[-1])
        ordinals = index.open_failures("" if function is None else function.status)
        ordinals.update(self._failed_undos(scope))
        for step in self._unfinished(scope, index, journal):
            if (child := self._async_child(step)) is not None:
                is_open = bool(await self._open_failures(child))
            else:
                is_open = bool(await self._indexes.count_failures(self._state, step, self._pacer))
            if is_open:
                ordinals.add(step.ordinal)
        return ordinals

    async def _select(
        self, query: CallQuery, index: CallIndex, journal: Journal, failures: dict[int, int]
    ) -> tuple[list[int | Stretch], int | None, int | None]:
        """Return the positions and the loops of a page, and its `CallSlice.earlier` and `CallSlice.later`."""
        if query.step:
            position = index.positions.get(journal.ordinals.get(query.step, NONE))
            return [] if position is None else [position], None, None
        end = len(index.ordinals) if query.end is None else min(query.end, len(index.ordinals))
        is_forward = query.after is not None
        if query.after is not None:
            boundary = max(query.start, min(query.after, end))
        else:
            boundary = end if query.before is None else max(query.start, min(query.before, end))
        behind = range(boundary - 1, query.start - 1, -1)
        ahead = range(boundary, end)
        if not is_forward:
            ahead, behind = behind, ahead

        limit = max(1, min(query.limit, MAX_PAGE))
        found = await self._find(query, index, journal, failures, ahead, limit + 1)
        has_behind = bool(await self._find(query, index, journal, failures, behind, 1))
        page = found[:limit]
        near = boundary if has_behind else None
        far = None
        if len(found) > limit:
            last = page[-1]
            span = (last.start, last.end) if isinstance(last, Stretch) else (last, last + 1)
            far = span[1] if is_forward else span[0]
        return (page, near, far) if is_forward else (page[::-1], far, near)

    async def _find(
        self,
        query: CallQuery,
        index: CallIndex,
        journal: Journal,
        failures: dict[int, int],
        positions: range,
        limit: int,
    ) -> list[int | Stretch]:
        """Return the first matches among some positions, in their order."""
        if not (query.search or query.failed or query.end is not None):
            return list(islice(_fold(index, positions), limit))
        candidates: Iterable[int] = positions
        if query.failed:
            candidates = sorted(
                (position for position in failures if position in positions), reverse=positions.step < 0
            )
        text = query.search.casefold()
        found: list[int | Stretch] = []
        for position in candidates:
            named = journal.calls.get(index.ordinals[position])
            if named is not None and text in f"{named.name}\n{named.call.summary}\n{named.call.line}".casefold():
                found.append(position)
                if len(found) == limit:
                    break
            if self._pacer.is_due():
                await self._pacer.checkpoint()
        return found

    def _loop(
        self,
        scope: Scope,
        journal: Journal,
        index: CallIndex,
        stretch: Stretch,
        unfinished: Iterable[Step],
        failures: dict[int, int],
        open_failures: set[int],
    ) -> CallLoop:
        positions = range(stretch.start, stretch.end)
        inside = [step for step in unfinished if index.positions.get(step.ordinal, -1) in positions]
        names = Counter[str]()
        for (name, _), count in stretch.sites.items():
            names[name] += count
        rows = (
            self._row(scope, journal, step, failures.get(index.positions[step.ordinal], 0), open_failures)
            for step in inside[:MAX_UNFINISHED_IN_LOOP]
        )
        failed = {index.ordinals[position]: count for position, count in failures.items() if position in positions}
        return CallLoop(
            start=stretch.start,
            end=stretch.end,
            names=tuple(islice(names, MAX_LOOP_NAMES)),
            other_names=max(0, len(names) - MAX_LOOP_NAMES),
            line=stretch.sites.most_common(1)[0][0][1],
            failures=sum(failed.values()),
            unfinished=len(inside),
            current=tuple(rows),
            has_continued=bool(failed) and open_failures.isdisjoint(failed),
        )

    async def _current(self, scope: Scope, limit: int) -> list[CallRow]:
        """Return the first unfinished calls. Those of an async sub-flow take the place of its own call."""
        index, journal = await self._indexes.read(self._state, scope, self._pacer)
        rows: list[CallRow] = []
        for step in self._unfinished(scope, index, journal):
            if len(rows) >= limit:
                break
            if step.status not in FINAL:
                child = self._async_child(step)
                inner = [] if child is None else await self._current(child, limit - len(rows))
                rows += inner or [self._row(scope, journal, step, 0, set())]
        return rows

    def _async_child(self, step: Step) -> Scope | None:
        child = None if step.child == NONE else self._state.scope(step.run, step.child)
        return child if child is not None and child.history is not None else None

    def _request(self, step: Step) -> tuple[str, str]:
        """Return `CallRow.request_id` and `CallRow.request_status`."""
        request = stored_request(self._state.view, step.run, step.answer) if step.answer else None
        if request is None:
            return "", ""
        reply = stored_reply(self._state.view, step.run, step.answer)
        return request[1].removeprefix(REQUEST_PREFIX), "" if reply is None else reply[0]

    def _payload(self, node: Node, step: Step) -> str:
        """Return `CallRow.payload`."""
        if not (step.answer and isinstance(node.action, WaitAction) and node.action.signal):
            return ""
        data = self._state.view.answer(step.run, step.answer)
        if data is None:
            return ""
        if len(data) > MAX_DECODED_BYTES:
            return f"{len(data):,} bytes"
        value = displayed(msgspec.json.decode(data))
        return "" if value is None else format_value(value, MAX_PAYLOAD_CHARACTERS)

    def _row(self, scope: Scope, journal: Journal, step: Step, failures: int, open_failures: set[int]) -> CallRow:
        call = journal.calls[step.ordinal].call
        node = journal.template(step.ordinal).blocks[0].nodes[0]
        view = self._tree.step_view(scope, node, step)
        took_ms = None
        if view.started_at and view.ended_at:
            took_ms = work_ms(view.started_at, view.ended_at, view.status, self._state.run.pauses)
        undoing = self._state.step(scope.run, scope.no, UNDO)
        undo = None
        if undoing is not None and undoing.child != NONE:
            undo = self._state.step(scope.run, undoing.child, step.ordinal)
        request_id, request_status = self._request(step)
        return CallRow(
            path=view.path,
            kind=view.kind,
            status=view.status,
            reason=view.reason,
            line=call.line,
            arguments=call.summary,
            attempt=view.attempt,
            started_at=view.started_at,
            took_ms=took_ms,
            due_at=view.due_at,
            other_run=view.other_run,
            is_async_flow=self._async_child(step) is not None,
            is_deadline=call.is_timeout,
            failures=failures,
            undo_status="" if undo is None or undo.reason == NOTHING_TO_UNDO else undo.status,
            parks_run=view.parks_run,
            has_continued=failures > 0 and step.ordinal not in open_failures,
            request_id=request_id,
            request_status=request_status,
            payload=self._payload(node, step),
        )


def _fold(index: CallIndex, positions: range) -> Iterator[int | Stretch]:
    """Yield some positions in their order, with each loop in place of its own."""
    position = positions.start
    while position in positions:
        stretch = index.stretch_at(position)
        if stretch.is_loop:
            yield stretch
            position = stretch.end if positions.step > 0 else stretch.start - 1
        else:
            yield position
            position += positions.step
