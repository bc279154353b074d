"""Interrupted runs: their active time, and log entries ahead of the stored state."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from graft.api.runs import active_ms, work_ms
from graft.api.starts import Start
from graft.engine.commands import CancelRun, PauseRun, UnpauseRun, encode_command
from graft.engine.records import NONE
from graft.interfaces import LogEntry, WriteBatch
from graft.member.embedded.engine import open_embedded
from graft.raft import EntryKind
from graft.service.queries.history import open_history
from graft.service.queries.run_views import summary
from graft.statuses import STORE_FULL
from graft.storage.store import open_store
from graft_dsl import compile_text
from tests.support.engines import EngineHarness, flow, task

HOUR_MS = 3_600_000
crash_points = st.integers(0, 1000)


@given(crash_points, crash_points, st.lists(st.tuples(crash_points, crash_points), max_size=5), st.booleans())
@pytest.mark.release
def test_active_time_excludes_pauses(since: int, until: int, pauses: list[tuple[int, int]], lasts: bool) -> None:
    """Compare with a model that checks every millisecond."""
    bounds = sorted({timestamp for pair in pauses for timestamp in pair})
    idle = list(zip(bounds[::2], bounds[1::2], strict=False))
    if lasts and len(bounds) % 2:
        idle.append((bounds[-1], 0))
    active = [
        timestamp
        for timestamp in range(since, until)
        if not any(start <= timestamp and (not end or timestamp < end) for start, end in idle)
    ]
    assert active_ms(since, until, tuple(idle)) == len(active)


@pytest.mark.parametrize(
    ("status", "idle", "took"),
    [
        ("succeeded", ((200, 0),), 700),  # while the run is paused
        ("succeeded", ((200, 25_000),), 700),  # resumed after the step finished
        ("succeeded", ((200, 700),), 700),  # the run finished with this step
        ("succeeded", ((200, 500),), 400),  # it was interrupted, and ran again
        ("cancelled", ((200, 0),), 200),  # no process was executing the run
    ],
)
def test_step_that_succeeds_during_pause_counts_full_duration(
    status: str, idle: tuple[tuple[int, int], ...], took: int
) -> None:
    assert work_ms(0, 700, status, idle) == took


def paused_run(since: int, until: int) -> EngineHarness:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a")))
    run = driven.key("a")[0]
    driven.wall = since + 10 * HOUR_MS
    driven.apply(PauseRun(run, "interrupted", since, **driven.stamp()))
    driven.wall = until
    driven.apply(UnpauseRun(run, **driven.stamp()))
    return driven


def test_pause_records_time_of_interruption() -> None:
    driven = paused_run(since=5 * HOUR_MS, until=20 * HOUR_MS)
    (run,) = driven.engine.state.runs.values()
    assert run.pauses == ((5 * HOUR_MS, 20 * HOUR_MS),)


def test_reported_interruption_time_is_clamped() -> None:
    """The lock file's timestamp cannot be trusted."""
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a")))
    run, started = driven.key("a")[0], driven.wall
    driven.wall += 1000
    for reported_ms, expected in ((started + 10 * HOUR_MS, started + 1000), (1, started)):
        driven.apply(PauseRun(run, "interrupted", reported_ms, **driven.stamp()))
        assert driven.engine.state.runs[run].pauses[-1] == (expected, 0)
        driven.apply(UnpauseRun(run, **driven.stamp()))


def test_run_that_finishes_during_pause_counts_full_duration() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a")))
    run = driven.key("a")[0]
    driven.apply(PauseRun(run, STORE_FULL, **driven.stamp()))
    driven.wall += 25_000
    driven.settle(driven.key("a"))
    seen = summary(driven.engine.state.runs[run])
    assert seen.status == "succeeded"
    assert seen.took_ms(0) >= 25_000


async def test_history_includes_unapplied_log_entries(tmp_path: Path) -> None:
    data = tmp_path / ".graft"
    text = 'graft = 1\nname = "f"\n[nodes.long]\nsleep = "1h"\n'
    plan = compile_text(text, filename="flow.toml", base=tmp_path).plan
    with trio.fail_after(60):
        async with open_embedded(data) as graft:
            run_id = await graft.start_run(Start(plan, {}, base=tmp_path))
            no = graft.host.engine.state.live_runs()[0].no
    with open_history(data) as history:
        assert history.status(run_id) == "running"
    store = open_store(data)
    last, term = store.bounds().last, store.bounds().purged_term
    command = CancelRun(no, NONE, NONE, "by hand")
    store.commit(WriteBatch(entries=(LogEntry(last + 1, term, bytes((EntryKind.COMMAND,)) + encode_command(command)),)))
    store.close()
    with open_history(data) as history:
        assert history.status(run_id) == "cancelled"
        assert [(step.path, step.status) for step in history.run_view(run_id).steps] == [("long", "cancelled")]
        assert list(history.events(run_id))[-1].what == "cancelled"
