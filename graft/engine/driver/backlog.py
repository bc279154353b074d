"""The leader's proposals to shelve and wake runs (`graft.engine.backlog.policy`)."""

from __future__ import annotations

import math
from functools import partial

from graft.engine import Applied, Engine
from graft.engine.backlog import policy
from graft.engine.commands import Command, StartRun
from graft.engine.driver.engine_time import RETRY_SECONDS, EngineTime
from graft.engine.driver.orders import Order, ProposeCommand
from graft.interfaces import Clock


class Backlog:
    """The driver of a policy, with one round of commands in flight."""

    def __init__(self, engine: Engine, time: EngineTime, clock: Clock) -> None:
        self._engine = engine
        self._time = time
        self._clock = clock
        # True while the store is too full for runs to continue (`graft.service.maintenance.store_space`).
        self.is_stopped = False
        self.reset()

    def reset(self) -> None:
        """Forget all choices, at the start or the end of a term."""
        self._policy = policy.Policy(self._engine.state, policy.WINDOW)
        self._in_flight: set[int] = set()
        # The last entry that needs no further round, or -1 if another round is needed in any case.
        self._seen = -1
        self._overlooked = 0  # the starts since the latest round that have not caused another
        self._not_before = -math.inf
        self._due_at = math.inf

    def before_apply(self, index: int, command: Command) -> None:
        """Leave a start to a round that is due soon. Otherwise each would be followed by an entry that shelves it."""
        if type(command) is not StartRun or self._seen != self._engine.applied:
            return
        is_due_soon = self._due_at <= self._clock.monotonic() + policy.REVIEW_MS / 1000
        if is_due_soon and self._policy.may_overlook(command, self._overlooked):
            self._overlooked += 1
            self._seen = index

    @property
    def has_more(self) -> bool:
        return self._policy.is_needed and self.next_deadline <= self._clock.monotonic()

    @property
    def is_moving(self) -> bool:
        """True while a round of commands is in flight, or waits for more starts or to be repeated."""
        return bool(self._in_flight or self._overlooked) or self._clock.monotonic() < self._not_before

    @property
    def next_deadline(self) -> float:
        """The monotonic time of the next round."""
        if self._in_flight or not self._policy.is_needed:
            return math.inf
        return self._due_at if self._seen == self._engine.applied else self._clock.monotonic()

    def poll(self) -> list[Order]:
        now = self._clock.monotonic()
        self._overlooked = 0
        if self._in_flight or not self._policy.is_needed:
            return []
        if self.is_stopped:
            self._not_before = now + policy.REVIEW_MS / 1000
        if now < self._not_before:
            self._seen = self._engine.applied
            self._due_at = self._not_before
            return []
        stamp = self._time.stamp()
        commands = self._policy.commands(**stamp)
        idle_ms = 0 if commands else self._policy.idle_ms(**stamp)
        self._seen = self._engine.applied
        self._due_at = math.inf if idle_ms is None else now + idle_ms / 1000
        self._in_flight = set(range(len(commands)))
        orders: list[Order] = []
        for number, command in enumerate(commands):
            on_response = partial(self._on_response, self._in_flight, number)
            orders.append(ProposeCommand(command, on_response, on_response))
        return orders

    def _on_response(self, in_flight: set[int], number: int, result: object) -> None:
        """Count a response towards its own round, which may be one of an earlier term."""
        in_flight.discard(number)
        self._seen = -1
        if not isinstance(result, Applied) or result.refused is not None:
            self._not_before = self._clock.monotonic() + RETRY_SECONDS
