"""The command and record of namespace quotas (`graft.engine.quotas`)."""

from __future__ import annotations

from graft.engine.command_base import Command
from graft.engine.record_base import Record, meta_key


class SetQuota(Command):
    """Set a namespace's quotas, or clear them if both are 0. Idempotent."""

    tag = 81
    name: str
    max_active_runs: int = 0
    max_stored_bytes: int = 0
    is_full: bool = False


class Quota(Record):
    """The quotas of a namespace, where 0 is no limit."""

    table = "meta"
    type_tag = "quota"

    name: str = ""
    max_active_runs: int = 0
    max_stored_bytes: int = 0
    is_full: bool = False  # the leader measured at least `max_stored_bytes`

    def key(self) -> bytes:
        return meta_key(self)
