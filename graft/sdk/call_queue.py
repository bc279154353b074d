"""The queue through which the caller's threads pass calls to a client thread."""

from __future__ import annotations

import copy
import threading
from collections.abc import Callable
from contextlib import suppress

from attrs import define

from graft.sdk.messages import Call, Deliver


@define(eq=False)
class PendingCall:
    call: Call
    deliver: Deliver
    is_cancelled: bool = False


class CallQueue:
    """The unanswered calls of one client thread. It accepts them before that thread has an event loop."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # A signal handler may make a call.
        self._unanswered: dict[PendingCall, None] = {}
        self._changed: list[PendingCall] = []
        self._wake: Callable[[], object] = lambda: None
        self._is_closed = False

    # The caller's side

    def put(self, pending: PendingCall) -> bool:
        """Add a call, or return False if the queue has closed."""
        with self._lock:
            if self._is_closed:
                return False
            self._unanswered[pending] = None
            self._changed.append(pending)
        self._notify()
        return True

    def cancel(self, pending: PendingCall) -> None:
        """Report that the caller has stopped waiting."""
        with self._lock:
            pending.is_cancelled = True
            self._changed.append(pending)
        self._notify()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        self._notify()

    def _notify(self) -> None:
        with suppress(RuntimeError, OSError):  # The event loop has finished, or has crashed and closed its sockets.
            self._wake()

    # The client thread's side

    def listen(self, wake: Callable[[], object]) -> None:
        """Call `wake` now, and from any thread whenever `take` may have news."""
        self._wake = wake
        wake()

    def take(self) -> tuple[list[PendingCall], bool]:
        """Return the unanswered calls that are new or newly cancelled, and whether the queue has closed."""
        with self._lock:
            changed = [pending for pending in self._changed if pending in self._unanswered]
            self._changed.clear()
            return changed, self._is_closed

    def answer(self, pending: PendingCall, kind: str, value: object) -> None:
        """Deliver the last reply of a call."""
        with self._lock:
            del self._unanswered[pending]
        pending.deliver((kind, value, None))

    def close_if_empty(self) -> None:
        with self._lock:
            if not self._unanswered:
                self.close()

    def fail_remaining(self, error: Exception) -> None:
        self.close()
        for pending in list(self._unanswered):
            self.answer(pending, "error", copy.copy(error))
