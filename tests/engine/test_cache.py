"""Cached results: stored by key with a TTL, independently of the run that produced them."""

from __future__ import annotations

import pytest

from graft.engine import items
from graft.engine.commands import AttemptSettled, Hit, RemoveRuns, ReuseResults, SweepRun
from graft.engine.registries.cache import decode_result, result_key, value_key_of
from graft.ids import KeyParts
from graft.plan import Cache, ForEach
from graft.plan.records import part_problem
from tests.simulators.engine.harness import is_result
from tests.support.engines import EngineHarness, flow, task

TTL_MS = 1000
CACHED = flow(task("a", cache=Cache(TTL_MS)))
KEY: KeyParts = (("inputs", b"1"), ("code", b"2"))
OTHER: KeyParts = (("inputs", b"3"), ("code", b"2"))


def run_once(driven: EngineHarness, run_id: str, key: KeyParts = KEY, value: bytes = b"1") -> int:
    """Run the flow, cache its result, and return the run number."""
    run: int = driven.start(CACHED, run_id).result
    driven.settle((run, 0, 0), value=value, cache_key=key, path="a")
    assert driven.ended[run_id] == "succeeded"
    return run


def start_run() -> EngineHarness:
    driven = EngineHarness()
    driven.register()
    return driven


def stored(driven: EngineHarness) -> dict[bytes, bytes]:
    """Return the cached values by key."""
    driven.drain()
    keys = [key for table, key in driven.stored if is_result(table, key)]
    return {key: driven.stored["values", value_key_of(key)] for key in keys}


def test_result_is_cached_by_node_and_key() -> None:
    driven = start_run()
    run_once(driven, "r")
    run_once(driven, "s", OTHER, b"2")
    key = result_key("flow/a", KEY)
    assert stored(driven) == {key: b"1", result_key("flow/a", OTHER): b"2"}
    decoded = decode_result(driven.stored["meta", key])
    assert (decoded.node, decoded.parts, decoded.run, decoded.path, decoded.size) == ("flow/a", KEY, "r", "a", 1)
    assert decoded.until - decoded.created_at == TTL_MS
    assert not decoded.is_renewal
    driven.reload()  # cached results stay in the store and are not loaded


def test_latest_result_wins_and_records_renewal() -> None:
    driven = start_run()
    run_once(driven, "r")
    run_once(driven, "s", value=b"2")
    (key,) = stored(driven)
    assert not decode_result(driven.stored["meta", key]).is_renewal
    driven.timers(TTL_MS)
    run_once(driven, "t", value=b"3")
    assert stored(driven) == {key: b"3"}
    assert decode_result(driven.stored["meta", key]).is_renewal
    driven.reload()


def test_a_result_outlives_its_run() -> None:
    driven = start_run()
    run = run_once(driven, "r")
    driven.apply(RemoveRuns(((run, 1),), **driven.stamp()))
    assert driven.apply(SweepRun(run, 100, **driven.stamp())).result
    assert list(stored(driven).values()) == [b"1"]


def test_clearing_spares_newer_results() -> None:
    driven = start_run()
    run_once(driven, "r")
    (key,) = stored(driven)
    driven.forget_results(key, age=1)
    assert stored(driven)
    driven.forget_results(key)
    assert stored(driven) == {}
    assert ("values", value_key_of(key)) not in driven.stored


def test_rejected_result_is_not_cached() -> None:
    driven = start_run()
    driven.start(CACHED)
    attempt = driven.attempts[1, 0, 0]
    late = AttemptSettled(1, 0, 0, attempt.token + 1, "succeeded", value=b"9", cache_key=KEY, **driven.stamp())
    assert driven.apply(late).refused is not None
    assert stored(driven) == {}


def test_cache_hit_reports_its_source() -> None:
    driven = start_run()
    run: int = driven.start(CACHED).result
    driven.settle((run, 0, 0), reason="taken from r0/a, 3h old")
    assert driven.last_events[run, 0, 0][:2] == ("succeeded", "taken from r0/a, 3h old")


def test_cache_key_parts_are_validated() -> None:
    good = ("inputs", "code", "file:a.csv", "file:data/**/*.csv", "file:..a", "file:/a", "file:../a")
    assert [part_problem(sample) for sample in good] == [None] * len(good)
    bad = ("", "input", "a.csv", "file:", "file:.", "file:~/a", "file:a\0b")
    assert [sample for sample in bad if part_problem(sample) is None] == []


# Hits of queued steps


def queued_steps(**options) -> EngineHarness:
    """Return an engine whose one slot is taken by `a`, while `b` and `c` are queued."""
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("a"), task("b", cache=Cache(TTL_MS), **options), task("c", cache=Cache(TTL_MS))))
    return driven


def hits_for(driven: EngineHarness, *ordinals: int, scope: int = 0) -> ReuseResults:
    state = driven.engine.state
    hits = (Hit(ordinal, state.steps[1, scope, ordinal].token, b"7", "cached", 5, b"\x90") for ordinal in ordinals)
    return ReuseResults(1, scope, state.runs[1].revision, tuple(hits), **driven.stamp())


def test_hits_finish_queued_steps_once() -> None:
    driven = queued_steps()
    command = hits_for(driven, 0, 1, 2)
    assert driven.apply(command).result == [1, 2]
    assert driven.apply(command).result == []
    step = driven.engine.state.steps[1, 0, 1]
    assert (step.status, step.reason, step.attempt, step.key_digest) == ("succeeded", "cached", 1, 5)
    assert step.footprint == b"\x90"
    driven.reload()
    driven.settle((1, 0, 0))
    assert driven.ended["r"] == "succeeded"


@pytest.mark.parametrize("change", ["pause", "cancel", "upgrade", "join", "retry"])
def test_outdated_hit_is_ignored(change) -> None:
    driven = queued_steps()
    command = hits_for(driven, 2)
    if change == "upgrade":
        driven.upgrade(flow(task("a"), task("b"), task("c", cache=Cache(2 * TTL_MS))))
    elif change == "join":
        driven.register("other", slots=(("*", 0),))
    elif change == "pause":
        driven.pause()
    else:
        driven.cancel()
    if change == "retry":
        driven.settle((1, 0, 0), "cancelled")
        driven.retry()
    assert driven.apply(command).result == []


def test_hit_does_not_bypass_a_pool() -> None:
    driven = queued_steps(uses=(("db", 1),))
    assert driven.apply(hits_for(driven, 1, 2)).result == [2]


def test_hit_of_the_last_item_of_a_batch_creates_the_next(monkeypatch) -> None:
    monkeypatch.setattr(items, "BATCH", 3)
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("a", cache=Cache(TTL_MS), for_each=ForEach(("const", None), "item"))))
    driven.items(driven.decides[0], 5)
    assert driven.apply(hits_for(driven, 1, 2, scope=1)).result == [1, 2]
    assert driven.apply(hits_for(driven, 3, 4, scope=1)).result == [3, 4]
