"""Simulated operators, who answer waiting steps and unblock stuck runs.

They know which effects occurred, so they always resolve uncertain steps correctly. In an unattended simulation,
they only answer approvals and send signals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from graft.engine.commands import AnswerWait, CancelRun, Command, ResolveStep, RetryRun
from graft.engine.driver.state.answers import form_answer
from graft.engine.operations import parking
from graft.engine.records import NONE, Step
from graft.engine.suspects import MAY_HAVE_RUN
from graft.errors import AbsentValue
from graft.ids import StepKey
from graft.plan import Node
from graft.plan.actions import WaitAction
from graft.plan.calls import CONTINUED_WAIT, describe_signal
from graft.plan.sim_settings import NO_ANSWER, Mock, Simulation, mock_table
from graft.reasons import parse_reason
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.coverage import Gap
from graft.sim.flow.interfaces import FlowMember, KnownSteps
from graft.sim.flow.invariants import Finding, key_template
from graft.sim.flow.mock_values import param_example
from graft.sim.flow.steps import MockWorker, known_name, mocked_latency_us, recorded_value
from graft.sim.rng import stream
from graft.statuses import BAD

READ_US: Final = 1_000_000  # minimum response time
ANSWER_US: Final = 2_000_000  # mean additional response time
MAX_INTERVENTIONS: Final = 20  # manual interventions per simulation
_UNATTENDED_HINTS: Final = {
    "uncertain": "give the step a `check` with a `retry`; if a check cannot decide, only an operator can",
    "parked": "allow more attempts in its `retry`, and alert an operator with an `[on.give_up]` hook",
}


class Operators:
    """The operators of one simulation. `unblocked` lists the steps that needed manual intervention."""

    def __init__(
        self, simulation: Simulation, seed: int, steps: MockWorker, known: KnownSteps, log: Callable[[str], None]
    ) -> None:
        self._log = log
        self._simulation, self._seed, self._steps, self._known = simulation, seed, steps, known
        self.cluster: FlowCluster
        self.confirm: Callable[[StepKey], bool] = lambda key: True  # whether to send an answer that is due
        self.hold: Callable[[str, Callable[[], None]], bool] = lambda path, deliver: False  # see `Pacer.hold`
        self.unblocked: list[str] = []
        self.retries_exceptions = True  # whether a run that an exception has parked gets help
        self.gaps: set[Gap] = set()
        self._interventions = 0
        self._history = 0  # the number of forced failovers

    def schedule_answer(self, process: FlowMember, key: StepKey, path: str, failure: str) -> None:
        """Schedule the answer to a waiting step. The injected failure is `rejected`, `no_answer` or "".

        A known answer is repeated as it was, with its own delay. Otherwise, a mock's recorded payload takes precedence
        over an invented one: wholly for a signal, and field by field for a form.
        """
        if failure == NO_ANSWER:
            return
        name = known_name(path, self._simulation.results)
        mock, rng = self._simulation.mocks.get(name, Mock()), stream(self._seed, "answer", path)
        delay = READ_US + rng.exponential(ANSWER_US)
        if (mocked_us := mocked_latency_us(mock, path, rng)) is not None:
            delay = mock.latency_ms * 1000 if self._steps.has_exact_latency and mock.latency_ms else mocked_us
        orchestrator = process.orchestrator
        label = path
        path, step = orchestrator.paths.path(*key), orchestrator.engine.state.steps[key]
        node = orchestrator.engine.state.node_of(step)
        action = node.action
        assert isinstance(action, WaitAction), f"{path} is not a wait step"
        if (known := self._known.answer(label, action, orchestrator.values.clock)) is not None:
            if known.took_us is not None:
                target = (NONE, NONE) if action.signal else key[1:]
                outcome = known.outcome
                answer = AnswerWait(key[0], path, *target, action.signal, outcome.value, note=outcome.source)
                self.cluster.after(known.took_us, self._submit, answer)
            return
        if node.doc == CONTINUED_WAIT and not mock.recorded:  # the same payload would be set aside forever
            text = f"the type of {describe_signal(action.signal)} refuses its simulated payload"
            self.gaps.add(Gap("step", name, text, f"supply a valid one: {mock_table(name)} returns = …"))
            return
        payload = self._payload(node, action, name)
        if mock.recorded:
            recorded = recorded_value(mock.recorded, path)
            fields = {field.name for field in action.fields}
            payload = recorded if action.signal else payload | {key: recorded[key] for key in recorded if key in fields}
        if action.signal:
            answer = AnswerWait(key[0], path, NONE, NONE, action.signal, msgspec.json.encode(payload))
        elif failure:
            answer = AnswerWait(key[0], path, key[1], key[2], note="rejected by an operator")
        else:
            value = msgspec.json.encode(form_answer(action, path, payload, "ann", orchestrator.values.clock))
            answer = AnswerWait(key[0], path, key[1], key[2], value=value, note="approved by ann")
        verb = f"sends {describe_signal(action.signal)} to" if action.signal else "rejects" if failure else "approves"
        self.cluster.after(delay, self._answer, self._history, verb, label, key, answer)

    def _answer(self, history: int, verb: str, path: str, key: StepKey, answer: AnswerWait) -> None:
        if self.hold(path, partial(self._answer, history, verb, path, key, answer)):
            return
        if history == self._history and self.confirm(key):
            self._perform(f"{verb} `{path}`", answer)

    def discard_answers(self) -> None:
        """Discard the scheduled answers after a forced failover, which may have lost their steps."""
        self._history += 1

    def _payload(self, node: Node, action: WaitAction, name: str) -> Any:
        """Return the form values of an approval, or the payload of a signal."""
        if action.signal:
            return self._steps.result(name, _empty_lookup, node=node)
        mock = self._simulation.mocks.get(name)
        mocked = {} if mock is None or mock.returns is None else self._steps.result(name, _empty_lookup, node=node)
        mocked = self._steps.varied.get(name, "", mocked)
        missing = [field for field in action.fields if field.name not in mocked and field.default is None]
        return {
            field.name: param_example(field, self._steps.typed_field(name, field.name)) for field in missing
        } | mocked

    def unblock(self, run: int) -> bool:
        """Retry or resolve one blocked step. Return False if there is none that an operator can help."""
        if self._simulation.unattended or self._interventions >= MAX_INTERVENTIONS:
            return False
        for leader, step, path in self._blocked_steps(run):
            if _has_invalid_inputs(step) and path in self.unblocked:
                continue
            if parse_reason(step.reason).subkind == "parked_by_exception" and not self._fix_causes(leader, step):
                continue
            self.unblocked.append(path)
            self._interventions += step.error != MAY_HAVE_RUN  # a forced failover affects any number of steps
            command, action = self._intervention(leader, step), f"retries `{path}`"
            if isinstance(command, ResolveStep):
                action = f"resolves `{path}`: it {'took' if command.had_effect else 'did not take'} effect"
            elif isinstance(command, CancelRun):
                action = "cancels the parked run, whose cleanup has run"
            self._perform(action, command)
            return True
        return False

    def _fix_causes(self, leader: FlowMember, function: Step) -> bool:
        """Stop the failures of the steps that have parked a flow. Return False if a retry would change nothing."""
        if not self.retries_exceptions or function.error is None or not function.error.cause:
            return False
        steps = leader.orchestrator.engine.state.steps_of_run(function.run)
        keys = [(step.run, step.scope, step.ordinal) for step in steps if step.status in BAD]
        paths = [path for key in keys if (path := self.cluster.step_path(leader, key)) not in self.unblocked]
        self.unblocked.extend(paths)
        return bool(paths)

    def diagnose(self, run: int) -> Iterator[Finding]:
        """Yield a finding for each blocked step that no operator will rescue."""
        for _, step, path in self._blocked_steps(run):
            name = known_name(path, self._simulation.results)
            if step.error is not None and _has_invalid_inputs(step):
                text = f"`{path}` can never succeed, so the run does not finish: {step.error.title}"
                yield Finding("no_end", name, text, _invalid_inputs_hint(name, step.error.title))
            elif step.error is not None and parse_reason(step.reason).subkind == "parked_by_exception":
                text = f"`{path}` is parked by an exception, so the run does not finish: {step.error.title}"
                yield Finding("no_end", name, text, "fix the cause, catch the exception, or list it in `fail_on`")
            elif self._simulation.unattended:
                state = "uncertain" if step.status == "uncertain" else "parked"
                text = f"the run does not finish without an operator: `{path}` is {state} ({step.reason})"
                yield Finding("no_end", name, text, _UNATTENDED_HINTS[state])

    def _blocked_steps(self, run: int) -> Iterator[tuple[FlowMember, Step, str]]:
        """Yield the leader, the record and the path of each step that needs manual intervention."""
        if (leader := self.cluster.leader) is None:
            return
        state = leader.orchestrator.engine.state
        for step in state.steps_of_run(run):
            if (step.status == "uncertain" or state.is_parked(step)) and not state.is_open(step):
                yield leader, step, self.cluster.step_path(leader, (step.run, step.scope, step.ordinal))

    def _intervention(self, leader: FlowMember, step: Step) -> Command:
        key = (step.run, step.scope, step.ordinal)
        state = leader.orchestrator.engine.state
        scope = parking.parked_scope(state, step.run)
        if scope is not None and parking.steps_since_exception(state, scope):
            return CancelRun(step.run, NONE, NONE, "cancelled by an operator")
        if step.status != "uncertain":
            return RetryRun(*key)
        run = leader.orchestrator.values.run(step.run)
        subject = f"{run.id}:{leader.orchestrator.paths.path(*leader.orchestrator.paths.subject(*key))}"
        took_effect = any(effect.key == subject for effect in self._steps.effects.uncompensated())
        name = known_name(leader.orchestrator.paths.path(*key), self._simulation.results)
        if not took_effect:
            return ResolveStep(*key, took_effect, None)
        result = self._steps.result(name, leader.orchestrator.values.lookup(*key), subject)
        return ResolveStep(*key, took_effect, msgspec.json.encode(result))

    def _perform(self, action: str, command: Command) -> None:
        self._log(f"an operator {action}")
        self._submit(command)

    def _submit(self, command: Command) -> None:
        self.cluster.submit(command, lambda applied: None)


def _has_invalid_inputs(step: Step) -> bool:
    return step.status != "uncertain" and step.error is not None and step.error.type == "expression"


def _invalid_inputs_hint(name: str, message: str) -> str:
    if not name.endswith(".undo") or "has no result" not in message:
        return "a retry evaluates the same expression again; use `default(x, …)` for values that may be missing"
    key = key_template(name.removesuffix(".undo"))
    return f"send {key} instead: an undo also runs after a lost response, when its step has no result"


def _empty_lookup(name: str) -> Any:
    raise AbsentValue(f"{name} is not available in a mocked answer")
