"""The handover of unread messages from one run of an alias to the next.

A message that comes with a start by alias is meant for whichever run has the alias. If a run succeeds without reading
some, they pass to a *successor*, in order. The run must have read at least one, so each successor inherits fewer than
its predecessor had, and a message that no run reads cannot start runs forever.

That takes two entries, because only the leader can encrypt the successor's params and evaluate its concurrency key
(`graft.engine.driver.successors`). The finished run holds its alias in between, so no later message overtakes these,
and a new leader finds the handover from the hold.

Messages that cannot pass stay buffered, where a retry finds them, and a notice lists them. If one is sent again, it
moves to the run that accepts it. Either way, each message belongs to one run at a time, so it is read at most once.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from graft.engine import notices, suspects
from graft.engine.commands import AnswerWait, PassMessages, StartRun
from graft.engine.effects import Announced, Decide
from graft.engine.operations import key_choice
from graft.engine.records import (
    ALIASED,
    ANSWER,
    NONE,
    RECEIVER,
    REQUEST,
    AliasMessage,
    BufferedAnswer,
    Run,
    answer_key,
    digest,
    slot_key,
)
from graft.engine.registries import aliases
from graft.engine.replay_rules import HOLD_RULES
from graft.engine.state import State
from graft.namespaces import unqualified
from graft.statuses import REQUEST_PREFIX

UNREAD_NOTICE: Final = "unread"
OBSOLETE: Final = "the run has no messages to pass on"

MAX_LABEL: Final = 64
MAX_PROBLEM: Final = 200

MAX_READ: Final = 16
"""The number of read messages in `Run.alias_messages` at which they are removed. That visits all the run's scopes."""

_SLOTS: Final = (ANSWER, ALIASED, REQUEST)


# The messages of a live run


def message_accepted(s: State, run: Run, command: AnswerWait) -> None:
    """Track a message that a run has accepted, and take it from an earlier run that has left it unread."""
    if not run.alias or s.meta.rules < HOLD_RULES:
        return
    number = digest(command.id.encode())
    if (earlier := aliases.left_unread_by(s, run.alias, command.id)) is not None:
        _withdraw(s, earlier, number)
    if command.follows_alias:
        s.edit(run)
        if len(run.alias_messages) >= len(run.buffered_answers) + MAX_READ:
            _forget_read(run, set(key_choice.messages_of(s, run)))
        label = command.id.removeprefix(REQUEST_PREFIX)[:MAX_LABEL]
        run.alias_messages = (*run.alias_messages, AliasMessage(number, label))


def _forget_read(run: Run, unread: set[int]) -> None:
    remaining = tuple(message for message in run.alias_messages if message.number in unread)
    run.has_read_alias_message |= len(remaining) < len(run.alias_messages)
    run.alias_messages = remaining


def run_finished(s: State, run: Run) -> None:
    """Start the handover of a finished run's unread messages, or report that they stay unread."""
    if not run.alias_messages:
        return
    _forget_read(run, {answer.number for answer in run.buffered_answers})
    numbers = {message.number for message in run.alias_messages}
    if not numbers:
        return
    if run.status != "succeeded" or not run.has_read_alias_message:
        _report_unread(s, run)
        return
    run.passing = tuple(answer for answer in run.buffered_answers if answer.number in numbers)
    run.buffered_answers = tuple(answer for answer in run.buffered_answers if answer.number not in numbers)
    aliases.hold(s, run, is_passing=True)
    s.effects.append(_successor_request(run.no, run.generation))


def run_reopened(s: State, run: Run) -> None:
    """Withdraw the notice about a retried run's unread messages, since it may now read them."""
    notices.withdraw(s, run, UNREAD_NOTICE)


# The handover


def outstanding(s: State) -> list[Decide]:
    """Return the requests for successors that the leader has yet to answer."""
    passing = sorted((held.run, held.generation) for held in s.alias_holds.values() if held.is_passing)
    return [_successor_request(run, generation) for run, generation in passing]


def _successor_request(run: int, generation: int) -> Decide:
    return Decide((run, NONE, NONE), generation)


def row_keys(s: State, no: int) -> list[bytes]:
    """Return the keys of the `values` table that `pass_messages` copies. The run's record must be loaded."""
    passing = s.runs[no].passing if no in s.runs else ()
    return [slot_key(no, answer.number, slot) for answer in passing for slot in _SLOTS]


