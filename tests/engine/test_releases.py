"""The releases of an app: which is current, and how runs move between them."""

import pytest
from attrs import evolve

from graft.engine.commands import (
    AttemptId,
    CancelRun,
    ClaimAttempt,
    ConfirmEnded,
    DeployFlow,
    ForceFailover,
    MoveRun,
    PauseSchedule,
    RegisterMember,
    RegisterPlan,
    RegisterRelease,
    RemoveDeployment,
    RetryRun,
    StartRun,
)
from graft.engine.records import NONE, ReleaseFlow
from graft.engine.registries.apps import MAX_RELEASES
from graft.plan import ErrorRecord, Node, encode
from graft.plan.actions import PythonAction
from graft.plan.apps import NO_WORKER, REPLAY, VACANCY_MS, WORKER_LEFT, app_base, schedules_slot, slot_kind
from graft.plan.deployment import DeclaredSchedule, decode_schedule, encode_schedule
from graft.statuses import LOST_MEMBER, MAY_BE_UNDONE, NO_APP_WORKER, WORKER_MAY_STILL_RUN
from tests.engine.test_uncertainty import CHECK, once, status
from tests.engine.test_undo import finish, names, out
from tests.support.engines import EngineHarness, flow


def task(name, *needs):
    return Node(name, PythonAction(f"shop:{name}"), needs=needs)


CHAIN = flow(task("first"), task("second", "first"))


class Shop(EngineHarness):
    """An engine with one member, and the workers of the app `shop`."""

    def __init__(self, plan=CHAIN):
        super().__init__(slots=(("*", 100),))
        self.register("a", origin="1:tag")
        self.plan = self.apply(RegisterPlan(encode(plan), **self.stamp())).result
        self.name = plan.name
        self.workers = set()
        self.declared = {}

    @property
    def state(self):
        return self.engine.state

    @property
    def current(self):
        return self.state.apps["shop"].current

    def connect(self, release, flows=None, **options):
        flows = (ReleaseFlow(self.plan),) if flows is None else flows
        refused = self.apply(RegisterRelease("shop", release, flows, **options, **self.stamp())).refused
        if refused is None:
            self.declared[release] = [decode_schedule(rule).name for flow in flows for rule in flow.schedules]
            self._advertise(self.workers | {release})
        return refused

    def leave(self, release):
        self._advertise(self.workers - {release})

    def _advertise(self, workers):
        self.workers = workers
        slots = [(slot_kind("shop", release, is_function=False), 8) for release in sorted(workers)]
        slots += [schedules_slot("shop", release, self.declared.get(release, ())) for release in sorted(workers)]
        self.apply(RegisterMember("a", self.incarnations["a"], (*self.slots, *slots), origin="1:tag", **self.stamp()))
        self.reload()

    def begin(self, release="A"):
        self.apply(StartRun("r", self.plan, b"{}", app_base("shop", release), **self.stamp()))

    def step(self, name):
        return self.state.steps[self.key(name)]

    def running(self):
        steps = (self.state.steps[key] for key in self.attempts)
        return [(self.state.node_of(step).name, step.release) for step in steps]

    def end(self, name, status, type):
        self.settle(out(self, name), status, ErrorRecord(type, "it ended"))


def started(plan=CHAIN):
    shop = Shop(plan)
    shop.connect("A")
    shop.begin()
    return shop


def test_a_run_waits_for_the_first_worker_of_any_release():
    shop = Shop()
    shop.begin("A")
    assert NO_APP_WORKER in shop.step("first").reason
    shop.connect("B")
    assert shop.running() == [("first", "B")]


def test_the_current_release_owns_new_runs():
    shop = Shop()
    shop.connect("A")
    shop.connect("B")
    shop.connect("A")
    shop.begin("A")
    assert shop.running() == [("first", "B")]


def test_a_run_stays_with_its_release_while_that_has_a_worker():
    shop = started()
    shop.connect("B")
    finish(shop, "first")
    assert shop.running() == [("second", "A")]


def test_an_attempt_finishes_on_a_leaving_release_and_the_next_step_moves():
    shop = started(flow(task("first"), task("slow"), task("second", "first")))
    shop.connect("B")
    shop.leave("A")
    finish(shop, "first")
    assert shop.running() == [("slow", "A"), ("second", "B")]
    shop.reload()
    finish(shop, "slow")
    finish(shop, "second")
    assert shop.ended == {"r": "succeeded"}


def test_an_earlier_release_becomes_current_after_the_vacancy():
    shop = Shop()
    shop.connect("A")
    shop.connect("B")
    shop.leave("B")
    shop.begin()
    assert shop.engine.next_timer()[1] == shop.wall + VACANCY_MS
    shop.timers(VACANCY_MS - 1)
    assert (shop.current, shop.running()) == ("B", [])
    shop.timers(1)
    assert (shop.current, shop.running()) == ("A", [("first", "A")])
    assert shop.state.deployments[shop.name].current.base == "app:shop/A"


