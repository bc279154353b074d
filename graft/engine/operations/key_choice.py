"""The choice of idempotency keys for an async flow whose later history was lost, by a restore or a forced failover.

A call's key is made from its name and its number, such as `account:credit-2`. The lost history may have used the keys
that the run will use next. That is right for a message that is sent again, whose effects must not repeat. It is wrong
for a new message, which a service would take for the lost one. Only an operator can tell the two apart, so the first
signal or request that the run did not have before stays in the buffer, and the run pauses until the keys are chosen.

New keys start when that message is delivered, and not at the choice. Until then, the flow repeats what it has done in
the lost history, for earlier messages and for timers. For the same reason, the message waits until the function has
seen every earlier event. A call keeps its suffix for good (`NamedCall.key_suffix`), so no step's key ever changes.

The suffix comes from the time of the failover. A counter would repeat if one backup were restored twice.
"""

from __future__ import annotations

from typing import Final

from graft.engine import suspects
from graft.engine.operations import pause_start
from graft.engine.records import BufferedAnswer, KeyChoice, Run, Scope, Step, digest
from graft.engine.state import State
from graft.plan.calls import NEW_KEYS, OLD_KEYS, is_async
from graft.reasons import parse_reason
from graft.statuses import MANUAL, NEEDS_KEYS

RENEWED: Final = "renewed"
"""The `KeyChoice.keys` of a run whose new keys are in use."""


def require(s: State, run: Run) -> None:
    """Make a suspect run with an async flow wait for a choice before its next message, once for each failover."""
    if not suspects.is_suspect(s, run) or (run.key_choice and run.key_choice.failovers == s.meta.failovers):
        return
    has_history = any(scope.history is not None for scope in s.scopes_of_run(run.no))
    if run.key_choice is not None and run.key_choice.keys in ("", NEW_KEYS):
        # A message that has been withheld since the previous failover must not get the old keys by default.
        record(s, run, "", run.key_choice.earlier)
    elif has_history or any(map(is_async, s.plans[run.plan].plan.blocks)):
        record(s, run, "", messages_of(s, run))


def record(s: State, run: Run, keys: str, earlier: tuple[int, ...] = ()) -> None:
    s.edit(run)
    run.key_choice = KeyChoice(s.meta.failovers, keys, earlier)


def messages_of(s: State, run: Run) -> tuple[int, ...]:
    """Return the numbers of the messages that a run has accepted, and that no function has seen yet."""
    histories = (scope.history for scope in s.scopes_of_run(run.no) if scope.history is not None)
    received = (receipt.number for history in histories for receipt in history.receipts)
    return (*received, *(answer.number for answer in run.buffered_answers))


def needs_choice(s: State, step: Step, answer: BufferedAnswer) -> bool:
    """Return whether a wait must not receive a message until an operator has chosen the keys.

    New keys belong to the calls of an async flow. They cannot apply to the rest of a DAG that it has already called.
    """
    keys = _keys_for(s, step, answer)
    return keys == "" or (keys == NEW_KEYS and s.scope_of(step).history is None)


def is_withheld(s: State, step: Step, answer: BufferedAnswer) -> bool:
    """Return whether a wait must not receive a message yet, for want of a choice or because it changes the keys."""
    if needs_choice(s, step, answer):
        return True
    scope = s.scope_of(step)
    if scope.history is None or _keys_for(s, step, answer) != NEW_KEYS:
        return False
    return scope.history.seen < s.journal_of(scope).events


def withhold(s: State, step: Step, answer: BufferedAnswer) -> bool:
    """Return `is_withheld`, and pause the run if it needs a choice. A paused run is offered the message again later."""
    run = s.run_of(step)
    if run.key_choice is not None and not run.paused and needs_choice(s, step, answer):
        record(s, run, "", run.key_choice.earlier)
        pause_start.pause(s, run, MANUAL, MANUAL, note=NEEDS_KEYS)
    return is_withheld(s, step, answer)


def note_delivery(s: State, step: Step, answer: BufferedAnswer) -> None:
    """Start using new keys, if they were chosen for this message."""
    if _keys_for(s, step, answer) == NEW_KEYS:
        run = s.run_of(step)
        record(s, run, RENEWED)
        run.key_suffix = f"~r{digest(b'%d/%d' % (s.meta.failover_at, s.meta.failovers)) & 0xFFFF_FFFF:08x}"


def salt_of(run: Run) -> int:
    """Return the salt for the random numbers that a flow draws after a message, or 0 if it has the old keys.

    A flow may make keys of its own with `graft.uuid4`, and those must not repeat the lost ones either.
    """
    return digest(run.key_suffix.encode()) & 0xFFFF_FFFF_FFFF if run.key_suffix else 0


def _keys_for(s: State, step: Step, answer: BufferedAnswer) -> str:
    """Return the `KeyChoice.keys` that apply to a message, or `OLD_KEYS` if it changes nothing."""
    choice = s.run_of(step).key_choice
    if choice is None or answer.number in choice.earlier or parse_reason(step.reason).kind != "signal":
        return OLD_KEYS
    # A run that is being cancelled must not pause, or its cleanup would never end.
    is_running = s.scopes[step.run, 0].status == "running"
    return choice.keys if is_running and _is_in_async_flow(s, s.scope_of(step)) else OLD_KEYS


def _is_in_async_flow(s: State, scope: Scope) -> bool:
    while scope.history is None:
        parent = s.parent_of(scope)
        if parent is None:
            return False
        scope = s.scope_of(parent)
    return True
