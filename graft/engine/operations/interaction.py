"""What callers can see of a live run: its published state, its replies to requests, and its stream.

All three are rows of the `values` table, which the engine writes and never reads. Its records hold only counters.

A request is a signal whose name starts with `REQUEST_PREFIX`, so `graft.engine.operations.answers` buffers, orders and
deduplicates it. The engine does not track which requests await a reply. It records the wait that received each, from
which a reader can tell whether a reply may still come (`graft.engine.driver.state.interaction_reader`).
That stays true across retries and restarts, with no list that a flow could let grow.

A stream row holds a batch of one attempt's chunks, or a reset, under the offset of its last item. Requests, replies
and chunks from before a restart expire (`graft.engine.operations.expiry`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from graft.engine.commands import AppendChunks
from graft.engine.effects import Announced
from graft.engine.records import (
    CHUNKS,
    NONE,
    PUBLISHED,
    RECEIVER,
    REPLY,
    REQUEST,
    STATE_TOPIC,
    STREAM_TOPIC,
    BufferedAnswer,
    Run,
    Step,
    answer_key,
    digest,
    series_key,
    slot_key,
)
from graft.engine.replay_rules import HOLD_RULES
from graft.engine.state import State
from graft.plan.calls import Activation, describe_signal
from graft.statuses import DISCARDED, WARNING_PREFIX

MAX_DISCARD_REASON: Final = 800  # characters
_pack: Final = msgspec.msgpack.Encoder().encode


def request_number(id: str) -> int:
    """Return the number of the answer with this id."""
    return digest(id.encode())


# State and replies


def record_request(s: State, run: Run, name: str, id: str) -> None:
    s.edit(run)
    if run.alias and not run.has_requests and s.meta.rules >= HOLD_RULES:
        run.awaits_first_reply = True
    run.has_requests = True
    s.write("values", slot_key(run.no, request_number(id), REQUEST), _pack((name, id)))


def record_receiver(s: State, step: Step) -> None:
    s.write("values", slot_key(step.run, step.answer, RECEIVER), _pack((step.scope, step.ordinal)))


def record_activation(s: State, run: Run, activation: Activation) -> None:
    """Store the fields that an activation has published, and its replies."""
    topics: list[int] = []
    for name, value in activation.published.items():
        s.write("values", series_key(run.no, PUBLISHED, digest(name.encode())), _pack((name, bytes(value))))
    if activation.published:
        s.edit(run)
        run.published += 1
        topics.append(STATE_TOPIC)
    for reply in activation.replies:
        # The flow has not seen a request whose data is invalid.
        if run.awaits_first_reply and reply.status != "invalid":
            s.edit(run)
            run.awaits_first_reply = False
        topics.append(number := request_number(reply.id))
        s.write("values", slot_key(run.no, number, REPLY), _pack((reply.status, bytes(reply.value))))
    if topics:
        s.effects.append(Announced(run.no, tuple(topics)))


def restore_fields(s: State, run: Run, fields: Sequence[tuple[str, bytes | None]]) -> None:
    """Give published fields their earlier values, and delete those that have none."""
    for name, value in fields:
        row = None if value is None else _pack((name, value))
        s.write("values", series_key(run.no, PUBLISHED, digest(name.encode())), row)
    if fields:
        s.edit(run)
        run.published += 1
        s.effects.append(Announced(run.no, (STATE_TOPIC,)))


def discard_message(s: State, run: Run, number: int, signal: str, reason: str) -> None:
    """Record in place of a reply that the flow does not get a message, although a wait has received it."""
    text = f"{describe_signal(signal)} was {DISCARDED}: {reason}"[:MAX_DISCARD_REASON]
    s.write("values", slot_key(run.no, number, REPLY), _pack((DISCARDED, msgspec.json.encode(text))))
    s.record_event(run.no, 0, NONE, "answered", WARNING_PREFIX + text, run.generation)
    s.effects.append(Announced(run.no, (number,)))


def drop_messages(s: State, run: Run, messages: Sequence[BufferedAnswer]) -> None:
    """Forget messages that a retried flow does not get again, so that their ids can be sent anew."""
    for message in messages:
        s.release_id(answer_key(run.no, message.number))
        for slot in (REQUEST, RECEIVER, REPLY):
            s.write("values", slot_key(run.no, message.number, slot), None)
    names = "; ".join(f"{describe_signal(message.to)}, {message.why}" for message in messages)
    text = f"the flow waits anew for {len(messages)} of its messages, whose ids can be sent again: {names}"
    s.record_event(run.no, 0, NONE, "answered", WARNING_PREFIX + text[:MAX_DISCARD_REASON], run.generation)


def function_finished(s: State, run: Run) -> None:
    """Wake the callers of a run, since an async flow that has finished cannot reply any more."""
    if run.has_requests:
        s.effects.append(Announced(run.no, None))


# Streams


def append_chunks(s: State, command: AppendChunks) -> None:
    """Append the batches of running attempts. A repeated batch, or one of an earlier attempt, is ignored."""
    for batch in command.batches:
        step = s.steps.get((batch.run, batch.scope, batch.ordinal))
        if step is not None and step.member and (step.token, step.chunks) == (batch.token, batch.first):
            s.edit(step)
            step.chunks, step.stream_path = step.chunks + batch.size, batch.path
            _append_row(s, step, batch.size, step.attempt, batch.data)


def reset_stream(s: State, step: Step) -> None:
    """Tell readers to discard the chunks of a step that is going to run again."""
    if step.chunks:
        _append_row(s, step, 1, 0, None)
        s.edit(step)
        step.chunks, step.stream_path = 0, ""


def mark_stream_start(s: State, run: Run, offset: int) -> None:
    """Replace the last row that has expired by a reset without a step, so that readers notice the loss."""
    s.write("values", series_key(run.no, CHUNKS, offset), _pack(("", 0, None)))


def _append_row(s: State, step: Step, size: int, attempt: int, data: bytes | None) -> None:
    run = s.run_of(step)
    s.edit(run)
    run.streamed += size
    s.write("values", series_key(run.no, CHUNKS, run.streamed), _pack((step.stream_path, attempt, data)))
    s.effects.append(Announced(run.no, (STREAM_TOPIC,)))
