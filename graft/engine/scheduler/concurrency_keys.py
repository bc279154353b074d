"""An index of the holders and waiters of concurrency keys."""

from __future__ import annotations

from graft.engine.records import NONE
from graft.engine.scheduler.queue import ReadyQueue
from graft.ids import StepKey

Owner = StepKey
"""A step, or a run: `(run, 0, NONE)`."""


def run_owner(run: int) -> Owner:
    return (run, 0, NONE)


def flow_key(flow: str, key: str) -> str:
    """Return the full name of a flow's key, given the flow's stored name and the evaluated `concurrency.key`."""
    return f"{flow}:{key}" if key else flow


class KeyIndex:
    """Holders and waiters by key. `freed` lists the keys whose next waiter may now be admissible."""

    def __init__(self) -> None:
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
        return len(self.holders.get(key, ()))

    def waiting(self, key: str) -> list[Owner]:
        """Return the waiters in order."""
        return [owner for _, owner in sorted(self.queue.waiting(key))]
