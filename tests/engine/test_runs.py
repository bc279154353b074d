"""Example-based tests of the engine's rules."""

from __future__ import annotations

import pytest

from graft.engine import Decide, Happened
from graft.engine.commands import (
    AttemptSettled,
    Decision,
    RegisterPlan,
    SetClockOffset,
    StartRun,
    TimersDue,
    decode_command,
    encode_command,
)
from graft.engine.records import ITEMS, NONE, OUT, PARAMS, digest, value_key
from graft.engine.state import IllegalTransition
from graft.plan import Block, Catch, ErrorRecord, ForEach, Node, Retry, encode
from graft.plan.actions import FlowAction, GroupAction, SleepAction, UntilAction
from tests.support.engines import EngineHarness, flow, group, load, task


def test_a_chain_runs_in_order(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",)), task("c", needs=("b",))))
    for name in "abc":
        assert list(driven.attempts) == [driven.key(name)]
        driven.settle(driven.key(name))
    assert driven.ended == {"r": "succeeded"}
    assert driven.statuses() == {"a": "succeeded", "b": "succeeded", "c": "succeeded"}


def test_duplicate_start_returns_existing_run(driven: EngineHarness) -> None:
    first = driven.start(flow(task("a")))
    driven.drain()
    again = driven.start(flow(task("other")))
    assert (first.result, first.refused) == (1, None)
    assert (again.result, again.refused) == (1, "exists")
    driven.settle(driven.key("a"))
    driven.restart()
    assert driven.start(flow(task("a"))).refused == "exists"  # final, on disk only


def test_start_carries_initial_decisions(driven: EngineHarness) -> None:
    """Missing decisions are requested, and unneeded ones are ignored."""
    plan = flow(*(Node(name, SleepAction(("const", 1))) for name in "ab"), task("c"), task("d", needs=("c",)))
    hash = driven.apply(RegisterPlan(encode(plan), **driven.stamp())).result
    decided = (Decision(0, 0, "sleep", number=5), Decision(0, 2, "skip"), Decision(0, 3, "skip"))
    started = StartRun("r", hash, b"{}", decided=decided, **driven.stamp())
    assert decode_command(encode_command(started)) == started
    driven.apply(started)
    assert driven.statuses() == {"a": "waiting", "b": "ready", "c": "running"}


def test_unregistered_plan_is_rejected(driven: EngineHarness) -> None:
    assert driven.apply(StartRun("x", "ab" * 32, b"{}")).refused == "its plan is not registered"


def test_result_with_stale_token_is_rejected(driven: EngineHarness) -> None:
    driven.start(flow(task("a")))
    key = driven.key("a")
    old = driven.attempts[key]
    driven.register()  # a new incarnation: the attempt is lost and starts again
    assert driven.attempts[key].token == old.token + 1
    assert driven.attempts[key].attempt == 1  # lost attempts do not count
    late = driven.apply(AttemptSettled(*key, token=old.token, status="succeeded", value=b"0"))
    assert late.refused is not None
    assert late.effects == ()
    driven.settle(key)
    assert driven.ended == {"r": "succeeded"}


def test_a_step_that_keeps_killing_its_member_is_parked(driven: EngineHarness) -> None:
    driven.start(flow(task("a", retry=Retry(max_lost=2))))
    for _ in range(3):
        driven.register()
    assert driven.attempts == {}
    assert driven.statuses() == {"a": "waiting"}
    driven.retry()
    driven.settle(driven.key("a"))
    assert driven.ended == {"r": "succeeded"}


def test_repeated_resource_shortage_parks_step_with_error(driven: EngineHarness) -> None:
    """A shortage does not consume retries."""
    error = ErrorRecord("shortage", "the input of the command cannot be written to /tmp: No space left on device")
    driven.start(flow(task("a", retry=Retry(attempts=2, initial_ms=1, jitter=False, max_lost=3))))
    key = driven.key("a")
    for _ in range(3):
        driven.settle(key, "lost", error=error)
        assert driven.attempts[key].attempt == 1
    driven.settle(key, "lost", error=error)
    assert driven.statuses() == {"a": "waiting"}
    assert driven.engine.state.steps[key].error == error
    driven.retry()
    driven.settle(driven.key("a"))
    assert driven.ended == {"r": "succeeded"}


def test_retries_back_off_and_give_up(driven: EngineHarness) -> None:
    driven.start(flow(task("a", retry=Retry(attempts=3, initial_ms=100, jitter=False))))
    key = driven.key("a")
    driven.settle(key, "failed")
    assert driven.attempts == {}
    assert driven.engine.next_timer() == (driven.now + 100, None)
    driven.timers(99)
    assert driven.attempts == {}
    driven.timers(1)
    assert driven.attempts[key].attempt == 2
    driven.settle(key, "failed")
    driven.timers(200)
    driven.settle(key, "failed")
    assert driven.ended == {"r": "failed"}


def test_a_definite_error_is_not_retried(driven: EngineHarness) -> None:
    driven.start(flow(task("a", retry=Retry(never=("http.4xx",)))))
    driven.settle(driven.key("a"), "failed", error=ErrorRecord("http.402", "no money"))
    assert driven.ended == {"r": "failed"}


def test_then_pause_parks_a_dead_letter(driven: EngineHarness) -> None:
    driven.start(flow(task("a", retry=Retry(attempts=1, then="pause"))))
    driven.settle(driven.key("a"), "failed")
    assert driven.statuses() == {"a": "waiting"}
    driven.restart()
    assert driven.retry().refused is None
    driven.settle(driven.key("a"))
    assert driven.ended == {"r": "succeeded"}


def test_parked_step_never_times_out_and_retry_renews_total_timeout(driven: EngineHarness) -> None:
    driven.start(flow(task("a", retry=Retry(attempts=1, then="pause"), total_timeout_ms=1000)))
    driven.settle(driven.key("a"), "failed")
    driven.timers(5000)
    assert driven.statuses() == {"a": "waiting"}
    driven.retry()
    driven.timers(999)
    assert driven.statuses() == {"a": "running"}
    driven.timers(1)
    driven.settle(driven.key("a"), "cancelled")
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize(
    ("then", "error", "status"),
    [
        ("pause_on", "exit.75", "waiting"),
        ("pause_on", "exit.1", "failed"),
        ("pause_on", "timeout", "failed"),
        ("pause_on", "exit.2", "failed"),
        ("pause", "exit.1", "waiting"),
        ("fail", "exit.75", "failed"),
    ],
)
def test_pause_on_parks_only_matching_errors(driven: EngineHarness, then: str, error: str, status: str) -> None:
    """Plans that predate `pause_on` use `pause`, which still parks on any error."""
    on, never = ("exit.75", "exit.2"), ("exit.2",)
    driven.start(flow(task("a", retry=Retry(attempts=1, on=on, never=never, then=then))))  # type: ignore[arg-type]
    driven.settle(driven.key("a"), "failed", error=ErrorRecord(error, "no"))
    assert driven.statuses() == {"a": status}


def test_a_failure_cancels_the_siblings_and_waits_for_them(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b"), task("after", needs=("a", "b"))))
    driven.settle(driven.key("a"), "failed")
    assert [effect.key for effect in driven.cancels] == [driven.key("b")]
    assert driven.cancels[0].reason == "a step failed: exit.1: it broke"
    assert driven.ended == {}
    driven.settle(driven.key("b"), "cancelled")
    assert driven.ended == {"r": "failed"}
    assert driven.statuses() == {"a": "failed", "b": "cancelled"}  # `after` never became a step


def test_success_after_cancel_is_recorded_but_starts_nothing(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b"), task("c", needs=("b",))))
    driven.settle(driven.key("a"), "failed")
    driven.settle(driven.key("b"), "succeeded")
    assert driven.attempts == {}
    assert driven.ended == {"r": "failed"}
    assert driven.statuses()["b"] == "succeeded"


def test_finally_runs_under_a_shield(driven: EngineHarness) -> None:
    plan = flow(task("a"), finals=(task("report"), task("mail", needs=("report",))))
    driven.start(plan)
    driven.cancel()
    driven.settle(driven.key("a"), "cancelled")
    assert list(driven.attempts) == [driven.key("report")]
    driven.cancel()  # a second cancel does not stop the finally block
    driven.settle(driven.key("report"))
    driven.settle(driven.key("mail"))
    assert driven.ended == {"r": "cancelled"}


def test_finally_has_its_own_deadline(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), finals=(task("report"),)))
    driven.settle(driven.key("a"))
    driven.timers(10 * 60_000)
    assert [effect.key for effect in driven.cancels] == [driven.key("report")]
    driven.settle(driven.key("report"), "cancelled")
    assert driven.ended == {"r": "failed"}


def test_failed_finally_step_fails_run_without_cancelling_siblings(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), finals=(task("report"), task("mail"))))
    driven.settle(driven.key("a"))
    driven.settle(driven.key("report"), "failed")
    driven.settle(driven.key("mail"))
    assert driven.ended == {"r": "failed"}


