"""A failed apply rolls back all records, indexes and rows, and only pauses the run."""

from __future__ import annotations

from typing import Any, cast

import pytest
from hypothesis import settings
from msgspec.structs import replace

from graft.engine import Engine, dispatch
from graft.engine.commands import (
    Command,
    Decided,
    Decision,
    RemoveRuns,
    SweepRun,
    TimersDue,
    UnpauseRun,
    decode_command,
)
from graft.engine.engine import HASH_KEY
from graft.engine.records import NONE, Run, decode_record
from graft.engine.run_counts import queue_prefix
from graft.plan import DeclaredPool, ErrorRecord
from tests.engine.test_properties import Random
from tests.simulators.engine import invariants
from tests.support.engines import EngineHarness, check_stored, flow, load, load_and_apply, store, task
from tests.support.matrices import run_short_sample

Rows = dict[tuple[str, bytes], bytes]


def dispatch_and_fail(s: Any) -> None:
    real_dispatch(s)
    raise ZeroDivisionError("planted")


real_dispatch = dispatch.dispatch


class Failing(Random):
    """Random events, followed by a replay in which each command fails at the end of its apply."""

    def teardown(self) -> None:
        if not hasattr(self, "driven"):
            return
        engine, stored = Engine(strict=True), Rows()
        for index, data in enumerate(self.driven.log, start=1):
            command = decode_command(data)
            check_failure(dict(stored), index, command)
            load_and_apply(engine, stored, index, command)
            store(engine, stored)


def check_failure(stored: Rows, index: int, command: Command) -> None:
    engine, before = load(stored, index - 1), dict(stored)
    engine.strict = False
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dispatch, "dispatch", dispatch_and_fail)
        applied = load_and_apply(engine, stored, index, command)
    store(engine, stored)
    check_stored(engine, stored)
    assert comparable(stored, before) == comparable(before, before)
    when, _ = engine.next_timer()
    if when is not None:  # rate-limited steps must wake without any other event
        index += 1
        load_and_apply(engine, stored, index, TimersDue(now=when, wall=command.wall))
    invariants.check(engine.state)
    failed = [run for run in engine.state.live_runs() if run.paused == "internal"]
    assert not failed or applied.refused == "internal"
    for run in failed:
        index += 1
        load_and_apply(engine, stored, index, UnpauseRun(run.no))
        invariants.check(engine.state)


def comparable(stored: Rows, before: Rows) -> dict[tuple[str, bytes], Any]:
    """Return the rows without clock and quarantine changes."""
    rows: dict[tuple[str, bytes], Any] = {}
    queues = tuple(queue_prefix(decode_record("runs", run).name) for key, run in stored.items() if key[0] == "runs")
    for (table, key), value in stored.items():
        # A quarantined run leaves its flow's queue, and counts as waiting.
        if table == "keys" and key.startswith(queues):
            continue
        if table == "meta" and key.startswith(b"counts:"):
            counts = decode_record(table, value)
            rows[table, key] = (counts.unfinished, counts.minutes)
        elif table == "runs":
            rows[table, key] = str(without_pause(value, before[table, key]))
        elif (table, key) == ("meta", b"engine") and (table, key) in before:
            rows[table, key] = str(replace(cast(Any, decode_record(table, value)), now=0, wall=0))
        elif table != "events" and (table, key) not in (("meta", b"engine"), ("meta", HASH_KEY)):
            rows[table, key] = value
    return rows


def without_pause(value: bytes, before: bytes) -> Run:
    run, was = decode_record("runs", value), decode_record("runs", before)
    assert isinstance(run, Run)
    assert isinstance(was, Run)
    if run.paused != "internal":
        return run
    assert len(run.pauses) == len(was.pauses) + 1
    run = replace(run, paused=was.paused, paused_at=was.paused_at, events=was.events)
    run.pause_note, run.pauses = was.pause_note, was.pauses
    run.activity = was.activity
    run.queued_since = was.queued_since
    return run


Failing.TestCase.settings = settings(max_examples=15, stateful_step_count=30, deadline=None, report_multiple_bugs=False)
TestFailing = pytest.mark.release(Failing.TestCase)


def test_short_sample() -> None:
    run_short_sample(Failing)


def test_failed_sweep_leaves_hash_unchanged() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a")))
    driven.settle(driven.key("a"))
    driven.drain()
    driven.apply(RemoveRuns(((1, 1),), **driven.stamp()))
    driven.drain()
    check_failure(driven.stored, len(driven.log) + 1, SweepRun(1, 1, **driven.stamp()))


def test_failed_apply_rolls_back_outputs_error() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a"), outputs=("dict",)))
    driven.settle(driven.key("a"))
    driven.drain()
    decision = Decision(0, NONE, "fail", reason="no", error=ErrorRecord("expression", "no"))
    check_failure(driven.stored, len(driven.log) + 1, Decided(1, 1, (decision,), **driven.stamp()))


def test_rate_limited_step_starts_after_failed_timer_command() -> None:
    driven = EngineHarness()
    driven.register()
    uses = (("api", 1),)
    driven.start(flow(task("a", uses=uses), task("b", uses=uses), resources=(DeclaredPool("api", 0, 1, 1000),)))
    driven.drain()
    driven.now += 1000
    check_failure(driven.stored, len(driven.log) + 1, TimersDue(**driven.stamp()))
