"""Reads of the audit chains."""

from __future__ import annotations

from typing import cast

from graft.api.access import PAGE_ENTRIES, AuditPage
from graft.engine.driver.state.view import StateView
from graft.engine.records import CHAINS, AuditChain, decode_record, entry_key
from graft.errors import UsageError


def audit_page(view: StateView, name: str, start: int) -> AuditPage:
    """Return a chain's entries from `start`, or from the oldest one if that has expired."""
    if name not in CHAINS:
        raise UsageError(f"there is no audit chain {name[:80]!r}", hint=f"expected one of {', '.join(CHAINS)}")
    chain = AuditChain(name=name)
    if (data := view.get("meta", chain.key())) is not None:
        chain = cast("AuditChain", decode_record("meta", data))
    numbers = range(max(start, chain.first), chain.last + 1)[:PAGE_ENTRIES]
    entries = (view.get("keys", entry_key(name, seq)) for seq in numbers)
    return AuditPage(chain.first, chain.last, chain.last_hash, tuple(filter(None, entries)))
