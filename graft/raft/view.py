"""Precomputed lookups for a configuration."""

from __future__ import annotations

from graft.raft.records import Configuration, Role


class View:
    """A configuration indexed from one member's perspective. `others` lists all other members."""

    __slots__ = (
        "configuration",
        "incarnations",
        "index",
        "is_only_voter",
        "is_voter",
        "learners",
        "others",
        "peers",
        "voters",
    )

    def __init__(self, index: int, configuration: Configuration, self_id: str, self_incarnation: int) -> None:
        self.index = index
        self.configuration = configuration
        incoming = tuple(m.id for m in configuration.members if m.role == "voter")
        outgoing = tuple(m.id for m in configuration.outgoing)
        self.voters = (incoming, outgoing)
        self.incarnations = {m.id: m.incarnation for m in (*configuration.outgoing, *configuration.members)}
        self.others = tuple(sorted(id for id in self.incarnations if id != self_id))
        self.peers = tuple(id for id in self.others if id in incoming or id in outgoing)  # other voters
        self.learners = frozenset(m.id for m in configuration.members if m.role == "learner") - set(outgoing)
        is_member = self.incarnations.get(self_id) == self_incarnation
        self.is_voter = is_member and (self_id in incoming or self_id in outgoing)
        self.is_only_voter = self.is_voter and not self.peers

    def role_of(self, id: str) -> Role | None:
        """Return a member's role in C_new, or None if it is not included."""
        return next((m.role for m in self.configuration.members if m.id == id), None)
