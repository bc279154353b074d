"""The figures and the pauses of named queues."""

import pytest
from attrs import evolve

from graft.engine import steps
from graft.engine.backlog import moves
from graft.engine.backlog.policy import STALL_MS
from graft.engine.commands import PauseQueue, PauseRun, UnpauseRun
from graft.engine.driver.state.view import StateView
from graft.plan import Retry
from graft.service.queries.apps import app_views
from graft.service.queries.named_queues import named_queue_views
from graft.service.queries.queues import queue_views
from graft.statuses import MANUAL
from tests.engine.test_backlog import ASYNC, JOB, Shop
from tests.engine.test_run_counts import Rows
from tests.simulators.engine import invariants
from tests.support.engines import flow, task
from tests.support.operation_counts import assert_bounded, count_operations

SEND = task("send", queue="mail")
MAIL = flow(SEND)


def set_paused(shop, queue="mail", *, paused=True):
    assert shop.apply(PauseQueue("shop", queue, paused, "by ann", **shop.stamp())).refused is None
    shop.lead()
    invariants.check(shop.state)


def view_of(shop):
    shop.drain()
    return StateView(Rows(shop.stored))


def figures(shop, name="mail"):
    return next(queue for queue in named_queue_views(shop.engine, view_of(shop)) if queue.name == name)


def test_a_pause_lets_running_steps_finish_and_holds_the_others_in_order():
    shop = Shop(MAIL, slots=2)
    runs = shop.fill(20)
    set_paused(shop)
    runs += shop.fill(10)
    others = shop.fill(3, JOB)
    shop.work()
    assert shop.started == runs[:2] + others
    shop.assert_on_disk("slot", 28)
    shop.work()
    assert (figures(shop).length, figures(shop).running, figures(shop).pause_note) == (28, 0, "by ann")

    set_paused(shop, paused=False)
    shop.assert_drains(33)
    assert shop.started == runs[:2] + others + runs[2:]
    assert not shop.state.queue_pauses


def test_a_pause_outlasts_a_release_on_which_its_tasks_then_run():
    shop = Shop(MAIL, slots=1)
    set_paused(shop)
    shop.fill(20)
    shop.connect(1, "B")
    shop.work()
    assert shop.started == []
    set_paused(shop, paused=False)
    assert {shop.state.steps[key].release for key in shop.attempts} == {"B"}
    shop.assert_drains(20)


@pytest.mark.parametrize("chosen", ["slow", "default"])
def test_a_chosen_queue_outlasts_shelving_a_restart_and_a_release_that_changes_the_tasks_own(chosen):
    def enqueued(queue):
        plan = flow(task("send", queue=queue))
        return evolve(plan, blocks=(evolve(plan.root, is_task=True),))

    shop = Shop(enqueued("mail"))
    shop.fill(20, queue=chosen)
    plain = shop.fill(10)
    shop.reload()
    assert {lane.queue or "default" for lane in shop.state.lanes.values()} == {chosen, "mail"}
    assert (figures(shop, chosen).length, figures(shop).length) == (20, 10)

    set_paused(shop, chosen)
    shop.plan = shop.add_plan(enqueued("letters"))
    shop.connect(1, "B")
    shop.work()
    assert shop.started == plain
    shop.assert_on_disk("slot", 20)
    assert figures(shop, chosen).length == 20
    set_paused(shop, chosen, paused=False)
    shop.assert_drains(30)


@pytest.mark.parametrize("is_paused_first", [False, True])
def test_a_paused_queue_lacks_no_worker(is_paused_first):
    def unserved():
        (queue,) = queue_views(shop.engine, view_of(shop), shop.wall)
        (release,) = app_views(shop.engine)[0].releases
        return queue.unserved, release.steps_without_worker

    shop = Shop(MAIL)
    set_paused(shop, paused=is_paused_first)
    shop.fill(30)
    set_paused(shop)
    assert unserved() == (0, 0)
    set_paused(shop, paused=False)
    assert unserved() == (30, 30)


