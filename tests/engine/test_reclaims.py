"""Attempts that are detached from their member, and reclaimed by their worker or lost."""

from types import SimpleNamespace

import pytest
from attrs import evolve
from msgspec.structs import replace

from graft.engine import commands as c
from graft.engine.driver.engine_time import EngineTime
from graft.engine.effects import StartAttempt
from graft.engine.reclaims import DETACHED, ENDED, NOT_YET, is_exclusive
from graft.engine.replay_rules import TYPE_RECLAIM_RULES
from graft.engine.scheduler.type_limits import type_pools
from graft.plan import DeclaredPool, ErrorRecord
from graft.plan.apps import app_base, grace_slot, slot_kind
from graft.statuses import LOST_MEMBER
from tests.engine.test_releases import Shop, task
from tests.engine.test_uncertainty import CHECK, once
from tests.support.engines import flow

GRACE_MS = 15_000
KEY = (1, 0, 0)
KIND = slot_kind("shop", "A", is_function=False)
MUTEX = (("db", 1),)


class Site(Shop):
    """An app whose only step is running on a worker."""

    def __init__(self, node=None, grace_ms=GRACE_MS):
        super().__init__(flow(node or task("work"), resources=(DeclaredPool("db", 1),)))
        self.connect("A")
        self.offer((KIND, 8), (grace_slot(KIND), grace_ms))
        self.begin()
        self.first = c.AttemptId(*KEY, self.work.token)
        self.origin = self.work.incarnation
        self.submit(c.ClaimAttempt(self.first))

    @property
    def work(self):
        return self.state.steps[KEY]

    def _observe_start(self, effect):
        self.attempts = self._outstanding()

    def _outstanding(self):
        return {effect.key: effect for effect in self.engine.outstanding() if isinstance(effect, StartAttempt)}

    def submit(self, command):
        """Apply a command and restart. Return its rejection."""
        refused = self.apply(replace(command, **self.stamp())).refused
        self.attempts = self._outstanding()
        self.reload()
        return refused

    def offer(self, *slots):
        self.submit(c.RegisterMember("a", self.incarnations["a"], slots, origin="1:tag"))

    def disconnect(self, grace_ms=GRACE_MS):
        error = ErrorRecord(LOST_MEMBER, "its connection closed")
        return self.submit(c.AttemptSettled(*self.first, "lost", error=error, reclaim_ms=grace_ms))

    def reclaim(self, epoch=1, **changes):
        command = c.ReclaimAttempt("shop", self.first, self.origin, epoch, "a", self.incarnations["a"])
        return self.submit(replace(command, **changes))

    def expire(self):
        self.offer()
        self.disconnect()
        self.timers(GRACE_MS)

    def start_rival(self):
        self.submit(c.StartRun("rival", self.plan, b"{}", app_base("shop", "A")))

    @property
    def rival(self):
        return self.state.steps[2, 0, 0]


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_detached_attempt_keeps_its_pool_for_exactly_the_grace_period(is_paused):
    site = Site(evolve(task("work"), uses=MUTEX))
    site.start_rival()
    if is_paused:
        site.submit(c.PauseRun(1, "manual", note="by ann"))
    site.disconnect()
    site.timers(GRACE_MS - 100)
    assert (site.work.reason, site.rival.status) == (DETACHED, "queued")
    site.timers(100)
    assert site.work.lost == 1
    assert {site.work.status, site.rival.status} == {"queued", "running"}
    assert site.reclaim() == ENDED


@pytest.mark.parametrize(("grace_ms", "status"), [(GRACE_MS, "running"), (0, "queued")])
def test_a_lost_member_leaves_a_grace_period_only_to_workers_that_can_use_it(grace_ms, status):
    site = Site(grace_ms=grace_ms)
    site.submit(c.MemberDown("a", site.origin))
    assert site.work.status == status


