"""Messages from a process to its job runner."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from attrs import Factory, frozen

from graft.worker.settings import WorkerSettings


@frozen
class JobSettings:
    """The surroundings of a member's jobs.

    Attributes:
        directory: The data directory.
        executors: The `executors` of the member's settings.
        is_ephemeral: The state ends with this process, so its jobs must too.
    """

    directory: Path
    worker: WorkerSettings
    executors: Mapping[str, Any] = Factory(dict)
    is_server: bool = False
    is_ephemeral: bool = False