def test_a_catch_starts_its_target_and_skips_other_dependants(driven: EngineHarness) -> None:
    plan = flow(
        task("charge", catch=(Catch(("http.402",), "declined"),)),
        task("ship", needs=("charge",)),
        task("declined", after=("charge",), ends="failed"),
    )
    driven.start(plan)
    driven.settle(driven.key("charge"), "failed", error=ErrorRecord("http.402", "no money"))
    assert list(driven.attempts) == [driven.key("declined")]
    driven.settle(driven.key("declined"))
    assert driven.statuses() == {"charge": "failed", "ship": "skipped", "declined": "succeeded"}
    assert driven.ended == {"r": "failed"}


def test_a_catch_target_is_skipped_when_nothing_is_caught(driven: EngineHarness) -> None:
    driven.start(flow(task("charge", catch=(Catch(("*",), "declined"),)), task("declined")))
    driven.settle(driven.key("charge"))
    assert driven.statuses() == {"charge": "succeeded", "declined": "skipped"}
    assert driven.ended == {"r": "succeeded"}


def test_uncaught_error_fails_scope(driven: EngineHarness) -> None:
    driven.start(flow(task("charge", catch=(Catch(("http.402",), "declined"),)), task("declined")))
    driven.settle(driven.key("charge"), "failed", error=ErrorRecord("http.500", "down"))
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize(
    ("join", "outcomes", "expected"),
    [
        ("none_failed", ("succeeded", "succeeded"), "succeeded"),
        ("none_failed", ("failed", "succeeded"), "skipped"),
        ("all_succeeded", ("succeeded", "failed"), "skipped"),
        ("all_done", ("failed", "failed"), "succeeded"),
        ("any_failed", ("failed", "succeeded"), "succeeded"),
        ("any_failed", ("succeeded", "succeeded"), "skipped"),
        ("any_succeeded", ("failed", "failed"), "skipped"),
        ("any_succeeded", ("failed", "succeeded"), "succeeded"),
    ],
)
def test_joins(driven: EngineHarness, join: str, outcomes: tuple[str, str], expected: str) -> None:
    nodes = [task(name, on_failure="continue") for name in "ab"]
    driven.start(flow(*nodes, task("j", needs=("a", "b"), join=join)))
    for name, outcome in zip("ab", outcomes, strict=True):
        driven.settle(driven.key(name), outcome)
    if expected == "succeeded":
        driven.settle(driven.key("j"))
    assert driven.statuses()["j"] == expected
    assert driven.ended == {"r": "succeeded"}


