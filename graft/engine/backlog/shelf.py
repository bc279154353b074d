"""The engine's access to shelved runs and their indexes.

Other stored data is loaded before a command is applied (`graft.engine.prefetch`). That cannot work here: which key a
step asks for, or which run ends and has callers, is known only halfway through. So the driver lends the engine a
reader. It returns only replicated data, which keeps `apply` a function of the log.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Protocol

from graft.engine.backlog import rows
from graft.engine.effects import Change
from graft.engine.graph import PlanGraph, plan_graph
from graft.engine.journal import Journal
from graft.engine.records import NONE, PARAMS, Run, Scope, Step, decode_record, run_key, value_key
from graft.plan import decode

MAX_HEADS: Final = 4096


class Source(Protocol):
    """The stored state, including all that the engine has previewed or drained."""

    def get(self, table: str, key: bytes) -> bytes | None: ...

    def index(self, prefix: bytes, start: bytes) -> Iterator[bytes]:
        """Yield the rest of each key in the `keys` table that has a prefix, in order, from `prefix + start`."""

    def load_run(self, run: int) -> None:
        """Load those of a run's records, plans and journals into the engine that it lacks."""


class ReadFailed(Exception):
    """The `Source` has raised the cause. Only this member is affected, so it must stop instead of pausing the run."""


class Unwritten(NamedTuple):
    """The in-memory state of a shelved run, which is kept until the next drain has encoded it."""

    run: Run
    records: list[Scope | Step]
    added: dict[int, PlanGraph]
    journals: dict[int, Journal]


class Shelf:
    """A reader that lays the engine's latest writes over its `Source`."""

    def __init__(self, writes: Callable[[], list[Change]], is_used: Callable[[], bool]) -> None:
        self.source: Source | None = None
        self.unwritten: dict[int, Unwritten] = {}
        # On a leader with many runs: those that have changed since its policy examined them.
        self.touched: dict[int, None] | None = None
        # At most this many timers in memory belong to runs that were shelved.
        self.stale_timers = 0
        self._heads: dict[tuple[bytes, bytes], bytes | None] = {}
        self._writes = writes
        self._is_used = is_used
        self.forget_writes()

    def forget_writes(self) -> None:
        """Start over, after the engine's writes were handed to the driver or rolled back."""
        self._pending: dict[bytes, dict[bytes, bytes | None]] = {}
        self._seen = 0

    def forget_heads(self) -> None:
        """Empty the cache of `first`, after an index has changed."""
        self._heads.clear()

    def _pending_under(self, key: bytes) -> dict[bytes, bytes | None]:
        """Return the latest writes that share a key's prefix."""
        writes = self._writes()
        for table, written, value in writes[self._seen :]:
            if table == "keys":
                self._pending.setdefault(written[: rows.PREFIX_BYTES], {})[written] = value
        self._seen = len(writes)
        return self._pending.get(key[: rows.PREFIX_BYTES], {})

    def _stored(self, table: str, key: bytes) -> bytes | None:
        try:
            return None if self.source is None else self.source.get(table, key)
        except Exception as error:
            raise ReadFailed(error) from error

    def _get(self, key: bytes) -> bytes | None:
        return self.row(key) if self._is_used() else None

    def row(self, key: bytes) -> bytes | None:
        """Return a row of the `keys` table, even while no run is shelved."""
        pending = self._pending_under(key)
        return pending[key] if key in pending else self._stored("keys", key)

    def number(self, key: bytes) -> int:
        """Return the value of a counter, or of another row that holds a number. It is 0 while no run is shelved."""
        return int.from_bytes(self._get(key) or b"", "big")

    def has(self, run: int, index: bytes = rows.SHELVED) -> bool:
        """Return whether a run is shelved, or is in another index whose rows are just run numbers."""
        return self._get(index + run_key(run)) is not None

    def index(self, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
        """Yield the rows of an index without its prefix, from `start`. Do not change it during the iteration."""
        return self.scan(prefix, start) if self._is_used() else iter(())

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
        """Like `index`, but it also reads while no run is shelved."""
        pending = {
            key[len(prefix) :]: value for key, value in self._pending_under(prefix).items() if key.startswith(prefix)
        }
        added = sorted(row for row, value in pending.items() if value is not None and row >= start)
        try:
            stored = () if self.source is None else self.source.index(prefix, start)
            yield from heapq.merge(added, (row for row in stored if row not in pending))
        except Exception as error:
            raise ReadFailed(error) from error

    def first(self, prefix: bytes, start: bytes = b"") -> bytes | None:
        """Return the first row of `index`. It is cached, since the leader asks after every entry."""
        if (prefix, start) not in self._heads:
            if len(self._heads) >= MAX_HEADS:
                self.forget_heads()
            self._heads[prefix, start] = next(self.index(prefix, start), None)
        return self._heads[prefix, start]

    def weight(self, run: int) -> int:
        """Return the `Waits.weight` of a shelved run."""
        return self.number(rows.SHELVED + run_key(run))

    def record(self, no: int) -> Run | None:
        """Return the record of a run if it is shelved. It must not be edited."""
        if no in self.unwritten:
            return self.unwritten[no].run
        return self.stored_record(no) if self.has(no) else None

    def stored_record(self, no: int) -> Run | None:
        """Return a copy of a run's stored record, which is current if the engine does not hold the run."""
        data = self._stored("runs", run_key(no))
        run = None if data is None else decode_record("runs", data)
        return run if isinstance(run, Run) else None

    def params(self, run: int) -> bytes:
        """Return the params of a run as they are stored."""
        key = value_key(run, 0, NONE, PARAMS)
        pending = (value for table, written, value in reversed(self._writes()) if written == key and table == "values")
        return next(pending, None) or self._stored("values", key) or b"{}"

    def plan(self, hash: str) -> PlanGraph:
        """Read a plan that is pinned, and that a drain has evicted or a restart has not loaded."""
        data = self._stored("plans", bytes.fromhex(hash))
        try:
            return plan_graph(decode(data or b""), hash)
        except Exception as error:
            raise ReadFailed(error) from error

    def load(self, run: int) -> None:
        try:
            if self.source is not None:
                self.source.load_run(run)
        except Exception as error:
            raise ReadFailed(error) from error
