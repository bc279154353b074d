"""Candidates, their shares of the new runs, and withdrawn releases."""

import pytest
from attrs import evolve

from graft.engine.commands import ChooseRelease, FireSchedule, RegisterPlan, RetryRun, StartRun
from graft.engine.operations.ramps import is_ramped
from graft.engine.records import NONE, ReleaseFlow
from graft.plan import ErrorRecord, Param, encode
from graft.plan.apps import NO_WORKER, REPLAY, VACANCY_MS, app_base
from graft.plan.deployment import DeclaredSchedule, encode_schedule
from tests.engine.test_releases import CHAIN, Shop, task
from tests.engine.test_undo import finish
from tests.support.engines import flow

DAILY = encode_schedule(DeclaredSchedule(CHAIN.name, "@daily"))


def choose(shop, release, percent=None):
    refused = shop.apply(ChooseRelease("shop", release, percent, **shop.stamp())).refused
    shop.reload()
    return refused


def register(shop, plan):
    return shop.apply(RegisterPlan(encode(plan), keeps_pools=True, **shop.stamp())).result


def ramping(percent=None, plan=CHAIN):
    """Return an app whose current release is A, and whose candidate B has `plan`."""
    shop = Shop()
    shop.connect("A")
    shop.timers(1)
    shop.connect("B", (ReleaseFlow(register(shop, plan)),), is_candidate=True)
    if percent is not None:
        assert choose(shop, "B", percent) is None
    return shop


def start(shop, id="r", starter="A", plan=None, params=b"{}"):
    applied = shop.apply(StartRun(id, plan or shop.plan, params, app_base("shop", starter), **shop.stamp()))
    assert applied.refused is None
    return shop.state.release_name(shop.state.runs[applied.result])


def start_many(shop, count):
    """Start runs, and return the ids that the candidate has got."""
    return {id for id in map("order-{}".format, range(count)) if start(shop, id) == "B"}


def with_params(*params):
    return evolve(CHAIN, blocks=(evolve(CHAIN.root, params=params),))


def withdrawn(shop):
    return {release.release for release in shop.state.releases.values() if release.is_withdrawn}


def test_a_candidate_takes_nothing_at_first():
    shop = ramping()
    assert shop.current == "A"
    assert not start_many(shop, 20)
    assert start(shop, starter="B") == "A"


def test_the_first_release_and_a_known_one_do_not_become_candidates():
    shop = Shop()
    shop.connect("A", is_candidate=True)
    shop.connect("B")
    shop.connect("A", is_candidate=True)
    assert (shop.current, shop.state.apps["shop"].candidate) == ("B", "")


def test_a_larger_share_includes_the_runs_of_a_smaller_one():
    ids = [f"order-{number}" for number in range(10_000)]
    tenth, half = ({id for id in ids if is_ramped(id, percent)} for percent in (10, 50))
    assert 900 <= len(tenth) <= 1100
    assert 4800 <= len(half) <= 5200
    assert tenth < half
    assert start_many(ramping(50), 20) == half.intersection(ids[:20])


def test_a_ramped_run_has_the_plan_of_the_candidate_and_its_defaults():
    plan = flow(task("other"))
    shop = ramping(100, evolve(plan, blocks=(evolve(plan.root, params=(Param("n", ("int",), default="3"),)),)))
    start(shop)
    assert shop.running() == [("other", "B")]
    shop.reload()
    assert any(b'{"n":3}' in value for (table, _), value in shop.stored.items() if table == "values")


def test_a_start_that_the_candidate_cannot_take_stays_on_the_current_release():
    assert start(ramping(100, with_params(Param("n", ("int",))))) == "A"
    assert start(ramping(100, evolve(CHAIN, name="other"))) == "A"


@pytest.mark.parametrize("plan", [evolve(CHAIN, name="other"), with_params(Param("n", ("int",)))])
def test_a_start_that_only_the_candidate_accepts_goes_to_it(plan):
    shop = ramping(plan=plan)
    assert start(shop, "r", "B", register(shop, plan), b'{"n":1}') == "B"
    choose(shop, "A")
    assert start(shop, "later", "B", register(shop, plan), b'{"n":1}') == "A"


def test_the_schedules_are_those_of_the_current_release_and_their_runs_are_ramped():
    shop = Shop()
    shop.connect("A", (ReleaseFlow(shop.plan, (DAILY,)),))
    shop.connect("B", is_candidate=True)
    choose(shop, "B", 100)
    shop.timers(1000)
    assert shop.apply(FireSchedule(CHAIN.name, shop.wall, shop.plan, "r", **shop.stamp())).refused is None
    assert shop.running() == [("first", "B")]


