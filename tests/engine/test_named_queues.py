"""The assignment of steps to the groups of workers that serve their queues."""

from collections import Counter

import pytest

from graft.engine.commands import RULES, RegisterMember
from graft.plan.apps import abandoned_kind, missing_flow_slot, slot_kind
from graft.plan.named_queues import group_kind
from graft.service.queries.apps import app_views
from tests.engine.test_backlog import ASYNC, JOB, Shop
from tests.simulators.engine import invariants
from tests.support.engines import flow, task

SEND = task("send", queue="mail")
MAIL = flow(SEND)


def group(*queues, release="A"):
    return group_kind(slot_kind("shop", release, is_function=False), queues)


def offer(shop, slots, member=None, **options):
    member = member or next(iter(shop.incarnations))
    entries = (*shop.slots, *slots.items())
    shop.apply(RegisterMember(member, shop.incarnations[member], entries, rules=RULES, **options, **shop.stamp()))
    shop.lead()
    invariants.check(shop.state)


def running(shop):
    """Count the attempts by the name of their step and the kind of their slot."""
    steps = [shop.state.steps[key] for key in shop.attempts]
    return Counter((shop.state.node_of(step).name, shop.state.line_of(step).requirements.kind) for step in steps)


def test_queues_share_the_slots_of_their_worker_across_a_restart():
    shop = Shop()
    offer(shop, {group("default", "mail"): 2})
    shop.fill(3, MAIL)
    shop.reload()
    shop.fill(3, JOB)
    assert running(shop) == {("send", group("default", "mail")): 2}
    shop.assert_drains(6)


def test_dedicated_workers_fill_first_and_take_nothing_else():
    shop = Shop()
    offer(shop, {group(): 1, group("mail"): 1})
    shop.fill(2, MAIL)
    shop.fill(1, JOB)
    shop.finish(min(shop.attempts))
    assert running(shop) == {("send", group()): 1}
    shop.fill(1, MAIL)
    assert running(shop) == {("send", group()): 1, ("send", group("mail")): 1}
    shop.assert_drains(4)


@pytest.mark.parametrize("entry", [missing_flow_slot(group("mail"), MAIL.name), (abandoned_kind(group("mail")), 1)])
def test_a_group_needs_the_flow_and_a_free_thread(entry):
    shop = Shop(MAIL)
    offer(shop, {group(): 1, group("mail"): 1} | dict([entry]))
    shop.fill(2)
    assert running(shop) == {("send", group()): 1}


@pytest.mark.parametrize("region", ["", "eu"])
def test_a_step_goes_to_a_member_with_a_worker_of_its_queue(region):
    shop = Shop(MAIL)
    offer(shop, {group("default"): 5})
    for member, kind in {"x": group("mail"), "y": group("mail", "sms")}.items():
        shop.register(member)
        offer(shop, {kind: 1}, member, region=region)
    shop.fill(3)
    assert sorted(shop.state.steps[key].member for key in shop.attempts) == ["x", "y"]


@pytest.mark.parametrize(("blocked", "served"), [(SEND, task("work")), (task("work"), SEND)])
def test_a_backlog_without_a_worker_blocks_no_other_queue_of_its_flow(blocked, served):
    shop = Shop(ASYNC, script=(blocked,))
    shop.fill(30)
    later = shop.fill(10)
    shop.scripts = dict.fromkeys(later, (served,))
    functions = {slot_kind("shop", "A", is_function=True): 2}
    offer(shop, functions | {group(served.queue or "default"): 1})
    shop.work()
    assert sorted(shop.started) == later
    shop.assert_on_disk("slot", 30)
    (release,) = app_views(shop.engine)[0].releases
    assert release.steps_without_worker == 30
    assert release.queues_without_worker == (blocked.queue or "default",)
    offer(shop, functions | {group(): 1})
    shop.assert_drains(40)


@pytest.mark.parametrize("release", ["A", "B"])
def test_a_backlog_waits_for_whichever_release_serves_its_queue(release):
    shop = Shop(MAIL)
    shop.fill(30)
    shop.connect(0, "B")
    others = {group("default"): 1, group("default", release="B"): 1}
    offer(shop, others)
    shop.assert_on_disk("slot", 30)
    offer(shop, others | {group("mail", release=release): 1})
    shop.assert_drains(30)


def test_a_new_run_does_not_use_the_workers_of_an_earlier_release():
    shop = Shop(MAIL)
    shop.connect(0, "B")
    offer(shop, {group("mail"): 1, group("default", release="B"): 1})
    shop.fill(1)
    (step,) = shop.state.steps.values()
    assert step.reason.endswith("release B, serves the queue mail (its workers have the release A)")
