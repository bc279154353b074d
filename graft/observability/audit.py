"""The audit log: structured records of rejected requests, removed runs and webhook deliveries."""

from __future__ import annotations

import errno
import json
import logging
import math
import os
import time
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import Final

import attrs

log = logging.getLogger("graft.audit")


@attrs.frozen
class AuditRecord:
    """An audit event, classified by a stable `reason` code.

    `identity` and `roles` are empty for an unauthenticated caller. `method` is `Service/Method`, or empty if the
    connection itself was rejected.
    """

    reason: str
    text: str
    address: str = ""
    identity: str = ""
    roles: tuple[str, ...] = ()
    method: str = ""


Audit = Callable[[AuditRecord], None]

AUDIT_FILE: Final = "audit.log"  # the default file, in the data directory
SIGNED_IN: Final = "signed_in"  # a browser session was opened
TOKENS_CHANGED: Final = "tokens_changed"  # a token was created, or a token or session was revoked
REMOVED: Final = "removed"  # runs were deleted with their history
ANSWERED: Final = "answered"  # a webhook delivered a signal
TRIGGERED: Final = "triggered"  # a webhook started a run

REPEAT_SECONDS: Final = 60.0
MAX_TRACKED_KEYS: Final = 1024


class RepeatFilter:
    """A filter for duplicate records, which rejected clients produce by retrying. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._recorded: dict[Hashable, float] = {}

    def is_repeat(self, key: Hashable, now: float) -> bool:
        """Return whether `key` was recorded in the last REPEAT_SECONDS, and record it if not."""
        if now - self._recorded.get(key, -math.inf) < REPEAT_SECONDS:
            return True
        if len(self._recorded) >= MAX_TRACKED_KEYS:  # bound the memory, at the cost of a few duplicates
            self._recorded.clear()
        self._recorded[key] = now
        return False


def log_audit_record(record: AuditRecord) -> None:
    """Write the record to the log only."""
    if record.reason in (TOKENS_CHANGED, SIGNED_IN, REMOVED, ANSWERED, TRIGGERED):
        log.info("%s", record.text)
    else:
        log.warning("rejected (%s): %s", record.reason, record.text)


def _append(descriptor: int, line: bytes) -> None:
    """Append the whole line or nothing, because a partial write would also corrupt the next record."""
    written = os.write(descriptor, line)
    if written < len(line):
        os.ftruncate(descriptor, os.fstat(descriptor).st_size - written)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def file_audit_sink(path: Path) -> Audit:
    """Return a sink that logs each record and appends it to `path` as JSON. Write errors are only logged."""

    def write(record: AuditRecord) -> None:
        log_audit_record(record)
        line = json.dumps({"at": round(time.time(), 3)} | attrs.asdict(record))
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                _append(descriptor, line.encode() + b"\n")
            finally:
                os.close(descriptor)
        except OSError as error:
            log.error("cannot write to the audit log %s: %s", path, error.strerror)

    return write
