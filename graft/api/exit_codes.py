"""The exit codes, which are part of the public interface."""

from __future__ import annotations

SUCCEEDED = 0
FAILED = 1
USAGE = 2  # or an invalid flow
WAITING = 3  # only waiting steps remain
CANCELLED = 4
TIMED_OUT = 5
UNREACHABLE = 6
UNCERTAIN = 7
INTERRUPTED = 130  # resumable

BY_STATUS: dict[str, int] = {
    "succeeded": SUCCEEDED,
    "failed": FAILED,
    "cancelled": CANCELLED,
    "timed_out": TIMED_OUT,
    "waiting": WAITING,
    "uncertain": UNCERTAIN,
}
"""The exit code for a run's status. Any other status means that the run is still in progress."""