def pass_messages(
    s: State,
    command: PassMessages,
    rows: Sequence[tuple[str, bytes, bytes]],
    start: Callable[[StartRun, None, bool], str | None],
) -> str | None:
    """Start a run's successor and move the messages there, or return the reason for ignoring the command."""
    run = s.runs.get(command.run)
    if run is None:
        return OBSOLETE
    s.edit(run)  # It was loaded for this command, so the next drain must evict it again.
    if not run.passing or run.generation != command.generation:
        return OBSOLETE
    messages = run.passing
    run.passing = ()
    aliases.end_hold(s, run)
    s.effects.append(Announced(run.no, None))

    request = StartRun(
        command.run_id,
        command.plan,
        command.params,
        command.base,
        key=command.key,
        alias=run.alias,
        priority=run.priority,
        tenant=run.tenant,
        queue=run.queue,
        context=run.context,
    )
    if problem := command.problem or start(request, None, suspects.is_suspect(s, run)):
        run.buffered_answers = (*messages, *run.buffered_answers)
        _report_unread(s, run, f"the next run was not started ({problem[:MAX_PROBLEM]}), so ")
        return None
    successor = s.runs[s.aliases[run.alias]]
    _inherit(s, run, successor)
    _move(s, run, successor, messages, {key: value for _, key, value in rows})
    return None


def _inherit(s: State, run: Run, successor: Run) -> None:
    """Make a successor a started run of its predecessor, so that it gets that run's environment."""
    successor.starter = run.id
    successor.origin = run.origin or run.no
    successor.has_starter_code = not s.release_name(run) and (run.has_starter_code or not run.starter)
    successor.started_by = run.started_by
    successor.no_cache = run.no_cache
    successor.upstream = run.upstream
    s.index_run(successor)


def _move(
    s: State, source: Run, target: Run, messages: tuple[BufferedAnswer, ...], rows: Mapping[bytes, bytes]
) -> None:
    """Move messages to the buffer of a new run, none of whose waits has started."""
    for message in messages:
        for slot in _SLOTS:
            if (value := rows.get(slot_key(source.no, message.number, slot))) is not None:
                s.write("values", slot_key(target.no, message.number, slot), value)
        s.claim_id(answer_key(target.no, message.number), target.generation)
        s.claim_id(rows[slot_key(source.no, message.number, ALIASED)], target.no)
        _delete_rows(s, source, message.number)
    target.buffered_answers = messages
    target.alias_messages = source.alias_messages
    source.alias_messages = ()
    target.has_requests = any(message.to.startswith(REQUEST_PREFIX) for message in messages)
    target.awaits_first_reply = target.has_requests
    reason = f"unread messages from run {unqualified(source.id)}: {len(messages)}"
    s.record_event(target.no, 0, NONE, "answered", reason, target.generation)


def _delete_rows(s: State, run: Run, number: int) -> None:
    s.release_id(answer_key(run.no, number))
    for slot in (*_SLOTS, RECEIVER):
        s.write("values", slot_key(run.no, number, slot), None)


# Messages that stay unread


def _withdraw(s: State, run: Run, number: int) -> None:
    """Remove an unread message from a finished run, so that a retry does not read it as well."""
    s.edit(run)
    run.buffered_answers = tuple(answer for answer in run.buffered_answers if answer.number != number)
    run.alias_messages = tuple(message for message in run.alias_messages if message.number != number)
    _delete_rows(s, run, number)
    if not run.alias_messages:
        notices.withdraw(s, run, UNREAD_NOTICE)
    elif notices.has(run, UNREAD_NOTICE):
        _report_unread(s, run)


def _report_unread(s: State, run: Run, cause: str = "") -> None:
    labels = {message.number: message.label for message in run.alias_messages}
    unread = [_describe(answer, labels[answer.number]) for answer in run.buffered_answers if answer.number in labels]
    subject = "1 message" if len(unread) == 1 else f"{len(unread)} messages"
    advice = "send again" if run.status == "succeeded" else "retry the run, or send again"
    text = f"{cause}{subject} for the alias `{unqualified(run.alias)}` stayed unread; {advice}: {', '.join(unread)}"
    if len(text) > notices.MAX_TEXT:
        text = text[: notices.MAX_TEXT - 1] + "…"
    notices.add(s, run, UNREAD_NOTICE, text)


def _describe(message: BufferedAnswer, label: str) -> str:
    noun = "request" if message.to.startswith(REQUEST_PREFIX) else "signal"
    return f"{noun} {message.to.removeprefix(REQUEST_PREFIX)} (id {label})"
