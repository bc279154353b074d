"""The rules for holding a message until the state that it vouches for is durable (S10, S11).

Appends (thesis 10.2.1), heartbeats and their replies, rejections and pre-votes are sent immediately. A vote request
waits, because it claims a term and a last entry: a candidate that lost both in a crash could campaign in the same term
with a shorter log, and win with votes granted to the longer one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from graft.raft.log import Log
from graft.raft.messages import AppendReply, Message, RequestVote, SnapshotReply, VoteReply


def vote_waits(log: Log, reply: VoteReply) -> bool:
    """Hold a granted vote until it is synced. Pre-votes and denials are not binding (S10)."""
    return reply.granted and not reply.pre_vote


def append_waits(log: Log, reply: AppendReply) -> bool:
    """Hold an acknowledgement until its entries are synced (S11)."""
    return reply.success and reply.match > log.durable


def snapshot_waits(log: Log, reply: SnapshotReply) -> bool:
    return reply.installed and reply.match > log.durable


def request_waits(log: Log, request: RequestVote) -> bool:
    return not request.pre_vote


WAITS: dict[type[Any], Callable[[Log, Any], bool]] = {
    VoteReply: vote_waits,
    AppendReply: append_waits,
    SnapshotReply: snapshot_waits,
    RequestVote: request_waits,
}


def must_wait(log: Log, message: Message) -> bool:
    rule = WAITS.get(type(message))
    return rule is not None and rule(log, message)
