"""Tracking of pending reads and administrative requests."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from typing import Any

import msgspec

from graft.errors import Rejected
from graft.interfaces import Clock
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.driver.proposals import ErrorCallback, retry_hint, stopping_error
from graft.statuses import REJECTION_REASONS, TRANSIENT_REASONS

Response = fx.AnswerRead | fx.RefuseRead | fx.AnswerRequest


class StateRead(msgspec.Struct, eq=False):
    """A linearizable read: `query` sees every write acknowledged before the request, and `done` gets its result.

    `lease` lets the leader skip the quorum check, if lease reads are enabled; `valid_until` is then the lease's expiry
    on the local clock. A `deferrable` read may wait for the next scheduled heartbeat. `is_wanted` is cleared when the
    caller stops waiting.
    """

    query: Callable[[], Any]
    done: Callable[[Any], None]
    rejected: ErrorCallback
    lease: bool = False
    deferrable: bool = False
    valid_until: float | None = None
    is_wanted: bool = True


class _Waiter(msgspec.Struct, frozen=True, order=True):
    """A wait for `index` to be applied. The unique `number` breaks ties in arrival order."""

    index: int
    number: int
    reached: Callable[[], None]
    rejected: ErrorCallback


class Requests:
    """The pending requests of one process. `post` queues an event for the core."""

    def __init__(self, post: Callable[[ev.Event], None], clock: Clock, applied: int) -> None:
        self._post, self._clock, self._applied = post, clock, applied
        self._number = 0
        self._callbacks: dict[int, Callable[[Any], None]] = {}
        self._waiters: list[_Waiter] = []  # a heap
        self._stopped = False

    def __len__(self) -> int:
        """Return the number of requests awaiting a response from the core."""
        return len(self._callbacks)

    def _submit(self, event: Callable[[int], ev.Event], on_response: Callable[[Any], None]) -> None:
        self._number += 1
        self._callbacks[self._number] = on_response
        self._post(event(self._number))

    def resolve(self, request: int, effect: Response) -> None:
        if not self._stopped:  # otherwise it was already rejected, and the final flush is running
            self._callbacks.pop(request)(effect)

    def read(self, read: StateRead) -> None:
        if self._stopped:
            read.rejected(stopping_error())
        else:
            self._submit(
                lambda number: ev.ReadRequested(number, read.lease, read.deferrable), partial(self._on_read_index, read)
            )

    def _on_read_index(self, read: StateRead, response: fx.AnswerRead | fx.RefuseRead | None) -> None:
        if isinstance(response, fx.AnswerRead):
            read.valid_until = response.valid_until
            self.when_applied(response.index, partial(self._run_query, read), read.rejected)
        else:
            read.rejected(stopping_error() if response is None else _rejected(response.reason, response.leader))

    def _run_query(self, read: StateRead) -> None:
        if not read.is_wanted:
            return
        result = read.query()
        if read.valid_until is not None and self._clock.monotonic() > read.valid_until:
            self.read(read)  # the lease expired, so another leader may have acknowledged newer writes
        else:
            read.done(result)

    def when_applied(self, index: int, reached: Callable[[], None], rejected: ErrorCallback) -> None:
        """Call `reached` once the log is applied up to `index`."""
        if self._stopped:
            rejected(stopping_error())
        elif self._applied >= index:
            reached()
        else:
            self._number += 1
            heappush(self._waiters, _Waiter(index, self._number, reached, rejected))

    def on_applied(self, index: int) -> None:
        self._applied = index
        while self._waiters and self._waiters[0].index <= index:
            heappop(self._waiters).reached()

    def submit(self, event: Callable[[int], ev.Event], done: Callable[[None], None], rejected: ErrorCallback) -> None:
        """Submit a membership change, leadership transfer, version change or quorum recovery."""

        def on_response(response: fx.AnswerRequest | None) -> None:
            if response is None:
                rejected(stopping_error())
            elif response.reason:
                rejected(_rejected(response.reason, response.leader))
            else:
                done(None)

        if self._stopped:
            rejected(stopping_error())
        else:
            self._submit(event, on_response)

    def stop(self) -> None:
        """Reject all pending requests at shutdown."""
        self._stopped = True
        callbacks, self._callbacks = self._callbacks, {}
        for on_response in callbacks.values():
            on_response(None)
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            waiter.rejected(stopping_error())


def _rejected(reason: str, leader: str | None) -> Rejected:
    message = (
        REJECTION_REASONS[reason].meaning
        if reason in REJECTION_REASONS
        else f"the cluster rejected the request: {reason}"
    )
    return Rejected(
        message, reason=reason, hint=retry_hint(leader) if reason in TRANSIENT_REASONS else None, leader=leader
    )
