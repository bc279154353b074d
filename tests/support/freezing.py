"""Suspending a process tree that a test started."""

import os
import signal
from contextlib import contextmanager, suppress

from graft.platform.processes import processes


def signal_all(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def frozen_tree(root):
    """Suspend `root` and its descendants for the block. Yield their pids, parents first."""
    pids, children = [], [root]
    try:
        while children:
            signal_all(children, signal.SIGSTOP)
            pids += children
            children = [pid for pid, parent, _ in processes() if parent in pids and pid not in pids]
        yield pids
    finally:
        signal_all(pids, signal.SIGCONT)
