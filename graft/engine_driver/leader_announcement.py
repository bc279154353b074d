"""Announcement of the leader to the engine, which cannot see Raft's state."""

from __future__ import annotations

from graft.engine import Engine
from graft.engine.cost_records import AnnounceLeader
from graft.engine_driver.engine_time import EngineTime
from graft.engine_driver.orders import Order, ProposeCommand


class LeaderAnnouncement:
    """A leader's `AnnounceLeader`. A registered region implies a cluster version that supports it."""

    def __init__(self, member: str, engine: Engine, time: EngineTime) -> None:
        self._member, self._engine, self._time = member, engine, time
        self._is_sent = self._is_rejected = False

    def begin_term(self) -> None:
        self._is_sent = self._is_rejected = False

    @property
    def has_more(self) -> bool:
        """True if it must be sent now. After a rejection, it waits for the next regular poll."""
        state = self._engine.state
        if self._is_sent or state.meta.leader == self._member:
            return False
        member = state.members.get(self._member)
        return member is not None and bool(member.region or state.meta.leader)

    def poll(self) -> list[Order]:
        if not (self.has_more or self._is_rejected):
            return []
        self._is_sent, self._is_rejected = True, False
        return [ProposeCommand(AnnounceLeader(self._member, **self._time.stamp()), lambda _: None, self._on_rejected)]

    def _on_rejected(self, error: Exception) -> None:
        self._is_rejected = True
