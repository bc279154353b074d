"""Deployments: versions are immutable, and activating one switches everything that it declares."""

import pytest
from attrs import evolve

from graft.engine.commands import (
    BY_TAG,
    COMMANDS,
    ActivateVersion,
    DeployFlow,
    DropPlans,
    ForceFailover,
    PauseSchedule,
    RegisterPlan,
    RemoveDeployment,
    ResumeFirings,
    decode_command,
    encode_command,
)
from graft.engine.registries.deployments import MAX_VERSIONS, OWNS_SCHEDULES, STALE, UNKNOWN_VERSION
from graft.engine.registries.schedules import BY_FILE
from graft.engine.suspects import PAUSED
from graft.plan import DeclaredPool, encode, plan_hash
from graft.plan.deployment import DeclaredSchedule, DeclaredTrigger, encode_schedule, encode_trigger
from tests.support.engines import EngineHarness, flow, task


def with_pool(plan, limit):
    return evolve(plan, blocks=(evolve(plan.root, resources=(DeclaredPool("db", limit),)),))


OLD, NEW = with_pool(flow(task("a")), 1), with_pool(flow(task("b")), 2)
DAILY, HOURLY = (encode_schedule(DeclaredSchedule(f"flow:{name}", f"@{name}")) for name in ("daily", "hourly"))


@pytest.fixture
def harness():
    return EngineHarness()


def revision(harness):
    return getattr(harness.engine.state.deployments.get("flow"), "revision", 0)


def deploy(harness, plan=OLD, **content):
    hash = harness.apply(RegisterPlan(encode(plan))).result
    return harness.apply(DeployFlow(hash, revision(harness), **content, **harness.stamp()))


def activate(harness, number):
    return harness.apply(ActivateVersion("flow", revision(harness), number, **harness.stamp()))


def test_commands_have_unique_tags():
    assert len(BY_TAG) == len(COMMANDS)


@pytest.mark.parametrize(
    "command",
    [DeployFlow("ab", 1, "/", "", (DAILY,), (b"{}",), (1, 2)), ActivateVersion("f", 1, 2), RemoveDeployment("f", 1)],
)
def test_commands_round_trip(command):
    assert decode_command(encode_command(command)) == command


def test_only_changed_content_adds_a_version(harness):
    assert deploy(harness, schedules=(DAILY,), note="first").result == 1
    harness.reload()
    assert deploy(harness, schedules=(DAILY,), note="again").result == 1
    assert harness.engine.state.deployments["flow"].note == "first"
    assert [deploy(harness, **content).result for content in ({}, {"base": "/b"}, {"retention": (1, 0)})] == [2, 3, 4]


def test_a_rollback_restores_schedules_pools_and_retention_after_collection(harness):
    deploy(harness, OLD, base="/old", schedules=(DAILY,), retention=(3, 0))
    deploy(harness, NEW, base="/new", schedules=(HOURLY,))
    assert (list(harness.engine.state.schedules), harness.engine.state.retentions) == (["flow:hourly"], {})
    drop = DropPlans((plan_hash(OLD),), harness.engine.state.meta.next_run, (), ("flow",))
    harness.apply(drop)
    harness.reload()
    assert activate(harness, 1).refused is None
    harness.apply(drop)
    (schedule,) = harness.engine.state.schedules.values()
    assert (schedule.name, schedule.plan, schedule.base) == ("flow:daily", plan_hash(OLD), "/old")
    assert [pool.limit for pool in harness.engine.state.pools.values()] == [1]
    assert harness.engine.state.retentions["flow"].keep == 3


def test_a_delayed_duplicate_does_not_undo_a_later_change(harness):
    deploy(harness)
    seen = revision(harness)
    deploy(harness, NEW)
    for command in (DeployFlow(plan_hash(OLD), seen), ActivateVersion("flow", seen, 1), RemoveDeployment("flow", seen)):
        assert harness.apply(command).refused == STALE
    assert harness.engine.state.deployments["flow"].number == 2


@pytest.mark.parametrize("content", [{"schedules": (HOURLY, HOURLY)}, {"schedules": (HOURLY,), "triggers": (b"?",)}])
def test_an_invalid_version_changes_nothing(harness, content):
    deploy(harness, schedules=(DAILY,))
    assert deploy(harness, NEW, **content).refused
    assert (len(harness.engine.state.deployments["flow"].versions), list(harness.engine.state.schedules)) == (
        1,
        ["flow:daily"],
    )


def test_the_version_limit_spares_the_rollback_target(harness):
    for number in range(MAX_VERSIONS):
        deploy(harness, base=f"/{number}")
    activate(harness, 1)
    assert deploy(harness, NEW).result == MAX_VERSIONS + 1
    assert [activate(harness, number).refused for number in (1, 2, 3)] == [None, UNKNOWN_VERSION, None]


