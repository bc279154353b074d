"""S18: an acknowledgement refers to the entry on the sender's disk, and the leader counts no more than that."""

from __future__ import annotations

from graft.raft import events as ev
from graft.raft.membership.configurations import incarnation_of
from graft.raft.messages import AppendReply, Message, SnapshotReply
from tests.simulators.raft.checks.disk import WatchedProcess
from tests.simulators.raft.checks.invariants import PROMISES, Violation


class AckOracle:
    """The acknowledgement oracle. `_intended` maps a held reply's `id` to its entry's term at creation."""

    def __init__(self, process: WatchedProcess) -> None:
        self.process = process
        self._intended: dict[int, tuple[Message, int | None]] = {}
        self._counted: dict[tuple[str, int, int], int] = {}  # (follower, incarnation, term) -> match index

    def on_send(self, message: Message) -> None:
        if type(message) is AppendReply and message.success and message.match:
            self._intended[id(message)] = (message, self.process.watch.term_at(message.match))

    def on_drop_held(self) -> None:
        """Forget the held replies, which will never be sent."""
        self._intended.clear()

    def on_transmit(self, message: Message) -> None:
        process = self.process
        if isinstance(message, PROMISES) and message.term < process.term_before:
            raise Violation("S18", f"{process.identity} sent {message} in term {process.term_before}")
        if type(message) is AppendReply and message.success and message.match:
            self._check_append_reply(message)
        elif type(message) is SnapshotReply and message.installed:
            commit = process.raft.state.commit
            if message.match > commit:  # later entries may differ from the leader's
                raise Violation("S18", f"{process.identity} sent {message}, but its commit index is {commit}")
            process.ledger.record_ack(process.identity, message.term, message.match)

    def _check_append_reply(self, message: AppendReply) -> None:
        process, index = self.process, message.match
        _, expected = self._intended.pop(id(message), (message, None))
        stored = process.image.stored_term(index)
        if expected is not None and stored is not None and expected != stored:
            raise Violation("S18", f"{process.identity} acknowledged {index}/{expected}, but stored {index}/{stored}")
        process.ledger.record_ack(process.identity, message.term, index)

    def after_event(self, event: ev.Event) -> None:
        if type(event) is ev.MessageReceived:
            message = event.message
            if type(message) is AppendReply or type(message) is SnapshotReply:
                self._check_match_index(message.source)
        elif type(event) is ev.Persisted:
            self._check_durable_index()

    def _check_match_index(self, source: str) -> None:
        """Check that a follower's match index is monotonic and was acknowledged in this term."""
        state = self.process.raft.state
        progress = state.lead.progress.get(source)
        if progress is None:
            return
        incarnation = incarnation_of(state, source) or 0
        acked = self.process.ledger.acknowledgements.get(((source, incarnation), state.term), 0)
        before = self._counted.get((source, incarnation, state.term), 0)
        if progress.match > acked or progress.match < before:
            text = f"{self.process.identity} has match index {progress.match} for {source}, which acknowledged {acked}"
            raise Violation("S18", f"{text} in term {state.term}; the previous match index was {before}")
        self._counted[source, incarnation, state.term] = progress.match

    def _check_durable_index(self) -> None:
        """Check that the entry at the core's durable index is on disk."""
        process = self.process
        index, image = process.raft.state.log.durable, process.image
        if index <= image.applied or index < image.first:
            return
        stored, expected = image.stored_term(index), process.watch.term_at(index)
        if stored is None or (expected is not None and stored != expected):
            raise Violation(
                "S18", f"{process.identity} treats {index}/{expected} as durable, but stored {index}/{stored}"
            )
