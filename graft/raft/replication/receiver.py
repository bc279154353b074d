"""The follower's side of log replication (section 5.3)."""

from __future__ import annotations

from graft.raft import corruption, election, repair
from graft.raft.membership import configurations, versions
from graft.raft.messages import AppendEntries, AppendReply, Heartbeat, HeartbeatReply
from graft.raft.records import Entry, EntryKind
from graft.raft.replication.commit import set_commit
from graft.raft.state import RaftState


def handle_append_entries(s: RaftState, m: AppendEntries) -> None:
    """Check and append entries from the current leader. `core` has already checked the term."""
    assert s.role != "leader", f"two leaders in term {s.term}: {s.id} and {m.source}"
    election.record_leader_contact(s, m.source)
    log, prev, entries = s.log, m.prev_index, m.entries
    if prev < s.commit:
        # Committed entries always match, and may have been purged.
        skip = s.commit - prev
        prev = s.commit
        entries = entries[skip:]
    elif prev > log.last or log.term_at(prev) != m.prev_term:
        _reject(s, m)
        return
    if entries:
        merge_entries(s, prev, entries)
    match = prev + len(entries)
    if log.corrupt:
        match = corruption.last_intact_index(s, match)
    s.send(m.source, AppendReply, True, match, 0, 0, 0, m.round, s.config.max_version)
    commit = min(m.commit, match)
    if commit > s.commit:
        set_commit(s, commit)


def _reject(s: RaftState, m: AppendEntries) -> None:
    log = s.log
    hint = log.find_conflict_hint(m.prev_index, m.prev_term)
    s.send(
        m.source,
        AppendReply,
        success=False,
        match=0,
        prev_index=m.prev_index,
        hint_index=hint,
        hint_term=log.term_at(hint),
        round=m.round,
        max_version=s.config.max_version,
    )


def merge_entries(s: RaftState, prev: int, entries: tuple[Entry, ...]) -> None:
    """Append the new `entries` after `prev`, truncating the log only if they conflict with it (figure 2, S15)."""
    log = s.log
    conflict = log.first_conflict(prev, entries)
    if conflict is None:
        return
    if conflict <= log.last:
        assert conflict > s.commit, f"term {s.term}: the leader's log conflicts with committed entry {conflict}"
        log.truncate(conflict)
        configurations.roll_back(s, conflict)
        versions.roll_back(s, conflict)
        repair.handle_entries_removed(s)
    new = entries if conflict == prev + 1 else entries[conflict - prev - 1 :]
    log.append(new)
    for entry in new:
        if entry.kind >= EntryKind.CONFIGURATION:
            adopt_control_entry(s, entry)


def adopt_control_entry(s: RaftState, entry: Entry) -> None:
    """Record an appended configuration or version entry."""
    if entry.kind == EntryKind.CONFIGURATION:
        configurations.adopt(s, entry.index, configurations.decode(entry.data))
    elif entry.kind == EntryKind.VERSION:
        versions.adopt(s, entry.index, entry.data)


def handle_heartbeat(s: RaftState, m: Heartbeat) -> None:
    assert s.role != "leader", f"two leaders in term {s.term}: {s.id} and {m.source}"
    election.record_leader_contact(s, m.source)
    commit = min(m.commit, s.log.last)
    if commit > s.commit:
        set_commit(s, commit if not s.log.corrupt else max(s.commit, corruption.last_intact_index(s, commit)))
    if m.round:
        send_heartbeat_reply(s, m)


def send_heartbeat_reply(s: RaftState, m: Heartbeat) -> None:
    """Acknowledge a heartbeat. Promise a lease only if this member would honour it across a restart."""
    lease = s.config.lease_reads and s.config.check_quorum
    s.send(m.source, HeartbeatReply, m.round, lease, s.config.max_version, s.log.last + 1)
