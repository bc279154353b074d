"""Application of `CallPeer`: an operation of a step on another run, in the entry that advances the step.

The leader has prepared the command from an earlier state (`graft.engine.driver.peer_calls`). If that no longer holds,
because an alias was taken or the awaited news has come, nothing is recorded and the leader is asked again.

`PeerRun.is_done` records the effect in the step. A repeated command does not match it, and a manual retry passes it to
the equal call (`graft.engine.operations.reopen`), so neither repeats the effect.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
from attrs import evolve

from graft.engine import errors, steps, suspects
from graft.engine.backlog import moves
from graft.engine.commands import AnswerWait, CallPeer, CancelRun, PeerQueueing, PeerStart, RetryRun, StartRun
from graft.engine.graph import PlanGraph, plan_graph
from graft.engine.operations import answers, joint_retries, removal
from graft.engine.records import (
    END_TOPIC,
    NONE,
    RAISED,
    REOPEN_TOPIC,
    STATE_TOPIC,
    PeerRun,
    Run,
    Step,
    id_key,
    value_key,
)
from graft.engine.registries import aliases
from graft.engine.registries.deployments import NO_PLAN
from graft.engine.replay_rules import START_OUTCOME_RULES, STRICT_RULES
from graft.engine.scheduler import admission, coalescing, pools
from graft.engine.state import State
from graft.errors import ErrorCode
from graft.namespaces import unqualified
from graft.plan import ErrorRecord, decode
from graft.plan.actions import PeerAction
from graft.plan.codec import hash_of_encoded
from graft.plan.peers import (
    CONFLICT,
    CREATED,
    DESCENDANTS_VARIABLE,
    FOUND,
    FOUND_BEGUN,
    FOUND_OTHER_PARAMS,
    FOUND_OWN,
    PeerFailure,
)
from graft.plan.start_context import StoredContext
from graft.statuses import CANCELLED_WITH_CALL, FINAL, PEER

OBSOLETE: Final = "the step no longer awaits this command"
MAX_REASON: Final = 200

NO_WAIT: Final = -1
"""The `CallPeer.seen` of a request that is sent without waiting. No version matches, so the leader is asked again."""

# The rejections of a start which show that the leader's state was out of date.
_STALE_START: Final = frozenset(
    {admission.EXISTS, aliases.TAKEN, aliases.DELIVERED, aliases.PASSING, coalescing.JOINS, coalescing.BEGUN, NO_PLAN}
)
_CODES: Final = {answers.CLOSED: ErrorCode.SIGNAL_CLOSED, answers.TOO_MANY: ErrorCode.MAILBOX_FULL}


class Handlers(NamedTuple):
    """The engine's handlers of the commands that a `CallPeer` stands for."""

    start: Callable[[StartRun, None, bool], str | None]
    answer: Callable[[AnswerWait], str | None]
    cancel: Callable[[CancelRun], str | None]
    retry: Callable[[RetryRun], str | None]


@lru_cache(maxsize=256)
def embedded_graph(plan: str) -> PlanGraph:
    """Return the graph of a `PeerAction.plan`."""
    data = plan.encode()
    return plan_graph(decode(data), hash_of_encoded(data))


def start_command(peer: PeerRun, command: CallPeer, context: StoredContext = ()) -> StartRun:
    """Return the start that a command with a `start` stands for. `context` is that of the calling run."""
    start = command.start
    assert start is not None, f"{command} starts no run"
    return StartRun(
        peer.id,
        start.plan,
        start.params,
        start.base,
        key=start.key,
        first_signal=command.message,
        alias=start.alias,
        context=context,
        coalesce=command.coalesce,
        follows=command.follows,
        is_id_generated=command.is_id_generated,
        queue=command.queue,
        **(command.queueing or PeerQueueing())._asdict(),
    )


def answer_command(peer: PeerRun, command: CallPeer) -> AnswerWait:
    """Return the delivery that a command with a `message` stands for."""
    message = command.message
    assert message is not None, f"{command} has no message"
    return AnswerWait(
        peer.no, message.id, NONE, NONE, message.signal, message.value, 0, message.note, command.follows_alias
    )


def retry_command(peer: PeerRun, command: CallPeer) -> RetryRun:
    """Return the retry that a command with a `retry` stands for."""
    assert command.retry is not None, f"{command} retries no run"
    return RetryRun(peer.no, NONE, NONE, *command.retry)


