"""Repair of corrupt log entries from peers. Corruption is never mistaken for the end of the log.

Based on Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage* (FAST 2018). Index and term identify an
entry (Log Matching, section 5.3) and terms are stored separately, so any member's copy will do.

* An entry covered by the durable state is not needed locally, and is repaired if a copy exists.
* A later entry is *blocking*: the member acknowledges nothing from there on and does not lead.
* A leader cannot replicate past a blocking entry, so it steps down if no peer has a copy.
* An entry that a peer has compacted was committed, and the leader sends a snapshot instead. If the affected member has
  the longest log and must lead, it brings another member up to date and transfers leadership.
* If corruption leaves the cluster leaderless, the member starts a new term and asks again. An `absent` reply in that
  term is binding, because its sender now rejects older leaders. Once no quorum can hold the entry, it was never
  committed and is truncated. Until then the member waits, rather than risk losing acknowledged data.
"""

from __future__ import annotations

from graft.raft import corruption, quorum, transfer
from graft.raft.events import CorruptionFound
from graft.raft.membership import configurations, versions
from graft.raft.messages import RepairReply, RepairRequest
from graft.raft.pending import RepairSearch
from graft.raft.records import Entry
from graft.raft.roles import become_follower
from graft.raft.state import RaftState

MAX_LEADER_ROUNDS = 2  # repair attempts before a blocked leader steps down


def mark_corrupt(s: RaftState, index: int) -> None:
    """Mark the stored entry at `index` as corrupt and start repairing it."""
    log = s.log
    if not log.first <= index <= log.durable or index in log.corrupt:
        return
    log.corrupt[index] = log.term_at(index)
    if index >= log.window_first:
        log.repaired.append(log.window[index - log.window_first])  # a good copy is in memory
    elif s.repair is None:
        request_copy(s)


def handle_corruption(s: RaftState, event: CorruptionFound) -> None:
    mark_corrupt(s, event.index)


def verify_terms(s: RaftState, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return the prefix of `entries` whose terms match the log.

    An entry with a valid checksum but the wrong term was left by a lost or misdirected write, and is marked corrupt.
    """
    for position, entry in enumerate(entries):
        if entry.index >= s.log.first and s.log.term_at(entry.index) != entry.term:
            mark_corrupt(s, entry.index)
            return entries[:position]
    return entries


def start(s: RaftState) -> None:
    if s.log.corrupt:
        request_copy(s)


def request_copy(s: RaftState) -> None:
    """Request the first corrupt entry from all peers. A lone member that needs the entry stops."""
    log = s.log
    unrepaired = [index for index in log.corrupt if index not in log.repairing]
    if not unrepaired:
        s.repair = None
        return
    index = min(unrepaired, key=lambda i: (i in log.compacted_by_peer, i))
    due = s.now + s.config.rpc_timeout_seconds
    if s.repair is None or s.repair.index != index or s.repair.term != log.corrupt[index]:
        s.repair = RepairSearch(index, log.corrupt[index], due)
    s.repair.due = due
    others = s.view.others
    if not others and s.leader not in (None, s.id):
        others = (s.leader,)  # a joining member has no configuration yet
    if not others and corruption.unapplied_corrupt_indexes(s) and s.view.is_only_voter:
        s.stop(f"entry {index} of the log is damaged and no other member has a copy of it")
    for id in others:
        s.send(id, RepairRequest, index=index, entry_term=log.corrupt[index])


def start_repair_term(s: RaftState) -> None:
    """Start a term for collecting binding repair replies, when there is no leader and this member may not lead."""
    assert s.role != "leader", s.term
    s.set_term(s.term + 1)
    s.vote = s.id
    request_copy(s)
    if s.repair is not None:
        s.repair.in_term = s.term
        s.repair.absent.clear()


def tick(s: RaftState) -> None:
    if s.role == "leader" and s.lead.transfer is None and s.log.compacted_by_peer and corruption.blocks_apply(s):
        transfer.hand_over(s)
    if s.repair is not None and s.now >= s.repair.due:
        s.repair.rounds += 1
        if s.role == "leader" and s.repair.rounds >= MAX_LEADER_ROUNDS and corruption.blocks_leadership(s):
            # No reachable member has a copy, so this leader cannot replicate the entry.
            become_follower(s, "stepped_down", s.term, None)
        request_copy(s)


def handle_entries_removed(s: RaftState) -> None:
    """Move on to the next corrupt entry if a truncation or purge removed the current one."""
    if s.repair is not None and s.repair.index not in s.log.corrupt:
        s.repair = None
        request_copy(s)


def handle_repair_reply(s: RaftState, m: RepairReply) -> None:
    search = s.repair
    if search is None or search.index != m.index or search.term != m.entry_term:
        return
    if m.entry is not None:
        if m.entry.index == search.index and m.entry.term == search.term:
            s.log.repaired.append(m.entry)
            s.repair = None
        return
    if m.purged:
        s.log.compacted_by_peer.add(m.index)
    if m.absent and m.term == s.term == search.in_term:
        search.absent.add(m.source)
        if cannot_be_committed(s, search.index, search.absent):
            truncate_uncommitted(s, search.index)


def cannot_be_committed(s: RaftState, index: int, absent: set[str]) -> bool:
    """Return whether the members that may hold the entry at `index` are short of a majority of its C_new voters.

    Any leader that commits the entry needs that majority. It has the same configurations up to `index` (Log Matching),
    a joint configuration needs both sets, and the next change starts with a joint one that includes this set (thesis
    4.3).
    """
    configuration = configurations.effective_at(s, index)[1]
    voters = tuple(m.id for m in configuration.members if m.role == "voter")
    return not quorum.has_quorum((voters, ()), set(voters) - absent)


def truncate_uncommitted(s: RaftState, index: int) -> None:
    """Truncate the log at a corrupt entry that was never committed."""
    assert index > s.commit, (index, s.commit)
    s.log.truncate(index)
    configurations.roll_back(s, index)
    versions.roll_back(s, index)
    handle_entries_removed(s)


def handle_persisted(s: RaftState) -> None:
    """Request the next corrupt entry, if any, after a write was synced."""
    if s.log.corrupt and s.repair is None:
        request_copy(s)
