"""The Raft safety invariants S1 to S16, checked against an external record that members cannot rewrite.

`SharedLedger` is the record of a run. A `ShadowState` shadows one process through its log effects, outgoing
messages, disk writes and applied entries. It reads the core's own state only for S8.

* S1: Each term has at most one leader, elected by distinct, synced votes.
* S2: Each (index, term) has one content and one predecessor (log matching).
* S3: A leader has every entry committed in earlier terms.
* S4: Each applied index has one state hash.
* S5: The term at a committed index never changes.
* S6: A committed entry is synced on a quorum of each voter set, including crashed members.
* S7: The term, the vote within a term and the synced applied index never regress.
* S8: purged <= applied <= committed <= last.
* S9: A leader commits only at an entry of its own term.
* S10: A granted vote is synced, and unique in its term.
* S11: Acknowledged entries are synced.
* S12: A leader starts one configuration change at a time, and only after a commit in its term.
* S13: An identity whose disk was lost never returns.
* S14: A snapshot installs its configuration, and one below the commit index preserves the log.
* S15: Committed or matching entries are never truncated.
* S16: A read observes every write acknowledged before it started.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from attrs import Factory, define

from graft.raft.effects import Persist, SwitchToSnapshot
from graft.raft.messages import AppendReply, Message, RequestVote, SnapshotReply, VoteReply
from graft.raft.records import Configuration, Entry, EntryKind, HardState, RecoveredState
from tests.simulators.raft.disk import DiskImage

Identity = tuple[str, int]  # (id, incarnation)

PROMISES = (AppendReply, SnapshotReply, VoteReply, RequestVote)
"""The messages that depend on durable state, which `DropHeld` discards when the term changes."""


class Violation(Exception):
    """An invariant violation. `rule` is a number such as `S1`, or a name such as `liveness`."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(f"{rule}: {text}")
        self.rule = rule
        self.text = text


def voter_sets(configuration: Configuration) -> list[list[Identity]]:
    """Return the voter sets that each need a majority."""
    sets = [[(m.id, m.incarnation) for m in configuration.members if m.role == "voter"]]
    if configuration.outgoing:
        sets.append([(m.id, m.incarnation) for m in configuration.outgoing])
    return sets


def is_quorum(agreed: Callable[[Identity], bool], configuration: Configuration) -> bool:
    return all(2 * sum(map(agreed, voters)) > len(voters) for voters in voter_sets(configuration))


@define
class _SyncedState:
    """The monotonic state that an identity has synced."""

    term: int = 0
    vote: str | None = None
    applied: int = 0


