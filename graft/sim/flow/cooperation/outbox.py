"""The simulation's relay for the starts that tasks make in transactions.

The task inserts a real row, so the database decides whether a start survives a rollback, a savepoint or a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from attrs import define

from graft.errors import UsageError
from graft.ids import OUTBOX_TABLE


@define
class UncommittedStart:
    """A start whose row has not been seen yet.

    Attributes:
        start: Starts the run.
        may_commit: Returns whether its task is still running.
        take_row: Deletes the row through the app's own connection, and returns whether it was there.
        was_missed: The row was absent when its task had ended.
    """

    start: Callable[[], None]
    may_commit: Callable[[], bool]
    take_row: Callable[[], bool]
    was_missed: bool = False


def is_outbox(table: str) -> bool:
    """Return whether a name such as `shop.db:graft_outbox` is that of an outbox, in any schema."""
    return table.endswith((f":{OUTBOX_TABLE}", f".{OUTBOX_TABLE}"))


class SimulatedOutbox:
    """The starts that await a commit. `read_tables` returns the committed rows, if the tasks run in a sandbox."""

    def __init__(self, read_tables: Callable[[], Mapping[str, Any]] | None) -> None:
        self._read_tables = read_tables
        self._starts: dict[str, UncommittedStart] = {}

    @property
    def is_sandboxed(self) -> bool:
        return self._read_tables is not None

    def add(self, token: str, start: UncommittedStart) -> None:
        self._starts[token] = start

    def relay(self, *, is_idle: bool) -> None:
        """Start the committed runs whenever one of their tasks has ended. Once no task is running, drop the others."""
        ended = [entry for entry in self._starts.values() if is_idle or not (entry.was_missed or entry.may_commit())]
        if not ended:
            return
        for token in self._committed_tokens():
            self._starts.pop(token).start()
        for entry in ended:
            entry.was_missed = True
        if is_idle:
            self._starts.clear()

    def _committed_tokens(self) -> list[str]:
        if self._read_tables is not None:
            stored = {row["token"] for name, rows in self._read_tables().items() if is_outbox(name) for row in rows}
            return [token for token in self._starts if token in stored]
        try:
            return [token for token, entry in self._starts.items() if entry.take_row()]
        except Exception as error:
            hint = "let the app's `outbox` connect to the test's database, and end the transaction in the task"
            raise UsageError(f"the outbox cannot be relayed: {type(error).__name__}: {error}", hint=hint) from error
