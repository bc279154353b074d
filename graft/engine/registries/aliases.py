"""Aliases: names that successive runs share. At most one unfinished run has an alias, and the alias names it.

A row of the `keys` table names the run that took the alias last, by its start or a retry. Another row records each
message that a run with an alias has accepted, so that a sender who repeats it does not reach the next run as well. Both
are deleted with their run.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import StartRun
from graft.engine.records import ALIASED, Run, alias_key, alias_message_key, slot_key
from graft.engine.state import State
from graft.namespaces import unqualified

TAKEN: Final = "an unfinished run has the alias"
HELD: Final = "and only one unfinished run can have an alias"  # ends the rejection of a retry
DELIVERED: Final = "a run with the alias has accepted the message"


def keys_of(command: StartRun) -> list[bytes]:
    """Return the rows of the `keys` table that `check_start` reads."""
    message = command.first_signal
    return [alias_message_key(command.alias, message.id)] if command.alias and message is not None else []


def check_start(s: State, command: StartRun) -> tuple[str, int] | None:
    """Return the rejection of a start that must not create a run, and the number of the run to use instead."""
    for key in keys_of(command):
        if s.known_ids[key] and s.known_ids[key] not in s.removed:
            return DELIVERED, s.known_ids[key]
    return (TAKEN, s.aliases[command.alias]) if command.alias in s.aliases else None


def check_reopen(s: State, run: Run) -> str | None:
    """Return a rejection reason if a finished run's alias belongs to an unfinished one."""
    if run.alias not in s.aliases:
        return None
    holder = unqualified(s.runs[s.aliases[run.alias]].id)
    return f"its alias `{unqualified(run.alias)}` now belongs to run {holder}, {HELD}"


def take(s: State, run: Run) -> None:
    """Make the alias of a new or reopened run name it."""
    if run.alias:
        s.claim_id(alias_key(run.alias), run.no)
        s.index_run(run)


def record_message(s: State, run: Run, id: str, number: int) -> None:
    """Record that a run has accepted the answer with this id and number."""
    if run.alias:
        key = alias_message_key(run.alias, id)
        s.claim_id(key, run.no)
        s.write("values", slot_key(run.no, number, ALIASED), key)


def release(s: State, run: Run) -> None:
    """Delete the alias of a removed run, unless it names another one."""
    if run.alias and s.known_ids[key := alias_key(run.alias)] == run.no:
        s.write("keys", key, None)
        s.known_ids[key] = 0