class SharedLedger:
    """The cluster-wide history of a run."""

    def __init__(self) -> None:
        self.entries: dict[tuple[int, int], tuple[int, bytes, int]] = {}  # (index, term) -> kind, data, previous term
        self.committed: list[int] = [0]  # term by committed index, with a sentinel at 0
        self.commit_in_term: dict[int, int] = {}  # term of a leader -> highest index it committed
        self.leaders: dict[int, Identity] = {}
        self.granted: dict[int, dict[Identity, str]] = {}  # term -> voter -> candidate, for sent votes
        self.states: dict[int, int] = {}
        self.promises: dict[Identity, _SyncedState] = {}
        self.lost: set[Identity] = set()  # identities whose disk is gone
        self.images: dict[Identity, DiskImage] = {}
        self.acknowledged = 0  # highest index acknowledged to a client
        self.configurations: set[tuple[int, int]] = set()  # (index, term) of configuration entries
        self.versions: dict[tuple[int, int], int] = {}  # (index, term) of a version entry -> version
        self.committed_versions: list[tuple[int, int]] = [(0, 1)]  # (index, version), ascending
        self.acknowledgements: dict[tuple[Identity, int], int] = {}  # (identity, term) -> highest match index sent

    def record_start(self, member: Identity, image: DiskImage) -> None:
        if member in self.lost:
            raise Violation("S13", f"{member} lost its disk and came back under the same incarnation")
        self.images[member] = image
        self.promises.setdefault(member, _SyncedState())
        self.record_disk(member, image)

    def lost_disk(self, member: Identity) -> None:
        self.lost.add(member)

    def record_entry(self, entry: Entry, previous_term: int) -> None:
        content = (entry.kind, entry.data, previous_term)
        if entry.kind == EntryKind.CONFIGURATION:
            self.configurations.add((entry.index, entry.term))
        elif entry.kind == EntryKind.VERSION:
            self.versions[entry.index, entry.term] = int(entry.data)
        known = self.entries.setdefault((entry.index, entry.term), content)
        if known != content:
            raise Violation("S2", f"entry {entry.index} of term {entry.term} is {content} here and {known} elsewhere")

    def record_commit(self, index: int, term: int, member: Identity) -> None:
        if index < len(self.committed):
            if self.committed[index] != term:
                raise Violation("S5", f"{member} commits {index} with term {term}, expected {self.committed[index]}")
        elif index == len(self.committed):
            self.committed.append(term)
            version = self.versions.get((index, term))
            if version is not None:
                self._saw_version(index, version, member)
        else:
            raise Violation("S5", f"{member} commits {index} before {len(self.committed)} was committed by anyone")

    def _saw_version(self, index: int, version: int, member: Identity) -> None:
        before = self.committed_versions[-1][1]
        if version <= before:
            raise Violation("S22", f"{member} commits version {version} at {index} after version {before}")
        self.committed_versions.append((index, version))

    def version_at(self, index: int) -> int:
        """Return the committed cluster version as of `index`."""
        return next(version for at, version in reversed(self.committed_versions) if at <= index)

    def record_ack(self, member: Identity, term: int, match: int) -> None:
        """Record that a member acknowledged its log up to `match` in `term`."""
        self.acknowledgements[member, term] = max(match, self.acknowledgements.get((member, term), 0))

    def record_state(self, index: int, state_hash: int, member: Identity) -> None:
        if self.states.setdefault(index, state_hash) != state_hash:
            raise Violation("S4", f"the state of {member} diverged after applying {index}")

    def record_disk(self, member: Identity, image: DiskImage) -> None:
        synced, hard = self.promises[member], image.hard
        if hard.term < synced.term:
            raise Violation("S7", f"the synced term of {member} went back from {synced.term} to {hard.term}")
        if hard.term == synced.term and synced.vote is not None and hard.vote != synced.vote:
            raise Violation("S7", f"{member} changed its vote in term {hard.term} from {synced.vote} to {hard.vote}")
        if image.applied < synced.applied:
            raise Violation("S7", f"the synced state of {member} went back from {synced.applied} to {image.applied}")
        synced.term, synced.vote, synced.applied = hard.term, hard.vote, image.applied

    def record_read(self, applied: int, needed: int, member: Identity) -> None:
        if applied < needed:
            raise Violation("S16", f"{member} reads at index {applied} after a write at {needed} was acknowledged")


