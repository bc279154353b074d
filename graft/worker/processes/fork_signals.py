"""Default signal handling in the forks that user code makes, at import time or in a step.

With Graft's handlers, a fork would survive the SIGTERM of `Pool.terminate`, which then waits forever. The signals are
blocked during the fork, because Python discards those that arrive before the child first runs.
"""

from __future__ import annotations

import functools
import os
import signal
import threading
from typing import Final

SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP)

_saved = threading.local()


@functools.cache
def reset_signals_in_forks() -> None:
    """Remove Graft's handlers from all future forks of this process."""
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset)


def _block() -> None:
    _saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _saved.mask)


def _reset() -> None:
    for number in SIGNALS:
        if getattr(signal.getsignal(number), "__module__", "").startswith("graft."):
            signal.signal(number, signal.SIG_DFL)
    _unblock()
