"""The choice of the audit chain for a request that was authorized.

A chain expires its oldest entries by count, so frequent records would displace rare ones. Requests are therefore kept
apart by their volume: an app's traffic never ends, a bulk command makes thousands of operations on runs at once, and
all other changes are rare. The caller's role cannot tell them apart, since an app may well connect as an operator.
"""

from __future__ import annotations

from typing import Final

from graft.engine.records import CHANGES, OPERATIONS, TRAFFIC
from graft.observability.audit import REMOVED, AuditRecord

# Any other method belongs to `CHANGES`.
_CHAIN_BY_METHOD: Final = {
    "Workflows/Start": TRAFFIC,
    "Workflows/StartMany": TRAFFIC,
    "Workflows/SendBundle": TRAFFIC,  # It also uploads the large params of a start.
    "Workflows/SaveReceipt": TRAFFIC,
    "Workflows/Attach": TRAFFIC,
    "webhook": TRAFFIC,
    "Workflows/Act": OPERATIONS,
    "Workflows/Cancel": OPERATIONS,
    "Workflows/Retry": OPERATIONS,
    "Workflows/Resume": OPERATIONS,
    "Workflows/Remove": OPERATIONS,
}
_MESSAGES: Final = frozenset({"signal", "request"})


def chain_of(record: AuditRecord, operation: str = "") -> str:
    """Return the chain of a record. `operation` names what a call of `Workflows/Act` does."""
    is_message = record.method == "Workflows/Act" and operation in _MESSAGES
    is_by_retention = record.reason == REMOVED and not record.identity
    if is_message or is_by_retention:
        return TRAFFIC
    return _CHAIN_BY_METHOD.get(record.method, CHANGES)
