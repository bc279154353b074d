"""Expiry of what a restart of an async flow leaves behind, so that a flow can run forever in bounded space.

The steps of a finished history are deleted soon after the restart (`graft.engine.calls`). Its messages, replies,
chunks, events and logs stay for a while, since callers may still ask for them. The engine therefore writes an
`OldHistory` row that lists them. Once that is old enough, the leader looks up their rows
(`graft.engine.driver.state.old_histories`), and has them deleted by `ExpirePayloads`. The lookup can take long, which
is why it is not part of applying a command.

Two things remain:

* The id of a message, so that it is never delivered again. Its payload is replaced by `EXPIRED`, from which the removal
  of the run finds the id.
* A reset without a step, in place of the expired start of the stream.

Events are deleted first, so that expiry can stop anywhere. Templates stay, because histories share them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from graft.engine.commands import ExpirePayloads
from graft.engine.operations import interaction
from graft.engine.records import (
    NONE,
    OLD_HISTORY,
    QUESTION,
    RECEIVER,
    REPLY,
    REQUEST,
    Scope,
    Step,
    answer_key,
    events_key,
    run_key,
    series_key,
    slot_key,
)
from graft.engine.replay_rules import OLD_HISTORY_RULES
from graft.engine.state import State
from graft.statuses import FINAL

EXPIRED: Final = b""  # no JSON is empty


class OldHistory(msgspec.Struct, frozen=True, array_like=True):
    """A history of an async flow whose steps have been deleted.

    Attributes:
        deleted_at: When that happened, in Unix ms.
        index: The log entry that did it. Every event of those steps precedes it, and none of the next history's.
        scope: The scope of the flow.
        function: The ordinal of the flow's function.
        node_count: The number of nodes in the flow's block. Every higher ordinal is a call, or the flow's undo.
        first: The ordinal of the history's first call.
        end: The ordinal after its last call.
        scopes: The scopes that its calls opened, at any depth.
        answers: The numbers of the signals, requests and approvals that its steps consumed.
        streamed: The offset of the last item of the run's stream.
    """

    deleted_at: int
    index: int
    scope: int
    function: int
    node_count: int
    first: int
    end: int
    scopes: tuple[int, ...]
    answers: tuple[int, ...]
    streamed: int


def record_old_history(s: State, scope: Scope, deleted: Sequence[Step]) -> None:
    """List what belonged to the steps that a restart has just deleted. All the run's steps must be in memory."""
    if s.meta.rules < OLD_HISTORY_RULES:
        return
    assert scope.history is not None, f"{scope} is not an async flow"
    run = s.run_of(scope)
    graph = s.graph_of(scope)
    # A cancelled wait returns its signal, which may now be buffered or belong to another step.
    in_use = {answer.number for answer in run.buffered_answers}
    in_use.update(step.answer for step in s.steps_of_run(run.no))
    history = OldHistory(
        deleted_at=s.meta.clock,
        index=s.index,
        scope=scope.no,
        function=graph.body[-1],
        node_count=len(graph.static.nodes),
        first=scope.history.swept,
        end=scope.history.first,
        scopes=tuple(sorted({step.child for step in deleted if step.child != NONE})),
        answers=tuple(sorted({step.answer for step in deleted if step.answer} - in_use)),
        streamed=run.streamed,
    )
    s.edit(run)
    run.old_histories += 1
    s.write("values", series_key(run.no, OLD_HISTORY, run.old_histories), msgspec.msgpack.encode(history))


def expire(s: State, command: ExpirePayloads) -> str | None:
    """Delete a batch of rows, or return the reason for rejecting the command."""
    run = s.runs.get(command.run)
    if run is None or run.status in FINAL:
        return "the run has ended"
    if not run.expired_histories < command.histories <= run.old_histories:
        return "those histories have expired already"
    for index, events in command.events:
        s.write("events", events_key(run.no, index), events)
    for suffix in command.values:
        s.write("values", run_key(run.no) + suffix, None)
        if suffix[-1] == QUESTION:
            s.write("keys", run_key(run.no) + suffix, None)
    for number in command.answers:
        s.write("values", answer_key(run.no, number), EXPIRED)
        for slot in (REQUEST, RECEIVER, REPLY):
            s.write("values", slot_key(run.no, number, slot), None)
    if command.streamed:
        interaction.mark_stream_start(s, run, command.streamed)
    if command.is_last:
        for number in range(run.expired_histories + 1, command.histories + 1):
            s.write("values", series_key(run.no, OLD_HISTORY, number), None)
        s.edit(run)
        run.expired_histories = command.histories
        run.logs_expired_at = max(run.logs_expired_at, command.logs_expired_at)
    return None
