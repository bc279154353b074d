"""The audit chains, in which each entry includes the hash of its predecessor.

Entries are linked when they are applied, so that every member has the same chain. Each also names the oldest retained
entry, which distinguishes expiry from deletion. Only the heads are in memory, and they bring the chains into the state
hash.
"""

from __future__ import annotations

from typing import Final

import msgspec

from graft.engine.commands import AppendAudit, StartRun
from graft.engine.records import CHANGES, TRAFFIC, AuditChain, canonical_json, entry_hash, entry_key
from graft.engine.state import State

MAX_SENDERS: Final = 128
MAX_EXPIRED: Final = 16  # per appended entry, which bounds the work after the capacity is lowered

# Earlier releases export only `CHANGES` and `DENIALS`, so this entry tells their readers what is missing. It has the
# keys of every other record.
_TRAFFIC_NOTICE: Final = {
    "reason": "chain_started",
    "text": "starts continue in `traffic`, a chain that Graft 0.5.0 and earlier do not list or export",
    "outcome": "succeeded",
    "roles": (),
    **dict.fromkeys(("address", "identity", "method", "namespace", "target", "request"), ""),
}

_decode = msgspec.json.Decoder().decode


def append_batch(s: State, command: AppendAudit) -> None:
    chain = _edit_chain(s, command.chain)
    batches = dict(chain.batches)
    if command.batch <= batches.pop(command.sender, 0):
        return
    chain.batches = (*batches.items(), (command.sender, command.batch))[-MAX_SENDERS:]
    for record in command.records:
        append(s, command.chain, record, command.capacity)


def append_start(s: State, command: StartRun) -> None:
    """Append the record that a start carries, if any."""
    if command.audit:
        append(s, TRAFFIC if command.is_audit_traffic else CHANGES, *command.audit)


def append(s: State, name: str, record: bytes, capacity: int) -> None:
    """Append a record, and expire the entries beyond `capacity`."""
    chain = _edit_chain(s, name)
    chain.last += 1
    for seq in range(chain.first, chain.last + 1 - capacity)[:MAX_EXPIRED]:
        s.write("keys", entry_key(name, seq), None)
        chain.first = seq + 1
    entry = _decode(record) | {"chain": name, "seq": chain.last, "first": chain.first, "previous": chain.last_hash}
    chain.last_hash = entry["hash"] = entry_hash(entry)
    s.write("keys", entry_key(name, chain.last), canonical_json(entry))
    if name == TRAFFIC and chain.last == 1:
        notice = _TRAFFIC_NOTICE | {"at": entry.get("at"), "member": entry.get("member")}
        append(s, CHANGES, canonical_json(notice), capacity)


def _edit_chain(s: State, name: str) -> AuditChain:
    if name not in s.audit_chains:
        s.add(AuditChain(name=name))
    s.edit(s.audit_chains[name])
    return s.audit_chains[name]
