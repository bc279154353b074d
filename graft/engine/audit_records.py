"""The command, record and row format of the audit chains (`graft.engine.audit`)."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final

import msgspec

from graft.engine.command_base import Command
from graft.engine.record_base import Record, meta_key

CHANGES: Final = "changes"
DENIALS: Final = "denials"  # separate, so that a flood of them cannot expire the record of a change
CHAINS: Final = (CHANGES, DENIALS)

canonical_json: Final = msgspec.json.Encoder(order="sorted").encode


class AppendAudit(Command):
    """Append records to an audit chain, which retains `capacity` entries. Idempotent by `sender` and `batch`."""

    tag = 80
    chain: str
    records: tuple[bytes, ...]  # JSON objects
    capacity: int
    sender: str  # a random id of the process
    batch: int  # increases with each of the sender's commands


class AuditChain(Record):
    """The head of an audit chain. Invariant: the entries from `first` to `last` are stored."""

    table = "meta"
    type_tag = "audit"

    name: str = ""
    first: int = 1
    last: int = 0
    last_hash: str = ""
    batches: tuple[tuple[str, int], ...] = ()  # the latest batch of each recent sender, oldest first

    def key(self) -> bytes:
        return meta_key(self)


def entry_key(chain: str, seq: int) -> bytes:
    """Return the key of an entry in the `keys` table."""
    return f"audit:{chain}:".encode() + seq.to_bytes(8, "big")


def entry_hash(entry: Mapping[str, Any]) -> str:
    """Return the hash of an entry that has no `hash` key."""
    return sha256(canonical_json(entry)).hexdigest()