def test_a_deployment_owns_its_schedules_but_not_its_runs(harness):
    deploy(harness, schedules=(DAILY,))
    assert harness.schedule(NEW).refused == OWNS_SCHEDULES
    harness.fire("flow:daily", harness.engine.state.meta.clock + 1000)
    harness.apply(RemoveDeployment("flow", revision(harness)))
    assert (harness.engine.state.deployments, harness.engine.state.schedules) == ({}, {})
    assert harness.engine.state.runs[1].status == "running"


def pauses(harness):
    harness.reload()
    return {name.removeprefix("flow:"): schedule.paused for name, schedule in harness.engine.state.schedules.items()}


def named(**crons):
    return tuple(encode_schedule(DeclaredSchedule(f"flow:{name}", cron)) for name, cron in crons.items())


@pytest.mark.parametrize(
    ("schedules", "expected"),
    [
        (named(b="@hourly", a="@daily"), {"a": "charges twice", "b": ""}),
        (named(night="0 3 * * *", hourly="@hourly"), {"night": "charges twice", "hourly": ""}),
        (named(daily="@daily", night="0 3 * * *"), {"daily": "charges twice", "night": ""}),
        ((), {}),
    ],
    ids=["renamed", "replaced", "added", "removed"],
)
def test_a_pause_survives_a_new_version_and_its_rollback(harness, schedules, expected):
    harness.register()
    deploy(harness, schedules=(DAILY, HOURLY))
    harness.apply(PauseSchedule("flow:daily", paused=True, note="charges twice", **harness.stamp()))
    deploy(harness, schedules=schedules)
    assert pauses(harness) == expected
    activate(harness, 1)
    assert pauses(harness) == {"daily": "charges twice", "hourly": ""}
    harness.apply(PauseSchedule("flow:daily", paused=False, **harness.stamp()))
    deploy(harness)
    activate(harness, 1)
    assert pauses(harness) == {"daily": "", "hourly": ""}


def test_earlier_rules_forget_the_pause_of_a_renamed_schedule(harness):
    harness.register(rules=8)
    deploy(harness, schedules=(DAILY,))
    harness.apply(PauseSchedule("flow:daily", paused=True, **harness.stamp()))
    deploy(harness, schedules=named(night="@daily"))
    assert harness.engine.state.schedules["flow:night"].paused == ""


def following(*names):
    return tuple(encode_trigger(DeclaredTrigger(name, "flow", "upstream")) for name in names)


def all_pauses(harness):
    return pauses(harness) | {
        name.removeprefix("flow:"): trigger.problem for name, trigger in harness.engine.state.triggers.items()
    }


def recover(harness, **content):
    deploy(harness, **content)
    harness.apply(ForceFailover(**harness.stamp()))


@pytest.mark.parametrize("original", [{"triggers": following("push")}, {"schedules": (DAILY,)}], ids=min)
@pytest.mark.parametrize("gap", ["none", "empty version", "removed deployment"])
def test_a_recovery_pauses_what_a_flow_gains_until_it_is_resumed(harness, original, gap):
    harness.register()
    recover(harness, **original)
    if gap == "empty version":
        deploy(harness)
    elif gap == "removed deployment":
        harness.apply(RemoveDeployment("flow", revision(harness)))
    harness.reload()
    deploy(harness, triggers=following("order"), schedules=named(night="@daily", hourly="@hourly"))
    assert all_pauses(harness) == dict.fromkeys(("order", "night", "hourly"), PAUSED)
    harness.apply(ResumeFirings(**harness.stamp()))
    assert set(all_pauses(harness).values()) == {""}
    deploy(harness, **original)
    assert set(all_pauses(harness).values()) == {""}


def test_a_rollback_keeps_a_recovery_pause(harness):
    harness.register()
    deploy(harness, triggers=following("push"), schedules=(DAILY,))
    recover(harness, triggers=following("order"))
    activate(harness, 1)
    assert all_pauses(harness) == {"push": PAUSED, "daily": PAUSED}


def test_resuming_after_a_recovery_keeps_other_pauses(harness):
    harness.register()
    recover(harness, schedules=named(a="@daily", b="@hourly", c="@weekly"))
    harness.apply(PauseSchedule("flow:b", paused=True, note="charges twice", **harness.stamp()))
    declared = encode_schedule(DeclaredSchedule("flow:c", "@weekly", paused=True))
    deploy(harness, schedules=(*named(edited="@monthly"), declared))
    harness.apply(ResumeFirings(**harness.stamp()))
    assert pauses(harness) == {"edited": "charges twice", "c": BY_FILE}


def test_earlier_rules_forget_the_recovery_pause_of_a_renamed_trigger(harness):
    harness.register(rules=8)
    recover(harness, triggers=following("push"))
    deploy(harness, triggers=following("order"))
    assert all_pauses(harness) == {"order": ""}
