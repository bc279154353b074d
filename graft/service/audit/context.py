"""The link between an audited request and the commands that start its runs."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from graft.engine.driver.host import Host

StartRecord = tuple[tuple[bytes, int], bool]
"""The values of `StartRun.audit` and `StartRun.is_audit_traffic`."""

START_RECORDER: Final = ContextVar[Callable[[str, Host], StartRecord] | None]("start_recorder", default=None)
"""A function from a run id to its record, which is set while a request to start a run is audited."""