def test_any_succeeded_cancels_the_losers(driven: EngineHarness) -> None:
    driven.start(
        flow(
            task("fast"),
            task("slow"),
            task("shared"),
            task("j", needs=("fast", "shared", "slow"), join="any_succeeded"),
            task("other", needs=("shared",)),
        )
    )
    driven.settle(driven.key("fast"))
    assert [effect.key for effect in driven.cancels] == [driven.key("slow")]  # `other` still waits for `shared`
    for name in ("slow", "shared", "j", "other"):
        driven.settle(driven.key(name), "cancelled" if name == "slow" else "succeeded")
    assert driven.ended == {"r": "succeeded"}


def test_evicted_race_losers_are_not_recreated(driven: EngineHarness) -> None:
    driven.start(flow(task("a", on_failure="continue"), task("b"), task("j", needs=("a", "b"), join="any_succeeded")))
    driven.settle(driven.key("a"), "failed")
    driven.drain()
    driven.settle(driven.key("b"))
    driven.settle(driven.key("j"))
    assert driven.statuses() == {"a": "failed", "b": "succeeded", "j": "succeeded"}


def test_a_node_whose_needs_were_all_skipped_is_skipped(driven: EngineHarness) -> None:
    driven.start(flow(task("a", when=("const", False)), task("b", needs=("a",)), task("c", needs=("b",))))
    driven.decide(driven.decides[0], "skip", reason="no")
    assert driven.statuses() == {"a": "skipped", "b": "skipped", "c": "skipped"}
    assert driven.ended == {"r": "succeeded"}


