"""The `priority`, `tenant` and `delay` of a start."""

import pytest

from graft.engine.commands import RegisterPlan, SetClockOffset, StartRun
from graft.plan import Concurrency, DeclaredPool, encode
from graft.sim.rng import stream
from tests.engine.test_limits import driven_with
from tests.simulators.engine import injectors
from tests.simulators.engine.apps.faults import draw_app
from tests.simulators.engine.runner import run_trial
from tests.support.engines import flow, task
from tests.support.matrices import seed_sweep

JOB = flow(task("a"))


def start(driven, run_id, plan=JOB, **options):
    hash = driven.apply(RegisterPlan(encode(plan), **driven.stamp())).result
    return driven.apply(StartRun(run_id, hash, b"{}", **options, **driven.stamp()))


def run_of(driven, no):
    return driven.engine.state.runs[no]


def drain(driven, *, reloads=False):
    """Finish one step at a time, and return the ids of their runs."""
    order = []
    while driven.attempts:
        (key,) = driven.attempts
        order.append(run_of(driven, key[0]).id)
        if reloads:
            driven.reload()
        driven.settle(key)
    return order


def test_steps_inherit_the_priority_unless_they_have_their_own():
    driven = driven_with(1)
    start(driven, "first")
    start(driven, "low", priority=-1)
    start(driven, "plain")
    start(driven, "demoted", flow(task("a", priority=("const", -5))), priority=100)
    start(driven, "urgent", flow(task("a"), task("b", needs=("a",))), priority=10)
    assert drain(driven) == ["first", "urgent", "urgent", "plain", "low", "demoted"]


def test_a_low_priority_does_not_starve():
    driven = driven_with(1)
    start(driven, "first")
    start(driven, "low", priority=-1, tenant="a")
    start(driven, "busy", flow(*(task(f"t{n}") for n in range(110))), priority=1, tenant="b")
    assert 1 < drain(driven).index("low") < 60


@pytest.mark.parametrize("reloads", [False, True])
def test_tenants_take_turns_with_their_oldest_runs(reloads):
    driven = driven_with(1)
    for tenant, count in (("a", 5), ("b", 2), ("", 2)):
        for number in range(count):
            start(driven, f"{tenant or 'none'}{number}", tenant=tenant)
    order = drain(driven, reloads=reloads)
    assert set(order[:3]) == {"a0", "b0", "none0"}
    assert set(order[3:6]) == {"a1", "b1", "none1"}
    assert order[6:] == ["a2", "a3", "a4"]


@pytest.mark.parametrize("busy", "abc")
def test_steps_in_another_line_do_not_affect_the_turns(busy):
    driven = driven_with()
    pooled = flow(task("a", uses=(("db", 1),)), resources=(DeclaredPool("db", 1),))
    for number, tenant in enumerate("aaabbbccc"):
        start(driven, f"r{number}", pooled, tenant=tenant)
    served = []
    for number in range(6):
        start(driven, f"other{number}", tenant=busy)
        served.append(run_of(driven, min(driven.attempts)[0]).tenant)
        driven.settle(min(driven.attempts))
    assert sorted(served) == list("aabbcc")


def test_a_concurrency_key_stays_fifo():
    driven = driven_with()
    plan = flow(task("a"), concurrency=Concurrency(limit=1, when_full="queue"))
    for number, tenant in enumerate("aaab"):
        start(driven, f"r{number}", plan, tenant=tenant, priority=number)
    assert drain(driven) == ["r0", "r1", "r2", "r3"]


def test_the_timeout_and_the_clock_start_when_a_run_is_due(driven):
    start(driven, "r", flow(task("a"), timeout_ms=100), delay_ms=1000)
    accepted_at = run_of(driven, 1).started_wall
    assert start(driven, "r").refused == "exists"
    driven.reload()
    driven.timers(999)
    assert (run_of(driven, 1).status, driven.attempts) == ("queued", {})
    driven.timers(1)
    driven.timers(99)
    assert driven.statuses() == {"a": "running"}
    assert run_of(driven, 1).started_wall == accepted_at + 1000
    driven.timers(1)
    assert driven.statuses() == {"a": "cancelling"}


@pytest.mark.parametrize(
    ("when_full", "holder", "delayed"),
    [("queue", "running", "queued"), ("reject", "running", "cancelled"), ("cancel_running", "cancelling", "queued")],
)
def test_the_key_applies_when_a_run_is_due(driven, when_full, holder, delayed):
    plan = flow(task("a"), concurrency=Concurrency(limit=1, when_full=when_full))
    start(driven, "much-later", plan, delay_ms=9000)
    start(driven, "holder", plan)
    start(driven, "later", plan, delay_ms=1000)
    later = run_of(driven, 3)
    assert (driven.statuses(2), later.status) == ({"a": "running"}, "queued")
    driven.timers(1000)
    assert (driven.statuses(2), later.status) == ({"a": holder}, delayed)
    driven.settle((2, 0, 0))
    assert later.status == ("cancelled" if when_full == "reject" else "running")
    assert run_of(driven, 1).status == "queued"


def test_a_paused_run_that_is_overdue_starts_when_it_resumes(driven):
    start(driven, "r", delay_ms=1000)
    driven.pause()
    driven.timers(2000)
    assert not driven.attempts
    driven.unpause()
    driven.timers(0)
    assert drain(driven) == ["r"]


def test_a_cancelled_run_stays_so_and_its_retry_starts_at_once(driven):
    for no in (1, 2):
        start(driven, f"r{no}", delay_ms=1000)
        driven.cancel(no)
    driven.retry(2)
    assert driven.statuses(2) == {"a": "running"}
    driven.timers(1000)
    assert drain(driven) == ["r2"]


def test_a_time_is_that_of_the_system_clock(driven):
    driven.apply(SetClockOffset(4000, **driven.stamp()))
    now = driven.engine.state.meta.clock
    start(driven, "past", due_wall=1)
    start(driven, "time", due_wall=now + 1000)
    start(driven, "duration", delay_ms=5000)
    assert drain(driven) == ["past"]
    driven.timers(1000)
    assert drain(driven) == ["time"]
    driven.timers(4000)
    assert drain(driven) == ["duration"]


def test_a_run_with_given_results_cannot_be_delayed(driven):
    assert "cannot have a delay" in start(driven, "r", delay_ms=1, reused=((0, b"1"),)).refused


@seed_sweep(3, 30)
def test_the_options_keep_the_invariants_under_faults(seeds, monkeypatch):
    start_run = injectors.start_run

    def start_with_options(world, plan, run_id, key, **options):
        rng = stream(world.trial.seed, "queueing", run_id)
        options["priority"] = rng.between(-1, 1)
        options["tenant"] = rng.choice(("", "a", "b"))
        options["delay_ms"] = rng.choice((0, 50, 2000))
        return start_run(world, plan, run_id, key, **options)

    monkeypatch.setattr(injectors, "start_run", start_with_options)
    for seed in seeds:
        result = run_trial(draw_app(seed))
        assert not result.rule, f"seed {seed}: {result.text}"