def test_a_pause_holds_the_retry_of_a_running_task_whose_age_then_starts_again():
    shop = Shop(flow(task("send", queue="mail", retry=Retry(attempts=2, initial_ms=60_000))), slots=1)
    shop.fill(1)
    set_paused(shop)
    shop.settle(next(iter(shop.attempts)), "failed")
    assert figures(shop).length == 0
    shop.sleep(600_000)
    assert not shop.attempts
    assert (figures(shop).length, figures(shop).oldest_queued_at) == (1, shop.wall)


def test_the_age_on_disk_is_that_of_the_longest_wait_and_not_of_the_oldest_run():
    shop = Shop(MAIL, slots=1, window=0)
    (failed,) = shop.fill(1)
    shop.settle(next(iter(shop.attempts)), "failed")
    set_paused(shop)
    shop.sleep(60_000)
    since = shop.wall
    (waiting,) = shop.fill(1)
    shop.sleep(60_000)
    assert shop.retry(failed).refused is None
    shop.shelve(failed, waiting)
    assert (figures(shop).length, figures(shop).oldest_queued_at) == (2, since)


@pytest.mark.parametrize(("held", "served"), [(SEND, task("work")), (task("work"), SEND)])
def test_a_pause_holds_neither_flow_functions_nor_other_queues(held, served):
    shop = Shop(ASYNC, slots=2, script=(held,))
    set_paused(shop, held.queue or "default")
    shop.fill(30)
    later = shop.fill(10)
    shop.scripts = dict.fromkeys(later, (served,))
    for _ in range(2):
        shop.work()
        shop.sleep(STALL_MS)
    shop.work()
    assert sorted(shop.started) == later
    assert figures(shop, held.queue or "default").length == 30
    set_paused(shop, held.queue or "default", paused=False)
    shop.assert_drains(40)


def test_a_queue_timeout_keeps_counting_and_names_the_pause():
    shop = Shop(flow(task("send", queue="mail", queue_timeout_ms=60_000)), slots=1)
    set_paused(shop)
    shop.fill(1)
    (step,) = shop.state.steps.values()
    shop.sleep(60_000)
    assert step.error.title == "send never began: the paused queue mail was not resumed within 1m"


def test_parallel_steps_count_the_same_in_memory_and_on_disk():
    shop = Shop(flow(SEND, task("second", queue="mail"), task("other")))
    since = shop.wall
    runs = shop.fill(3)
    expected = (6, since, 3)
    for _ in range(2):
        assert (figures(shop).length, figures(shop).oldest_queued_at, figures(shop, "default").length) == expected
        shop.shelve(*runs)
    shop.apply(PauseRun(runs[0], MANUAL, **shop.stamp()))
    assert figures(shop).length == 4
    shop.apply(UnpauseRun(runs[0], **shop.stamp()))
    assert figures(shop).length == 6
    shop.connect(1)
    shop.assert_drains(3)
    assert (figures(shop).length, figures(shop).oldest_queued_at) == (0, None)


def test_runs_that_earlier_rules_have_shelved_count_too(monkeypatch):
    shop = Shop(MAIL)
    since = shop.wall
    with monkeypatch.context() as patch:
        patch.setattr(steps, "QUEUE_FIGURE_RULES", 99)
        patch.setattr(moves, "QUEUE_FIGURE_RULES", 99)
        shop.shelve(*shop.fill(3))
    shop.timers(60_000)
    shop.shelve(*(shop.try_start().result for _ in range(2)))
    assert (figures(shop).length, figures(shop).oldest_queued_at) == (5, since)
    shop.connect(1)
    shop.assert_drains(5)


@pytest.mark.parametrize("window", [4, 1000])
def test_reading_the_figures_costs_no_more_with_more_runs(window):
    def cost(runs):
        shop = Shop(MAIL, window=window)
        shop.fill(runs)
        assert figures(shop).length == runs
        view = view_of(shop)
        named_queue_views(shop.engine, view)
        with count_operations() as counts:
            named_queue_views(shop.engine, view)
        return counts

    assert_bounded(cost(30), cost(130), added_runs=100)
