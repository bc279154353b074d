"""The interpretation of history events as the starts and ends of attempts."""

from __future__ import annotations

import re
from typing import Final

from graft.engine.effects import HistoryEvent
from graft.engine.records import NONE
from graft.plan.error_types import PREEMPTED
from graft.statuses import BAD, FINAL, GAVE_UP, LOST_MEMBER, NOT_READY, STATUSES, UNCERTAIN_PREFIX

ENDS_ATTEMPT: Final = frozenset(STATUSES) - {"running", "cancelling"}

_ERROR_TYPE: Final = re.compile(rf"{GAVE_UP} after \d+ attempts: (\S+)|(?:{UNCERTAIN_PREFIX})?([\w.-]+): ")


def starts_attempt(event: HistoryEvent) -> bool:
    """Return whether a step's event starts an attempt. Opening a scope and reattaching to a job do not."""
    return event.kind == "running" and event.attempt > 0 and (not event.reason or event.reason.startswith("on "))


def member_of(start: HistoryEvent) -> str:
    """Return the member on which an attempt started, or "" if the cluster had only one."""
    return start.reason.removeprefix("on ")


def ends_run(event: HistoryEvent) -> bool:
    return event.ordinal == NONE and event.kind in FINAL


def error_type(event: HistoryEvent) -> str:
    """Return the error type of the attempt or step that `event` ends, or "" if it did not fail."""
    if event.kind == "queued":
        return kind if (kind := event.reason.partition(": ")[0]) in (LOST_MEMBER, PREEMPTED) else ""
    is_failure = event.kind in BAD or event.kind in ("backing_off", "uncertain", "waiting")
    if not is_failure or event.reason.startswith(NOT_READY):
        return ""
    if match := _ERROR_TYPE.match(event.reason):
        return match[1] or match[2]
    return {"timed_out": "timeout", "waiting": LOST_MEMBER}.get(event.kind, event.kind)