def test_a_worker_that_returns_in_time_keeps_its_release_current():
    shop = Shop()
    shop.connect("A")
    shop.connect("B")
    shop.leave("B")
    shop.timers(VACANCY_MS - 1)
    shop.connect("B")
    shop.timers(VACANCY_MS)
    assert shop.current == "B"


@pytest.mark.parametrize("type", [NO_WORKER, WORKER_LEFT])
def test_leaving_workers_use_up_no_limit(type):
    shop = started()
    for _ in range(15):
        shop.end("first", "lost", type)
    assert (shop.step("first").attempt, shop.step("first").lost, names(shop)) == (1, 0, ["first"])


def parked_by_b():
    shop = started()
    shop.connect("B")
    shop.leave("A")
    finish(shop, "first")
    shop.end("second", "failed", REPLAY)
    assert shop.state.is_parked(shop.step("second"))
    return shop


@pytest.mark.parametrize("release", ["A", "C"])
def test_a_parked_run_is_tried_by_the_next_release_that_connects(release):
    shop = parked_by_b()
    shop.connect("B")
    assert shop.running() == []
    shop.connect(release)
    assert shop.running() == [("second", release)]


def test_two_releases_that_cannot_continue_a_run_do_not_pass_it_back_and_forth():
    shop = parked_by_b()
    shop.connect("C")
    shop.end("second", "failed", REPLAY)
    assert shop.running() == []


def test_a_release_that_connects_during_a_failing_attempt_is_not_missed():
    shop = started()
    shop.connect("B")
    shop.leave("A")
    finish(shop, "first")
    shop.connect("A")
    shop.end("second", "failed", REPLAY)
    assert shop.running() == [("second", "A")]


def test_a_failure_of_the_previous_release_does_not_park_a_moved_run():
    shop = started()
    shop.connect("B")
    shop.apply(MoveRun(1, **shop.stamp()))
    shop.end("first", "failed", REPLAY)
    assert shop.running() == [("first", "B")]


def test_a_move_is_refused_if_the_release_that_was_checked_is_no_longer_current():
    shop = started()
    shop.connect("B")
    shop.connect("C")
    assert shop.apply(MoveRun(1, release="B", **shop.stamp())).refused == "release B is no longer the current one"
    assert shop.apply(MoveRun(1, release="C", **shop.stamp())).refused is None


def test_a_hook_that_its_callers_release_cannot_run_is_tried_on_the_current_one():
    shop = started(evolve(flow(task("first")), hooks=(task("success"),)))
    shop.connect("B")
    finish(shop, "first")
    assert shop.running() == [("on.success", "A")]
    shop.end("on.success", "failed", REPLAY)
    assert shop.running() == [("on.success", "B")]


def test_a_retry_moves_the_run():
    shop = started()
    shop.end("first", "failed", "python.ValueError")
    shop.connect("B")
    shop.apply(RetryRun(1, NONE, NONE, **shop.stamp()))
    assert shop.running() == [("first", "B")]


def test_a_release_replaces_the_flows_and_schedules_and_a_reconnection_keeps_a_resumed_schedule():
    shop = Shop()
    schedule = encode_schedule(DeclaredSchedule(shop.name, every_ms=1000, paused=True))
    flows = (ReleaseFlow(shop.plan, (schedule,)),)
    shop.connect("A", flows)
    shop.apply(PauseSchedule(shop.name, False, **shop.stamp()))
    shop.connect("A", flows)
    assert (shop.state.schedules[shop.name].paused, shop.state.schedules[shop.name].base) == ("", "app:shop/A")
    shop.connect("B", ())
    assert (shop.state.schedules, shop.state.deployments) == ({}, {})


def test_an_app_and_a_deployment_do_not_take_each_others_flows():
    shop = Shop()
    shop.apply(DeployFlow(shop.plan, base="/flows", **shop.stamp()))
    assert "already deployed" in shop.connect("A")
    shop.apply(RemoveDeployment(shop.name, shop.state.deployments[shop.name].revision, **shop.stamp()))
    assert shop.connect("A") is None
    deploy = DeployFlow(shop.plan, shop.state.deployments[shop.name].revision, "/flows", **shop.stamp())
    assert "belongs to the app shop" in shop.apply(deploy).refused
    shop.leave("A")
    assert shop.apply(deploy).refused is None


def test_only_unused_releases_are_forgotten():
    shop = Shop()
    shop.connect("A")
    for number in range(MAX_RELEASES + 3):
        shop.connect(f"r{number}")
        shop.leave(f"r{number}")
    assert len(shop.state.releases) == MAX_RELEASES
    assert "shop@A" in shop.state.releases


