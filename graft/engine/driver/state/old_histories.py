"""The lookup of the rows that expire with the old histories of a run (`graft.engine.operations.expiry`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import batched, takewhile
from typing import Final

import msgspec

from graft.engine.commands import ExpirePayloads
from graft.engine.driver.state.view import StateView
from graft.engine.effects import Happened, HistoryEvent
from graft.engine.operations.expiry import OldHistory
from graft.engine.records import (
    ADDED,
    ARGUMENTS,
    ARTIFACTS,
    CALL,
    CHUNKS,
    CONVERTED,
    DROPPED,
    ENTRY,
    ITEMS,
    LOG_CHUNK,
    NONE,
    OLD_HISTORY,
    OUT,
    PARAMS,
    QUESTION,
    RAISED,
    Run,
    run_key,
    series_key,
    value_key,
)
from graft.statuses import RESTARTED

MAX_HISTORIES: Final = 1000  # that expire together
BATCH_SIZE: Final = 500  # rows that are read for one command

# The key of a row of another slot may start with a digest, and so fall in the range of any scope.
STEP_SLOTS: Final = frozenset({CALL, QUESTION, ARGUMENTS, OUT, RAISED, CONVERTED, ARTIFACTS})
SCOPE_SLOTS: Final = STEP_SLOTS | {PARAMS, ITEMS, DROPPED, ENTRY, ADDED}

_decode: Final = msgspec.msgpack.Decoder(OldHistory).decode


def due_histories(view: StateView, run: Run, cutoff: int) -> list[OldHistory]:
    """Return the oldest histories that have not expired yet, and were deleted by `cutoff` (Unix ms)."""
    due: list[OldHistory] = []
    for number in range(run.expired_histories + 1, run.old_histories + 1)[:MAX_HISTORIES]:
        data = view.get("values", series_key(run.no, OLD_HISTORY, number))
        if data is None or (history := _decode(data)).deleted_at > cutoff:
            break
        due.append(history)
    return due


def expiry_commands(view: StateView, run: Run, histories: Sequence[OldHistory]) -> Iterator[ExpirePayloads]:
    """Yield the commands that expire the result of `due_histories`. Apply each before taking the next.

    Events go first, because reading one needs the rows that name its step. The sequence can therefore stop anywhere,
    and start again.
    """
    count = run.expired_histories + len(histories)
    latest = {history.scope: history for history in histories}
    for batches in batched(_EventFilter(view, run, latest).scan(), BATCH_SIZE, strict=False):
        events = tuple(batch for batch in batches if batch is not None)
        yield ExpirePayloads(run.no, count, events=events)
    for keys in batched(_obsolete_keys(view, run.no, histories), BATCH_SIZE, strict=False):
        yield ExpirePayloads(run.no, count, values=tuple(key.removeprefix(run_key(run.no)) for key in keys))
    for answers in batched((number for history in histories for number in history.answers), BATCH_SIZE, strict=False):
        yield ExpirePayloads(run.no, count, answers=answers)
    yield ExpirePayloads(
        run.no,
        count,
        streamed=histories[-1].streamed,
        logs_expired_at=latest[0].deleted_at if 0 in latest else 0,
        is_last=True,
    )


def _obsolete_keys(view: StateView, run: int, histories: Sequence[OldHistory]) -> Iterator[bytes]:
    """Yield the keys of the rows in `values` that are deleted outright."""

    def keys(start: bytes, stop: bytes, slots: frozenset[int]) -> Iterator[bytes]:
        rows = view.pages("values", start, stop, group=run_key(run))
        return (key for key, _ in rows if len(key) == len(start) and key[-1] in slots)

    for history in histories:
        first_call = value_key(run, history.scope, history.first, 0)
        yield from keys(first_call, value_key(run, history.scope, history.end, 0), STEP_SLOTS)
        for scope in history.scopes:
            yield from keys(value_key(run, scope, 0, 0), value_key(run, scope + 1, 0, 0), SCOPE_SLOTS)
    yield from keys(series_key(run, CHUNKS, 0), series_key(run, CHUNKS, histories[-1].streamed), frozenset({CHUNKS}))
    # A chunk of archived logs mixes steps, so it expires only with a history of the run's own flow.
    if index := max((history.index for history in histories if history.scope == 0), default=0):
        yield from keys(value_key(run, NONE, 0, 0), value_key(run, NONE, index & NONE, 0), frozenset({LOG_CHUNK}))


class _EventFilter:
    """A filter for the events of the flows' old histories. `latest` has the last expiring history of each scope.

    The events of the run itself stay, as do those of any steps around a restarting sub-flow.
    """

    def __init__(self, view: StateView, run: Run, latest: dict[int, OldHistory]) -> None:
        self._view = view
        self._run = run
        self._latest = latest
        self._restarted_at = {scope: self._find_restart(history) for scope, history in latest.items()}
        self._parents: dict[int, tuple[int, int]] = {}

    def _find_restart(self, history: OldHistory) -> int:
        """Return the log index at which the function restarted. Its later events belong to the next history."""
        ending = (history.scope, history.function, RESTARTED)
        for batch in self._view.history_before(self._run, history.index):
            if any((event.scope, event.ordinal, event.reason) == ending for event in batch.events):
                return batch.index
        return 0

    def scan(self) -> Iterator[tuple[int, bytes | None] | None]:
        """Yield the log index and the new row of each batch that changes, and None for each other."""
        end = max(history.index for history in self._latest.values())
        for batch in takewhile(lambda batch: batch.index < end, self._view.history(self._run)):
            remaining = [event for event in batch.events if not self._is_expired(batch, event)]
            if len(remaining) == len(batch.events):
                yield None
            else:
                yield batch.index, msgspec.msgpack.encode((batch.wall, remaining)) if remaining else None

    def _is_expired(self, batch: Happened, event: HistoryEvent) -> bool:
        if (event.scope, event.ordinal) == (0, NONE):  # a buffered signal is an event of the run
            return event.kind == "answered" and batch.index < max(self._restarted_at.values())
        scope, ordinal = event.scope, event.ordinal
        while scope != NONE:
            if (history := self._latest.get(scope)) is not None:
                if ordinal >= history.node_count and batch.index < history.index:
                    return True
                if ordinal == history.function and batch.index < self._restarted_at[scope]:
                    return True
            scope, ordinal = self._parent_of(scope)
        return False

    def _parent_of(self, number: int) -> tuple[int, int]:
        """Return the scope and the ordinal of the step that opened a scope."""
        if number not in self._parents:
            scope = self._view.scope(self._run.no, number) or self._view.dropped_scope(self._run.no, number)
            self._parents[number] = (NONE, NONE) if scope is None else (scope.parent_scope, scope.parent_ordinal)
        return self._parents[number]
