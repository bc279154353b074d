"""Engine time across leader changes, and restoring from snapshots.

Engine time is the stored time at the start of the term plus the leader's elapsed monotonic time. `Leader` models this
rule, and `graft.engine.driver.host` implements it.
"""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from graft.engine import Engine
from graft.engine.commands import TimersDue, decode_command
from graft.engine.engine import TICK_MS
from graft.plan import Retry
from tests.support.engines import EngineHarness, flow, load, load_and_apply, store, task
from tests.support.matrices import sampled


class Leader:
    """One leadership term. `clock` is the leader's monotonic clock, with an arbitrary origin."""

    def __init__(self, driven: EngineHarness, clock: int) -> None:
        self.driven, self.clock = driven, clock
        self.origin, self.engine_origin = clock, driven.engine.state.meta.now

    def now(self) -> int:
        return self.engine_origin + self.clock - self.origin

    def lead(self, milliseconds: int) -> None:
        """Lead for `milliseconds`, firing timers as they fall due."""
        end = self.clock + milliseconds
        while not self.driven.attempts:
            due, _ = self.driven.engine.next_timer()
            assert due is not None
            at = self.clock + max(due - self.now(), 0)
            if at > end:
                break
            self.clock = at
            self.driven.apply(TimersDue(now=self.now(), wall=1))
        if not self.driven.attempts:
            self.clock = end

    @property
    def led(self) -> int:
        return self.clock - self.origin


@sampled(
    100,
    terms=st.lists(st.tuples(st.integers(0, 10**9), st.integers(0, 4 * TICK_MS), st.booleans()), max_size=8),
    backoff=st.integers(1, 6 * TICK_MS),
)
def test_backoff_is_never_early_and_at_most_one_tick_late_per_term(
    terms: list[tuple[int, int, bool]], backoff: int
) -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a", retry=Retry(initial_ms=backoff, max_ms=backoff, jitter=False))))
    driven.settle(driven.key("a"), "failed")
    led = 0
    for clock, milliseconds, reload in [*terms, (0, 10**9, False)]:
        leader = Leader(driven, clock)
        leader.lead(milliseconds)
        led += leader.led
        if driven.attempts:
            break
        if reload:
            driven.reload()  # the next leader rebuilds its timers from the store
    assert backoff <= led <= backoff + len(terms) * TICK_MS


@given(st.lists(st.integers(0, 10**9), min_size=1, max_size=5))
def test_time_stops_without_a_leader(clocks: list[int]) -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a", total_timeout_ms=1000)))
    before = driven.engine.state.meta.now
    for clock in clocks:  # each leader is deposed before it proposes anything
        assert Leader(driven, clock).now() == before
    assert driven.engine.next_timer() == (before + 1000, None)


def test_lagging_leader_clock_does_not_rewind_time() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a")))
    driven.apply(TimersDue(now=driven.now + 500, wall=driven.wall + 500))
    driven.apply(TimersDue(now=3, wall=3))
    meta = driven.engine.state.meta
    assert (meta.now, meta.wall) == (driven.now + 500, driven.wall + 500)


def many_things(driven: EngineHarness) -> list[Any]:
    """Apply a varied sequence of commands."""
    images = []
    driven.configure(total=4, retry_attempts=2)
    driven.register("a")
    driven.register("b", labels=(("gpu", ""),))
    driven.start(
        flow(*(task(f"n{i}", retry=Retry(initial_ms=50)) for i in range(6)), task("g", runs_on=(("gpu", "*"),)))
    )
    driven.drain_member("a")
    driven.settle(driven.key("n0"), "failed", jitter=7)
    driven.down("b")
    driven.timers(60)
    driven.register("b", zone="z")
    driven.drain_member("a", draining=False)
    driven.cancel(1, 0, 2)
    driven.pause()
    driven.forget("a")
    driven.unpause()
    while driven.attempts:
        driven.settle(min(driven.attempts))
        images.append(len(driven.log))
    return images


def test_snapshot_at_any_index_is_equivalent_to_replay() -> None:
    driven = EngineHarness()
    many_things(driven)
    log = [decode_command(data) for data in driven.log]
    for at in range(1, len(log)):
        ahead, there = Engine(strict=True), dict[tuple[str, bytes], bytes]()
        for index, command in enumerate(log[:at], start=1):
            load_and_apply(ahead, there, index, command)
        store(ahead, there)
        behind = load(there, at)
        assert behind.state_hash() == ahead.state_hash()
        assert behind.outstanding() == ahead.outstanding()
        assert behind.next_timer()[1] == ahead.next_timer()[1]
        copy = dict(there)
        for index, command in enumerate(log[at:], start=at + 1):
            left, right = load_and_apply(ahead, there, index, command), load_and_apply(behind, copy, index, command)
            assert left == right, f"entry {index} after a snapshot of entry {at}"
        store(ahead, there)
        store(behind, copy)
        assert there == copy
        assert behind.state_hash() == ahead.state_hash()
