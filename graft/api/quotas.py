"""The usage and quotas of a namespace."""

from __future__ import annotations

from attrs import frozen


@frozen
class QuotaView:
    """The usage of a namespace, with its quotas. A quota of None means no limit."""

    namespace: str
    active_runs: int
    max_active_runs: int | None
    stored_bytes: int
    max_stored_bytes: int | None
