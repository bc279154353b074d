"""The interface to the state behind one variable of `[sim.services]`."""

from __future__ import annotations

from typing import Protocol

from graft.sim.full.snapshots import Snapshot
from graft.sim.full.tables import Table

Address = tuple[str, int] | str
"""An IP address and a port, or the path of a Unix socket."""


class Database(Protocol):
    """A disposable database that belongs to one variable in one simulating process. Methods raise `UsageError`."""

    @property
    def upstream(self) -> Address:
        """The address of the server."""

    def url(self, host: str, port: int) -> str:
        """Return the variable's value, given the address of the proxy. It may contain a password."""

    def mark(self) -> None:
        """Remember the present state, which is what imports have written. Until then, it is the empty state."""

    def reset(self) -> None:
        """Return to the marked state without closing any connection. No client may be in a transaction."""

    def describe(self) -> object:
        """Return a value whose `repr` is the same for databases that have the same state and can share copies."""

    def save_copy(self) -> bytes:
        """Copy the present state for other processes. PostgreSQL's clients must have disconnected."""

    def load_copy(self, copy: bytes) -> None:
        """Replace the state with what `save_copy` has returned. PostgreSQL's clients must have disconnected."""

    def tables(self) -> dict[str, Table]:
        """Return the committed state, by names such as `DATABASE_URL:orders`."""

    def snapshot(self) -> Snapshot:
        """Return the committed state that runs are compared by, under the same names."""

    def close(self) -> None:
        """Disconnect. The data is removed with the server."""
