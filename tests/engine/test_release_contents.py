"""The contents of a release whose workers differ, and the return of an unnamed release."""

from attrs import evolve
from msgspec.structs import replace

from graft.engine.commands import (
    ForceFailover,
    PauseSchedule,
    RegisterMember,
    RegisterPlan,
    RegisterRelease,
    RemoveDeployment,
)
from graft.engine.effects import ReleaseReduced
from graft.engine.records import ReleaseFlow
from graft.engine.registries.schedules import UNDECLARED
from graft.engine.replay_rules import WHOLE_RELEASE_RULES
from graft.plan import encode
from graft.plan.apps import REPLAY, VACANCY_MS, missing_flow_slot, slot_kind
from graft.plan.deployment import DeclaredSchedule, DeclaredTrigger, encode_schedule, encode_trigger
from tests.engine.test_releases import CHAIN, Shop, started

KIND = slot_kind("shop", "A", is_function=False)


def backup_flow(shop):
    plan = shop.apply(RegisterPlan(encode(evolve(CHAIN, name="backup")), **shop.stamp())).result
    schedule = encode_schedule(DeclaredSchedule("backup", every_ms=1000))
    return ReleaseFlow(plan, (schedule,), (encode_trigger(DeclaredTrigger("after", "flow", "other")),))


def register(shop, release, **options):
    return shop.apply(RegisterRelease("shop", release, (ReleaseFlow(shop.plan),), **options, **shop.stamp()))


def with_backup():
    shop = Shop()
    shop.connect("A", (ReleaseFlow(shop.plan), backup_flow(shop)))
    return shop


def test_no_worker_removes_a_schedule_or_a_trigger_of_its_release():
    shop = with_backup()
    assert register(shop, "A").result is None
    shop.connect("A", (ReleaseFlow(backup_flow(shop).plan),))
    assert (list(shop.state.schedules), list(shop.state.triggers)) == (["backup"], ["backup:after"])
    assert set(shop.state.deployments) == {shop.name, "backup"}


def test_a_schedule_is_paused_while_the_connected_workers_do_not_declare_it():
    shop = with_backup()
    shop.leave("A")
    assert shop.state.schedules["backup"].paused == ""
    shop.connect("A")
    assert shop.state.schedules["backup"].paused == UNDECLARED
    shop.leave("A")
    shop.apply(PauseSchedule("backup", True, "by ann", **shop.stamp()))
    shop.connect("A")
    shop.apply(PauseSchedule("backup", False, **shop.stamp()))
    assert shop.state.schedules["backup"].paused == UNDECLARED
    shop.leave("A")
    assert shop.state.schedules["backup"].paused == UNDECLARED
    shop.connect("A", (backup_flow(shop),))
    assert shop.state.schedules["backup"].paused == ""


def test_a_worker_ends_neither_the_pause_of_a_user_nor_that_of_a_failover():
    for command in (PauseSchedule("backup", True, "by ann"), ForceFailover()):
        shop = with_backup()
        shop.connect("A")
        shop.apply(replace(command, **shop.stamp()))
        shop.register("a", origin="1:tag")
        shop.connect("A", (backup_flow(shop),))
        assert shop.state.schedules["backup"].paused not in ("", UNDECLARED)


def test_another_release_reports_what_it_removes_and_a_pause_survives():
    shop = with_backup()
    shop.apply(PauseSchedule("backup", True, "by ann", **shop.stamp()))
    applied = register(shop, "B")
    assert applied.result.endswith("removes the schedule backup, the trigger backup:after")
    assert ReleaseReduced(applied.result) in applied.effects
    assert not shop.state.schedules
    shop.reload()
    shop.timers(VACANCY_MS)
    assert shop.state.schedules["backup"].paused == "by ann"

    shop.apply(PauseSchedule("backup", False, **shop.stamp()))
    shop.connect("C")
    shop.connect("C", (backup_flow(shop),))
    assert shop.state.schedules["backup"].paused == ""


def test_a_worker_does_not_bring_back_a_removed_deployment_that_it_lacks():
    shop = with_backup()
    shop.leave("A")
    shop.apply(RemoveDeployment("backup", shop.state.deployments["backup"].revision, **shop.stamp()))
    shop.connect("A")
    assert not shop.state.schedules


def test_a_parked_run_continues_when_its_release_gains_a_flow():
    shop = started()
    shop.end("first", "failed", REPLAY)
    shop.connect("A", (backup_flow(shop),))
    assert shop.running() == [("first", "A")]


def test_a_flow_that_is_added_during_a_failing_attempt_is_tried_once():
    shop = started()
    shop.connect("A", (backup_flow(shop),))
    shop.end("first", "failed", REPLAY)
    assert shop.running() == [("first", "A")]
    shop.end("first", "failed", REPLAY)
    assert shop.state.is_parked(shop.step("first"))


def test_a_step_waits_for_a_member_with_a_worker_that_has_its_flow():
    shop = with_backup()
    slots = ((KIND, 8), missing_flow_slot(KIND, shop.name))
    shop.apply(RegisterMember("a", shop.incarnations["a"], slots, **shop.stamp()))
    shop.begin()
    assert shop.step("first").reason.endswith(f"release A, has imported the flow {shop.name}")
    shop.slots = ((KIND, 8),)
    shop.register("b")
    assert shop.step("first").member == "b"


def test_a_step_that_waits_for_a_worker_survives_the_change_of_rules():
    shop = Shop()
    shop.state.meta.rules = WHOLE_RELEASE_RULES - 1
    shop.begin()
    shop.apply(RegisterMember("a", shop.incarnations["a"], shop.slots, rules=WHOLE_RELEASE_RULES, **shop.stamp()))
    assert list(shop.state.placement.stranded) == [shop.state.line_of(shop.step("first")).requirements]


def after_an_edit():
    shop = Shop()
    shop.connect("A")
    shop.leave("A")
    shop.connect("B")
    return shop


def test_an_unnamed_release_takes_over_only_from_an_app_without_workers():
    shop = after_an_edit()
    register(shop, "A", may_take_over=True)
    assert shop.current == "B"
    shop.leave("B")
    register(shop, "A")
    assert shop.current == "B"
    register(shop, "A", may_take_over=True)
    assert shop.current == "A"


def test_a_release_whose_worker_is_connecting_is_not_displaced():
    shop = after_an_edit()
    shop.leave("B")
    register(shop, "B")
    register(shop, "A", may_take_over=True)
    assert shop.current == "B"


def test_a_displaced_release_can_return_until_the_vacancy_is_over():
    for delay, current in ((VACANCY_MS - 1, "B"), (VACANCY_MS, "A")):
        shop = after_an_edit()
        shop.leave("B")
        register(shop, "A", may_take_over=True)
        shop.connect("A")
        shop.timers(delay)
        shop.connect("B")
        assert shop.current == current
