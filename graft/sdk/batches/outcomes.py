"""The record of what has become of each call of a batch, and the error that reports it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import Factory, define

from graft.client.failover import is_transient
from graft.errors import Denied, GraftError, IncompleteBatch, Unreachable
from graft.sdk.handles import Run
from graft.sdk.outages import IN_DOUBT_HINT
from graft.sdk.waiters import BLOCKING, Waiter
from graft_dsl.python.prepared_calls import PreparedCall

MAX_LISTED_RANGES: Final = 5

_HOW_TO_REPEAT: Final = (
    "resolve the cause of each error, and then pass this error's `remaining` to `enqueue_many`, which starts no call "
    "twice; repeating the whole batch is safe only if each call has an `id`"
)


@define
class Outcomes:
    """The fates of a batch's calls, by position. A call that is in none of the collections has not been sent.

    Attributes:
        waiter: The caller's way to wait, which decides the kind of the handles in an error.
        calls: The calls in a form that is safe to repeat.
        accepted: The handles of the runs.
        refused: The errors that rule out a run.
        unknown: The calls of which some try may have reached a member without being refused.
        failure: The error that has stopped the batch, such as an outage.
    """

    waiter: Waiter
    calls: Sequence[PreparedCall[Any]]
    accepted: dict[int, Any] = Factory(dict)
    refused: dict[int, Exception] = Factory(dict)
    unknown: set[int] = Factory(set)
    failure: Exception | None = None

    def handles(self) -> list[Any]:
        """Return a handle for each call. Raises IncompleteBatch, or the error that has kept it from beginning."""
        if len(self.accepted) == len(self.calls):
            return [self.accepted[position] for position in range(len(self.calls))]
        if isinstance(self.failure, GraftError) and self.failure.hint:  # The batch knows this for each call.
            self.failure.hint = self.failure.hint.removesuffix(IN_DOUBT_HINT).rstrip() or None
        if self.failure is not None and not (self.accepted or self.refused or self.unknown or _is_outage(self.failure)):
            raise self.failure
        lines = [self.describe()]
        if self.refused:
            first = min(self.refused)
            lines.append(f"calls[{first}]: {self.refused[first]}")
        if self.failure is not None:
            lines.append(f"it stopped because of: {self.failure}")
        accepted = dict(sorted(self.accepted.items()))
        if self.waiter is BLOCKING:
            accepted = {position: Run(handle) for position, handle in accepted.items()}
        raise IncompleteBatch(
            "\n  ".join(lines),
            hint=_HOW_TO_REPEAT,
            accepted=accepted,
            refused=dict(sorted(self.refused.items())),
            unknown=sorted(self.unknown),
            unsent=self._unsent(),
            remaining=[call for position, call in enumerate(self.calls) if position not in self.accepted],
            failure=self.failure,
        ) from self.failure or next(iter(self.refused.values()))

    def describe(self) -> str:
        groups = {
            "accepted": sorted(self.accepted),
            "refused": sorted(self.refused),
            "may have been accepted": sorted(self.unknown),
            "not sent": self._unsent(),
        }
        parts = [f"{len(group)} {fate} ({_format_positions(group)})" for fate, group in groups.items() if group]
        return f"`enqueue_many` is incomplete: {', '.join(parts)}"

    def _unsent(self) -> list[int]:
        sent = {*self.accepted, *self.refused, *self.unknown}
        return [position for position in range(len(self.calls)) if position not in sent]


def _is_outage(error: Exception | None) -> bool:
    """Return whether an error may pass without any change on the caller's side."""
    if isinstance(error, Unreachable):
        return not error.is_permanent
    return isinstance(error, GraftError) and not isinstance(error, Denied) and is_transient(error)


def _format_positions(positions: Sequence[int]) -> str:
    """Return sorted positions as in `calls 0-3, 7`."""
    ranges: list[list[int]] = []
    for position in positions:
        if ranges and ranges[-1][1] == position - 1:
            ranges[-1][1] = position
        else:
            ranges.append([position, position])
    texts = [str(first) if first == last else f"{first}-{last}" for first, last in ranges[:MAX_LISTED_RANGES]]
    if len(ranges) > MAX_LISTED_RANGES:
        texts.append("…")
    return f"{'call' if len(positions) == 1 else 'calls'} {', '.join(texts)}"
