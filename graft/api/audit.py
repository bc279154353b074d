"""A page of an audit chain."""

from __future__ import annotations

from typing import Final

from attrs import frozen

PAGE_ENTRIES: Final = 500


@frozen
class AuditPage:
    """Consecutive entries of an audit chain, and the state of that chain.

    Attributes:
        first: The sequence number of the chain's oldest retained entry.
        last: The sequence number of its newest entry, or 0.
        last_hash: The hash of that entry.
        entries: JSON objects as they are stored, oldest first. Missing ones are omitted.
    """

    first: int
    last: int
    last_hash: str
    entries: tuple[bytes, ...]
