"""The client-facing request handlers of a simulated process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Literal

from attrs import define

from graft.errors import Rejected
from graft.raft import events as ev
from graft.raft.driver.requests import StateRead
from tests.simulators.raft.checks.invariants import Violation
from tests.simulators.raft.process import SimulatedProcess


@define
class ClientResponse:
    """A response: `done` with a value and its log index, `refused` if it certainly had no effect, or `unknown`."""

    outcome: Literal["done", "refused", "unknown"]
    value: int | bool | None = None
    index: int = 0
    leader: str | None = None
    reason: str = ""


Reply = Callable[[ClientResponse], None]


class Service:
    """The requests of one process. `pending` counts open ones by kind, and `leased` counts lease reads."""

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self.pending: Counter[str] = Counter()
        self.leased = 0

    def busy(self) -> str:
        """Describe the pending requests, or return ""."""
        return ", ".join(f"{count} {name}" for name, count in self.pending.items() if count)

    def write(self, data: bytes, reply: Reply) -> None:
        def done(applied: tuple[int, bool]) -> None:
            self.pending["writes"] -= 1
            index, answer = applied
            reply(ClientResponse("done", answer, index))

        self.pending["writes"] += 1
        self.process.run_callback(
            self._submit, self.process.replica.propose, data, done, self._on_rejection("writes", reply)
        )

    def read(self, key: str, needed: int, lease: bool, reply: Reply) -> None:
        """Start a read that must observe `needed`, the highest index acknowledged when it was sent."""
        process = self.process
        newest_term = max(process.ledger.leaders, default=0)

        def query() -> tuple[int | None, int]:
            return process.registers.read(key), process.replica.applied

        def done(seen: tuple[int | None, int]) -> None:
            self.pending["reads"] -= 1
            value, applied = seen
            self._served(read, newest_term)
            process.ledger.record_read(applied, needed, process.identity)
            reply(ClientResponse("done", value, applied))

        self.pending["reads"] += 1
        read = StateRead(query, done, self._on_rejection("reads", reply), lease)
        process.run_callback(self._submit, process.replica.read, read)

    def _served(self, read: StateRead, newest_term: int) -> None:
        """Check a read against the newest term that had a leader when it arrived.

        Later leaders do not matter, because their writes are concurrent with the read.
        """
        process = self.process
        deposed = newest_term > process.watch.term
        if read.valid_until is not None:
            process.fired["reached.lease_read"] += 1
            self.leased += 1
            if deposed:
                raise Violation("S23", f"{process.identity} serves a lease read although a later term has a leader")
        if deposed:
            process.fired["reached.read_in_old_term"] += 1

    def request(self, event: Callable[[int], ev.Event], reply: Callable[[str], None]) -> None:
        """Request a membership change, transfer or version. `reply` receives the rejection reason, or ""."""

        def done(_: None) -> None:
            self.pending["requests"] -= 1
            reply("")

        refused = self._on_rejection("requests", lambda answer: reply(answer.reason))
        self.pending["requests"] += 1
        self.process.run_callback(self._submit, self.process.replica.request, event, done, refused)

    def _on_rejection(self, kind: str, reply: Reply) -> Callable[[Exception], None]:
        def refused(error: Exception) -> None:
            assert isinstance(error, Rejected)
            self.pending[kind] -= 1
            outcome: Literal["refused", "unknown"] = "unknown" if error.reason == "unknown" else "refused"
            reply(ClientResponse(outcome, leader=error.leader, reason=error.reason))

        return refused

    def _submit(self, method: Callable[..., None], *args: Any) -> None:
        method(*args)
        self.process.poll()
