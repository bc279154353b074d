"""Writes the turns of one lane, one after the other (`turns.py`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from graft.errors import StorageError
from graft.raft_driver.syncing import Syncer
from graft.raft_driver.turns import Lane, Transaction

FULL_SECONDS: Final = 1.0  # between two tries of a turn that a full disk refused


class Writer:
    """`synced(transaction)` is called on the Trio thread after each turn. It tells the replica, which tells `lane`."""

    def __init__(self, lane: Lane, syncer: Syncer, synced: Callable[[Transaction], None]) -> None:
        self._lane, self._syncer, self._synced = lane, syncer, synced
        self._wake = trio.Event()

    def look(self) -> None:
        """Have the next turn written, if there is one."""
        if self._lane.is_due:
            self._wake.set()

    async def run(self) -> None:
        """Run until cancelled. Raises what the store raises, unless the member can go on."""
        while True:
            while not self._lane.is_due:
                self._wake = trio.Event()
                await self._wake.wait()
            await self.write()

    async def write(self) -> None:
        """Write the next turn, if there is one."""
        transaction = self._lane.begin()
        if transaction is None:
            await trio.lowlevel.checkpoint()
            return
        try:
            await self._syncer.commit(transaction.turn)
        except StorageError as error:
            self._lane.failed(error)
            await trio.sleep(0 if self._lane.full is None else FULL_SECONDS)
        else:
            self._synced(transaction)

    def write_here(self, *, is_idle: bool = False) -> bool:
        """Write a turn in this thread, if the disk is so fast that another one would cost more. `is_idle`: this one has
        nothing else to do, so an ordinary disk is fast enough. Returns whether a turn was written."""
        is_quick = self._syncer.is_steady if is_idle else self._syncer.is_fast
        if not (self._lane.is_free and is_quick) or (transaction := self._lane.begin()) is None:
            return False
        try:
            self._syncer.commit_here(transaction.turn)
        except StorageError as error:
            self._lane.failed(error)
            return False
        self._synced(transaction)
        return True
