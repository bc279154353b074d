"""The interface between the Raft driver and the replicated state machine."""

from __future__ import annotations

from typing import Any, Protocol

from graft.engine import Change, LazyChange


class StateMachine(Protocol):
    """A replicated state machine. All methods are called on one thread and must not block."""

    @property
    def is_urgent(self) -> bool:
        """Whether other processes wait for effects, so that it pays to dispatch them after shorter slices."""
        ...

    def encode(self, command: Any) -> bytes: ...

    def decode(self, data: bytes) -> Any: ...

    def apply(self, index: int, command: Any) -> Any:
        """Apply a committed command. The result is passed to `dispatch` and to the proposer."""
        ...

    def preview(self) -> tuple[list[Change], list[LazyChange]]:
        """Return the state changes since the last `preview` or `drain`. Lazy changes are only for readers."""
        ...

    def drain(self) -> list[Change]:
        """Return the outstanding changes for the store, including the final value of each lazy one."""
        ...

    def dispatch(self, batch: list[Any]) -> None:
        """Execute the effects of these results, whose state changes are already readable."""
        ...

    def reset(self) -> None:
        """Reload from the store after a snapshot replaced the state."""
        ...
