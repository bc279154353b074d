"""What Graft passes to an executor type's `open_executor`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from attrs import field, frozen


@frozen
class ExecutorContext:
    """The surroundings of an executor.

    Attributes:
        name: The name by which flows select it, for messages.
        state_directory: A private local directory that survives restarts.
        store: The URL or absolute path of the job store, or "" to use the executor's `default_store`.
        stop_grace_seconds: The time between SIGTERM and SIGKILL when a job is cancelled.
        base: The directory against which relative paths in its settings resolve.
        environ: The environment in which to look for programs and credentials.
    """

    name: str
    state_directory: Path
    store: str = ""
    stop_grace_seconds: float = 5.0
    base: Path = field(factory=Path)
    environ: Mapping[str, str] = field(factory=lambda: os.environ, repr=False)
