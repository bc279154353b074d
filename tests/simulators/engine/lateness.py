"""A model of the `late` hook, which follows the commands and the reported events instead of the engine's deadlines."""

from __future__ import annotations

from collections import Counter, defaultdict

import msgspec
from attrs import define

from graft.engine import Applied, Happened, RunRemoved
from graft.engine.backlog import rows
from graft.engine.commands import Command, FireSchedule, StartRun, TimersDue
from graft.engine.records import NONE, PARAMS, Run, decode_record, run_key, value_key
from graft.engine.registries.schedules import SKIPPED
from graft.engine.state import State
from graft.plan import decode
from graft.plan.deployment import scheduled_run_id
from graft.statuses import FINAL

Stored = dict[tuple[str, bytes], bytes]


@define(eq=False)
class Expected:
    """A run, a scheduled time without one or the value of a join, whose deadline has yet to be handled."""

    flow: str
    subject: str
    due: int
    run: int = 0
    schedule: str = ""
    is_late: bool = False


class LateModel:
    """The expected reports of each `late` hook, and their times. `seen` counts the situations that have occurred."""

    def __init__(self) -> None:
        self.seen = Counter[str]()
        self._expected: list[Expected] = []
        self._ids: dict[int, str] = {}  # of the runs that exist
        self._unfinished: set[int] = set()
        self._reported: set[int] = set()  # the runs that belong in the inbox
        self._pending = defaultdict[str, list[str]](list)  # by flow
        self._delays: dict[str, int] = {}  # by flow
        self._quiet_until: dict[str, int] = {}  # by flow

    def observe(self, state: State, stored: Stored, command: Command, applied: Applied) -> None:
        wall = state.meta.wall
        self._mark_late(wall)
        alerts: list[tuple[str, int, list[str]]] = []
        for effect in applied.effects:
            if isinstance(effect, RunRemoved):
                del self._ids[effect.run]
                self._expected = [entry for entry in self._expected if entry.run != effect.run]
            elif isinstance(effect, Happened):
                if effect.run not in self._ids:
                    alerts += self._add_run(state, stored, command, _read_run(state, stored, effect.run))
                self._follow(effect)
        if isinstance(command, FireSchedule) and applied.refused is None:
            self._add_missed_times(state, stored, command)

        expected = self._fire(state, stored) if isinstance(command, TimersDue) else {}
        counts = {flow: len(subjects) for flow, subjects in expected.items()}
        assert {flow: count for flow, count, _ in alerts} == counts, f"expected {expected}, got {alerts}"
        for flow, count, first in alerts:
            assert len(first) == min(count, 5), f"{first} of {count}"
            assert Counter(first) <= Counter(expected[flow]), f"{first} are not among {expected[flow]}"
            self.seen["alert" if count == 1 else "joint alert"] += 1
        self._check_timer(state)
        if self._delays:
            assert set(map(rows.run_of, state.shelf.scan(rows.LATE_RUNS))) == self._reported, "the inbox"

    def expect_value(self, flow: str, label: str, wall: int, delay: int) -> None:
        self._delays[flow] = delay
        if all(entry.subject != label for entry in self._expected):
            self._expected.append(Expected(flow, label, wall + delay))

    def withdraw_value(self, label: str) -> None:
        self._expected = [entry for entry in self._expected if entry.subject != label]

    def _mark_late(self, wall: int) -> None:
        """Decide the fate of the runs whose deadline has passed since the previous entry."""
        for entry in [entry for entry in self._expected if entry.due <= wall and not entry.is_late]:
            entry.is_late = not entry.run or entry.run in self._unfinished
            if not entry.is_late:
                self._expected.remove(entry)
                self.seen["on time"] += 1

    def _add_run(self, state: State, stored: Stored, command: Command, run: Run) -> list[tuple[str, int, list[str]]]:
        """Record a new run. If it is a `late` hook, return its flow and what it reports."""
        self._ids[run.no] = run.id
        if run.name.endswith(".on.late"):
            key = value_key(run.no, 0, NONE, PARAMS)
            late = next(msgspec.json.decode(data or b"") for _, at, data in state.writes if at == key)["late"]
            self.seen["hook without a run"] += run.caller == run.no
            return [(run.name.removesuffix(".on.late"), late["count"], [subject for subject, _ in late["first"]])]
        if not (delay := _delay_of(state, stored, run.plan)):
            return []
        self._delays[run.name] = delay
        start = state.meta.wall
        if isinstance(command, StartRun) and command.backfill:
            self.seen["backfill"] += 1
            return []
        if isinstance(command, (StartRun, FireSchedule)) and command.scheduled_time:
            start = command.scheduled_time - state.meta.clock_offset
        elif isinstance(command, StartRun):
            start += command.delay_ms
        entry = Expected(run.name, run.id, start + delay, run.no, is_late=start + delay <= state.meta.wall)
        self._expected.append(entry)
        return []

    def _follow(self, happened: Happened) -> None:
        for scope, ordinal, status, _, generation in happened.events:
            if (scope, ordinal) != (0, NONE):
                continue
            if status in FINAL:
                self._unfinished.discard(happened.run)
                self._reported.discard(happened.run)
            elif happened.run not in self._unfinished:
                self._unfinished.add(happened.run)
                self.seen["retry"] += generation > 1 and bool(self._delays)

    def _add_missed_times(self, state: State, stored: Stored, command: FireSchedule) -> None:
        schedule = state.schedules[command.schedule]
        if not (delay := _delay_of(state, stored, command.plan)):
            return
        self._delays[schedule.flow] = delay
        is_missed = schedule.past[-1].why not in ("", SKIPPED)
        for time in (*command.missed_times, *[command.scheduled_time] * is_missed):
            due = time - state.meta.clock_offset + delay
            subject = scheduled_run_id(schedule.name, time)
            self._expected.append(Expected(schedule.flow, subject, due, schedule=schedule.name))

    def _fire(self, state: State, stored: Stored) -> dict[str, list[str]]:
        """Handle the deadlines that have passed, and return the subjects of the hooks that must start now."""
        wall = state.meta.wall
        for entry in [entry for entry in self._expected if entry.due <= wall]:
            self._expected.remove(entry)
            if entry.run:
                run = _read_run(state, stored, entry.run)
                if not _delay_of(state, stored, run.plan):
                    continue
                self.seen["shelved"] += run.shelved is not None
                self.seen["paused"] += bool(run.paused)
                self._reported |= {entry.run} & self._unfinished
            elif entry.schedule and (entry.schedule not in state.schedules or entry.subject in self._ids.values()):
                continue
            self.seen["late run" if entry.run else "missed time" if entry.schedule else "late value"] += 1
            self._pending[entry.flow].append(entry.subject)
        flows = [flow for flow in self._pending if self._quiet_until.get(flow, 0) <= wall]
        self._quiet_until |= {flow: wall + self._delays[flow] for flow in flows}
        return {flow: self._pending.pop(flow) for flow in flows}

    def _check_timer(self, state: State) -> None:
        """Check that the leader is going to send `TimersDue` in time."""
        live = {0, *self._unfinished}  # A scheduled time has the run 0.
        needed = [entry.due for entry in self._expected if entry.is_late or entry.run in live]
        needed += [self._quiet_until[flow] for flow in self._pending]
        if needed:
            assert state.wakes, "no timer is set"
            assert state.wakes[0][0] <= max(min(needed), state.meta.wall), "the timer is late"


def _read_run(state: State, stored: Stored, no: int) -> Run:
    unwritten = state.shelf.unwritten.get(no)
    run = state.runs.get(no) or (unwritten.run if unwritten else decode_record("runs", stored["runs", run_key(no)]))
    assert isinstance(run, Run)
    return run


def _delay_of(state: State, stored: Stored, hash: str) -> int:
    if not hash:
        return 0
    plan = state.plans[hash].plan if hash in state.plans else decode(stored["plans", bytes.fromhex(hash)])
    return sum(hook.late_after_ms for hook in plan.hooks)