def test_map_respects_max_parallel(driven: EngineHarness) -> None:
    driven.start(flow(task("m", for_each=ForEach(("list",), max_parallel=3))))
    driven.items(driven.decides[0], 10)
    seen = 0
    while driven.attempts:
        assert len(driven.attempts) <= 3
        driven.settle(max(driven.attempts))  # newest first, so items finish out of order
        seen += 1
    assert seen == 10
    assert driven.ended == {"r": "succeeded"}


def test_an_empty_map_succeeds(driven: EngineHarness) -> None:
    driven.start(flow(task("m", for_each=ForEach(("list",))), task("b", needs=("m",))))
    driven.items(driven.decides[0], 0)
    driven.settle(driven.key("b"))
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize(
    ("tolerate", "percent", "failures", "status"),
    [(1, False, 1, "succeeded"), (1, False, 2, "failed"), (50, True, 2, "succeeded"), (50, True, 3, "failed")],
)
def test_a_map_tolerates_failed_items(
    tolerate: int, percent: bool, failures: int, status: str, driven: EngineHarness
) -> None:
    for_each = ForEach(("list",), max_parallel=1, tolerate=tolerate, tolerate_percent=percent)
    driven.start(flow(task("m", for_each=for_each)))
    driven.items(driven.decides[0], 4)
    for i in range(4):
        if driven.attempts:
            driven.settle(next(iter(driven.attempts)), "failed" if i < failures else "succeeded")
    assert driven.ended == {"r": status}


def test_a_group_is_a_scope(driven: EngineHarness) -> None:
    ship = group("ship", task("label"), task("pack", needs=("label",)))
    driven.start(flow(Node("ship", GroupAction(1)), task("done", needs=("ship",)), blocks=(ship,)))
    driven.settle((1, 1, 0))
    driven.settle((1, 1, 1))
    driven.settle(driven.key("done"))
    assert driven.ended == {"r": "succeeded"}


def test_scope_times_out(driven: EngineHarness) -> None:
    ship = group("ship", task("label"))
    driven.start(flow(Node("ship", GroupAction(1), timeout_ms=500), task("done", needs=("ship",)), blocks=(ship,)))
    driven.timers(500)
    driven.settle((1, 1, 0), "cancelled")
    assert driven.statuses()["ship"] == "timed_out"
    assert driven.ended == {"r": "failed"}


def test_run_times_out(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), timeout_ms=1000))
    driven.timers(1000)
    driven.settle(driven.key("a"), "cancelled")
    assert driven.ended == {"r": "timed_out"}


def test_total_timeout_ends_a_backoff(driven: EngineHarness) -> None:
    driven.start(flow(task("a", retry=Retry(attempts=9, initial_ms=5000, jitter=False), total_timeout_ms=1000)))
    driven.settle(driven.key("a"), "failed")
    driven.timers(1000)
    assert driven.statuses() == {"a": "timed_out"}
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize("restart", [False, True])
def test_until_timer_follows_clock_adjustments(driven: EngineHarness, restart: bool) -> None:
    driven.start(flow(Node("until", UntilAction(("const", "2026-12-24T18:00:00Z"))), task("b", needs=("until",))))
    driven.decide(driven.decides[0], "until", number=driven.wall + 5000)
    driven.apply(SetClockOffset(-2000, **driven.stamp()))  # the clock had been 2 s ahead
    if restart:
        driven.restart()
    driven.wall += 6999
    driven.timers(0)
    assert driven.statuses()["until"] == "waiting"
    driven.wall += 1
    driven.timers(0)
    assert driven.statuses() == {"until": "succeeded", "b": "running"}


