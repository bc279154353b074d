"""Pausing runs: the effect on steps and deadlines, and the pause history."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from graft.engine.commands import PauseRun, SetClockOffset, TimersDue
from graft.engine.operations.pause_start import MAX_PAUSES
from graft.engine.records import NONE
from graft.plan import Block, Node, Retry
from graft.plan.actions import FlowAction, GroupAction, SleepAction
from tests.support.engines import EngineHarness, flow, group, task
from tests.support.matrices import sampled


def start_run() -> EngineHarness:
    driven = EngineHarness()
    driven.register()
    return driven


@sampled(
    100,
    st.lists(
        st.tuples(st.sampled_from(["pause", "since", "unpause", "clock"]), st.integers(0, 10_000)),
        max_size=12,
    ),
)
def test_pauses_are_recorded_in_wall_clock_time(moves: list[tuple[str, int]]) -> None:
    driven = start_run()
    driven.start(flow(task("a")))
    started = clock = driven.wall
    idle: list[tuple[int, int]] = []
    for move, n in moves:
        driven.timers(n)
        clock += n
        paused = bool(idle) and not idle[-1][1]
        if move == "clock":  # it may go back
            offset = n - 5000
            driven.apply(SetClockOffset(offset, **driven.stamp()))
            clock = driven.wall + offset
        elif move == "unpause":
            assert (driven.unpause().refused is None) == paused
            if paused:
                idle[-1] = (idle[-1][0], max(clock, idle[-1][0]))
        else:
            since = started + n * 2 - 5000 if move == "since" else 0
            refused = driven.apply(PauseRun(1, "person", since, **driven.stamp())).refused
            assert refused == ("the run is paused already" if paused else None)
            if not paused:
                idle.append((max(started, min(since or clock, clock)), 0))
        assert driven.engine.state.runs[1].pauses == tuple(idle)
        assert driven.engine.state.meta.clock == clock
    driven.reload()
    assert driven.engine.state.runs[1].pauses == tuple(idle)


def test_pause_history_is_bounded() -> None:
    driven = start_run()
    driven.start(flow(task("a")))
    for _ in range(MAX_PAUSES + 5):
        driven.pause()
        driven.timers(1)
        driven.unpause()
    idle = driven.engine.state.runs[1].pauses
    assert len(idle) == MAX_PAUSES
    assert idle[-1] == (driven.wall - 1, driven.wall)


def test_history_names_member_only_in_multi_member_cluster() -> None:
    driven = start_run()
    driven.start(flow(task("a"), task("b", needs=("a",))))
    assert driven.last_events[driven.key("a")] == ("running", "", 1)
    assert driven.engine.state.steps[driven.key("a")].ran_on == "m"
    driven.register("z")
    driven.settle(driven.key("a"))
    assert driven.last_events[driven.key("b")] == ("running", "on m", 1)
    driven.settle(driven.key("b"), "failed")
    driven.retry()
    driven.engine.drain()
    assert driven.engine.state.steps[driven.key("b")].ran_on == driven.attempts[driven.key("b")].member


def test_pause_does_not_carry_over_to_next_generation() -> None:
    driven = start_run()
    driven.start(flow(task("a")))
    started = driven.wall
    driven.pause()
    driven.timers(1000)
    driven.settle(driven.key("a"), "failed")
    driven.timers(1000)
    driven.retry()
    assert driven.engine.state.runs[1].pauses == ((started, started + 1000), (started + 1000, started + 2000))
    assert driven.engine.state.runs[1].paused == ""


def test_time_between_generations_counts_as_paused() -> None:
    driven = start_run()
    driven.start(flow(task("a")))
    started = driven.wall
    driven.timers(1000)
    driven.settle(driven.key("a"), "failed")
    driven.timers(60_000)
    driven.retry()
    driven.timers(1000)
    driven.settle(driven.key("a"))
    assert driven.engine.state.runs[1].pauses == ((started + 1000, started + 61_000),)


@given(before=st.integers(0, 90), still=st.integers(0, 5000))
def test_deadlines_shift_by_pause_duration(before: int, still: int) -> None:
    driven = start_run()
    backing_off = task("b", retry=Retry(initial_ms=100, jitter=False), total_timeout_ms=500)
    driven.start(flow(task("a", total_timeout_ms=300), backing_off, timeout_ms=900))
    driven.settle(driven.key("b"), "failed")
    driven.timers(before)
    driven.pause()
    driven.timers(still)
    assert list(driven.attempts) == [driven.key("a")]
    assert driven.cancels == []
    driven.unpause()
    state, started = driven.engine.state, driven.now - before - still
    a, b = (state.steps[driven.key(name)] for name in "ab")
    expected = [started + offset + still for offset in (300, 500, 100, 900)]
    assert [a.deadline, b.deadline, b.due, state.scopes[1, 0].deadline] == expected
    driven.timers(100 - before)
    assert driven.key("b") in driven.attempts
    driven.timers(200)
    assert [cancel.key for cancel in driven.cancels] == [driven.key("a")]


def test_pending_decisions_are_requested_again_on_resume() -> None:
    driven = start_run()
    inner = Block("flow", "inner", (task("x"),), outputs=("dict",))
    driven.start(flow(Node("sub", FlowAction(1)), task("w", when=("const", True)), blocks=(inner,)))
    sub = next(decide for decide in driven.decides if decide.key == driven.key("sub"))
    driven.decide(sub, "params", data=b"{}")
    driven.settle((1, 1, 0))
    requested = {decide.key for decide in driven.decides}
    assert requested == {driven.key("w"), (1, 1, NONE)}
    driven.pause()
    driven.decides.clear()
    assert {decide.key for decide in driven.engine.undecided()} == requested
    driven.unpause()
    assert {decide.key for decide in driven.decides} == requested


def test_sleep_that_expires_during_pause_finishes_on_resume() -> None:
    driven = start_run()
    driven.start(flow(Node("nap", SleepAction(("const", 50))), task("b", needs=("nap",))))
    driven.decide(driven.decides[0], "sleep", number=50)
    driven.pause()
    driven.timers(60)
    assert driven.statuses() == {"nap": "waiting"}
    driven.unpause()
    driven.apply(TimersDue(**driven.stamp()))
    assert driven.statuses() == {"nap": "succeeded", "b": "running"}


def test_timer_set_during_pause_starts_on_resume() -> None:
    driven = start_run()
    again = Retry(attempts=2, initial_ms=100, jitter=False)
    inner = group("g", task("c"), timeout_ms=500)
    nodes = (task("a", retry=again), task("b"), Node("g", GroupAction(1), needs=("b",)))
    driven.start(flow(*nodes, blocks=(inner,)))
    driven.pause()
    driven.timers(3_600_000)
    driven.settle(driven.key("a"), "failed")
    driven.settle(driven.key("b"))
    driven.timers(3_600_000)
    driven.unpause()
    driven.timers(99)
    assert driven.statuses()["a"] == "backing_off"
    driven.timers(1)
    assert driven.statuses()["a"] == "running"
    driven.timers(400)
    driven.settle(driven.key("c", scope=1), "cancelled")
    assert driven.statuses()["g"] == "timed_out"
