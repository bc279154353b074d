"""The audit log: its records, and each member's own file. `graft.service.audit` replicates them."""

from __future__ import annotations

import errno
import json
import logging
import math
import os
import time
from collections.abc import Callable, Hashable
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

import attrs

from graft.utilities.caches import BoundedDict

log = logging.getLogger("graft.audit")

AUDIT_FILE: Final = "audit.log"  # the default file, in the data directory
SIGNED_IN: Final = "signed_in"  # a browser session was opened
TOKENS_CHANGED: Final = "tokens_changed"  # a token was created, or a token or session was revoked
REMOVED: Final = "removed"  # runs were deleted with their history; the text ends with their ids in parentheses
ANSWERED: Final = "answered"  # a webhook delivered a signal
TRIGGERED: Final = "triggered"  # a webhook started a run
EVENTS: Final = (TOKENS_CHANGED, SIGNED_IN, REMOVED, ANSWERED, TRIGGERED)
CALLED: Final = "called"  # an authorized request for a change or a backup

REQUESTED, SUCCEEDED, FAILED, DENIED, UNKNOWN = OUTCOMES = ("requested", "succeeded", "failed", "denied", "unknown")
MAX_FILE_BYTES: Final = 64 << 20  # of the default file, which shares the store's disk

REPEAT_SECONDS: Final = 60.0
MAX_TRACKED_KEYS: Final = 1024


@attrs.frozen(slots=False)  # `vars` is much faster than `asdict`, and each start is recorded
class AuditRecord:
    """An audit event, classified by a stable `reason` code.

    `identity` and `roles` are empty for an unauthenticated caller. `method` is `Service/Method`, or empty if the
    connection itself was rejected. `request` links the two records of a change: before it, and with its outcome.
    """

    reason: str
    text: str
    address: str = ""
    identity: str = ""
    roles: tuple[str, ...] = ()
    method: str = ""
    outcome: str = attrs.Factory(lambda self: SUCCEEDED if self.reason in EVENTS else DENIED, takes_self=True)
    namespace: str = ""
    target: str = ""  # names, separated by spaces
    request: str = ""


Audit = Callable[[AuditRecord], None]


@runtime_checkable
class DenialCounter(Protocol):
    """An `Audit` sink that counts denials for the metrics."""

    denial_count: int


def count_unrecorded_denial(audit: Audit | DenialCounter) -> None:
    """Count a denial that the sink does not receive, such as a repeat, so that a burst from one host is visible."""
    if isinstance(audit, DenialCounter):
        audit.denial_count += 1


class RepeatFilter:
    """A filter for duplicate records, which rejected clients produce by retrying. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._recorded = BoundedDict[Hashable, float](limit=MAX_TRACKED_KEYS)

    def is_repeat(self, key: Hashable, now: float) -> bool:
        """Return whether `key` was recorded in the last REPEAT_SECONDS, and record it if not."""
        if now - self._recorded.get(key, -math.inf) < REPEAT_SECONDS:
            return True
        self._recorded[key] = now
        return False


def log_audit_record(record: AuditRecord) -> None:
    """Write the record to the log only."""
    if record.reason == CALLED:
        log.debug("%s by %s: %s", record.method, record.identity or record.address, record.outcome)
    elif record.reason in EVENTS:
        log.info("%s", record.text)
    else:
        log.warning(
            "%s (%s): %s", "rejected" if record.outcome == DENIED else record.outcome, record.reason, record.text
        )


def json_fields(record: AuditRecord) -> dict[str, object]:
    """Return the keys of a record that is written now."""
    return {"at": round(time.time(), 3)} | vars(record)


def _append(descriptor: int, line: bytes) -> None:
    """Append the whole line or nothing, because a partial write would also corrupt the next record."""
    written = os.write(descriptor, line)
    if written < len(line):
        os.ftruncate(descriptor, os.fstat(descriptor).st_size - written)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def file_audit_sink(path: Path, max_bytes: int = 0) -> Audit:
    """Return a sink that logs each record and appends it to `path` as JSON. Write errors are only logged.

    If `max_bytes` is set, a file of that size is renamed to `PATH.1`, replacing the previous one.
    """

    def write(record: AuditRecord) -> None:
        is_long = record.reason == REMOVED and not record.identity  # retention removes hundreds; the file has the ids
        log_audit_record(attrs.evolve(record, text=record.text.rpartition(" (")[0]) if is_long else record)
        line = json.dumps(json_fields(record))
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                _append(descriptor, line.encode() + b"\n")
                if max_bytes and os.fstat(descriptor).st_size >= max_bytes:
                    os.replace(path, f"{path}.1")
            finally:
                os.close(descriptor)
        except OSError as error:
            log.error("cannot write to the audit log %s: %s", path, error.strerror)

    return write
