"""The hook that stops the workers of an exiting process.

It is registered when `App` is imported, and not with the first worker, because Python accepts no hook once the main
thread has finished, and another thread may enter an app after that.
"""

from __future__ import annotations

import concurrent.futures.thread  # noqa: F401 - its exit hook must be registered before ours, to run after it
import os
import threading
from typing import Final, Protocol


class _Worker(Protocol):
    def stop_at_exit(self) -> None: ...


def _stop_at_exit() -> None:
    for worker in list(running_workers):
        worker.stop_at_exit()


running_workers: Final[dict[_Worker, None]] = {}
os.register_at_fork(after_in_child=running_workers.clear)
# An `atexit` hook would be too late: by then thread pools refuse work, and tasks would fail instead of moving.
threading._register_atexit(_stop_at_exit)  # type: ignore[attr-defined]
