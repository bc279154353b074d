"""Injection points that let the simulator force rare but legal behaviour, after FoundationDB's `BUGGIFY`.

The protocol must allow each behaviour at any time, so any invariant violation that follows is a real bug. Production
installs no hook.
"""

from __future__ import annotations

from collections.abc import Callable

Hook = Callable[[str], bool]

POINTS: tuple[str, ...] = (
    "append.partial_batch",  # send one entry instead of a batch
    "apply.small_step",  # apply one committed entry at a time
    "read.short",  # read only one entry from the store
    "snapshot.early",  # send a snapshot even though the log would suffice
    "window.closed",  # stop sending to a follower that has messages in flight
)
"""All injection points. A sweep must trigger each of them (`tests.simulators.raft.sweep`)."""
