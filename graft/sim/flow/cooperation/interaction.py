"""The published state, replies and streams of simulated runs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
from attrs import evolve, frozen

from graft.api.interaction import ReplyView
from graft.engine.commands import AnswerWait, CallPeer, Command
from graft.engine.driver.state.interaction import published_fields, stored_reply, stored_request
from graft.engine.driver.state.view import StateView
from graft.engine.operations.interaction import request_number
from graft.engine.records import Run
from graft.errors import GraftError
from graft.plan.tags import exported
from graft.statuses import FINAL, REQUEST_PREFIX
from graft.values.json_data import encode_json
from graft.worker.assignment import Assignment


@frozen
class Reply:
    """The outcome of a request to a simulated run.

    Attributes:
        name: The name of the request.
        data: Its payload, as JSON data.
        status: `replied`, `rejected` by the flow, `invalid` for its type, `unanswered` by a run that has ended, or
            `pending`.
        value: The reply as JSON data, or the reason why there is none.
    """

    name: str
    data: Any
    status: str = "pending"
    value: Any = None

    def result(self) -> Any:
        """Return the reply, or raise what `Run.request` would. Raises GraftError if it is pending."""
        if self.status == "pending":
            raise GraftError(f"the request {self.name} has no reply yet")
        return ReplyView(self.status, self.value).result()


class Interactions:
    """The published state and the replies of all runs, copied from the members that report their events."""

    def __init__(self) -> None:
        # The requests that were sent, accepted or not, by the run's id and the request's number.
        self._sent: dict[str, dict[int, Reply]] = {}
        self._accepted: dict[str, dict[int, Reply]] = {}
        # The unread requests that pass to the next run, by the alias and the request's number.
        self._passed: dict[str, dict[int, Reply]] = {}
        # The version and the fields, by the run's id.
        self._published: dict[str, tuple[int, dict[str, Any]]] = {}
        self._ids: dict[int, str] = {}

    def published(self, run_id: str) -> dict[str, Any]:
        return self._published.get(run_id, (0, {}))[1]

    def replies(self, run_id: str) -> tuple[Reply, ...]:
        """Return the outcomes of a run's requests, in the order of their arrival."""
        return tuple(self._accepted.get(run_id, {}).values())

    def command_applied(self, command: Command) -> None:
        """Note the request that a command may have delivered."""
        if isinstance(command, AnswerWait) and command.run in self._ids:
            self._note_request(self._ids[command.run], command.id, command.signal, command.value)
        elif isinstance(command, CallPeer) and command.peer is not None and (message := command.message) is not None:
            self._note_request(command.peer.id, message.id, message.signal, message.value)

    def _note_request(self, run_id: str, id: str, signal: str, value: bytes | None) -> None:
        if signal.startswith(REQUEST_PREFIX):
            reply = Reply(signal.removeprefix(REQUEST_PREFIX), exported(msgspec.json.decode(value or b"null")))
            self._sent.setdefault(run_id, {})[request_number(id)] = reply

    def refused(self, run_id: str, answer: AnswerWait, reason: str) -> None:
        """Record the outcome of a test's message, if it is a request that its run has not accepted."""
        self._note_request(run_id, answer.id, answer.signal, answer.value)
        number = request_number(answer.id)
        if (reply := self._sent.get(run_id, {}).pop(number, None)) is not None:
            self._accepted.setdefault(run_id, {})[number] = evolve(reply, status="unanswered", value=reason)

    def run_changed(self, view: StateView, run: Run) -> None:
        self._ids[run.no] = run.id
        if run.published != self._published.get(run.id, (0, {}))[0]:
            fields = {name: msgspec.json.decode(value) for name, value in published_fields(view, run.no).items()}
            self._published[run.id] = (run.published, fields)
        if not run.has_requests:
            return

        accepted = self._accepted.setdefault(run.id, {})
        passed = self._passed.setdefault(run.alias, {})
        for sent in (passed, self._sent.get(run.id, {})):
            for number in [number for number in sent if stored_request(view, run.no, number) is not None]:
                accepted.setdefault(number, sent.pop(number))
        for answer in run.passing:
            if answer.number in accepted:
                passed[answer.number] = accepted.pop(answer.number)
        for number, reply in accepted.items():
            if reply.status != "pending":
                continue
            if (stored := stored_reply(view, run.no, number)) is not None:
                accepted[number] = evolve(reply, status=stored[0], value=msgspec.json.decode(stored[1]))
            elif run.status in FINAL:
                reason = f"the run ended without replying to the request {reply.name}"
                accepted[number] = evolve(reply, status="unanswered", value=reason)

    def rewind(self, view: StateView, run_id: str, run: Run | None) -> None:
        """Read a run again after a forced failover, which may have lost some of it, or all of it."""
        self._published.pop(run_id, None)
        accepted = self._accepted.pop(run_id, {})
        self._sent[run_id] = {number: Reply(reply.name, reply.data) for number, reply in accepted.items()}
        if run is not None:
            self.run_changed(view, run)


class _Chunk(NamedTuple):
    path: str
    token: int
    data: Any


class Streams:
    """The chunks that tasks emit. They bypass the engine, whose additional log entries would change every seed."""

    def __init__(self) -> None:
        self._chunks: dict[str, list[_Chunk]] = {}
        # The token of the latest attempt, by the run's id and the step's path.
        self._tokens: dict[tuple[str, str], int] = {}

    def attempt_started(self, assignment: Assignment) -> None:
        self._tokens[assignment.run_id, assignment.path] = assignment.token

    def emitter(self, assignment: Assignment) -> Callable[[Any], None]:
        """Return the function behind an attempt's `ctx.emit`."""
        chunks = self._chunks.setdefault(assignment.run_id, [])

        def emit(chunk: Any) -> None:
            data = msgspec.json.decode(encode_json(chunk, "the chunk"))
            chunks.append(_Chunk(assignment.path, assignment.token, data))

        return emit

    def chunks(self, run_id: str) -> tuple[Any, ...]:
        """Return a run's chunks, without those that a reader discards because their step has run again."""
        chunks = self._chunks.get(run_id, ())
        return tuple(chunk.data for chunk in chunks if self._tokens[run_id, chunk.path] == chunk.token)