@define
class ShadowState:
    """A shadow copy of one process's Raft state.

    `terms[k]` is the term of entry `first + k`, and `before` that of `first - 1`. `configurations` is a non-empty list
    of (index, configuration) in log order.
    """

    ledger: SharedLedger
    identity: Identity
    first: int
    before: int
    terms: list[int]
    term: int
    vote: str | None
    configurations: list[tuple[int, Configuration]]
    commit: int = 0
    leading: bool = False
    applied: int = 0
    purged: int = 0
    _images: dict[Identity, DiskImage] = Factory(dict)

    @classmethod
    def of(cls, ledger: SharedLedger, member: Identity, image: DiskImage, recovered: RecoveredState) -> ShadowState:
        ledger.record_start(member, image)
        hard = recovered.hard_state
        watch = cls(
            ledger=ledger,
            identity=member,
            first=recovered.first,
            before=_term_in(hard.runs, recovered.first - 1),
            terms=list(image.terms),
            term=hard.term,
            vote=hard.vote,
            configurations=list(hard.configurations),
            applied=recovered.applied,
            purged=recovered.first - 1,
            images=ledger.images,
        )
        watch.commit = recovered.applied
        return watch

    @property
    def last(self) -> int:
        return self.first + len(self.terms) - 1

    @property
    def configuration(self) -> Configuration:
        return self.configurations[-1][1]

    def term_at(self, index: int) -> int | None:
        if index == self.first - 1:
            return self.before
        if self.first <= index <= self.last:
            return self.terms[index - self.first]
        return None

    # Writes

    def persist(self, effect: Persist) -> None:
        if effect.truncate_from is not None:
            self._truncate(effect.truncate_from, effect.entries)
        for entry in effect.entries:
            if entry.index != self.last + 1:
                raise Violation("S2", f"{self.identity} appends {entry.index} after {self.last}")
            if entry.kind == EntryKind.CONFIGURATION and self.leading and entry.term == self.term:
                self._start_configuration(entry)
            self.ledger.record_entry(entry, self.term_at(entry.index - 1) or 0)
            self.terms.append(entry.term)
        for entry in effect.repaired:
            if self.term_at(entry.index) != entry.term:
                raise Violation("S2", f"{self.identity} repairs {entry.index} with an entry of term {entry.term}")
            self.ledger.record_entry(entry, self.term_at(entry.index - 1) or 0)
        if effect.hard_state is not None:
            self._hard_state(effect.hard_state)

    def _truncate(self, index: int, entries: tuple[Entry, ...]) -> None:
        term = self.term_at(index)
        committed = self.ledger.committed
        if index < len(committed) and term == committed[index]:
            raise Violation("S15", f"{self.identity} truncates at {index}, which is committed with term {term}")
        if entries and entries[0].index == index and entries[0].term == term:
            raise Violation("S15", f"{self.identity} truncates a matching entry at {index}")
        if index <= self.commit:
            raise Violation("S15", f"{self.identity} truncates at {index}, within its commit index {self.commit}")
        del self.terms[index - self.first :]

    def _start_configuration(self, entry: Entry) -> None:
        index, _ = self.configurations[-1]
        if index > self.commit:
            raise Violation(
                "S12", f"{self.identity} starts a configuration at {entry.index} before {index} is committed"
            )
        if self.term_at(self.commit) != self.term:
            raise Violation(
                "S12", f"{self.identity} starts a configuration before its first commit in term {self.term}"
            )

    def _hard_state(self, hard: HardState) -> None:
        if hard.term < self.term:
            raise Violation("S7", f"the term of {self.identity} goes back from {self.term} to {hard.term}")
        if hard.term == self.term and self.vote is not None and hard.vote != self.vote:
            raise Violation(
                "S7", f"{self.identity} changes its vote in term {hard.term} from {self.vote} to {hard.vote}"
            )
        if hard.term > self.term:
            self.leading = False
        self.term, self.vote = hard.term, hard.vote
        self.configurations = list(hard.configurations)

    def synced(self, image: DiskImage) -> None:
        self.ledger.record_disk(self.identity, image)

    def purge(self, index: int, image: DiskImage) -> None:
        if index > image.applied:
            raise Violation("S8", f"{self.identity} purges up to {index}, but its synced state covers {image.applied}")
        if index >= self.first:
            self.before = self.term_at(index) or 0
            del self.terms[: index + 1 - self.first]
            self.first = index + 1
            self.purged = index

    # Messages

    def check_sent(self, message: Message, image: DiskImage) -> None:
        """Check a message as it is sent."""
        if isinstance(message, AppendReply):
            if message.success and message.match:
                self._acknowledges(message.match, message.term, image)
        elif isinstance(message, VoteReply):
            if message.granted and not message.pre_vote:
                self._grants(message.target, message.term, image)
        elif (
            isinstance(message, SnapshotReply) and message.installed and message.match > max(image.applied, image.last)
        ):
            raise Violation("S11", f"{self.identity} acknowledges a snapshot up to {message.match} before it is stored")

    def _acknowledges(self, index: int, term: int, image: DiskImage) -> None:
        if index <= image.applied:
            return
        # A torn entry no longer matters once it was committed without this member.
        if index > image.last or image.torn_in(len(self.ledger.committed), index):
            raise Violation(
                "S11", f"{self.identity} acknowledges {index} before it is synced (disk ends at {image.last})"
            )
        if term == self.term and image.stored_term(index) != (self.term_at(index) or image.stored_term(index)):
            raise Violation("S11", f"{self.identity} acknowledges {index} while its disk holds another entry there")

    def _grants(self, candidate: str, term: int, image: DiskImage) -> None:
        hard = image.hard
        if hard.term < term or (hard.term == term and hard.vote != candidate):
            raise Violation("S10", f"{self.identity} grants {candidate} term {term}; synced: {hard.term}, {hard.vote}")
        votes = self.ledger.granted.setdefault(term, {})
        if votes.setdefault(self.identity, candidate) != candidate:
            raise Violation(
                "S10", f"{self.identity} votes for {candidate} and for {votes[self.identity]} in term {term}"
            )

    def became_leader(self, term: int, image: DiskImage) -> None:
        ledger = self.ledger
        first = ledger.leaders.setdefault(term, self.identity)
        if first != self.identity:
            raise Violation("S1", f"{self.identity} and {first} lead term {term}")
        self.leading = True
        votes = ledger.granted.get(term, {})
        own = image.hard.term == term and image.hard.vote == self.identity[0]

        def voted(voter: Identity) -> bool:
            return own if voter == self.identity else votes.get(voter) == self.identity[0]

        if not is_quorum(voted, self.configuration):
            raise Violation(
                "S1", f"{self.identity} leads term {term} without a quorum: {sorted(votes)}, own vote: {own}"
            )
        needed = max((index for t, index in ledger.commit_in_term.items() if t < term), default=0)
        if needed > self.last:
            raise Violation(
                "S3", f"{self.identity} leads term {term} with last index {self.last}, below commit {needed}"
            )
        if needed >= self.first and self.term_at(needed) != ledger.committed[needed]:
            raise Violation(
                "S3", f"{self.identity} leads term {term} with another entry at the committed index {needed}"
            )

    # Commits

    def committed(self, commit: int, *, by_counting: bool) -> None:
        """Check a new commit index."""
        if commit > self.last:
            raise Violation("S8", f"{self.identity} commits {commit}, but its log ends at {self.last}")
        if commit < self.commit:
            raise Violation("S7", f"the commit index of {self.identity} regresses from {self.commit} to {commit}")
        self._saw_commits(commit)
        self.commit = commit
        if by_counting:
            self._committed_by_counting(commit)

    def replayed(self) -> None:
        """Record that a sole voter replayed its log, which is committed before the core knows it."""
        self._saw_commits(self.last)

    def _saw_commits(self, last: int) -> None:
        for index in range(max(self.commit + 1, self.first), last + 1):
            self.ledger.record_commit(index, self.terms[index - self.first], self.identity)

    def _committed_by_counting(self, commit: int) -> None:
        if self.term_at(commit) != self.term:
            raise Violation(
                "S9", f"{self.identity} leads term {self.term} and commits {commit} of term {self.term_at(commit)}"
            )
        images = self._images

        def holds(voter: Identity) -> bool:
            image = images.get(voter)
            return image is not None and image.holds(commit, self.term)

        if not is_quorum(holds, self.configuration):
            replicas = [voter for voters in voter_sets(self.configuration) for voter in voters if holds(voter)]
            raise Violation("S6", f"{self.identity} commits {commit}, which is synced on {sorted(set(replicas))} only")
        terms = self.ledger.commit_in_term
        terms[self.term] = max(commit, terms.get(self.term, 0))

    def apply(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if entry.index != self.applied + 1:
                raise Violation("S8", f"{self.identity} applies {entry.index} after {self.applied}")
            if entry.index > self.commit:
                raise Violation("S8", f"{self.identity} applies {entry.index} beyond its commit index {self.commit}")
            if self.ledger.committed[entry.index] != entry.term:
                raise Violation("S5", f"{self.identity} applies {entry.index} with the uncommitted term {entry.term}")
            known = self.ledger.entries.get((entry.index, entry.term))
            if known is not None and known[:2] != (entry.kind, entry.data):
                raise Violation(
                    "S2", f"{self.identity} applies data at {entry.index} that differs from what was written"
                )
            self.applied = entry.index

    def switch(self, effect: SwitchToSnapshot) -> None:
        """Check a switch to a snapshot."""
        meta, hard = effect.meta, effect.hard_state
        if meta.index <= self.applied:
            raise Violation("S14", f"{self.identity} installs a snapshot at {meta.index} after applying {self.applied}")
        if meta.index <= self.commit and not effect.keep_log:
            raise Violation(
                "S14", f"{self.identity} drops its log for a snapshot at {meta.index}, committed: {self.commit}"
            )
        in_force = [pair for pair in hard.configurations if pair[0] <= meta.index]
        if in_force[-1:] != [(meta.configuration_index, meta.configuration)]:
            raise Violation("S14", f"{self.identity} installs {meta.id} and keeps the membership {hard.configurations}")
        if not effect.keep_log and len(hard.configurations) > 1:
            raise Violation("S14", f"{self.identity} installs {meta.id} and keeps older memberships too")
        if meta.index >= len(self.ledger.committed) or self.ledger.committed[meta.index] != meta.term:
            raise Violation("S5", f"{self.identity} installs {meta.id} of term {meta.term}, which was not committed")
        self.terms = self.terms[meta.index + 1 - self.first :] if effect.keep_log else []
        self.first, self.before, self.purged = meta.index + 1, meta.term, meta.index
        if meta.index > self.commit:
            self.commit = meta.index
        self._hard_state(hard)

    def marks(self, purged: int, applied: int, commit: int, last: int) -> None:
        if not purged <= applied <= commit <= last:
            text = f"purged {purged}, applied {applied}, committed {commit}, last {last}"
            raise Violation("S8", f"{self.identity} has its indexes out of order: {text}")


def _term_in(runs: tuple[tuple[int, int], ...], index: int) -> int:
    """Look up the term of `index` in `HardState.runs`."""
    return next((term for first, term in reversed(runs) if first <= index), 0)
