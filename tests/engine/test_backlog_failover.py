"""A forced failover leaves an app's waiting runs on disk, and each catches up with it when it wakes."""

from collections import Counter

import pytest

from graft.engine import batches
from graft.engine.commands import ClearRun, ForceFailover, SetClockOffset, WakeRuns
from graft.engine.failover import protection_for
from graft.engine.suspects import FAILOVER_SHIFT, is_suspect
from graft.plan import Concurrency, Node
from graft.plan.actions import PythonAction, WaitAction
from graft.statuses import MAY_BE_UNDONE
from tests.engine.test_backlog import ASYNC, HOUR, WINDOW, Shop
from tests.simulators.engine import invariants
from tests.support.engines import flow, task
from tests.support.operation_counts import assert_bounded, count_operations

ONCE = flow(task("pay", effect="once"))
CHECKED = flow(task("pay", effect="once", check=Node("check", PythonAction("m:check"))))
BOOK = task("book", undo=Node("undo", PythonAction("m:undo")))
TIMED = flow(Node("ask", WaitAction("signal", signal="go"), timeout_ms=HOUR))


def fail_over(shop, stopped_at=0):
    for member in list(shop.incarnations):
        shop._lose(member)
    assert shop.apply(protection_for(shop.state, stopped_at, **shop.stamp())).refused is None
    shop.reload()


def serve(shop, slots=0):
    shop.register()
    shop.connect(slots)


def wake(shop, run=1):
    shop.apply(WakeRuns((run,), **shop.stamp()))
    invariants.check(shop.state)
    return shop.state.runs[run]


def statuses(shop):
    return Counter(step.status for step in shop.state.steps.values())


def test_the_failover_does_no_work_for_runs_on_disk():
    def operations(count):
        shop = Shop(ONCE)
        shop.fill(count)
        shop.reload()
        with count_operations() as counts:
            shop.engine.apply(shop.engine.applied + 1, protection_for(shop.state, 0, **shop.stamp()))
        assert len(shop.state.runs) <= 2 * WINDOW
        return counts

    assert_bounded(operations(20), operations(120), 100)


@pytest.mark.parametrize(("plan", "lane"), [(ONCE, "doubt"), (ASYNC, "paused"), (CHECKED, "slot")])
def test_a_backlog_under_review_stays_on_disk(plan, lane):
    shop = Shop(plan)
    shop.fill(60)
    fail_over(shop)
    serve(shop)
    for effect in list(shop.decides):
        shop.decide(effect, "go")
    shop.lead()
    shop.reload()
    invariants.check(shop.state)
    assert len(shop.state.runs) <= 3 * WINDOW
    assert {lane.kind for lane in shop.state.lanes.values()} == {lane}


def test_new_runs_pass_those_under_review_which_run_once_they_are_cleared():
    shop = Shop(ONCE)
    old = shop.fill(30)
    fail_over(shop)
    serve(shop, slots=2)
    new = shop.fill(3)
    shop.work()
    assert shop.started == new
    for run in old:
        assert shop.apply(ClearRun(run, **shop.stamp())).refused is None
    shop.assert_drains(33)
    assert sorted(shop.started) == old + new


@pytest.mark.parametrize("is_shelved", [False, True])
@pytest.mark.parametrize(("stopped_after", "is_spared"), [(None, False), (HOUR - 1, True), (HOUR, False)])
def test_a_run_that_was_still_delayed_when_the_old_cluster_stopped_is_spared(is_shelved, stopped_after, is_spared):
    shop = Shop(ONCE)
    shop.apply(SetClockOffset(5 * HOUR, **shop.stamp()))
    started_at = shop.state.meta.clock
    shop.try_start(delay_ms=HOUR)
    if is_shelved:
        shop.shelve(1)
    shop.wall += 2 * HOUR
    fail_over(shop, 0 if stopped_after is None else started_at + stopped_after)
    assert is_suspect(shop.state, shop.state.unfinished_run(1)) != is_spared
    serve(shop, slots=1)
    shop.apply(SetClockOffset(0, **shop.stamp()))
    shop.sleep(1)
    assert statuses(shop) == {"running" if is_spared else "uncertain": 1}


def test_a_spared_run_is_suspect_if_it_was_due_before_a_later_failover():
    shop = Shop(ONCE)
    shop.shelve(shop.try_start(delay_ms=HOUR).result)
    fail_over(shop, shop.wall)
    shop.wall += 2 * HOUR
    fail_over(shop, shop.wall)
    serve(shop, slots=1)
    shop.sleep(1)
    assert statuses(shop) == {"uncertain": 1}


def test_a_run_that_was_cleared_is_suspect_only_after_another_failover():
    shop = Shop(ONCE)
    shop.shelve(*shop.fill(1))
    fail_over(shop)
    serve(shop)
    shop.apply(ClearRun(1, **shop.stamp()))
    shop.shelve(1)
    wake(shop)
    assert not statuses(shop)["uncertain"]
    shop.shelve(1)
    fail_over(shop)
    fail_over(shop)
    wake(shop)
    (step,) = shop.state.steps.values()
    assert (step.status, step.token >> FAILOVER_SHIFT) == ("uncertain", 3)


def test_a_run_that_an_earlier_release_shelved_after_its_failover_is_not_paused_again():
    shop = Shop(ASYNC)
    shop.shelve(*shop.fill(1))
    shop.apply(ForceFailover(**shop.stamp()))
    serve(shop)
    shop.unpause(1)
    shop.shelve(1)
    assert not wake(shop).paused


def test_a_timeout_starts_again_when_a_member_registers_and_not_when_its_run_wakes():
    shop = Shop(TIMED)
    shop.fill(1)
    shop.decide_all("wait")
    shop.shelve(1)
    shop.wall += HOUR // 2
    fail_over(shop)
    shop.wall += 3 * HOUR
    serve(shop)
    shop.wall += 10
    serve(shop)
    shop.sleep(HOUR - 11)
    assert not shop.ended
    shop.sleep(1)
    assert list(shop.ended.values()) == ["failed"]


def test_a_pause_dates_from_the_first_failover_that_its_run_has_missed():
    shop = Shop(flow(BOOK, timeout_ms=HOUR))
    shop.shelve(*shop.fill(1))
    fail_over(shop)
    serve(shop)
    shop.timers(HOUR // 2)
    fail_over(shop)
    serve(shop)
    shop.sleep(2 * HOUR)
    assert shop.state.runs[1].pause_note == MAY_BE_UNDONE
    shop.unpause(1)
    assert shop.state.scopes[1, 0].deadline == shop.now + HOUR


def test_a_key_passes_over_waiters_that_pause_as_they_wake_even_across_restarts(monkeypatch):
    monkeypatch.setattr(batches, "BATCH_SIZE", 2)
    shop = Shop(flow(BOOK, concurrency=Concurrency(max_queue=None)))
    shop.shelve(*shop.fill(12))
    fail_over(shop)
    serve(shop, slots=1)
    new = shop.try_start().result
    shop.shelve(new)
    shop.unpause(1)
    shop.finish(next(iter(shop.attempts)))
    while shop.state.meta.is_behind:
        shop.reload()
        shop.timers(batches.PAUSE_MS)
    assert shop.started == [1, new]
