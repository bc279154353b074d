"""The state machine behind the log, as the driver sees it."""

from __future__ import annotations

from typing import Any, Protocol

from graft.engine import Change, LazyChange


class StateMachine(Protocol):
    """The driver makes all calls, on one thread. They must not block."""

    def encode(self, command: Any) -> bytes: ...

    def decode(self, data: bytes) -> Any: ...

    def apply(self, index: int, command: Any) -> Any:
        """Apply a committed command. The result goes to `dispatch` and to whoever proposed the command."""
        ...

    def preview(self) -> tuple[list[Change], list[LazyChange]]:
        """State changes since the last call of this or `drain`. The lazy ones are only for readers."""
        ...

    def drain(self) -> list[Change]:
        """The same for the store, with a change for each that was lazy."""
        ...

    def dispatch(self, turn: list[Any]) -> None:
        """Carry out the effects of these results. The state changes can be read already."""
        ...

    def reset(self) -> None:
        """A snapshot replaced the state in the store: forget everything and load it again."""
        ...
