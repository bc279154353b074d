"""The exchange of attempts in the messages of `wire`, apart from the transport.

Worker hosts use it over a socket pair, and the workers of apps over a gRPC stream.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from graft.expressions import ProgramCache
from graft.ids import KeyParts
from graft.plan import ErrorRecord, Node
from graft.plan.codec import decode_node, encode_node
from graft.worker.assignment import Assignment, CacheHit, Outcome, Settle
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts import wire
from graft.worker.inputs import names_read

MAX_CACHED_NODES: Final = 4096  # per connection


class SentAttempt:
    """An unsettled attempt that the member runs in another process."""

    def __init__(self, assignment: Assignment, settle: Settle) -> None:
        self.assignment = assignment
        self.settle = settle
        self.number = 0  # unique within the connection
        self.cancelled = False
        self.progress: ProgressNote | None = None
        self.emitted_bytes = 0
        self.is_waiting = False  # timeouts are paused while its files are prepared

    def report(self, outcome: Outcome) -> None:
        """Settle the attempt. If its process could not pass on its last heartbeat, use the last reported one."""
        if self.progress is not None:
            outcome = outcome.with_heartbeat(self.progress.value)
        self.settle(self.assignment, outcome)


class _DefinedNode(NamedTuple):
    node_id: int
    node: Node  # kept alive, so that its `id()` stays unique
    inputs: tuple[str, ...]


class AttemptSender[A: SentAttempt, M]:
    """The member's side, which sends attempts and validates what is reported about them.

    A subclass supplies the transport, and passes the messages that it does not handle itself to `_handle_report`.
    """

    is_portable = True  # see `wire.make_start`

    def __init__(self, frames: wire.FrameReader[M]) -> None:
        self.attempts: dict[int, A] = {}
        self.on_settled: Callable[[A, Outcome], None] = lambda _, __: None
        self.on_progress: Callable[[A, ProgressNote], None] = lambda _, __: None
        self.on_waiting: Callable[[A, bool], None] = lambda _, __: None
        self._frames = frames
        self._nodes = OrderedDict[int, _DefinedNode]()  # by `id(node)`
        self._node_count = 0
        self._count = 0

    def _queue(self, frame: bytes) -> None:
        """Add a frame to the output."""
        raise NotImplementedError

    def flush(self) -> None:
        """Start sending the output, if the transport does not do that by itself."""

    def send(self, message: wire.Message) -> None:
        self._queue(wire.frame(message))
        self.flush()

    def cancel(self, attempt: A) -> None:
        self.send(wire.Cancel(attempt.number))

    def limit_slots(self, count: int | None) -> None:
        self.send(wire.Limit(count))

    def _queue_start(self, attempt: A, deadline: float) -> None:
        """Queue an attempt. If encoding it raises, the attempt is not queued."""
        assignment = attempt.assignment
        node = self._define_node(assignment.node, has_state=bool(assignment.state))
        self._count += 1
        start = wire.make_start(self._count, node.node_id, node.inputs, assignment, deadline, self.is_portable)
        frame = wire.frame(start)
        attempt.number = self._count
        self.attempts[self._count] = attempt
        self._frames.limit = max(self._frames.limit, assignment.max_inline_bytes + wire.FRAME_MARGIN)
        self._queue(frame)

    def _define_node(self, node: Node, *, has_state: bool) -> _DefinedNode:
        """Send a node unless the other side has it, evicting the least recently used one if necessary."""
        if id(node) not in self._nodes:
            self._node_count += 1
            defined = _DefinedNode(self._node_count, node, names_read(node, has_state=has_state))
            self._queue(wire.frame(wire.DefineNode(defined.node_id, encode_node(node))))
            self._nodes[id(node)] = defined
            if len(self._nodes) > MAX_CACHED_NODES:
                _, evicted = self._nodes.popitem(last=False)
                self._queue(wire.frame(wire.ForgetNode(evicted.node_id)))
        self._nodes.move_to_end(id(node))
        return self._nodes[id(node)]

    def _handle_report(self, message: wire.Message) -> None:
        """Handle a message about an attempt. Raises ProtocolError for any other message."""
        match message:
            case wire.Settled(number, outcome):
                attempt = self._attempt(number)
                outcome = wire.validate_outcome(outcome, attempt.assignment)
                del self.attempts[number]
                self._settle(attempt, outcome)
            case wire.Heartbeat(number, text, wall_ms, value):
                wire.check_heartbeat(value)
                attempt = self._attempt(number)
                attempt.progress = ProgressNote(text, wall_ms, value)
                self.on_progress(attempt, attempt.progress)
            case wire.Chunks(number, chunks) if emit := (attempt := self._attempt(number)).assignment.emit:
                attempt.emitted_bytes = wire.check_chunks(chunks, attempt.emitted_bytes)
                emit(chunks)
            case wire.Waiting(number, is_waiting) if (attempt := self._attempt(number)).is_waiting != is_waiting:
                attempt.is_waiting = is_waiting
                self.on_waiting(attempt, is_waiting)
            case wire.CacheRequest(number, key) if look_up := self._attempt(number).assignment.recall:
                wire.check_cache_key(key)
                look_up(key, lambda result: self.send(wire.CacheResponse(number, result)))
            case _:
                raise wire.ProtocolError(f"an unexpected {type(message).__name__} message")

    def _settle(self, attempt: A, outcome: Outcome) -> None:
        self.on_settled(attempt, outcome)

    def _attempt(self, number: int) -> A:
        if number not in self.attempts:
            raise wire.ProtocolError("an unknown attempt number")
        return self.attempts[number]


class AttemptReceiver:
    """The worker's side, which turns `Start` messages into assignments whose callbacks `send` to the member."""

    def __init__(self, send: Callable[[wire.HostMessage], None]) -> None:
        self._send = send
        self._nodes: dict[int, tuple[Node, ProgramCache]] = {}
        self._lookups: dict[int, Callable[[CacheHit | None], None]] = {}  # pending cache lookups

    def handle(self, message: wire.Message) -> None:
        """Handle the definition of a node, or the response to a cache lookup. Other messages are ignored."""
        match message:
            case wire.DefineNode(node_id, json):
                self._nodes[node_id] = (decode_node(json), ProgramCache())
            case wire.ForgetNode(node_id):
                del self._nodes[node_id]
            case wire.CacheResponse(number, result) if number in self._lookups:
                self._lookups.pop(number)(result)

    def read(self, start: wire.Start, on_waiting: Callable[[bool], None] | None = None) -> Assignment:
        node, programs = self._nodes[start.node_id]
        look_up = partial(self._look_up, start.number)
        return wire.read_start(start, node, programs, look_up, on_waiting, partial(self._emit, start.number))

    def report_progress(self, number: int, progress: ProgressNote) -> None:
        self._send(wire.Heartbeat(number, progress.text, progress.at, progress.value))

    def finish(self, number: int, outcome: Outcome) -> bytes:
        """Forget an attempt, and return the frame that settles it."""
        self._lookups.pop(number, None)
        try:
            return wire.settled_frame(number, outcome)
        except (OverflowError, ValueError, TypeError) as error:
            problem = ErrorRecord("output_schema", f"the outcome of the step cannot be sent: {error}", "")
            return wire.settled_frame(number, Outcome("failed", error=problem, is_permanent=True))

    def _look_up(self, number: int, key: KeyParts, on_result: Callable[[CacheHit | None], None]) -> None:
        self._lookups[number] = on_result
        self._send(wire.CacheRequest(number, key))

    def _emit(self, number: int, chunks: Sequence[bytes]) -> None:
        self._send(wire.Chunks(number, list(chunks)))
