"""Aliases: names that successive runs share. At most one unfinished run has an alias, and the alias names it.

A row of the `keys` table names the run that took the alias last, by its start or a retry. Another row records each
message that a run with an alias has accepted, so that a sender who repeats it does not reach the next run as well. Both
are deleted with their run.

A finished run still *holds* its alias in two cases, and starts are rejected meanwhile:

* It has failed after answering a request. Its callers have acted on state that a new run would not have, so the hold
  lasts until a user retries, dismisses or removes the run.
* Its unread messages are about to pass to the next run (`graft.engine.operations.handover`).
"""

from __future__ import annotations

from typing import Final

from graft.engine import notices
from graft.engine.commands import StartRun
from graft.engine.records import ALIASED, AliasHold, Run, alias_key, alias_message_key, slot_key
from graft.engine.replay_rules import HOLD_RULES, START_OUTCOME_RULES
from graft.engine.state import State
from graft.namespaces import unqualified
from graft.statuses import BAD

TAKEN: Final = "an unfinished run has the alias"
HELD: Final = "and only one unfinished run can have an alias"  # ends the rejection of a retry
DELIVERED: Final = "a run with the alias has accepted the message"
PASSING: Final = "the last run with the alias is passing its unread messages to the next one"
FAILED: Final = "failed after it had answered a request, and a new run would not have its state"  # ends a rejection

FAILED_NOTICE: Final = "failed_alias"


def keys_of(command: StartRun) -> list[bytes]:
    """Return the rows of the `keys` table that `check_start` reads."""
    message = command.first_signal
    return [alias_message_key(command.alias, message.id)] if command.alias and message is not None else []


def check_start(s: State, command: StartRun) -> tuple[str, int] | None:
    """Return the rejection of a start that must not create a run, and the number of the run to use instead."""
    if command.alias and (message := command.first_signal) is not None:
        recipient = s.known_ids[alias_message_key(command.alias, message.id)]
        if recipient and recipient not in s.removed and left_unread_by(s, command.alias, message.id) is None:
            return DELIVERED, recipient
    if (held := s.alias_holds.get(command.alias)) is not None:
        return _describe_hold(held), held.run
    holder = s.run_with_alias(command.alias)
    return (TAKEN, holder) if holder else None


def left_unread_by(s: State, alias: str, id: str) -> Run | None:
    """Return the finished run with an alias that has accepted a message and not read it, if there is one."""
    if s.meta.rules < HOLD_RULES:
        return None
    run = s.runs.get(s.known_ids[alias_message_key(alias, id)])
    return run if run is not None and run.has_left_unread(id) else None


def check_reopen(s: State, run: Run) -> str | None:
    """Return a rejection reason if a finished run's alias is not available to it."""
    held = s.alias_holds.get(run.alias)
    if held is not None and (held.is_passing or held.run != run.no):
        return _describe_hold(held)
    holder = s.unfinished_run(s.run_with_alias(run.alias))
    if holder is None:
        return None
    return f"its alias `{unqualified(run.alias)}` now belongs to run {unqualified(holder.id)}, {HELD}"


def take(s: State, run: Run) -> None:
    """Make the alias of a new or reopened run name it."""
    if run.alias:
        end_hold(s, run)
        s.claim_id(alias_key(run.alias), run.no)
        s.index_run(run)


def record_attempt(s: State, run: Run) -> None:
    """Record that a run has begun, if later starts can find it by an alias or a `coalesce` key."""
    if (run.alias or run.coalesce_key) and not run.has_begun and s.meta.rules >= START_OUTCOME_RULES:
        s.edit(run)
        run.has_begun = True


def record_message(s: State, run: Run, id: str, number: int) -> None:
    """Record that a run has accepted the answer with this id and number."""
    if run.alias:
        key = alias_message_key(run.alias, id)
        s.claim_id(key, run.no)
        s.write("values", slot_key(run.no, number, ALIASED), key)


def release(s: State, run: Run) -> None:
    """Delete the alias of a removed run, unless it names another one."""
    end_hold(s, run)
    if run.alias and s.known_ids[key := alias_key(run.alias)] == run.no:
        s.write("keys", key, None)
        s.known_ids[key] = 0


# Holds


def hold(s: State, run: Run, *, is_passing: bool) -> None:
    s.add(AliasHold(name=run.alias, run=run.no, run_id=run.id, generation=run.generation, is_passing=is_passing))


def hold_if_failed(s: State, run: Run) -> None:
    """Have a run that has just finished hold its alias, if it has failed after answering a request."""
    has_replied = run.has_requests and not run.awaits_first_reply
    is_held = bool(run.alias) and run.status in BAD and has_replied and s.plans[run.plan].plan.hold_alias
    if is_held and s.meta.rules >= HOLD_RULES:
        hold(s, run, is_passing=False)
        problem = f"starts with the alias `{unqualified(run.alias)}` are refused, because they would lose its state"
        notices.add(s, run, FAILED_NOTICE, f"{problem}; {failure_hint(run.id)}")


def end_hold(s: State, run: Run) -> None:
    """Free the alias that a finished run holds, if it holds one."""
    held = s.alias_holds.get(run.alias)
    if held is not None and held.run == run.no:
        s.delete(held)
        notices.withdraw(s, run, FAILED_NOTICE)


def is_passing(s: State, alias: str) -> bool:
    """Return whether the last run with an alias has yet to pass on its unread messages."""
    return alias in s.alias_holds and s.alias_holds[alias].is_passing


def failure_hint(run_id: str) -> str:
    """Describe how to free the alias that a failed run holds."""
    name = unqualified(run_id)
    return f"continue with `graft retry {name}`, or discard its state with `graft dismiss {name}`"


def _describe_hold(held: AliasHold) -> str:
    if held.is_passing:
        return PASSING
    return f"the alias `{unqualified(held.name)}` belongs to run {unqualified(held.run_id)}, which {FAILED}"