# `once` steps


def assigned(**options):
    shop = started(flow(once("pay", **options)))
    effect = shop.attempts[out(shop, "pay")]
    return shop, AttemptId(*effect.key, effect.token)


def claim(shop, attempt):
    """Claim an attempt, and return whether it may start."""
    shop.reload()
    return shop.apply(ClaimAttempt(attempt, **shop.stamp())).refused is None


def paying(**options):
    shop, attempt = assigned(**options)
    assert claim(shop, attempt)
    return shop, attempt


def confirm(shop, attempt, app="shop"):
    shop.reload()
    shop.apply(ConfirmEnded(app, (attempt,), **shop.stamp()))


def lose_worker(shop):
    shop.end("pay", "lost", LOST_MEMBER)


def restart_member(shop):
    shop.register("a", origin="1:other")
    shop.connect("A")


@pytest.mark.parametrize("lose", [lose_worker, restart_member])
def test_a_negative_check_waits_for_the_worker(lose):
    shop, attempt = paying(check=CHECK)
    lose(shop)
    shop.settle(out(shop, "check"), "skipped")
    assert shop.step("pay").reason.startswith(WORKER_MAY_STILL_RUN)
    assert shop.state.meta.unconfirmed == ()
    confirm(shop, attempt, "other")
    confirm(shop, attempt._replace(token=attempt.token + 1))
    assert names(shop) == []
    confirm(shop, attempt)
    shop.settle(out(shop, "check"), "skipped")
    assert names(shop) == ["pay"]


def test_a_confirmation_may_precede_the_loss():
    shop, attempt = paying(check=CHECK)
    confirm(shop, attempt)
    restart_member(shop)
    shop.settle(out(shop, "check"), "skipped")
    assert names(shop) == ["pay"]


def test_a_worker_that_reports_the_end_needs_no_confirmation():
    shop, _ = paying(check=CHECK)
    shop.end("pay", "lost", WORKER_LEFT)
    assert status(shop, "pay") == "uncertain"
    shop.settle(out(shop, "check"), "skipped")
    assert names(shop) == ["pay"]


def test_a_once_step_whose_workers_keep_leaving_uses_up_no_limit():
    shop, _ = paying(check=CHECK)
    for _ in range(15):
        shop.end("pay", "lost", WORKER_LEFT)
        shop.settle(out(shop, "check"), "skipped")
    assert (shop.step("pay").attempt, shop.step("pay").lost, names(shop)) == (1, 0, ["pay"])


def test_an_attempt_that_no_worker_started_is_not_uncertain():
    shop, _ = paying()
    shop.end("pay", "lost", NO_WORKER)
    assert names(shop) == ["pay"]


def test_an_attempt_that_was_lost_with_its_member_before_a_worker_claimed_it_is_requeued():
    shop, attempt = assigned()
    shop.attempts.clear()  # The harness would assume that it had its effect.
    restart_member(shop)
    assert (shop.step("pay").attempt, shop.step("pay").lost, names(shop)) == (1, 0, ["pay"])
    assert not claim(shop, attempt)
    assert claim(shop, attempt._replace(token=attempt.token + 1))


def test_a_claim_is_idempotent_until_its_attempt_is_lost():
    shop, attempt = paying()
    assert claim(shop, attempt)
    restart_member(shop)
    assert status(shop, "pay") == "uncertain"
    assert not claim(shop, attempt)


def test_a_forced_failover_may_have_lost_the_claim():
    shop, _ = assigned(check=CHECK)
    shop.apply(ForceFailover())
    shop.attempts.clear()
    restart_member(shop)
    shop.settle(out(shop, "check"), "skipped")
    assert shop.step("pay").reason.startswith(WORKER_MAY_STILL_RUN)


def test_a_new_release_does_not_end_the_review_of_an_async_run():
    shop = Shop(flow(Node("flow", PythonAction("shop:main", role="flow"))))
    shop.connect("A")
    shop.begin()
    shop.attempts.clear()
    shop.apply(ForceFailover())
    restart_member(shop)
    shop.connect("B")
    shop.leave("A")
    shop.timers(2 * VACANCY_MS)
    assert (shop.state.runs[1].pause_note, shop.attempts) == (MAY_BE_UNDONE, {})


def test_an_undo_waits_for_the_worker():
    shop, attempt = paying(undo=Node("undo", PythonAction("shop:refund")))
    lose_worker(shop)
    shop.apply(CancelRun(1, NONE, NONE, **shop.stamp()))
    assert shop.attempts == {}
    confirm(shop, attempt)
    assert len(shop.attempts) == 1
