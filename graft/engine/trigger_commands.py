"""The commands of `graft.engine.triggers`."""

from __future__ import annotations

from typing import Final

from graft.engine.command_base import Command


class FireTrigger(Command):
    """Handle an event, unless it was handled before. Only the outcome `started` starts a run.

    `version` and `plan` identify the deployment under which the proposer evaluated the event.
    """

    tag = 60
    trigger: str  # `FLOW:NAME`
    version: int
    plan: str
    event: str  # its identity, or "" for a delivery that has none and starts no run
    label: str  # its name for users
    outcome: str
    reason: str = ""
    run_id: str = ""
    params: bytes = b"{}"
    key: str = ""  # as in `StartRun`
    audit: tuple[bytes, int] | None = None  # as in `StartRun`
    may_repeat: bool = False  # the event may have been handled before a forced failover


class ReportTrigger(Command):
    """Set or clear the problem that keeps a trigger from starting runs."""

    tag = 61
    trigger: str
    problem: str


class UpdateReceipts(Command):
    """Delete event receipts, or with `renew`, restart their lifetime."""

    tag = 62
    receipts: tuple[bytes, ...]  # keys
    renew: bool


TRIGGER_COMMANDS: Final = (FireTrigger, ReportTrigger, UpdateReceipts)
