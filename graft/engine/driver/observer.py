"""Notifications that a member sends to `Host.observers`."""

from __future__ import annotations

from collections.abc import Sequence

from graft.engine import Happened


class MemberObserver:
    """A base class for observers, whose methods do nothing by default.

    Methods are called synchronously on the Trio thread. They must not block or raise.
    """

    # All members

    def run_started(self, run_id: str) -> None:
        """Handle a run that was requested from this member, in the context of that request."""

    def run_changed(self, batch: Happened) -> None:
        """Handle new events of a run."""

    def run_finished(self, number: int) -> None:
        """Handle a run that finished or was removed. A retried run finishes more than once."""

    def run_removed(self, run_id: str, plans: Sequence[str] = ()) -> None:
        """Handle the removal of a run with these plan hashes. Its id may be reused immediately."""

    def plans_released(self, plans: Sequence[str]) -> None:
        """Handle the deletion of deployed versions with these plan hashes."""

    def release_reduced(self, text: str) -> None:
        """Handle the message that a release of an app has removed schedules or triggers."""

    def tokens_changed(self, text: str, by: str) -> None:
        """Handle the audit message for a token that the user `by` created or revoked."""

    def runs_removed(self, text: str, by: str) -> None:
        """Handle the audit message for a removal that the user `by` requested."""

    def state_replaced(self) -> None:
        """Handle an installed snapshot. The events that it covers were never reported."""

    def space_changed(self, text: str, *, is_short: bool) -> None:
        """Handle a message about space in the store, which is a warning if `is_short`."""

    # Cluster members only

    def member_located(self, member: str, address: str) -> None:
        """Handle the address of a joining member."""

    def lease_renewed(self, until: float) -> None:
        """Handle a lease that lasts until the monotonic time `until`."""

    def lease_lost(self, attempts: int) -> None:
        """Handle an expired lease, which stopped this many attempts."""

    def member_lost_data(self, member: str, text: str) -> None:
        """Handle, on the leader, a member that has lost data that it acknowledged."""

    def own_data_lost(self, text: str) -> None:
        """Handle the leader's report that this member lost data. It must exit and never reuse its store."""
