"""A determinism check that replays a data directory's log into an empty engine.

Each entry must reproduce the run's recorded events, and the final state hash must match the store. This is only
possible until the log is first compacted.
"""

from __future__ import annotations

from attrs import frozen

from graft.engine import Engine
from graft.engine.driver.state.loader import Loader
from graft.engine.driver.state.view import StateView
from graft.engine.engine import HASH_KEY
from graft.engine.records import Scope, Step, events_key
from graft.interfaces import Reader
from graft.service.queries.history import iter_commands
from graft.storage.memory import MemoryStore


@frozen
class LogReplay:
    """The result of a replay.

    Attributes:
        purged: The number of compacted entries. If nonzero, nothing was replayed.
        applied: The number of entries replayed.
        of_run: How many of them affected the run.
        differs_at: The first entry with different events or records, the last entry if only the state hash differs,
            or 0 if everything matches.
    """

    purged: int = 0
    applied: int = 0
    of_run: int = 0
    differs_at: int = 0
    state_hash: int = 0


def replay_log(store: Reader, run_id: str) -> LogReplay:
    """Replay the log and compare the results. Safe while another process writes to the store."""
    from graft.raft.driver.overlay import Overlay

    if (first := store.bounds().first) > 1:
        return LogReplay(purged=first - 1)
    last, state_hash = _applied_and_hash(store)
    run, engine, overlay = StateView(store).run_no(run_id), Engine(), Overlay()
    loading = Loader(engine, StateView(MemoryStore(), overlay))
    of_run = differs_at = index = 0
    written: dict[tuple[str, bytes], int] = {}  # the last entry to write each step and scope
    for index, command in iter_commands(store, 0, last):
        loading.apply(index, command)
        overlay.take(changes := engine.drain())
        for table, key, _ in changes:
            if table in (Step.table, Scope.table):
                written[table, key] = index
        key = events_key(run or 0, index)
        events = overlay.get("events", key)[1]
        of_run += events is not None
        if events != store.get("events", key):
            differs_at = differs_at or index
    if engine.state_hash() != state_hash:
        mismatches = (written_at for row, written_at in written.items() if overlay.get(*row)[1] != store.get(*row))
        differs_at = min(differs_at or index, min(mismatches, default=index))
    return LogReplay(0, last, of_run, differs_at, state_hash)


def _applied_and_hash(store: Reader) -> tuple[int, int]:
    """Return a consistent pair of applied index and state hash."""
    while True:
        applied, stored = store.bounds().applied, store.get("meta", HASH_KEY)
        if store.bounds().applied == applied:
            return applied, 0 if stored is None else int.from_bytes(stored, "big")
