"""Configuration history and encoding.

The latest configuration in the log is effective, whether committed or not (thesis 4.1). Truncation rolls it back.
"""

from __future__ import annotations

import json
from typing import Any

from graft.raft.effects import ReportMembership
from graft.raft.records import Configuration, RaftMember
from graft.raft.replication import followers
from graft.raft.state import RaftState
from graft.raft.view import View


def encode(configuration: Configuration) -> bytes:
    """Encode a configuration as canonical JSON."""
    rows = [[[m.id, m.incarnation, m.role] for m in group] for group in (configuration.members, configuration.outgoing)]
    return json.dumps([*rows, configuration.retired], separators=(",", ":")).encode()


def decode(data: bytes) -> Configuration:
    members, outgoing, retired = json.loads(data)
    return Configuration(_members(members), _members(outgoing), tuple((str(id), int(n)) for id, n in retired))


def _members(rows: list[Any]) -> tuple[RaftMember, ...]:
    return tuple(RaftMember(str(id), int(incarnation), role) for id, incarnation, role in rows)


def is_known(s: RaftState, id: str, incarnation: int) -> bool:
    """Return whether this incarnation is a current or departing member. Other replies are ignored (S13)."""
    if s.lead.departing:
        return incarnation_of(s, id) == incarnation
    return s.view.incarnations.get(id) == incarnation


def incarnation_of(s: RaftState, id: str) -> int | None:
    """Return the incarnation of a current or departing member, or None for an unknown id."""
    removed = s.lead.departing.get(id)
    return s.view.incarnations.get(id) if removed is None else removed.incarnation


def effective_at(s: RaftState, index: int) -> tuple[int, Configuration]:
    """Return the configuration in effect at log position `index`, as (its own index, configuration)."""
    return next(pair for pair in reversed(s.configurations) if pair[0] <= index)


def adopt(s: RaftState, index: int, configuration: Configuration) -> None:
    """Activate the configuration that was appended at `index`."""
    before, old = s.configurations[-1]
    assert before < index <= s.log.last, (before, index, s.log.last)
    assert not (old.joint and configuration.joint), "S12: two consecutive joint configurations"
    s.configurations.append((index, configuration))
    s.hard_dirty = True
    _refresh(s)


def roll_back(s: RaftState, index: int) -> None:
    """Discard the configurations in the log suffix that is being truncated from `index`."""
    assert index > s.configurations[0][0], f"cannot roll back the base configuration: {index}, {s.configurations}"
    if s.configurations[-1][0] >= index:
        while s.configurations[-1][0] >= index:
            s.configurations.pop()
        s.hard_dirty = True
        _refresh(s)


def replace(s: RaftState, index: int, configuration: Configuration) -> None:
    """Replace the configuration history with a snapshot's configuration (S14)."""
    s.configurations = [(index, configuration)]
    s.configuration_committed = max(index, s.commit)
    s.hard_dirty = True
    _refresh(s)
    s.emit(ReportMembership(configuration, index, True))


def drop_before(s: RaftState, index: int) -> None:
    """Discard configurations superseded at or before `index`. The next hard state write persists this."""
    while len(s.configurations) > 1 and s.configurations[1][0] <= index:
        del s.configurations[0]


def _refresh(s: RaftState) -> None:
    index, configuration = s.configurations[-1]
    old, s.view = s.view, View(index, configuration, s.id, s.incarnation)
    s.emit(ReportMembership(configuration, index, False))
    if s.role == "leader":
        followers.update_tracked(s, old)
