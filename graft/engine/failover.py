"""Forced failover: continuing from a log whose tail was lost. `graft.engine.suspects` has the rule for `once` steps.

Only the runs in memory are visited. Shelved ones catch up when they wake (`graft.engine.suspicion`).

A restore applies the same command, since a backup lacks everything after it. The stored reasons name a forced failover
in both cases, and `graft.engine.driver.state.reason_formatting` rewords them for display.

The operator has confirmed that the old members are stopped, so their attempts leave no orphans. No member is live
afterwards, and nothing can start until one registers.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from graft.engine import members, steps, suspects, suspicion, uncertainty
from graft.engine.backlog import moves, rows
from graft.engine.commands import (
    ChooseKeys,
    ClearRun,
    ForceFailover,
    MemberDown,
    PauseSchedule,
    ResolveStep,
    ResumeFirings,
)
from graft.engine.operations import answers, item_keys, key_choice, pause
from graft.engine.operations.review import pause_suspect_saga
from graft.engine.records import NONE, Failover, Run
from graft.engine.registries import schedules, tokens
from graft.engine.replay_rules import KEY_CHOICE_RULES, SUSPENDED_TIMEOUT_RULES
from graft.engine.state import Section, State
from graft.plan.calls import NEW_KEYS, OLD_KEYS
from graft.statuses import FINAL, NEEDS_KEYS

NOT_SUSPECT: Final = "the run is not affected by a forced failover"
NO_CHOICE: Final = "it has no idempotency keys to choose"
CHOSEN: Final = "other idempotency keys were chosen for it, and only a forced choice replaces them"
KEYS_IN_USE: Final = "it already uses its new idempotency keys"
KEYS_FIXED: Final = (
    "a message waits for a sub-flow that is not async, whose idempotency keys cannot change; choose the old ones if it "
    "repeats a lost message, or else cancel the run"
)


def protection_for(s: State, stopped_at: int, *, is_restore: bool = False, **stamp: int) -> ForceFailover:
    """Return the command for a state."""
    return ForceFailover(is_restore, bool(s.lanes), stopped_at, **stamp)


def force(s: State, command: ForceFailover) -> list[Section]:
    """Suspect every unfinished run. The commands of earlier releases wake the shelved ones for that."""
    shelved = [] if command.leaves_shelved else [rows.run_of(row) for row in s.shelf.index(rows.SHELVED)]
    runs = [run.no for run in s.live_runs()] + shelved
    suspicions = [(no, partial(_suspect_run, s, no, command)) for no in sorted(runs)]
    return [(0, partial(_record_failover, s, command, shelved)), *suspicions]


def _stopped_wall(s: State, command: ForceFailover) -> int:
    return command.stopped_at and command.stopped_at - s.meta.clock_offset


def _record_failover(s: State, command: ForceFailover, shelved: list[int]) -> None:
    for no in shelved:
        moves.wake(s, no)
    meta = s.meta
    meta.failovers, meta.suspect_below, meta.failover_at = meta.failovers + 1, meta.next_run, meta.clock
    if command.leaves_shelved:
        meta.backlog_failovers += (Failover(meta.now, meta.clock, _stopped_wall(s, command), restarted_wall=0),)
    for _, member in sorted(s.members.items()):
        members.down(s, MemberDown(member.id, member.incarnation))
    meta.unconfirmed = ()
    for name, schedule in sorted(s.schedules.items()):
        schedules.pause(s, PauseSchedule(name, True, schedules.held_pause(schedule) or suspects.PAUSED))
    for _, trigger in sorted(s.triggers.items()):
        s.edit(trigger)
        trigger.problem = suspects.PAUSED
    if command.is_restore:
        tokens.suspend(s)


def _suspect_run(s: State, run: int, command: ForceFailover) -> None:
    live = suspicion.suspect_run(s, s.runs[run], _stopped_wall(s, command))
    for incarnation in sorted({step.orphan for step in live if step.orphan > 0}):
        uncertainty.release(s, run, incarnation)
    for member in sorted({step.member for step in live} - {""}):
        members.lose_attempts(s, member, run)
    pause_suspect_saga(s, s.runs[run], is_restore=command.is_restore)
    if command.is_restore or s.meta.rules >= SUSPENDED_TIMEOUT_RULES:
        answers.suspend_timeouts(s, run)
    if command.is_restore or s.meta.rules >= KEY_CHOICE_RULES:
        key_choice.require(s, s.runs[run])


def note_registration(s: State) -> None:
    """Record when the timeouts of waits start again, for the runs that are still on disk."""
    failovers = s.meta.backlog_failovers
    if failovers and not failovers[-1].restarted_wall:
        s.meta.backlog_failovers = (*failovers[:-1], failovers[-1]._replace(restarted_wall=max(1, s.meta.wall)))


def clear_run(s: State, command: ClearRun) -> str | None:
    """Stop suspecting a run. Steps whose attempts are known to have started stay uncertain."""
    run = s.runs.get(command.run)
    if run is None or run.status in FINAL:
        return "the run has ended"
    if not (run.cleared or suspects.is_suspect(s, run)):
        return NOT_SUSPECT
    s.edit(run)
    run.cleared = s.meta.failovers
    for step in s.steps_of_run(run.no):
        if suspects.is_held(step) and not s.is_open(step):
            uncertainty.resolve(s, ResolveStep(*steps.key_of(step), had_effect=False, note=command.note))
    return None


def choose_keys(s: State, command: ChooseKeys) -> str | None:
    """Record which idempotency keys a run uses for its next messages (`key_choice`), or for a map (`item_keys`)."""
    run = s.runs.get(command.run)
    if run is None or run.status in FINAL:
        return "the run has ended"
    if item_keys.is_asked(run):
        item_keys.record(s, run, command.keys)
        pause.unpause(s, run, f"with {command.keys} idempotency keys, {command.note}")
        return None
    choice = run.key_choice
    if choice is None:
        return NO_CHOICE
    if choice.keys == command.keys or (choice.keys, command.keys) == (key_choice.RENEWED, NEW_KEYS):
        return None
    if choice.keys and not command.may_change:
        return CHOSEN
    if choice.keys == key_choice.RENEWED:
        return KEYS_IN_USE
    if command.keys == NEW_KEYS and _has_message_for_dag(s, run):
        return KEYS_FIXED
    # The messages that were accepted under the old keys keep them.
    earlier = key_choice.messages_of(s, run) if choice.keys == OLD_KEYS else choice.earlier
    key_choice.record(s, run, command.keys, earlier)
    s.record_event(run.no, 0, NONE, "answered", f"{command.keys} idempotency keys, {command.note}", run.generation)
    if run.pause_note == NEEDS_KEYS:
        pause.unpause(s, run, command.note)
    answers.offer_soon(s, run)
    return None


def _has_message_for_dag(s: State, run: Run) -> bool:
    for answer in run.buffered_answers:
        key = s.listeners.peek(run.no, answer.to)
        if key is not None and s.scope_of(s.steps[key]).history is None:
            return True
    return False


def paused_names(s: State) -> tuple[list[str], list[str]]:
    """Return the schedules and the triggers that are paused because of a forced failover."""
    return (
        sorted(name for name, schedule in s.schedules.items() if schedule.paused == suspects.PAUSED),
        sorted(name for name, trigger in s.triggers.items() if trigger.problem == suspects.PAUSED),
    )


def resume_firings(s: State, command: ResumeFirings) -> None:
    paused_schedules, paused_triggers = paused_names(s)
    s.meta.paused_flows = ()
    for name in paused_schedules:
        schedules.pause(s, PauseSchedule(name, False))
    for name in paused_triggers:
        s.edit(s.triggers[name])
        s.triggers[name].problem = ""