def test_a_sleep_is_durable_and_on_wall_time(driven: EngineHarness) -> None:
    driven.start(flow(Node("nap", SleepAction(("const", 5000))), task("b", needs=("nap",))))
    driven.decide(driven.decides[0], "sleep", number=5000)
    driven.restart()
    driven.wall += 6000  # downtime advances wall time but not engine time
    for _ in range(2):
        driven.timers(0)
    assert driven.attempts[driven.key("b")].attempt == 1
    driven.settle(driven.key("b"))
    assert driven.ended == {"r": "succeeded"}


def test_a_repeated_unpause_does_not_undo_a_later_pause(driven: EngineHarness) -> None:
    driven.start(flow(task("a")))
    driven.pause()
    first = driven.engine.state.runs[1].paused_at
    assert driven.unpause(paused_at=first).refused is None
    driven.timers(5)
    driven.pause()
    assert driven.unpause(paused_at=first).refused == "the run was paused again since"
    assert driven.engine.state.runs[1].paused == "person"
    assert driven.unpause(paused_at=driven.engine.state.runs[1].paused_at).refused is None
    driven.pause()
    assert driven.unpause().refused is None  # commands in older logs do not identify the pause


def test_a_paused_run_starts_nothing_and_does_not_time_out(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",)), timeout_ms=1000))
    driven.pause()
    driven.settle(driven.key("a"))
    assert driven.attempts == {}
    driven.timers(5000)
    driven.restart()
    assert driven.attempts == {}
    driven.unpause()
    driven.settle(driven.key("b"))
    assert driven.ended == {"r": "succeeded"}


def test_cancelling_step_skips_downstream_steps(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",)), task("c")))
    key = driven.key("a")
    driven.cancel(1, key[1], key[2])
    driven.settle(key, "cancelled")
    driven.settle(driven.key("c"))
    assert driven.statuses() == {"a": "cancelled", "b": "skipped", "c": "succeeded"}
    assert driven.ended == {"r": "cancelled"}


def test_slots_limit_attempts(driven: EngineHarness) -> None:
    driven = EngineHarness(slots=(("*", 2),))
    driven.register()
    driven.start(flow(*[task(name) for name in "abcde"]))
    for _ in range(5):
        assert len(driven.attempts) <= 2
        driven.settle(next(iter(driven.attempts)))
    assert driven.ended == {"r": "succeeded"}


def test_an_exception_in_an_apply_quarantines_the_run(driven: EngineHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    driven.start(flow(task("a"), task("b", needs=("a",))))
    driven.start(flow(task("a")), run_id="other")
    driven.engine.strict = False

    def broken(*_: object) -> None:
        raise ZeroDivisionError("planted")

    monkeypatch.setattr("graft.engine.steps.finish", broken)
    before = driven.engine.state_hash()
    applied = driven.settle(driven.key("a"))
    monkeypatch.undo()
    assert applied.refused == "internal"
    run = driven.engine.state.runs[1]
    assert run.paused == "internal"
    assert driven.engine.state.steps[1, 0, 0].status == "running"  # the change was dropped
    driven.settle((2, 0, 0))
    assert driven.ended == {"other": "succeeded"}
    assert before != driven.engine.drain()  # and the state can still be written


def test_finished_run_is_evicted_from_memory(driven: EngineHarness) -> None:
    driven.start(flow(task("a")))
    driven.settle(driven.key("a"))
    driven.drain()
    state = driven.engine.state
    for index in (state.runs, state.scopes, state.steps, state.children, state.keys_of_run):
        assert not index
    assert driven.cancel().refused == "the run has ended"
    assert driven.apply(AttemptSettled(1, 0, 0, token=1, status="succeeded")).refused is not None
    assert driven.cancel(7, NONE, NONE).refused is not None


def errors(driven: EngineHarness, run: int = 1) -> ErrorRecord | None:
    driven.drain()
    return load(driven.stored, len(driven.log), final=True).state.runs[run].error


def test_run_error_is_step_error_or_error_group(driven: EngineHarness) -> None:
    first, second = ErrorRecord("exit.1", "one"), ErrorRecord("exit.2", "two")
    driven.start(flow(task("a"), task("b"), task("c")))
    driven.settle(driven.key("a"), "failed", error=first)
    assert errors(driven) is None
    driven.settle(driven.key("b"), "failed", error=second)
    driven.settle(driven.key("c"), "cancelled")
    assert errors(driven) == ErrorRecord("group", "a step failed: exit.1: one", cause=(first, second))
    driven.start(flow(task("a"), task("b")), "second")
    driven.settle((2, 0, 0), "failed", error=first)
    driven.settle((2, 0, 1), "cancelled")
    assert errors(driven, 2) == first
    driven.retry(2)
    assert errors(driven, 2) is None
    driven.settle((2, 0, 0))
    driven.settle((2, 0, 1))
    assert errors(driven, 2) is None


def test_a_map_keeps_the_errors_of_the_first_items_and_counts_all(driven: EngineHarness) -> None:
    driven.start(flow(task("m", for_each=ForEach(("list",), tolerate=19))))
    driven.items(driven.decides[0], 20)
    failures = [ErrorRecord("exit.1", f"item {i}") for i in range(20)]
    for key in sorted(driven.attempts):
        driven.settle(key, "failed", error=failures[key[2]])
    assert errors(driven) == ErrorRecord("group", "20 of 20 items failed", cause=tuple(failures[:16]))


def test_caught_error_is_reported_but_excluded_from_scope_errors(driven: EngineHarness) -> None:
    declined = ErrorRecord("http.402", "no money")
    driven.start(flow(task("charge", catch=(Catch(("http.402",), "declined"),)), task("declined")))
    effects = driven.settle(driven.key("charge"), "failed", error=declined).effects
    events = [event for effect in effects if isinstance(effect, Happened) for event in effect.events]
    assert (0, 0, "caught", "by declined", 1) in events
    assert driven.engine.state.scopes[1, 0].errors == ()
    driven.settle(driven.key("declined"))
    assert errors(driven) is None
    assert driven.ended == {"r": "succeeded"}


def test_stored_values_match_record_digests(driven: EngineHarness) -> None:
    inner = Block("flow", "inner", (task("x"),), outputs=("dict",))
    nodes = (Node("sub", FlowAction(1)), task("m", for_each=ForEach(("list",))))
    driven.start(flow(*nodes, blocks=(inner,), outputs=("dict",)))
    driven.decide(driven.decides[0], "params", data=b"{1}")
    driven.items(driven.decides[0], 1)
    for key in sorted(driven.attempts):
        driven.settle(key)
    driven.decide(driven.decides[0], "outputs", data=b"{2}")
    driven.decide(driven.decides[0], "outputs", data=b"{3}")
    assert driven.ended == {"r": "succeeded"}
    driven.drain()
    values = {key: value for (table, key), value in driven.stored.items() if table == "values"}
    state = load(driven.stored, len(driven.log), final=True).state
    named = {value_key(1, 0, NONE, OUT): state.runs[1].out}
    named |= {value_key(*key, OUT): step.out for key, step in state.steps.items()}
    for (run, number), scope in state.scopes.items():
        named[value_key(run, number, NONE, PARAMS)] = scope.params
        named[value_key(run, number, NONE, ITEMS)] = scope.items
    assert {key: reference for key, reference in named.items() if reference} == {
        key: digest(value) for key, value in values.items()
    }
    assert sorted(values.values()) == [b"1", b"1", b"[null,[0]]", b"{1}", b"{2}", b"{3}", b"{}"]


def test_start_reuses_given_results_and_skips_excluded_nodes(driven: EngineHarness) -> None:
    plan = flow(task("a"), task("b"), task("c", needs=("a",)), task("d", needs=("b",)), task("e", needs=("c",)))
    hash = driven.apply(RegisterPlan(encode(plan), **driven.stamp())).result
    driven.apply(StartRun("r", hash, b"{}", reused=((0, b"7"), (2, b"8")), excluded=(1,), **driven.stamp()))
    assert list(driven.attempts) == [(1, 0, 4)]
    assert driven.last_events[1, 0, 0] == ("succeeded", "taken from an earlier run", 0)
    driven.settle((1, 0, 4))
    expected = {"a": "succeeded", "b": "skipped", "c": "succeeded", "d": "skipped", "e": "succeeded"}
    assert driven.statuses() == expected
    assert driven.ended == {"r": "succeeded"}
    state = load(driven.stored, len(driven.log), final=True).state
    for ordinal, value in ((0, b"7"), (2, b"8")):
        step = state.steps[1, 0, ordinal]
        assert driven.stored["values", value_key(1, 0, ordinal, OUT)] == value
        assert (step.out, step.started_wall, step.ended_wall) == (digest(value), driven.wall, driven.wall)


def test_undecided_matches_decisions_requested_after_restart(driven: EngineHarness) -> None:
    inner = Block("flow", "inner", (task("x"),), outputs=("dict",))
    driven.start(flow(Node("sub", FlowAction(1)), task("w", when=("const", True)), task("t"), blocks=(inner,)))
    driven.decide(driven.decides[0], "params", data=b"{}")
    driven.settle((1, 1, 0))
    requests = [effect for effect in driven.engine.outstanding() if isinstance(effect, Decide)]
    assert {effect.key for effect in requests} == {driven.key("w"), (1, 1, NONE)}
    assert sorted(driven.engine.undecided(), key=str) == sorted(requests, key=str)
    walk = driven.engine.undecided()
    first = next(walk)
    driven.cancel()  # mutate the state during iteration
    assert first.key == driven.key("w")
    assert list(walk) == []
    driven.reload()
    engine = driven.engine
    assert engine.restore(engine.applied, engine.state_hash()) == engine.outstanding()


def test_steps_are_evicted_once_successors_start(driven: EngineHarness) -> None:
    driven.start(flow(task("n0"), *(task(f"n{i}", needs=(f"n{i - 1}",)) for i in range(1, 20))))
    for i in range(19):
        driven.settle((1, 0, i))
        driven.drain()
        assert list(driven.engine.state.steps) == [(1, 0, i + 1)]


def test_finally_failure_is_contained_and_becomes_run_error(driven: EngineHarness) -> None:
    driven.start(flow(task("a"), finals=(task("report"), task("mail", needs=("report",), join="all_done"))))
    driven.settle(driven.key("a"))
    driven.settle(driven.key("report"), "failed")
    assert driven.engine.state.steps[driven.key("report")].contained
    driven.settle(driven.key("mail"))
    assert errors(driven) == ErrorRecord("exit.1", "it broke")
    assert driven.last_events[1, 0, NONE] == ("failed", "a finally step failed", 1)


def test_illegal_transition_is_rejected(driven: EngineHarness) -> None:
    driven.start(flow(task("a")))
    state = driven.engine.state
    with pytest.raises(IllegalTransition, match="step 1/0/0 is running: no move 'join'"):
        state.move(state.steps[1, 0, 0], "join")
    with pytest.raises(IllegalTransition, match="scope 1/0 is running: no move 'reopen'"):
        state.move_scope(state.scopes[1, 0], "reopen")
    with pytest.raises(IllegalTransition, match="run r is running: no move 'reopen'"):
        state.move_run(state.runs[1], "reopen")


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_resource_exhaustion_does_not_quarantine_run(
    driven: EngineHarness, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    driven.start(flow(task("a")))
    driven.engine.strict = False

    def broken(*_: object) -> None:
        raise error

    monkeypatch.setattr("graft.engine.steps.settle", broken)
    with pytest.raises(error):
        driven.settle(driven.key("a"))
    assert driven.engine.state.runs[1].paused == ""


def test_an_entry_is_applied_once(driven: EngineHarness) -> None:
    with pytest.raises(AssertionError, match="entry 1 was applied before"):
        driven.engine.apply(1, TimersDue())


def test_run_id_cache_is_bounded_and_falls_back_to_store(
    driven: EngineHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("graft.engine.engine.MAX_KNOWN_IDS", 3)
    for number in range(10):
        driven.start(flow(task("a")), f"r{number}")
        driven.drain()
        assert len(driven.engine.state.known_ids) <= 3
    assert driven.start(flow(task("a")), "r0").refused == "exists"


def test_a_step_that_skips_itself_has_not_failed(driven: EngineHarness) -> None:
    error = ErrorRecord("exit.99", "the command exited with 99")
    driven.start(
        flow(task("a", retry=Retry(attempts=3)), task("b", needs=("a",)), task("c", needs=("a",), join="all_done"))
    )
    driven.settle(driven.key("a"), "skipped", error=error)
    assert set(driven.attempts) == {driven.key("c")}
    driven.settle(driven.key("c"))
    assert driven.statuses() == {"a": "skipped", "b": "skipped", "c": "succeeded"}
    assert driven.ended == {"r": "succeeded"}