def test_a_reclaim_voids_the_previous_members_loss_and_earlier_reclaims():
    site = Site()
    assert site.reclaim(epoch=2) is None
    token = site.work.token
    assert site.disconnect(grace_ms=0)
    assert site.reclaim(epoch=1) == ENDED
    assert site.reclaim(epoch=2) is None
    assert (site.work.status, site.work.token, site.work.lost) == ("running", token, 0)


def test_only_its_own_app_and_store_can_reclaim_an_attempt_and_only_through_a_live_member():
    site = Site()
    site.disconnect()
    assert site.reclaim(app="other") == ENDED
    assert site.reclaim(origin=site.origin + 1) == ENDED
    assert site.reclaim(incarnation=99) == NOT_YET
    assert site.reclaim() is None
    site.timers(2 * GRACE_MS)
    assert (site.work.status, site.work.lost) == ("running", 0)


def test_a_lost_attempt_can_be_reclaimed_until_another_starts():
    site = Site()
    site.expire()
    assert site.reclaim() is None
    assert (site.work.status, site.work.attempt, site.work.lost) == ("running", 1, 0)

    site = Site()
    site.expire()
    site.offer((KIND, 8), (grace_slot(KIND), GRACE_MS))
    assert site.reclaim() == ENDED


def test_a_restore_revives_no_attempt():
    site = Site()
    site.submit(c.ForceFailover(is_restore=True))
    site.register("a")
    assert site.reclaim() == ENDED


def test_a_reclaim_does_not_overrule_an_operator():
    site = Site(once("pay"))
    site.expire()
    site.submit(c.ResolveStep(*KEY, had_effect=False))
    assert site.reclaim() == ENDED


def test_an_uncertain_step_is_reclaimed_only_when_its_pool_has_room():
    site = Site(once("pay", uses=MUTEX))
    site.start_rival()
    site.disconnect(grace_ms=0)
    assert site.reclaim() == NOT_YET
    site.submit(c.AttemptSettled(2, 0, 0, site.rival.token, "succeeded", value=b"1"))
    assert site.reclaim() is None
    assert site.work.status == "running"


def test_an_uncertain_step_is_reclaimed_after_an_inconclusive_check():
    site = Site(once("pay", check=CHECK))
    site.disconnect(grace_ms=0)
    assert site.reclaim() == NOT_YET
    (check,) = site.attempts.values()
    site.submit(c.AttemptSettled(*check.key, check.token, "skipped"))
    assert site.reclaim() is None
    assert site.work.status == "running"


def test_the_grace_period_excludes_time_without_a_leader():
    site = Site()
    site.disconnect()
    elapsed = 0
    start = site.state.meta.wall
    clock = SimpleNamespace(monotonic=lambda: elapsed, boottime=lambda: elapsed, wall=lambda: start + 1000 * elapsed)
    time = EngineTime(site.engine, clock)

    def is_detached_after(seconds):
        nonlocal elapsed
        elapsed += seconds
        site.apply(site.engine.timers_due(**time.stamp()))
        return site.work.reason == DETACHED

    time.start_term()
    assert is_detached_after(10)
    time.end_term()
    elapsed += 3600
    time.start_term()
    assert is_detached_after(4)
    assert not is_detached_after(1)
    assert site.work.lost == 1


@pytest.mark.parametrize(
    ("limits", "default", "uses", "rules", "is_limited"),
    [
        ({"http": 1}, 0, (), c.RULES, False),
        ({"http": 1}, 0, (), TYPE_RECLAIM_RULES - 1, True),
        ({"http": 1}, 0, MUTEX, c.RULES, True),
        ({"python": 1}, 0, (), c.RULES, True),
        ({}, 1, (), c.RULES, True),
    ],
)
def test_a_type_limit_counts_only_for_the_steps_that_it_limits(limits, default, uses, rules, is_limited):
    site = Site(evolve(task("work"), uses=uses))
    site.configure(type_pools(limits, default))
    site.state.meta.rules = rules
    assert is_exclusive(site.state, site.work) == is_limited
    site.expire()
    site.state.meta.rules = rules  # A registration has raised it.
    assert site.reclaim() == (ENDED if is_limited else None)
