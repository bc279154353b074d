"""The responding side of `repair`."""

from __future__ import annotations

from graft.raft.messages import RepairReply, RepairRequest
from graft.raft.records import Entry
from graft.raft.replication import snapshots
from graft.raft.state import RaftState


def handle_repair_request(s: RaftState, m: RepairRequest) -> None:
    """Reply with a copy of the requested entry, or the reason why there is none.

    While bound to an active leader, this member does not adopt a higher `m.term`, so its `absent` reply is not counted.
    """
    log, index = s.log, m.index
    if index < log.first:
        send_reply(s, m.source, index, m.entry_term, purged=True)
        p = s.lead.progress.get(m.source)
        if p is not None and p.state != "snapshot" and p.loss_reported_at is None and p.id not in s.lead.departing:
            snapshots.start_transfer(s, p)
    elif index > log.last or log.term_at(index) != m.entry_term:
        send_reply(s, m.source, index, m.entry_term, absent=True)
    elif index in log.corrupt:
        send_reply(s, m.source, index, m.entry_term)
    else:
        entries = log.slice(index, index, 0, 1)
        if entries is not None:
            send_reply(s, m.source, index, m.entry_term, entry=entries[0])
        else:
            s.emit_read("repair", index, index, s.config.max_append_bytes, m.source)


def send_reply(
    s: RaftState,
    target: str,
    index: int,
    entry_term: int,
    *,
    entry: Entry | None = None,
    absent: bool = False,
    purged: bool = False,
) -> None:
    s.send(target, RepairReply, index=index, entry_term=entry_term, entry=entry, absent=absent, purged=purged)