def test_without_a_worker_new_runs_avoid_the_candidate_and_its_own_wait_before_they_move():
    shop = ramping(100)
    start(shop)
    shop.leave("B")
    finish(shop, "first")
    shop.timers(VACANCY_MS - 1)
    assert shop.running() == []
    assert shop.engine.next_timer()[1] == shop.wall + 1
    shop.timers(1)
    assert shop.running() == [("second", "A")]
    assert start(shop, "later") == "A"


def test_the_runs_of_a_candidate_stay_if_its_worker_returns_in_time():
    shop = ramping(100)
    start(shop)
    shop.leave("B")
    finish(shop, "first")
    shop.connect("B")
    assert shop.running() == [("second", "B")]


def test_a_parked_run_tries_the_candidate_only_if_it_is_its_own():
    shop = ramping()
    start(shop)
    shop.end("first", "failed", REPLAY)
    shop.leave("B")
    shop.connect("B")
    assert shop.running() == []

    shop = ramping()
    assert start(shop, starter="B") == "A"
    shop.end("first", "failed", REPLAY)
    assert shop.running() == [("first", "B")]
    shop.end("first", "failed", REPLAY)
    assert shop.running() == []


def test_a_retry_moves_a_run_of_the_candidate_to_the_current_release():
    shop = ramping(100)
    start(shop)
    shop.end("first", "failed", "bug")
    assert shop.apply(RetryRun(1, 0, NONE, **shop.stamp())).refused is None
    assert shop.running() == [("first", "A")]


def test_choosing_the_candidate_makes_it_current_and_withdraws_nothing():
    shop = ramping(10)
    for _ in range(2):
        assert choose(shop, "B") is None
        assert (shop.current, shop.state.apps["shop"].candidate, withdrawn(shop)) == ("B", "", set())
    assert start(shop) == "B"


@pytest.mark.parametrize("was_current", [False, True])
def test_a_withdrawn_release_drains_its_runs_and_gets_no_others(was_current):
    shop = ramping(100)
    if was_current:
        choose(shop, "B")
    start(shop)
    choose(shop, "A")
    assert (shop.current, withdrawn(shop)) == ("A", {"B"})
    finish(shop, "first")
    assert shop.running() == [("second", "B")]
    assert start(shop, "later", "B") == "A"
    shop.settle(list(shop.attempts)[-1], "failed", ErrorRecord(REPLAY, "it differs"))
    shop.leave("B")
    shop.connect("B")
    assert shop.running() == [("second", "B")]


def test_abandoning_a_candidate_continues_its_parked_and_waiting_runs_at_once():
    shop = ramping(100)
    start(shop)
    shop.end("first", "failed", REPLAY)
    choose(shop, "A")
    assert shop.running() == [("first", "A")]

    shop = ramping(100)
    start(shop)
    shop.leave("B")
    shop.end("first", "lost", NO_WORKER)
    choose(shop, "A")
    assert shop.running() == [("first", "A")]


@pytest.mark.parametrize("fate", ["candidate", "withdrawn", "replaced"])
def test_only_a_user_makes_a_candidate_or_a_withdrawn_release_current(fate):
    shop = ramping()
    if fate == "withdrawn":
        choose(shop, "A")
    elif fate == "replaced":
        shop.connect("C", is_candidate=True)
        assert not withdrawn(shop)
    shop.leave("A")
    shop.leave("B")
    shop.connect("B", may_take_over=True)
    start(shop)
    shop.timers(10 * VACANCY_MS)
    assert (shop.current, shop.running()) == ("A", [])
    choose(shop, "B")
    assert shop.running() == [("first", "B")]
    assert "B" not in withdrawn(shop)


def test_a_new_candidate_starts_without_a_share():
    shop = ramping(100)
    shop.connect("C", is_candidate=True)
    assert start(shop) == "A"


def test_a_release_without_a_worker_cannot_be_chosen():
    shop = ramping(10)
    shop.leave("B")
    assert choose(shop, "B") == choose(shop, "B", 20) == "it has no worker"
    assert choose(shop, "B", 0) is None
    assert choose(shop, "C")
    assert choose(shop, "A", 10)


def test_outcomes_are_counted_by_release():
    shop = ramping(100)
    start(shop)
    shop.end("first", "failed", "bug")
    shop.apply(RetryRun(1, 0, NONE, **shop.stamp()))
    finish(shop, "first")
    finish(shop, "second")
    counts = {name: (counts.finished, counts.failed) for name, counts in shop.state.release_counts.items()}
    assert counts == {"shop@A": (1, 0), "shop@B": (1, 1)}
