"""The check for requests that a run has dropped, and for signals that it has left unread."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from graft.engine.commands import AnswerWait, CallPeer, Command
from graft.engine.driver.state.interaction import receiver_of, stored_reply, stored_request
from graft.engine.operations.interaction import request_number
from graft.engine.records import Run
from graft.ids import StepKey
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.invariants import Finding
from graft.sim.flow.review.records import Tip
from graft.statuses import REQUEST_PREFIX

_ANSWER_FIX: Final = (
    "call `reply` or `reject` on every path, also after an error, and wait for the handlers before the flow {}"
)
_DRAIN_FIX: Final = (
    'call `await graft.close_signal("{0}")`, and then read `signal("{0}", timeout=0)` until it raises TimeoutError'
)


class MessageLog:
    """The signals and requests of one simulation. `locations` has the source line of each call, by path."""

    def __init__(self, locations: Mapping[str, str]) -> None:
        self._locations = locations
        # The numbers of the requests that were sent.
        self._requests: dict[int, None] = {}
        # Those that are known to be answered, with the run's number. A reply expires some time after a restart.
        self._answered = set[tuple[int, int]]()
        self._succeeded = set[StepKey]()
        # The step that waits for the reply, by the number of a request that a run has sent.
        self._callers: dict[int, StepKey] = {}
        self._given_up = set[StepKey]()
        # The number of waits for messages, by the run's number, the signal and the source line.
        self._wait_counts = Counter[tuple[int, str, str]]()
        # The latest signal from outside, by the run's number and the signal.
        self._latest: dict[tuple[int, str], AnswerWait] = {}
        # The step that has last sent each signal from another run, by the id of the recipient and the signal.
        self._senders: dict[tuple[str, str], StepKey] = {}
        self._paths: dict[StepKey, str] = {}

    def command_applied(self, command: Command) -> None:
        if isinstance(command, AnswerWait) and command.signal.startswith(REQUEST_PREFIX):
            self._requests[request_number(command.id)] = None
        elif isinstance(command, AnswerWait) and command.signal:
            self._latest[command.run, command.signal] = command
        elif isinstance(command, CallPeer) and command.peer is not None and command.message is not None:
            sender = (command.run, command.scope, command.ordinal)
            if command.message.signal.startswith(REQUEST_PREFIX):
                number = request_number(command.message.id)
                self._requests[number] = None
                self._callers[number] = sender
            else:
                self._senders[command.peer.id, command.message.signal] = sender

    def step_changed(self, key: StepKey, path: str, status: str) -> None:
        self._paths[key] = path
        if status == "succeeded":
            self._succeeded.add(key)
        elif status in ("cancelling", "cancelled", "timed_out"):
            self._given_up.add(key)

    def wait_started(self, run: int, signal: str, path: str) -> None:
        self._wait_counts[run, signal, self._locations.get(path, path)] += 1

    def _streams(self, run: int) -> dict[str, str]:
        """Return the signals that a run reads in a loop, each with the source line."""
        return {
            signal: location
            for (reader, signal, location), count in self._wait_counts.items()
            if reader == run and count > 1 and not signal.startswith(REQUEST_PREFIX)
        }

    def further_signals(self, run: int) -> list[AnswerWait]:
        """Return one more of each signal that a run has been reading in a loop."""
        latest = [self._latest[run, signal] for signal in self._streams(run) if (run, signal) in self._latest]
        return [replace(answer, id=f"{answer.id}+") for answer in latest]

    def dropped_requests(self, member: FlowMember, run: Run, restarted: int | None = None) -> Iterator[Finding]:
        """Yield the requests that a run has received and not answered, when it succeeds or a scope has `restarted`."""
        view = member.orchestrator.view
        # A request that is still buffered was not received, or its wait was cancelled.
        buffered = {answer.number for answer in run.buffered_answers}
        for number in self._requests if run.has_requests else ():
            if (run.no, number) in self._answered or stored_reply(view, run.no, number) is not None:
                self._answered.add((run.no, number))
                continue
            request = stored_request(view, run.no, number)
            receiver = receiver_of(view, run.no, number)
            if request is None or receiver is None or number in buffered or restarted not in (None, receiver[0]):
                continue
            # The view may be ahead of the events, and show a wait that follows the restart.
            if (run.no, *receiver) not in self._succeeded or self._callers.get(number) in self._given_up:
                continue
            name = request[0].removeprefix(REQUEST_PREFIX)
            location = self._location((run.no, *receiver))
            subject = "the run succeeded" if restarted is None else "the flow restarted"
            text = f"{subject} without answering the request `{name}`, which it had received at {location}"
            hint = _ANSWER_FIX.format("returns" if restarted is None else "restarts")
            yield Finding("unanswered", name, text, hint, location=location)

    def unread_signals(self, run: Run) -> Iterator[Tip]:
        """Yield the signals that a successful run has left. It is normal that a single one from outside comes late."""
        streams = self._streams(run.no)
        for signal in dict.fromkeys(answer.to for answer in run.buffered_answers):
            sender = self._senders.get((run.id, signal))
            if signal in streams:
                location = streams[signal]
                origin = "which arrived after its last wait"
            elif sender is not None:
                location = self._location(sender)
                origin = "which another run has sent"
            else:
                continue
            message = f"a run succeeds without reading a signal `{signal}`, {origin}"
            yield Tip("unread_signal", signal, message, _DRAIN_FIX.format(signal), location)

    def _location(self, key: StepKey) -> str:
        return self._locations.get(self._paths.get(key, ""), "")
