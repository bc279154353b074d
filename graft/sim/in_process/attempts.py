"""Attempts without a worker. The worker's coroutines then never block, so they need no event loop."""

from __future__ import annotations

import math
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Final

from graft.worker.assignment import Assignment
from graft.worker.attempt import RunningAttempt
from graft.worker.logs.store import LogStore
from graft.worker.secrets import SecretResolver
from graft.worker.settings import WorkerSettings
from graft.worker.worker_process import OwnedProcess

_RESOURCES: Final[Any] = SimpleNamespace(
    is_inline=True,
    code=OwnedProcess(),
    settings=WorkerSettings(),
    logs=LogStore(None),
    secrets=SecretResolver(),
    blobs=None,
    supervisor=None,
    trio_token=None,
)
"""The part of `WorkerResources` that encoding, decoding and binding use."""


class InlineAttempt(RunningAttempt):
    """An attempt that runs on the calling thread. Its log is discarded, and `emit` gets its chunks."""

    def __init__(self, assignment: Assignment, emit: Callable[[Any], None] = lambda chunk: None) -> None:
        super().__init__(assignment, lambda assignment, outcome: None, _RESOURCES)
        self._emit_chunk = emit

    def open_stream(self) -> Callable[[Any], None]:
        return self._emit_chunk

    def timeout_clock(self) -> Callable[[], float]:
        limit_ms = self.assignment.node.timeout_ms
        return lambda: math.inf if limit_ms is None else limit_ms / 1000
