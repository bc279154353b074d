"""The interfaces between the sans-IO cluster protocols and their drivers.

`leases` and `submission` are state machines that never block and never import Trio. Their inputs are method calls and
callbacks, and they act only through the interfaces below. `graft.member.cluster.drivers` runs them on Trio, and
`graft.sim.flow.process` runs the same code on the simulator's event heap.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from graft import raft
from graft.engine import Engine
from graft.engine.commands import Command, RegisterMember
from graft.engine.driver.attempts import Attempts
from graft.engine.driver.observer import MemberObserver
from graft.errors import StoreFull
from graft.raft.driver.proposals import ErrorCallback, ResultCallback


class RaftLog(Protocol):
    """The non-blocking subset of `graft.raft.driver.driver.RaftDriver`."""

    @property
    def leader(self) -> str | None: ...
    @property
    def leads(self) -> bool: ...
    @property
    def applied(self) -> int: ...
    @property
    def version(self) -> int: ...
    @property
    def full(self) -> StoreFull | None: ...
    @property
    def configuration(self) -> raft.Configuration: ...
    def propose(
        self, command: Command, done: ResultCallback, refused: ErrorCallback, /, *, is_last: bool = False
    ) -> None: ...
    def when_applied(self, index: int, reached: Callable[[], None], refused: ErrorCallback, /) -> None: ...
    def notify_commit(self, member: str, /) -> None: ...


class MemberHost(Protocol):
    """The non-blocking subset of `graft.engine.driver.host.Host`."""

    engine: Engine
    attempts: Attempts

    @property
    def member(self) -> str: ...
    @property
    def driver(self) -> RaftLog: ...
    @property
    def observers(self) -> Sequence[MemberObserver]: ...
    @property
    def leads(self) -> bool: ...
    @property
    def registration_is_stale(self) -> bool: ...
    def stamp(self) -> dict[str, Any]: ...
    def registration(self) -> RegisterMember: ...
    def start_held(self) -> None: ...
    def lose_attempts(self) -> None: ...
    def new_incarnation(self) -> None: ...


class Runtime(Protocol):
    """The operations that involve waiting."""

    def now(self) -> float:
        """Return the current time on the clock that `call_later` uses."""

    def call_later(self, seconds: float, callback: Callable[..., None], *args: Any) -> None:
        """Schedule a callback. Callbacks run in deadline order, and never before this method returns."""

    def read_index(self, done: Callable[[int | Exception], None], *, patient: bool) -> None:
        """Confirm leadership with a quorum, then pass the applied index or the error to `done`.

        A `patient` read waits for the next regular heartbeats instead of triggering a round. On a follower,
        it waits longer for the leader's reply.
        """


class Timer:
    """A one-shot timer that can be restarted and cancelled."""

    def __init__(self, runtime: Runtime, callback: Callable[[], None]) -> None:
        self._runtime, self._callback = runtime, callback
        self._generation = 0
        self.is_pending = False

    def start(self, seconds: float) -> None:
        self._generation += 1
        self.is_pending = True
        self._runtime.call_later(seconds, self._fire, self._generation)

    def cancel(self) -> None:
        self.is_pending = False

    def expedite(self) -> None:
        """Fire as soon as possible, if the timer is pending."""
        if self.is_pending:
            self.start(0)

    def _fire(self, generation: int) -> None:
        if self.is_pending and generation == self._generation:
            self.is_pending = False
            self._callback()
