"""The choice of the audit chain for a request that was authorized.

A chain expires its oldest entries by count, so frequent records would displace rare ones. What a service produces for
each job or request therefore goes to `TRAFFIC`. Everything else stays in `CHANGES`, where programs that were written
for earlier releases look for it. The caller's role cannot tell the two apart, since an app may connect as an operator.
"""

from __future__ import annotations

from typing import Final

from graft.engine.records import CHANGES, TRAFFIC
from graft.observability.audit import REMOVED, AuditRecord

_TRAFFIC_METHODS: Final = frozenset(
    {
        "Workflows/Start",
        "Workflows/StartMany",
        "Workflows/SendBundle",  # It also uploads the large params of a start.
        "Workflows/SaveReceipt",
        "Workflows/CheckRun",  # `graft check --live` makes this call or the next for each unfinished run.
        "Workflows/ReadTrial",
        "webhook",
    }
)
_MESSAGES: Final = frozenset({"signal", "request"})


def chain_of(record: AuditRecord, operation: str = "") -> str:
    """Return the chain of a record. `operation` names what a call of `Workflows/Act` does."""
    is_message = record.method == "Workflows/Act" and operation in _MESSAGES
    is_by_retention = record.reason == REMOVED and not record.identity
    if record.method in _TRAFFIC_METHODS or is_message or is_by_retention:
        return TRAFFIC
    return CHANGES