def apply(s: State, command: CallPeer, handlers: Handlers) -> str | None:
    """Apply a command, or return the reason for ignoring it."""
    if command.retry is not None and command.peer is not None and command.peer.no in s.runs:
        # If the peer was loaded for this command and stays finished, the next drain evicts it again.
        s.edit(s.runs[command.peer.no])
    step = s.steps.get((command.run, command.scope, command.ordinal))
    if step is None or step.status != "ready" or s.run_of(step).generation != command.generation:
        return OBSOLETE
    if command.was_done != (step.peer is not None and step.peer.is_done):
        return OBSOLETE

    peer = command.peer
    if command.error is not None:
        _set_peer(s, step, peer or step.peer)
        _fail(s, step, command.error, command.value)
        return None
    assert peer is not None, f"{command} has neither a peer nor an error"
    if command.retry is not None:
        _retry(s, step, peer, retry_command(peer, command), handlers)
        return None
    if command.message is not None or command.cancel is not None:
        moves.wake(s, peer.no)
    seen = command.seen
    if command.start is not None:
        peer = _start(s, step, peer, command, handlers)
    elif command.message is not None:
        if seen != NO_WAIT and peer.no in s.runs:
            seen = s.runs[peer.no].replies
        peer = _send(s, step, peer, command, handlers)
    elif command.cancel is not None:
        peer = _cancel(s, step, peer, command.cancel, handlers)
    if peer is None:
        return None

    # An operation on the step's own run may have cancelled it.
    _set_peer(s, step, peer)
    if not command.was_done and s.meta.rules >= START_OUTCOME_RULES and _action_of(s, step).starts:
        step.start_outcome = CREATED if command.start is not None else _describe_found(s, step, peer, command)
    if step.status != "ready":
        return None
    if command.value is not None:
        steps.finish(s, step, "succeeded", value=command.value)
    else:
        _wait(s, step, peer, seen)
    return None


def _describe_found(s: State, step: Step, peer: PeerRun, command: CallPeer) -> str:
    """Return the `Step.start_outcome` of a call that has found its run."""
    if command.found_other_params:
        return FOUND_OTHER_PARAMS
    if peer.no == step.run:
        return FOUND_OWN
    run = s.unfinished_run(peer.no)
    if run is None or not run.has_begun:
        return FOUND
    graph = s.plans.get(run.plan) or s.shelf.plan(run.plan)
    return FOUND_BEGUN if graph.plan.root.is_task else FOUND


def _set_peer(s: State, step: Step, peer: PeerRun | None) -> None:
    s.index_peer(step, is_live=False)
    s.edit(step)
    step.peer = peer
    s.index_peer(step, is_live=step.status not in FINAL)


def _ask_again(s: State, step: Step) -> None:
    s.effects.append(steps.decide(s, step))


def _fail(s: State, step: Step, error: ErrorRecord, details: bytes | None) -> None:
    s.write("values", value_key(*steps.key_of(step), RAISED), details)
    error = evolve(error, node=errors.step_error(s, step, error.type, error.title).node)
    steps.finish(s, step, "failed", f"{error.type}: {error.title}"[:MAX_REASON], error=error)


def _conflict(s: State, step: Step, title: str, hint: str = "", failure: PeerFailure | None = None) -> None:
    if step.status == "ready":
        _fail(s, step, ErrorRecord(CONFLICT, title, hint), msgspec.json.encode(failure or PeerFailure()))


def _wait(s: State, step: Step, peer: PeerRun, seen: int) -> None:
    """Have a step wait, unless its topic has had news since the leader looked."""
    run = s.unfinished_run(peer.no)
    if run is None or not _is_unchanged(run, peer.topic, seen):
        _ask_again(s, step)
    else:
        s.move(step, "wait", PEER + unqualified(peer.id))


def _is_unchanged(run: Run, topic: int, seen: int) -> bool:
    if topic in (END_TOPIC, REOPEN_TOPIC):
        return True
    return seen == (run.published if topic == STATE_TOPIC else run.replies)


# The operations. Each returns the peer with which the step continues, or None if it has dealt with the step.


