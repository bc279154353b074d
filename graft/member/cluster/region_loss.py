"""The analysis of which region losses a cluster would survive. It does no I/O.

A blob is written to some majority of the voters, and its locations are not tracked. The layout alone therefore proves
too little: an old blob's majority may have been replaced since. Blobs survive only if the lost voters are no majority,
which covers new blobs, and a remaining voter had all blobs under this configuration, which covers the rest.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from attrs import frozen

from graft.api.membership import RegionLoss
from graft.engine.records import Member
from graft.raft.quorum import Voters, has_quorum
from graft.raft.records import Configuration

MAX_LAG_ENTRIES: Final = 1000  # a smaller lag causes no noticeable pause


@frozen
class ReplicaHealth:
    """The state of a working member. `missing_blobs` is None until it has checked them under this configuration."""

    lag_entries: int = 0
    missing_blobs: int | None = None


@frozen
class Topology:
    """The inputs of the analysis. Voters and standbys that are absent from `health` are down."""

    configuration: Configuration
    members: Mapping[str, Member]
    health: Mapping[str, ReplicaHealth]
    has_external_blobs: bool = False

    def losses(self) -> tuple[RegionLoss, ...]:
        """Return the effect of losing each region, in alphabetical order."""
        return tuple(map(self._loss, sorted({self._region(id) for id in self._ids} - {""})))

    @property
    def _ids(self) -> set[str]:
        return {member.id for member in (*self.configuration.members, *self.configuration.outgoing)}

    @property
    def _voters(self) -> Voters:
        return self._with_role("voter"), tuple(member.id for member in self.configuration.outgoing)

    def _with_role(self, role: str) -> tuple[str, ...]:
        return tuple(member.id for member in self.configuration.members if member.role == role)

    def _region(self, id: str) -> str:
        return self.members[id].region if id in self.members else ""

    def _loss(self, region: str) -> RegionLoss:
        inside = {id for id in self._ids if self._region(id) == region}
        outside = {id for group in self._voters for id in group} - inside
        possible = outside & self.health.keys()
        certain = set(filter(self._region, possible))  # a voter without a region may be in this one
        quorum = "survives" if has_quorum(self._voters, certain) else "unknown"
        if not has_quorum(self._voters, possible):
            quorum = "lost"
        blobs, blob_notes = self._blobs(possible, certain)
        notes = (
            *_note("already down", outside - possible),
            *_note("no region set", possible - certain),
            *(self._degradations(inside, possible) if quorum != "lost" else self._standbys(inside)),
            *blob_notes,
        )
        return RegionLoss(region, tuple(sorted(inside)), quorum, blobs, notes)

    def _blobs(self, possible: set[str], certain: set[str]) -> tuple[str, tuple[str, ...]]:
        """Return the verdict on blobs with its notes, given the voters that may remain and those that will."""
        if self.has_external_blobs:
            return "external", ()
        if not self._meets_every_majority(possible):
            return "at_risk", ()
        if not self._meets_every_majority(certain):
            return "unknown", ()
        missing = {id: self.health[id].missing_blobs for id in certain}
        if 0 in missing.values():
            return "survive", ()
        if checking := [id for id, count in missing.items() if count is None]:
            return "unknown", _note("still checking blobs", checking)
        return "at_risk", _note("missing blobs", (f"{id} ({count})" for id, count in missing.items()))

    def _meets_every_majority(self, remaining: set[str]) -> bool:
        return all(2 * len(remaining.intersection(group)) >= len(group) for group in self._voters)

    def _degradations(self, inside: set[str], remaining: set[str]) -> Iterator[str]:
        lagging = {id for id in remaining if self.health[id].lag_entries > MAX_LAG_ENTRIES}
        if not has_quorum(self._voters, remaining - lagging):
            yield from _note("writes would wait for lagging voters", lagging)
        others = (self._ids & self.members.keys()) - inside - set(self._with_role("standby"))
        if not any(_accepts_steps(self.members[id]) for id in others):
            yield "no worker would remain"

    def _standbys(self, inside: set[str]) -> tuple[str, ...]:
        standbys = (self.health.keys() & self._with_role("standby")) - inside
        return _note("standby for a forced failover", {self._region(id) for id in standbys} - {""})


def _accepts_steps(member: Member) -> bool:
    is_closed = member.draining or member.stopping or member.host_failure
    return member.live and not is_closed and dict(member.slots).get("*") != 0


def _note(label: str, names: Iterable[str]) -> tuple[str, ...]:
    """Return one note that lists `names`, or none if there are no names."""
    listed = ", ".join(sorted(names))
    return (f"{label}: {listed}",) if listed else ()
