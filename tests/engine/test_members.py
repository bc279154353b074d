"""Members: capabilities, step placement, and attempts lost with a member."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from graft.engine.commands import AttemptSettled, MemberDown, RegisterMember, StartRun
from graft.engine.records import ClusterConfig
from graft.plan import ErrorRecord, Node, Retry
from graft.plan.actions import RunAction
from graft.statuses import HOST_LOST
from tests.simulators.engine.invariants import cluster_limit, cluster_used
from tests.support.engines import EngineHarness, flow, task


def members(*names: str, slots: int = 10, **capacity: Any) -> EngineHarness:
    driven = EngineHarness(slots=(("*", slots),))
    for name in names:
        driven.register(name, **capacity)
    return driven


def on(driven: EngineHarness, name: str, run: int = 1) -> str:
    """Return the member that is running a step."""
    return driven.attempts[driven.key(name, run)].member


def reason(driven: EngineHarness, name: str) -> str:
    return driven.engine.state.steps[driven.key(name)].reason


def load(driven: EngineHarness) -> dict[str, int]:
    return dict(Counter(effect.member for effect in driven.attempts.values()))


def wide(count: int, **options: Any) -> Any:
    return flow(*(task(f"n{i}", **options) for i in range(count)))


# Member failure


def test_a_member_that_goes_down_loses_its_attempts_once() -> None:
    driven = members("a", "b")
    driven.start(wide(4))
    assert load(driven) == {"a": 2, "b": 2}
    tokens = {key: effect.token for key, effect in driven.attempts.items()}
    assert driven.down("a").refused is None
    assert load(driven) == {"b": 4}
    again = [key for key, effect in driven.attempts.items() if effect.token != tokens[key]]
    assert [driven.attempts[key].token for key in again] == [2, 2]
    assert [driven.attempts[key].attempt for key in again] == [1, 1]  # lost attempts do not count
    assert driven.engine.state.ledger.used("a") == 0


def test_only_the_live_incarnation_goes_down() -> None:
    driven = members("a")
    driven.start(flow(task("x")))
    old = driven.incarnation
    driven.register("a")
    before = dict(driven.attempts)
    for wrong in (old, old + 7):
        applied = driven.apply(MemberDown("a", wrong))
        assert (applied.refused, applied.effects) == ("that incarnation is not the live one", ())
    assert driven.apply(MemberDown("nobody", 1)).refused is not None
    assert driven.attempts == before
    driven.down("a")
    assert driven.apply(MemberDown("a", driven.incarnation)).refused == "that incarnation is not the live one"


def test_result_from_member_declared_down_is_rejected() -> None:
    driven = members("a", "b")
    driven.start(flow(task("x")))
    key = driven.key("x")
    lost = driven.attempts[key]
    assert lost.member == "a"
    driven.down("a")
    assert on(driven, "x") == "b"
    late = driven.apply(AttemptSettled(*key, token=lost.token, status="succeeded", value=b"0"))
    assert late.refused == "the attempt no longer holds a valid token"
    driven.settle(key)
    assert driven.ended == {"r": "succeeded"}


def test_dead_incarnation_cannot_register_again() -> None:
    driven = members("a")
    driven.configure()
    driven.down("a")
    again = driven.apply(RegisterMember("a", driven.incarnation, (("*", 1),), version=1))
    assert again.refused == "this incarnation was declared down; a new one has to register"
    assert driven.engine.state.members["a"].live is False
    assert driven.register("a", version=1).refused is None
    late = driven.apply(RegisterMember("a", driven.incarnation - 1, (("*", 1),), version=1))
    assert late.refused == "a later incarnation has registered"


def test_repeated_registration_only_updates_capabilities() -> None:
    driven = members("a", slots=1)
    driven.start(wide(3))
    before = dict(driven.attempts)
    driven.apply(RegisterMember("a", driven.incarnation, (("*", 1),)))
    assert driven.attempts == before
    driven.apply(RegisterMember("a", driven.incarnation, (("*", 2),), labels=(("gpu", ""),)))
    assert len(driven.attempts) == 2
    assert driven.engine.state.members["a"].labels == (("gpu", ""),)


def test_a_step_that_brings_its_members_down_is_parked() -> None:
    driven = members("a", "b")
    driven.start(flow(task("x", retry=Retry(max_lost=2))))
    for name in ("a", "b", "a"):
        assert on(driven, "x") == name
        driven.down(name)
        driven.register(name)
    assert driven.attempts == {}
    assert reason(driven, "x").startswith("gave up")


@pytest.mark.parametrize(
    ("rules", "expected"),
    [(9, "it lost its member 2 times"), (10, "it was lost 2 times; its worker host terminated: it exited with 3")],
)
def test_a_step_that_brings_its_host_down_is_parked(rules: int, expected: str) -> None:
    driven = EngineHarness()
    driven.register(rules=rules)
    driven.start(flow(task("x", retry=Retry(max_lost=1))))
    for _ in range(2):
        (key,) = driven.attempts
        driven.settle(key, "lost", ErrorRecord("lost_member", f"{HOST_LOST}it exited with 3"))
    assert reason(driven, "x") == f"gave up: {expected}"


def test_cancelled_attempt_finishes_when_member_goes_down() -> None:
    driven = members("a")
    driven.start(flow(task("x")))
    driven.cancel()
    driven.down("a")
    assert driven.ended == {"r": "cancelled"}


def test_forgotten_member_leaves_no_state() -> None:
    driven = members("a", "b")
    driven.start(wide(4))
    assert driven.forget("a").refused is None
    assert load(driven) == {"b": 4}
    assert driven.forget("a").refused == "no such member"
    driven.drain()
    assert ("members", b"a") not in driven.stored
    driven.reload()
    driven.register("a")
    assert driven.engine.state.members["a"].live


def test_late_result_from_earlier_generation_is_rejected() -> None:
    """Regression: tokens restarted with each generation, so a partitioned member could settle the new attempt."""
    driven = members("a", "b")
    driven.configure()
    driven.start(flow(task("x")))
    key = driven.key("x")
    old = driven.attempts[key]
    driven.down("a")
    driven.settle(key, "failed")
    driven.retry()
    assert driven.attempts[key].token != old.token
    late = driven.apply(AttemptSettled(*key, token=old.token, status="succeeded", value=b"0"))
    assert late.refused == "the attempt no longer holds a valid token"
    driven.settle(key)
    assert driven.ended == {"r": "succeeded"}


# Draining


def test_draining_member_gets_no_new_work() -> None:
    driven = members("a", "b", slots=2)
    driven.start(wide(6))
    driven.drain_member("a")
    assert load(driven) == {"a": 2, "b": 2}  # running attempts continue
    for key in [key for key, effect in driven.attempts.items() if effect.member == "a"]:
        driven.settle(key)
    assert load(driven) == {"b": 2}
    driven.drain_member("a", draining=False)
    assert load(driven) == {"a": 2, "b": 2}


def test_operator_drain_survives_restart_but_shutdown_drain_does_not() -> None:
    driven = members("a")
    driven.drain_member("a")
    driven.register("a")
    driven.start(flow(task("x")))
    assert driven.attempts == {}
    assert driven.statuses() == {"x": "queued"}  # a drain is reversible, so the step is placeable
    driven.drain_member("a", draining=False)
    assert on(driven, "x") == "a"
    assert driven.drain_member("a", incarnation=99).refused is not None
    driven.drain_member("a", incarnation=driven.incarnation)
    driven.start(flow(task("x")), "second")
    assert len(driven.attempts) == 1
    driven.register("a")
    assert len(driven.attempts) == 2


def test_drain_of_unknown_member_or_dead_incarnation_is_rejected() -> None:
    driven = members("a")
    assert driven.drain_member("nobody").refused == "no such member"
    driven.down("a")
    assert driven.drain_member("a", incarnation=driven.incarnation).refused == "that incarnation is not the live one"


# Eligibility


def test_runs_on_chooses_members_by_label() -> None:
    driven = members("a")
    driven.register("b", labels=(("disk", "ssd"), ("gpu", "a100")))
    driven.start(
        flow(
            task("any_gpu", runs_on=(("gpu", "*"),)),
            task("this_gpu", runs_on=(("disk", "ssd"), ("gpu", "a100"))),
            task("other_gpu", runs_on=(("gpu", "h100"),)),
        )
    )
    assert (on(driven, "any_gpu"), on(driven, "this_gpu")) == ("b", "b")
    assert driven.statuses()["other_gpu"] == "waiting"
    assert reason(driven, "other_gpu") == "unplaceable: no live member has the label gpu=h100"
    driven.reload()
    driven.register("c", labels=(("gpu", "h100"),))
    assert on(driven, "other_gpu") == "c"


def test_step_keeps_queue_position_while_its_only_member_is_down() -> None:
    driven = members("a", slots=1)
    driven.register("b", labels=(("gpu", ""),))
    driven.start(flow(*(task(f"g{i}", runs_on=(("gpu", "*"),)) for i in range(3))))
    driven.down("b")
    assert {driven.engine.state.steps[driven.key(f"g{i}")].status for i in range(3)} == {"waiting"}
    driven.reload()
    driven.register("b", labels=(("gpu", ""),))
    assert [key[2] for key in sorted(driven.attempts)] == [1]  # g0 lost its attempt and was requeued last
    driven.settle(driven.key("g1"))
    assert [key[2] for key in sorted(driven.attempts)] == [2]


def test_node_types_and_slots_determine_eligibility() -> None:
    driven = EngineHarness()
    driven.register("a", (("*", 5), ("run", 0)))
    driven.register("b", (("*", 5),), node_types=("python", "http"))
    driven.start(flow(task("p"), Node("r", RunAction("true"))))
    assert reason(driven, "r") == "unplaceable: no live member has slots for run steps"
    driven.register("c", (("*", 5),), node_types=("run",))
    assert on(driven, "r") == "c"


def test_the_reason_names_what_each_member_lacks() -> None:
    driven = EngineHarness()
    driven.register("a", labels=(("gpu", ""),))
    driven.register("b", labels=(("ssd", ""),))
    driven.start(flow(task("x", runs_on=(("gpu", "*"), ("ssd", "*")))))
    assert reason(driven, "x") == "unplaceable: a lacks the label ssd; b lacks the label gpu"
    driven.forget("b")
    assert reason(driven, "x") == "unplaceable: no live member has the label ssd"


def test_an_unplaceable_step_is_cancelled_and_timed_out_like_any_other() -> None:
    driven = members("a")
    driven.start(flow(task("x", runs_on=(("gpu", "*"),)), task("y", runs_on=(("gpu", "*"),), total_timeout_ms=100)))
    driven.cancel(1, 0, 0)
    assert driven.statuses()["x"] == "cancelled"
    driven.timers(100)
    assert driven.ended == {"r": "failed"}
    driven.register("b", labels=(("gpu", ""),))
    assert driven.attempts == {}


def test_unplaceable_step_cannot_be_retried() -> None:
    driven = members("a")
    driven.start(flow(task("x", runs_on=(("gpu", "*"),))))
    assert driven.retry().refused == "no step of the run waits for a retry"


def test_unplaceable_step_does_not_start_while_run_is_paused() -> None:
    driven = members("a")
    driven.start(flow(task("x", runs_on=(("gpu", "*"),))))
    driven.pause()
    driven.register("b", labels=(("gpu", ""),))
    assert driven.attempts == {}
    driven.unpause()
    assert on(driven, "x") == "b"


def test_members_below_min_version_get_no_work() -> None:
    driven = members("a", version=1)
    driven.register("b", version=2)
    driven.configure(min_version=2)
    driven.start(wide(2))
    assert load(driven) == {"b": 2}
    driven.down("b")
    assert reason(driven, "n0") == "unplaceable: no live member has version 2"
    driven.configure()
    assert load(driven) == {"a": 2}


# Placement


def test_load_moves_to_a_member_that_joins() -> None:
    driven = members("a", slots=2)
    driven.start(wide(8))
    assert load(driven) == {"a": 2}
    driven.register("b")
    assert load(driven) == {"a": 2, "b": 2}


def test_chain_stays_on_its_member_and_fan_out_spreads() -> None:
    driven = members("a", "b", "c")
    driven.drain_member("a")  # start the chain away from the member that wins ties
    driven.start(flow(task("x"), task("y", needs=("x",)), *(task(f"z{i}", needs=("y",)) for i in range(9))))
    driven.drain_member("a", draining=False)
    assert on(driven, "x") == "b"
    driven.settle(driven.key("x"))
    assert on(driven, "y") == "b"
    driven.reload()
    driven.settle(driven.key("y"))
    assert load(driven) == {"a": 3, "b": 4, "c": 2}  # locality wins only while at most one attempt ahead


def test_placement_prefers_zone_of_previous_step() -> None:
    driven = members("a", "b", zone="west")
    driven.register("c", zone="east")
    driven.register("d", zone="east")
    for name in ("a", "b", "d"):
        driven.drain_member(name)
    driven.start(flow(task("x"), task("y", needs=("x",))))
    assert on(driven, "x") == "c"
    for name in ("a", "b", "d"):
        driven.drain_member(name, draining=False)
    driven.drain_member("c")
    driven.settle(driven.key("x"))
    assert on(driven, "y") == "d"


def test_resumed_run_keeps_queue_position_across_reload() -> None:
    """Regression: queue order depended on push order, so it differed after a reload."""
    driven = members("a", slots=1)
    driven.start(wide(2))
    driven.start(wide(2), "second")
    driven.pause(1)
    driven.unpause(1)
    order = []
    while driven.attempts:
        key = min(driven.attempts)
        order.append(key)
        if len(order) == 1:
            driven.reload()
        driven.settle(key)
    assert order == [(1, 0, 0), (1, 0, 1), (2, 0, 0), (2, 0, 1)]
    other = members("a", slots=1)
    other.start(wide(2))
    other.start(wide(2), "second")
    other.pause(1)
    other.unpause(1)
    for key in order:
        assert list(other.attempts) == [key]
        other.settle(key)


# The cluster's configuration


def test_quotas_bound_the_cluster() -> None:
    driven = members("a", "b")
    driven.configure(total=5, kinds=(("run", 1),), default_kind=3)
    runs = [Node(f"r{i}", RunAction("true")) for i in range(4)]
    driven.start(flow(*(task(f"n{i}") for i in range(8)), *runs))
    kinds = Counter(key[2] >= 8 for key in driven.attempts)
    assert kinds == {False: 3, True: 1}
    driven.configure(total=2)
    assert len(driven.attempts) == 4  # running attempts continue
    driven.settle(driven.key("n0"))
    assert len(driven.attempts) == 3
    driven.reload()
    driven.configure()
    assert len(driven.attempts) == 11
    driven.down("a")
    assert cluster_used(driven.engine.state.ledger) == len(driven.attempts) == 10


def test_queue_is_fifo_across_node_kinds() -> None:
    """The kind that sorts first must not starve others that share its slots."""
    driven = members("a", slots=1)
    driven.configure()
    driven.start(flow(task("p"), Node("r", RunAction("true")), task("q")))
    order = []
    while driven.attempts:
        (key,) = driven.attempts
        order.append(key[2])
        driven.settle(key)
    assert order == [0, 1, 2]


def test_starts_beyond_max_runs_are_rejected() -> None:
    driven = members("a")
    driven.configure(max_runs=1)
    driven.start(flow(task("x")))
    refused = driven.start(flow(task("x")), "second").refused
    assert refused == "there are as many live runs as the cluster's configuration allows"
    assert driven.start(flow(task("x"))).refused == "exists"
    driven.settle(driven.key("x"), "failed")
    assert driven.start(flow(task("x")), "second").refused is None
    assert driven.retry(1).refused == refused
    driven.settle(driven.key("x", 2))
    driven.drain()
    assert driven.retry(1).refused is None


def test_node_inherits_cluster_retry_policy() -> None:
    driven = members("a")
    driven.configure(retry_attempts=2, retry_backoff_ms=50)
    driven.reload()
    driven.start(flow(task("x"), task("y", retry=Retry(attempts=1), on_failure="continue")))
    driven.settle(driven.key("x"), "failed", jitter=2**32 - 1)
    driven.settle(driven.key("y"), "failed")
    assert driven.attempts == {}
    driven.timers(50)
    driven.settle(driven.key("x"), "failed")
    assert driven.ended == {"r": "failed"}


@pytest.mark.parametrize("config", [{}, {"total": 4, "kinds": (("run", 2),)}])
def test_the_configuration_survives_a_restart(config: dict[str, Any]) -> None:
    driven = members("a")
    driven.configure(**config)
    stored = driven.engine.state.meta.config
    assert stored == ClusterConfig(**config)
    driven.reload()
    assert driven.engine.state.meta.config == stored
    assert driven.apply(StartRun("r", "0" * 64, b"{}")).refused is not None
    assert cluster_limit(driven.engine.state.ledger) == (config.get("total") or None)


def test_apply_failure_during_member_loss_affects_only_one_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The faulty run is quarantined until the next loss ends its attempt. Other runs are rescheduled."""
    from graft.engine import steps

    driven = members("a", "b")
    driven.check = False
    driven.engine.strict = False
    driven.start(flow(task("x")))
    driven.start(flow(task("x")), "second")
    for run in (1, 2):
        assert on(driven, "x", run) == ("a", "b")[run - 1]
    driven.drain_member("b")
    driven.start(flow(task("x")), "third")
    assert on(driven, "x", 3) == "a"
    driven.drain_member("b", draining=False)
    repeat = steps.repeat

    def broken(s: Any, step: Any, reason: str, error: Any) -> None:
        assert step.run != 1
        repeat(s, step, reason, error)

    monkeypatch.setattr(steps, "repeat", broken)
    driven.down("a")
    assert driven.engine.state.runs[1].paused == "internal"
    assert on(driven, "x", 3) == "b"
    monkeypatch.undo()
    driven.forget("a")
    driven.unpause(1)
    assert on(driven, "x", 1) == "b"
    assert driven.engine.state.ledger.used("b") == 3
