"""The link between an audited request and the commands that start its runs."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

START_RECORDER: Final = ContextVar[Callable[[str], tuple[bytes, int]] | None]("start_recorder", default=None)
"""A function from a run id to `StartRun.audit`, which is set while a request to start a run is audited."""
