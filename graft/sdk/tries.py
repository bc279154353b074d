"""Tracking of the starts that may have created a run without a definite reply."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import Factory, define

from graft.client.failover import is_rate_limited
from graft.errors import Denied, GraftError, Rejected, UsageError


@define
class Tries:
    """The tries of some starts, by index. A refusal rules out only its own try, and never an earlier one.

    Attributes:
        effective: The starts of which some try may have reached a member without being refused. It may lack
            those that were accepted.
    """

    effective: set[int] = Factory(set)
    _only_now: set[int] = Factory(set)  # those for which that can only be the current try

    def begin(self, indexes: Iterable[int]) -> None:
        """Record an attempt before it sends anything, since it may be interrupted at any point."""
        self._only_now = set(indexes) - self.effective
        self.effective |= self._only_now

    def note_error(self, index: int, error: GraftError) -> None:
        """Record the reply to a try. Most errors, such as a full store, may follow a try that a member has repeated."""
        if index not in self._only_now or (isinstance(error, Rejected) and error.reason == "unknown_plan"):
            return  # A start whose plan was unknown is sent again as part of the same try.
        self._only_now.remove(index)
        if is_about_start(error) or isinstance(error, Denied) or is_rate_limited(error):
            self.effective.remove(index)

    def end(self, *, is_rest_unread: bool) -> None:
        """End an attempt, given whether it is certain that no member acts on the starts that have got no reply."""
        if is_rest_unread:
            self.effective -= self._only_now
        self._only_now = set()


def is_about_start(error: GraftError) -> bool:
    """Return whether an error refuses one start, and says nothing about the others."""
    return isinstance(error, UsageError) or (isinstance(error, Rejected) and error.reason == "too_large")
