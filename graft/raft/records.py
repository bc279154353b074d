"""The Raft core's data records and their on-disk conversion.

These are msgspec structs because attrs classes take ten times as long to define at start-up and 1.5 times as long to
construct, and the core creates several records per event.
"""

from __future__ import annotations

from enum import IntEnum
from types import SimpleNamespace
from typing import Annotated, Any, Literal, dataclass_transform

import msgspec

Number = Annotated[int, msgspec.Meta(ge=0)]
"""A non-negative integer. Decoding rejects messages with negative values."""


@dataclass_transform(frozen_default=True)
class RaftRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An immutable value, encoded on the wire as an array of its fields (`graft.transport.peers`)."""


def to_table(value: Any) -> Any:
    """Convert a record recursively to dicts keyed by field name, its on-disk form."""
    if isinstance(value, RaftRecord):
        return {name: to_table(getattr(value, name)) for name in value.__struct_fields__}
    return tuple(map(to_table, value)) if isinstance(value, tuple) else value


def from_table[R: RaftRecord](table: Any, kind: type[R]) -> R:
    """Rebuild a record from its on-disk form, ignoring unknown fields. Raises ValueError if it is invalid."""
    return msgspec.convert(_with_attributes(table), kind, from_attributes=True)


def _with_attributes(value: Any) -> Any:
    """Convert dicts to namespaces, because msgspec builds array-like structs from objects but not from dicts."""
    if isinstance(value, dict):
        return SimpleNamespace(**{name: _with_attributes(field) for name, field in value.items()})
    return list(map(_with_attributes, value)) if isinstance(value, list) else value


class EntryKind(IntEnum):
    """The type of a log entry."""

    NOOP = 0  # first entry of a leader's term (thesis 6.4, step 1)
    COMMAND = 1  # opaque to the core
    CONFIGURATION = 2  # an encoded `Configuration`, effective as soon as it is appended
    VERSION = 3  # the cluster version in decimal, effective once committed


class Entry(RaftRecord):
    """One entry of the replicated log. `kind` is an `EntryKind`; `data` is empty for a no-op."""

    index: Number
    term: Number
    kind: Number
    data: bytes


Role = Literal["voter", "learner", "executor", "standby"]


class RaftMember(RaftRecord):
    """One server in the cluster.

    `incarnation` is chosen at random with the data directory, so a member that loses its disk is a different server to
    Raft. A `learner` becomes a voter once it catches up; an `executor` never votes; a `standby` is promoted only on
    request.
    """

    id: str
    incarnation: Number
    role: Role = "voter"


class Configuration(RaftRecord):
    """The cluster's membership (thesis 4.3).

    `members` is C_new, sorted by id. In a joint configuration, `outgoing` holds the voters of C_old, and decisions need
    a majority of both sets. A demoted voter then appears in both, with its new role in `members`. `retired` lists
    removed (id, incarnation) pairs, which may never rejoin.
    """

    members: tuple[RaftMember, ...] = ()
    outgoing: tuple[RaftMember, ...] = ()
    retired: tuple[tuple[str, Number], ...] = ()

    @property
    def joint(self) -> bool:
        return bool(self.outgoing)

    @property
    def voter_ids(self) -> set[str]:
        """The voters of C_new."""
        return {member.id for member in self.members if member.role == "voter"}

    def find(self, id: str) -> RaftMember | None:
        """Return the member of C_new with this id, if any."""
        return next((member for member in self.members if member.id == id), None)


class HardState(RaftRecord):
    """A member's persistent state other than the log, written atomically with entries.

    `runs` encodes the log's terms as ascending (first index, term) pairs, starting with the entry before the log.
    Storing them separately preserves the term of a corrupt entry (see `repair`).

    `configurations` and `versions` are ascending (index, value) pairs. The first is at or below the durable applied
    index, and the rest come from the log after it.
    """

    term: int = 0
    vote: str | None = None
    runs: tuple[tuple[int, int], ...] = ((0, 0),)
    configurations: tuple[tuple[int, Configuration], ...] = ((0, Configuration()),)
    versions: tuple[tuple[int, int], ...] = ((0, 1),)


class SnapshotMeta(RaftRecord):
    """Metadata about a snapshot and the log prefix that it replaces.

    Equal ids imply equal contents, so a transfer can resume from another member's copy only if the id matches. `size`
    is in bytes. `checksum` covers the whole file and is verified by the driver.
    """

    id: str
    index: Number
    term: Number
    configuration: Configuration
    configuration_index: Number
    size: Number
    checksum: str = ""
    version: Number = 1
    version_index: Number = 0


class StagedSnapshot(RaftRecord):
    """A partially received snapshot, to be resumed at `offset`."""

    meta: SnapshotMeta
    offset: int


class RecoveredState(RaftRecord):
    """The state that the driver found on disk at start-up.

    The log spans `first..last`, and is empty if `first == last + 1`. `applied` is the durable applied index, and
    `corrupt` lists entries that fail their checksum. `hard_state` must already be stored.

    `restarted` is False only for a new data directory. Initial members then all have the same configuration at index 0,
    and a joining member has an empty one.
    """

    hard_state: HardState
    first: int = 1
    last: int = 0
    applied: int = 0
    corrupt: tuple[int, ...] = ()
    staged: StagedSnapshot | None = None
    restarted: bool = True
