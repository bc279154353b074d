"""Questions that wait for an answer: reads, and what operators ask of the cluster."""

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
from graft.raft_driver.proposals import Refused, ask, stopping
from graft.statuses import MAY_PASS, REFUSALS

Answered = fx.AnswerRead | fx.RefuseRead | fx.AnswerRequest


class StateRead(msgspec.Struct, eq=False):
    """A linearizable read: `look()` sees a state with everything that was acknowledged before the request.

    `done` gets what `look()` returned, or `refused` is called. `lease`: if the configuration allows it, the leader
    answers without asking the others. `patient`: it may wait for the leader's next heartbeats. `valid_until`: end of
    the lease that the answer rests on, by the clock of this member; None if a quorum was asked. `is_wanted`: somebody
    still waits for the answer.
    """

    look: Callable[[], Any]
    done: Callable[[Any], None]
    refused: Refused
    lease: bool = False
    patient: bool = False
    valid_until: float | None = None
    is_wanted: bool = True


class Requests:
    """The open requests of one process. `post` brings an event to the core."""

    def __init__(self, post: Callable[[ev.Event], None], clock: Clock, applied: int) -> None:
        self._post, self._clock, self._applied = post, clock, applied
        self._number = 0
        self._asked: dict[int, Callable[[Any], None]] = {}
        self._waits: list[tuple[int, int, Callable[[], None], Refused]] = []  # heap: (index to be applied, number, …)
        self._stopped = False

    def __len__(self) -> int:
        """The number of requests that the core has not answered."""
        return len(self._asked)

    def _ask(self, event: Callable[[int], ev.Event], answered: Callable[[Any], None]) -> None:
        self._number += 1
        self._asked[self._number] = answered
        self._post(event(self._number))

    def answer(self, request: int, effect: Answered) -> None:
        if not self._stopped:  # else it was refused, and the last turn is being written
            self._asked.pop(request)(effect)

    # Reads

    def read(self, read: StateRead) -> None:
        if self._stopped:
            read.refused(stopping())
        else:
            self._ask(lambda number: ev.ReadRequested(number, read.lease, read.patient), partial(self._may_read, read))

    def _may_read(self, read: StateRead, answer: fx.AnswerRead | fx.RefuseRead | None) -> None:
        if isinstance(answer, fx.AnswerRead):
            read.valid_until = answer.valid_until
            self.when_applied(answer.index, partial(self._look, read), read.refused)
        else:
            read.refused(stopping() if answer is None else _rejected(answer.reason, answer.leader))

    def _look(self, read: StateRead) -> None:
        if not read.is_wanted:
            return
        seen = read.look()
        if read.valid_until is not None and self._clock.monotonic() > read.valid_until:
            self.read(read)  # the lease ended meanwhile, and another leader may have acknowledged something since
        else:
            read.done(seen)

    def when_applied(self, index: int, reached: Callable[[], None], refused: Refused) -> None:
        """Call `reached` when the state covers the log up to `index`."""
        if self._stopped:
            refused(stopping())
        elif self._applied >= index:
            reached()
        else:
            self._number += 1
            heappush(self._waits, (index, self._number, reached, refused))

    def applied(self, index: int) -> None:
        self._applied = index
        while self._waits and self._waits[0][0] <= index:
            heappop(self._waits)[2]()

    # Operators

    def order(self, event: Callable[[int], ev.Event], done: Callable[[None], None], refused: Refused) -> None:
        """Ask for a membership change, a transfer, a version or a recovery."""

        def answered(answer: fx.AnswerRequest | None) -> None:
            if answer is None:
                refused(stopping())
            elif answer.reason:
                refused(_rejected(answer.reason, answer.leader))
            else:
                done(None)

        if self._stopped:
            refused(stopping())
        else:
            self._ask(event, answered)

    # The end

    def stop(self) -> None:
        """Refuse all open requests: this process stops."""
        self._stopped = True
        asked, self._asked = self._asked, {}
        for answered in asked.values():
            answered(None)
        waits, self._waits = self._waits, []
        for _, _, _, refused in waits:
            refused(stopping())


def _rejected(reason: str, leader: str | None) -> Rejected:
    text = REFUSALS[reason].meaning if reason in REFUSALS else f"the cluster refused it: {reason}"
    return Rejected(text, reason=reason, hint=ask(leader) if reason in MAY_PASS else None, leader=leader)
