"""Write-back of changed records: immediately for readers (`preview`), and periodically for the store (`drain`).

Records change with almost every entry, but few versions are read or stored, so encoding and hashing are deferred. Each
member drains on its own schedule, which must not affect `apply`.

A drain also evicts finished steps, scopes and runs from memory.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from graft.engine.effects import Change, LazyChange
from graft.engine.records import NONE, UNDO, Meta, Record, Run, Scope, Step, encode_record, row_hash
from graft.engine.state import HASH_KEY, MASK, State
from graft.statuses import FINAL

MAX_PREVIEWED: Final = 4096  # records; draining this many takes a few milliseconds


def is_due(s: State) -> bool:
    """Return whether enough records are pending to drain without waiting for the store."""
    return len(s.previewed) > MAX_PREVIEWED


def _take_writes(s: State) -> list[Change]:
    """Return the writes for the driver. From now on, its view shows them and the changed records."""
    writes = s.writes
    s.writes = []
    s.deletions.clear()
    s.shelf.forget_writes()
    return writes


def preview(s: State) -> tuple[list[Change], list[LazyChange]]:
    """Return the changes since the last preview or drain, without evicting anything.

    Each record is returned once, with a function that encodes its current value.
    """
    changes = _take_writes(s)
    lazy: list[LazyChange] = [] if s.previewed or not s.dirty else [(Meta.table, HASH_KEY, partial(_stored_hash, s))]
    lazy += [(record.table, record.key(), record.stored) for record in s.dirty if record not in s.previewed]
    s.previewed.update(s.dirty)
    s.dirty.clear()
    return changes, lazy


def drain(s: State) -> list[Change]:
    """Encode all records changed since the last drain, and return them with the writes not yet previewed."""
    changes = _take_writes(s)
    records, total = s.previewed | s.dirty, s.hash
    for record in records:
        if record.deleted:
            if record.hash or record in s.previewed:
                changes.append((record.table, record.key(), None))
            new_hash = 0
            if type(record) is Scope and (record.run, record.no) not in s.scopes:
                s.journals.get(record.run, {}).pop(record.no, None)
                if record.template:
                    s.added.get(record.run, {}).pop(record.no, None)
        else:
            change = record.table, record.key(), encode_record(record)
            changes.append(change)
            new_hash = row_hash(*change)
            if not s.keep and (evict := _EVICT.get(type(record))) is not None:
                evict(s, record)
        total += new_hash - record.hash
        record.hash = new_hash
    s.hash, s.previewed, s.dirty = total & MASK, {}, {}
    s.drop_shelved()
    if len(s.plans) > s.max_plans:
        s.evict_plans()
    changes.append((Meta.table, HASH_KEY, _stored_hash(s)))
    return changes


def state_hash(s: State) -> int:
    """Return the value that `State.hash` will have after the next drain, without side effects."""
    return (s.hash + sum(_hash_term(record) - record.hash for record in s.previewed | s.dirty)) & MASK


def _hash_term(record: Record) -> int:
    data = record.stored()
    return 0 if data is None else row_hash(record.table, record.key(), data)


def _stored_hash(s: State) -> bytes:
    return state_hash(s).to_bytes(8, "big")


# Eviction


def _may_be_rewound(s: State, run: int) -> bool:
    """Return whether an exception has parked a run, so that any command may need its finished steps."""
    root = s.scopes.get((run, 0))
    return root is not None and root.parking is not None


def _evict_step(s: State, step: Step) -> None:
    if step.status in FINAL and not step.earlier and not _may_be_rewound(s, step.run):
        scope = s.scopes.get((step.run, step.scope))
        if scope is None or (_all_edges_resolved(s, scope, step) and not s.may_be_undone(scope, step)):
            s.unindex(step)


def _all_edges_resolved(s: State, scope: Scope, step: Step) -> bool:
    """Return whether a finished step will never be looked up again."""
    if scope.node != NONE or step.ordinal == UNDO:
        return True
    if scope.history is not None:
        return scope.is_call(step.ordinal) and not s.journal_of(scope).is_kept(step.ordinal)
    graph, i = s.graph_of(scope), step.ordinal
    if (anchors := s.plan_in(scope).anchors) and graph.nodes[i].name in anchors:
        return False
    resolved = step.ok + step.bad + step.skipped + step.afters + step.catches
    return resolved >= graph.needs[i] + graph.afters[i] + graph.catches[i] and i not in graph.raced


def _evict_scope(s: State, scope: Scope) -> None:
    """Evict a finished scope, and any steps that were retained for lookups within it."""
    if scope.status != "ended" or scope.no == 0 or scope.retained_bound or s.may_be_undone(scope):
        return
    if _may_be_rewound(s, scope.run):
        return
    if scope.node == NONE and scope.run in s.runs:
        graph = s.graph_of(scope)
        for ordinal in (*range(len(graph.static.nodes)), *(graph.journal.calls if graph.journal else ())):
            if (step := s.steps.get((scope.run, scope.no, ordinal))) is not None:
                assert step.status in FINAL, f"{step} is live in the finished {scope}"
                s.unindex(step)
    s.unindex(scope)
    s.children.pop((scope.run, scope.no), None)
    if scope.history is not None and scope.run in s.runs and not s.journal_of(scope).undoable:
        del s.journals[scope.run][scope.no]  # otherwise its undo scope may still be in memory


def _evict_run(s: State, run: Run) -> None:
    if run.status in FINAL:
        s.evict_run(run.no)


_EVICT: Final[dict[type[Record], Callable[[State, Any], None]]] = {
    Step: _evict_step,
    Scope: _evict_scope,
    Run: _evict_run,
}
