"""Deterministic one-line descriptions of messages, events and effects, used by the golden scenarios.

An entry is shown as `index/term`, followed by its kind unless it is a command.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable
from typing import Any

from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from graft.raft.records import Configuration, Entry, EntryKind

KINDS = {
    EntryKind.NOOP: " noop",
    EntryKind.COMMAND: "",
    EntryKind.CONFIGURATION: " configuration",
    EntryKind.VERSION: " version",
}


def format_record(record: Any) -> str:
    """Format a message, event or effect as one line."""
    return FORMATTERS[type(record)](record)


def format_entry(entry: Entry) -> str:
    kind = KINDS[EntryKind(entry.kind)]
    data = ""
    if entry.data and entry.kind in (EntryKind.COMMAND, EntryKind.VERSION):
        printable = len(entry.data) <= 12 and entry.data.isascii() and entry.data.decode().isprintable()
        data = f" {entry.data.decode()!r}" if printable else f" {len(entry.data)} bytes"
    return f"{entry.index}/{entry.term}{kind}{data}"


def format_entries(entries: Iterable[Entry]) -> str:
    return "[" + ", ".join(map(format_entry, entries)) + "]"


def format_configuration(configuration: Configuration) -> str:
    """Format a configuration as `a b c(learner)` or, if it is joint, as `(a b) leaving (a b c)`."""
    words = [m.id if m.role == "voter" else f"{m.id}({m.role})" for m in configuration.members]
    text = " ".join(words) or "nobody"
    if configuration.outgoing:
        text = f"({text}) leaving ({' '.join(m.id for m in configuration.outgoing)})"
    return text


def format_flags(**words: bool) -> str:
    return "".join(f" {word}" for word, on in words.items() if on)


def _envelope(m: Any) -> str:
    return f"{m.source}->{m.target} {type(m).__name__} term {m.term}"


def _snapshot(m: ms.InstallSnapshot) -> str:
    meta = m.meta
    return f"{_envelope(m)} {meta.id} at {meta.index}/{meta.term} bytes {m.offset}+{len(m.data)} of {meta.size}"


def _append_reply(m: ms.AppendReply) -> str:
    if m.success:
        return f"{_envelope(m)} match {m.match}"
    return f"{_envelope(m)} rejected, prev {m.prev_index}, hint {m.hint_index}/{m.hint_term}"


def _vote(m: ms.RequestVote) -> str:
    return f"{_envelope(m)} log {m.last_index}/{m.last_term}{format_flags(pre_vote=m.pre_vote, transfer=m.transfer)}"


def _vote_reply(m: ms.VoteReply) -> str:
    return f"{_envelope(m)} {'granted' if m.granted else 'refused'}{format_flags(pre_vote=m.pre_vote)}"


def _append(m: ms.AppendEntries) -> str:
    entries = f" {format_entries(m.entries)}" if m.entries else ""
    return f"{_envelope(m)} prev {m.prev_index}/{m.prev_term}{entries} commit {m.commit}"


def _snapshot_reply(m: ms.SnapshotReply) -> str:
    if m.installed:
        return f"{_envelope(m)} {m.id} installed, match {m.match}"
    return f"{_envelope(m)} {m.id} wants {m.next_offset}{format_flags(restart=m.restart)}"


def _repair_reply(m: ms.RepairReply) -> str:
    outcome = (
        format_entry(m.entry) if m.entry else format_flags(absent=m.absent, purged=m.purged).strip() or "cannot say"
    )
    return f"{_envelope(m)} {m.index}/{m.entry_term}: {outcome}"


def _persist(e: fx.Persist) -> str:
    parts = [f"Persist #{e.ticket}"]
    if e.truncate_from is not None:
        parts.append(f"truncate from {e.truncate_from}")
    if e.entries:
        parts.append(format_entries(e.entries))
    if e.repaired:
        parts.append(f"repaired {format_entries(e.repaired)}")
    if e.hard_state is not None:
        parts.append(f"term {e.hard_state.term} vote {e.hard_state.vote or '-'}")
    return " ".join(parts)


def _send(e: fx.Send) -> str:
    return format_record(e.message) + (f" after #{e.after}" if e.after else "")


def _answer(e: fx.AnswerRequest) -> str:
    return f"AnswerRequest {e.request}: {e.reason or 'done'}"


def _hint(leader: str | None) -> str:
    return f", leader {leader}" if leader else ""


FORMATTERS: dict[type[Any], Callable[[Any], str]] = {
    ms.RequestVote: _vote,
    ms.VoteReply: _vote_reply,
    ms.AppendEntries: _append,
    ms.AppendReply: _append_reply,
    ms.Heartbeat: lambda m: f"{_envelope(m)} commit {m.commit} round {m.round}",
    ms.HeartbeatReply: lambda m: f"{_envelope(m)} round {m.round}{format_flags(lease=m.lease)}",
    ms.StaleTerm: _envelope,
    ms.InstallSnapshot: _snapshot,
    ms.SnapshotReply: _snapshot_reply,
    ms.TimeoutNow: _envelope,
    ms.ReadIndex: _envelope,
    ms.ReadIndexReply: lambda m: f"{_envelope(m)} {'refused' if m.index is None else f'index {m.index}'}",
    ms.RepairRequest: lambda m: f"{_envelope(m)} {m.index}/{m.entry_term}",
    ms.RepairReply: _repair_reply,
    ev.DeadlinePassed: lambda e: "DeadlinePassed",
    ev.MessageReceived: lambda e: f"received {format_record(e.message)}",
    ev.Starved: lambda e: f"Starved {e.seconds:.3f}",
    ev.Persisted: lambda e: f"Persisted #{e.ticket} applied {e.applied}",
    ev.PersistFailed: lambda e: f"PersistFailed {e.reason}",
    ev.EntriesRead: lambda e: f"EntriesRead {e.read} {format_entries(e.entries)} corrupt {e.corrupt}",
    ev.CorruptionFound: lambda e: f"CorruptionFound {e.index}",
    ev.EntriesApplied: lambda e: f"Applied {e.index}",
    ev.SnapshotTaken: lambda e: f"SnapshotTaken {e.id} at {e.index} size {e.size}",
    ev.SnapshotFailed: lambda e: f"SnapshotFailed {e.id} {e.reason}",
    ev.ChunkRead: lambda e: f"ChunkRead {e.id} for {e.target} {e.offset}+{-1 if e.data is None else len(e.data)}",
    ev.ChunkWritten: lambda e: f"ChunkWritten {e.id} {e.next_offset}",
    ev.Proposed: lambda e: f"Proposed {e.request} {len(e.data)} bytes {zlib.crc32(e.data):08x}",
    ev.ReadRequested: lambda e: f"ReadRequested {e.request}{format_flags(lease=e.lease)}",
    ev.MembershipChangeRequested: lambda e: (
        f"MembershipChangeRequested {e.request} " + ", ".join(f"{c.op} {c.id}.{c.incarnation}" for c in e.changes)
    ),
    ev.TransferRequested: lambda e: f"TransferRequested {e.request} {e.target}",
    ev.CampaignRequested: lambda e: "CampaignRequested",
    ev.CompactionRequested: lambda e: f"CompactionRequested {e.index}{format_flags(force=e.force)}",
    ev.VersionRequested: lambda e: f"VersionRequested {e.request} {e.version}",
    ev.QuorumRecoveryRequested: lambda e: (
        f"QuorumRecoveryRequested {e.request} {format_configuration(e.configuration)}"
    ),
    fx.Persist: _persist,
    fx.Send: _send,
    fx.DropHeld: lambda e: "DropHeld",
    fx.ReadEntries: lambda e: f"ReadEntries {e.read} {e.first}..{e.last}",
    fx.ApplyEntries: lambda e: f"ApplyEntries {format_entries(e.entries)}",
    fx.TakeSnapshot: lambda e: f"TakeSnapshot at least {e.at_least}",
    fx.DropSnapshot: lambda e: f"DropSnapshot {e.id}",
    fx.ReadChunk: lambda e: f"ReadChunk {e.id} {e.offset}+{e.max_bytes} for {e.target}",
    fx.WriteChunk: lambda e: f"WriteChunk {e.meta.id} {e.offset}+{len(e.data)}",
    fx.SwitchToSnapshot: lambda e: f"SwitchToSnapshot #{e.ticket} {e.meta.id} at {e.meta.index}/{e.meta.term}",
    fx.PurgeLog: lambda e: f"PurgeLog {e.index}",
    fx.AcceptProposal: lambda e: f"AcceptProposal {e.request} at {e.index}/{e.term}",
    fx.RefuseProposal: lambda e: f"RefuseProposal {e.request}: {e.reason}{_hint(e.leader)}",
    fx.AnswerRead: lambda e: (
        f"AnswerRead {' '.join(map(str, e.requests))} index {e.index}"
        + ("" if e.valid_until is None else f" until {e.valid_until:.3f}")
    ),
    fx.RefuseRead: lambda e: f"RefuseRead {' '.join(map(str, e.requests))}: {e.reason}{_hint(e.leader)}",
    fx.AnswerRequest: _answer,
    fx.ReportRole: lambda e: f"{e.role} of term {e.term}{_hint(e.leader)}",
    fx.ReportMembership: lambda e: (
        f"members {format_configuration(e.configuration)} (entry {e.index}{', committed' if e.committed else ''})"
    ),
    fx.ReportForgotten: lambda e: f"{e.id}.{e.incarnation} acknowledged {e.acknowledged} and has {e.last}",
    fx.Stop: lambda e: f"Stop: {e.reason}",
}
