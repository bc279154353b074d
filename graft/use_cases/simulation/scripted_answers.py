"""The signals, requests and approvals that a test gives to `play`, and their delivery."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
from attrs import Factory, field, frozen

from graft.engine import Applied
from graft.engine.commands import AnswerWait
from graft.engine.driver.state.answers import check_signal, encode_payload, form_answer, request_id, signal_name
from graft.engine.records import NONE
from graft.errors import GraftError, UsageError
from graft.plan.actions import WaitAction
from graft.plan.calls import signal_text
from graft.plan.durations import Duration, to_seconds
from graft.plan.peers import ALIAS_PREFIX
from graft.plan.tags import escape_input
from graft.sim.flow.interfaces import KnownOutcome
from graft.sim.flow.runs import SimulatedRun
from graft.sim.flow.steps import known_name
from graft.sim.flow.world import FlowWorld
from graft.sim.heap import MICRO
from graft.statuses import REQUEST_PREFIX
from graft.use_cases.simulation.mocked_flows import to_flow_value
from graft.worker.assignment import Assignment, Outcome
from graft_dsl.grammar.names import flow_name
from graft_dsl.python.steps import FlowFunction

RunName = str | FlowFunction
"""The id of a run, its alias with `@`, or its flow."""


@frozen
class Signal:
    """A signal for `play` to send. One that arrives early is buffered, as in production.

    Attributes:
        name: The signal's name, or a UUID.
        data: Its payload.
        at: When it is sent, counted from the start of the run: seconds, a `timedelta` or a string such as "3d".
        to: Another run to send it to, by its id, its `"@alias"` or its flow. It is sent once such a run is live.
    """

    name: str = field(converter=signal_text)
    data: Any = None
    at: Duration = field(default=0, kw_only=True)
    to: RunName | None = field(default=None, kw_only=True)


@frozen
class Request:
    """A request for `play` to send. Its attributes are those of `Signal`, and `PlayedRun.replies` has its outcome."""

    name: str
    data: Any = None
    at: Duration = field(default=0, kw_only=True)
    to: RunName | None = field(default=None, kw_only=True)


@frozen
class Approval:
    """An answer for `play` to give to the next approval with this name.

    Attributes:
        name: The name of the step.
        fields: The values for its form.
        approved: False rejects it.
        at: When it is answered, counted from the start of the run. If it is requested later, that happens at once.
        to: The run that it is for, as in `Signal`. By default, it goes to any run.
    """

    name: str = "approval"
    fields: Mapping[str, Any] = Factory(dict)
    approved: bool = field(default=True, kw_only=True)
    at: Duration = field(default=0, kw_only=True)
    to: RunName | None = field(default=None, kw_only=True)


Answer = Signal | Request | Approval


def microseconds(duration: Duration) -> int:
    try:
        return max(0, round(to_seconds(duration) * MICRO))
    except (TypeError, ValueError, OverflowError) as error:
        raise UsageError(f"invalid time: {error}") from None


def describe_name(name: RunName) -> str:
    return f"of `{_flow_name(name)}`" if isinstance(name, FlowFunction) else f"`{name}`"


def is_named(name: RunName, run: SimulatedRun) -> bool:
    """Return whether a test means this run. Raises UsageError."""
    if isinstance(name, FlowFunction):
        return run.flow == _flow_name(name)
    if not isinstance(name, str):
        raise UsageError(f"{name!r} does not name a run", hint='pass its id, its "@alias" or its flow')
    return name == run.start.id or (bool(run.alias) and name == ALIAS_PREFIX + run.alias)


def _flow_name(flow: FlowFunction) -> str:
    return str(flow.options().get("name") or flow_name(flow.function.__name__))


class ScriptedAnswers:
    """The `KnownSteps` of a test that lists its answers."""

    def __init__(self, answers: Sequence[Answer]) -> None:
        for answer in answers:
            if not isinstance(answer, Answer):
                raise UsageError(f"invalid answer: {answer!r}", hint='pass a list such as [Signal("paid"), Approval()]')
        self.world: FlowWorld
        self.all = answers
        self._approvals = [answer for answer in answers if isinstance(answer, Approval)]
        messages = [answer for answer in answers if not isinstance(answer, Approval)]
        # The messages that have not been sent, by their numbers.
        self._unsent = dict(enumerate(messages))
        # The numbers of those that are due, and wait for their run to start.
        self._due: list[int] = []

    def _delay_us(self, at: Duration) -> int:
        return max(0, self.world.started_us + microseconds(at) - self.world.cluster.now_us)

    # Signals and requests

    def schedule(self) -> None:
        """Schedule the messages, once the run has started. Raises UsageError."""
        for number, message in self._unsent.items():
            if message.to is None:
                self._command(number, self.world.latest)  # It may be invalid, and the run may end before it is due.
            self.world.cluster.after(self._delay_us(message.at), self._became_due, number)

    def _became_due(self, number: int) -> None:
        self._due.append(number)
        self.send_due()

    def send_due(self) -> None:
        """Send the messages that are due and have a recipient."""
        for number in list(self._due):
            message = self._unsent[number]
            run = next((run for run in self._recipients(message) if message.to is None or not run.is_finished), None)
            if run is None:
                continue
            command = self._command(number, run)
            self._due.remove(number)
            del self._unsent[number]
            noun = "request" if isinstance(message, Request) else "signal"
            recipient = "" if message.to is None else f" to {self.world.others.describe(run.start.id)}"
            self.world.log(f"the test sends the {noun} `{message.name}`{recipient}")
            self.world.cluster.submit(command, partial(self._applied, run, command))

    def _recipients(self, answer: Answer) -> list[SimulatedRun]:
        if answer.to is None:
            return [self.world.latest]
        return [run for run in self.world.others.runs.values() if is_named(answer.to, run)]

    def _command(self, number: int, run: SimulatedRun) -> AnswerWait:
        message = self._unsent[number]
        leader = self.world.cluster.leader
        assert leader is not None, "a single member leads throughout"
        plan = leader.orchestrator.values.plan(run.no).plan
        data = to_flow_value(message.data)
        id = f"test-{number}"
        name = message.name
        # Before there was `Request`, a signal with the prefix was the way to send one.
        if isinstance(message, Request) or name.startswith(REQUEST_PREFIX):
            id = request_id(id)
            name = signal_name(plan, name.removeprefix(REQUEST_PREFIX), data, is_request=True)
        else:
            check_signal(plan, name, escape_input(data))
        return AnswerWait(run.no, id, NONE, NONE, name, encode_payload(data))

    def _applied(self, run: SimulatedRun, command: AnswerWait, applied: Applied) -> None:
        if applied.refused is not None:
            self.world.log(f"`{command.signal}` is refused: {applied.refused}")
            self.world.interactions.refused(run.start.id, command, applied.refused)

    def finish(self) -> None:
        """Record the requests that came too late. Raises UsageError for an answer that cannot have been meant."""
        awaited = self.world.awaited_signals
        for answer in self.all:
            if not self._recipients(answer):
                assert answer.to is not None
                others = ", ".join(map(self.world.others.describe, self.world.others.runs)) or "none"
                problem = f"there was no run {describe_name(answer.to)} to get `{answer.name}`"
                raise UsageError(problem, hint=f"the other runs were: {others}")
            is_request = REQUEST_PREFIX + answer.name in awaited
            if isinstance(answer, Signal) and is_request and answer.name not in awaited:
                raise UsageError(
                    f"`{answer.name}` is a request, not a signal", hint=f'pass Request("{answer.name}", …)'
                )
            waiters = awaited.get(REQUEST_PREFIX + answer.name if isinstance(answer, Request) else answer.name)
            if (
                waiters
                and answer.to is None
                and not isinstance(answer, Approval)
                and self.world.latest.no not in waiters
            ):
                raise UsageError(
                    f"`{answer.name}` was sent to the played run, but only another run waited for it",
                    hint='address that run with `to=`: its id, its "@alias" or its flow',
                )
        for number, message in self._unsent.items():
            if (run := self._recipients(message)[-1]).is_finished:
                self.world.interactions.refused(run.start.id, self._command(number, run), "the run has ended")

    # `KnownSteps`

    def attempt(self, assignment: Assignment, number: int) -> None: ...

    def answer(self, path: str, wait: WaitAction, wall: int) -> KnownOutcome:
        approval = None if wait.signal else next((one for one in self._approvals if self._is_for(one, path)), None)
        if approval is None:
            return KnownOutcome(None, Outcome("cancelled"))
        self._approvals.remove(approval)
        delay_us = self._delay_us(approval.at)
        if not approval.approved:
            return KnownOutcome(delay_us, Outcome("failed", source="rejected by the test"))
        try:
            form = form_answer(wait, path, to_flow_value(approval.fields), "test", wall + delay_us // 1000)
        except GraftError as error:
            raise UsageError(error.message) from None
        return KnownOutcome(delay_us, Outcome("succeeded", msgspec.json.encode(form), source="approved by the test"))

    def _is_for(self, approval: Approval, path: str) -> bool:
        if approval.name != known_name(path, self.world.scenario.simulation.results):
            return False
        labels = self.world.cluster.labels
        return any(path.startswith(labels.path(run.start.id, "")) for run in self._recipients(approval))
