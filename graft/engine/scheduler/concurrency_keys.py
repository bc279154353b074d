"""An index of the holders and waiters of concurrency keys."""

from __future__ import annotations

from graft.engine.backlog import rows
from graft.engine.backlog.shelf import Shelf
from graft.engine.records import NONE, Run, Step
from graft.engine.scheduler.queue import ReadyQueue
from graft.ids import StepKey

Owner = StepKey
"""A step, or a run: `(run, 0, NONE)`."""


def run_owner(run: int) -> Owner:
    return (run, 0, NONE)


def owner_of(record: Run | Step) -> Owner:
    return run_owner(record.no) if isinstance(record, Run) else (record.run, record.scope, record.ordinal)


def line_name(key: str, number: int) -> str:
    """Return the name of a line at a key's gate. No key has it, since the names of flows have no spaces."""
    return f"rate {number:x} {key}"


def gate_of(name: str) -> str:
    """Return the key in a `line_name`, or an empty string for the name of a key."""
    return name.split(" ", 2)[2] if name.startswith("rate ") else ""


def flow_key(flow: str, key: str) -> str:
    """Return the full name of a flow's key, given the flow's stored name and the evaluated `concurrency.key`."""
    return f"{flow}:{key}" if key else flow


class KeyIndex:
    """Holders and waiters by key. `freed` lists the keys whose next waiter may now be admissible.

    `holders` and `queue` have only the runs in memory. The counts include shelved ones. The lines at gates have waiters
    here too, but no holders.
    """

    def __init__(self, shelf: Shelf) -> None:
        self._shelf = shelf
        self.holders: dict[str, dict[Owner, None]] = {}
        self.queue: ReadyQueue[str, Owner] = ReadyQueue()
        self.freed: dict[str, None] = {}

    def hold(self, key: str, owner: Owner) -> None:
        self.holders.setdefault(key, {})[owner] = None

    def wait(self, key: str, owner: Owner, position: int) -> None:
        self.queue.push(key, owner, position)
        self.freed[key] = None

    def leave(self, key: str, owner: Owner) -> None:
        """Remove a holder or a waiter."""
        holders = self.holders.get(key, {})
        if owner in holders:
            del holders[owner]
            if not holders:
                del self.holders[key]
        self.queue.discard(key, owner)
        self.freed[key] = None

    def held(self, key: str) -> int:
        return len(self.holders.get(key, ())) + self._shelf.number(rows.holder_count(key))

    def count_waiting(self, key: str) -> int:
        return self.queue.count(key) + self._shelf.number(rows.waiter_count(key))

    def all_holders(self, key: str) -> list[Owner]:
        """Return the holders in order, including shelved ones."""
        holders = list(self.holders.get(key, ()))
        for row in self._shelf.index(rows.key_holders(key)):
            scope, ordinal = rows.HOLDER.unpack_from(row)
            holders.append((rows.run_of(row), scope, ordinal))
        return sorted(holders)

    def shelved_head(self, key: str) -> tuple[Owner, int] | None:
        """Return the first waiter and the key's limit according to it, if that waiter is shelved."""
        row = self._shelf.first(rows.key_waiters(key)) if self._shelf.number(rows.waiter_count(key)) else None
        if row is None:
            return None
        position, limit, scope, ordinal = rows.WAITER.unpack_from(row)
        if self.queue.has_line(key) and self.queue.head(key)[0] < position:
            return None
        return (rows.run_of(row), scope, ordinal), limit

    def head(self, key: str) -> tuple[int, Owner] | None:
        """Return the position and the first waiter, in memory or shelved."""
        heads = [self.queue.head(key)] if self.queue.has_line(key) else []
        if (row := self._shelf.first(rows.key_waiters(key))) is not None:
            position, _, scope, ordinal = rows.WAITER.unpack_from(row)
            heads.append((position, (rows.run_of(row), scope, ordinal)))
        return min(heads, default=None)

    def waiting(self, key: str) -> list[Owner]:
        """Return the waiters in memory, in order."""
        return [owner for _, owner in sorted(self.queue.waiting(key))]