def _start(s: State, step: Step, peer: PeerRun, command: CallPeer, handlers: Handlers) -> PeerRun | None:
    starter = s.run_of(step)
    start = command.start
    assert start is not None
    origin = starter.origin or starter.no
    if s.count_descendants(origin) >= start.max_descendants:
        title = f"the run was not started: {start.max_descendants} unfinished runs descend from one outside start"
        hint = f"await some of them first, or raise the setting `engine.max_descendants` ({DESCENDANTS_VARIABLE})"
        _conflict(s, step, title, hint)
        return None

    action = _action_of(s, step)
    if start.is_embedded:
        _register(s, action, start)
    rejection = handlers.start(start_command(peer, command, starter.context), None, suspects.is_suspect(s, starter))
    if rejection in _STALE_START:
        _ask_again(s, step)
        return None
    if rejection is not None and rejection.endswith(aliases.FAILED):
        holder = s.alias_holds[start.alias].run_id
        failure = PeerFailure(unqualified(holder), ErrorCode.ALIAS_FAILED)
        _conflict(s, step, rejection, aliases.failure_hint(holder), failure)
        return None
    if rejection is not None:
        _conflict(s, step, f"the run was not started: {rejection}")
        return None

    run = s.runs[s.known_ids[id_key(peer.id)]]
    run.starter = starter.id
    run.origin = origin
    run.has_starter_code = start.is_embedded and not action.base
    run.started_by = starter.started_by
    run.no_cache = starter.no_cache
    # The triggers' loop guard needs only the set of flows, which stays small however long the chain gets.
    run.upstream = tuple(dict.fromkeys((*starter.upstream, starter.name)))
    s.index_run(run)
    return peer._replace(no=run.no, is_done=True)


def _action_of(s: State, step: Step) -> PeerAction:
    action = s.node_of(step).action
    assert isinstance(action, PeerAction), f"{step} does not call a peer"
    return action


def _register(s: State, action: PeerAction, start: PeerStart) -> None:
    """Register the plan of a flow object. As for a library's start, its pools and retention replace earlier ones."""
    graph = s.plans.setdefault(start.plan, embedded_graph(action.plan))
    s.write("plans", bytes.fromhex(graph.hash), action.plan.encode())
    pools.declare(s, pools.declared(graph).items())
    is_owned = s.meta.rules >= STRICT_RULES and graph.plan.stored_name in s.deployments
    if action.retention is not None and not is_owned:
        removal.set_retention(s, graph.plan, action.retention)


def _send(s: State, step: Step, peer: PeerRun, command: CallPeer, handlers: Handlers) -> PeerRun | None:
    answer = answer_command(peer, command)
    if answers.is_duplicate(s, answer):
        # Another sender has used this id, so there may be a reply already.
        _ask_again(s, step)
        return None
    rejection = handlers.answer(answer)
    if rejection is None:
        return peer._replace(is_done=True)
    run = s.runs.get(peer.no)
    is_live = run is not None and run.status not in FINAL
    if step.status != "ready":
        return None
    if not is_live:
        # The leader reports that, or starts the next run with the alias.
        _ask_again(s, step)
    elif rejection == answers.CLOSED and command.follows_alias and peer.no != step.run:
        _set_peer(s, step, peer._replace(topic=REOPEN_TOPIC))
        s.move(step, "wait", PEER + unqualified(peer.id))
    else:
        _set_peer(s, step, peer)
        run_id = unqualified(peer.id)
        _conflict(s, step, f"run {run_id}: {rejection}", failure=PeerFailure(run_id, _CODES.get(rejection, "")))
    return None


def _cancel(s: State, step: Step, peer: PeerRun, reason: str, handlers: Handlers) -> PeerRun | None:
    if handlers.cancel(CancelRun(peer.no, NONE, NONE, reason)) is None:
        return peer._replace(is_done=True)
    _ask_again(s, step)
    return None


def _retry(s: State, step: Step, peer: PeerRun, command: RetryRun, handlers: Handlers) -> None:
    """Reopen the failed child that a step awaits, and have the leader look at it again."""
    _set_peer(s, step, peer)
    child = s.runs.get(peer.no)
    if (
        child is None
        or child.generation != command.generation
        or joint_retries.needs_key(s, child, s.plans[child.plan].plan)
    ):
        _ask_again(s, step)
    elif (rejection := handlers.retry(command)) is not None:
        run_id = unqualified(peer.id)
        _conflict(s, step, f"run {run_id} could not be retried: {rejection}", failure=PeerFailure(run_id))
    else:
        _ask_again(s, step)


def cancel_owned(s: State, step: Step) -> None:
    """Cancel the run of a cancelled `arun`."""
    assert step.peer is not None, f"{step} has no peer"
    moves.wake(s, step.peer.no)
    if (run := s.unfinished_run(step.peer.no)) is not None:
        admission.stop(s, run, CANCELLED_WITH_CALL + unqualified(s.run_of(step).id))
