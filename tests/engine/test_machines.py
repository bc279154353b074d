"""Step resource requirements and member capacity."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.engine.commands import PauseRun, RegisterMember, UnpauseRun
from graft.engine.scheduler import machines
from graft.engine.scheduler.fair_queue import STARVATION_THRESHOLD
from graft.plan.quantities import CPU, MEMORY, ONE_CPU, parse_amount, render_amount
from tests.simulators.engine.invariants import check
from tests.simulators.engine.runner import run_trial
from tests.simulators.engine.trial import draw
from tests.support.engines import EngineHarness, flow, task
from tests.support.matrices import sampled

GIB = 1 << 30
SOON = 5
ONE, TWO, ALL = (((CPU, n * ONE_CPU),) for n in (1, 2, 4))


def driven_on(*machines_of: str, cpu: int = 4, **more: int) -> EngineHarness:
    made = EngineHarness()
    for member in machines_of or ("a",):
        made.register(member, resources=tuple(sorted({CPU: cpu * ONE_CPU, **more}.items())))
    return made


def running(driven: EngineHarness) -> list[str]:
    """Return the member of each running attempt."""
    return sorted(attempt.member for attempt in driven.attempts.values())


def free(driven: EngineHarness, member: str = "a") -> int:
    """Return the number of unallocated CPUs."""
    state = driven.engine.state
    offered = dict(state.members[member].resources)[CPU]
    return (offered - state.ledger.machines.used(member).get(CPU, 0)) // ONE_CPU


def test_capacity_limits_running_steps() -> None:
    driven = driven_on(memory=4 * GIB)
    driven.start(flow(*(task(f"t{i}", resources=(*ONE, (MEMORY, 2 * GIB))) for i in range(4)), task("plain")))
    assert len(driven.attempts) == 3  # two fit in memory, and one needs no resources
    first = min(driven.attempts)
    driven.settle(first)
    assert len(driven.attempts) == 3
    for _ in range(4):
        driven.settle(min(driven.attempts))
    assert driven.ended == {"r": "succeeded"}
    assert free(driven) == 4


def test_steps_are_placed_on_members_with_capacity() -> None:
    driven = driven_on("a", "b")
    driven.start(flow(*(task(f"t{i}", resources=TWO) for i in range(5))))
    assert running(driven) == ["a", "a", "b", "b"]


def test_dead_member_releases_resources() -> None:
    driven = driven_on()
    driven.start(flow(task("t", resources=ALL)))
    driven.down("a")
    assert driven.attempts == {}
    driven.register("a", resources=ALL)
    assert running(driven) == ["a"]
    driven.reload()
    assert free(driven) == 0


def test_unplaceable_step_reports_requirements_and_waits() -> None:
    driven = driven_on("a", "b", gpu=1)
    driven.start(flow(task("t", resources=((CPU, 8500), ("gpu", 1)))))
    (step,) = driven.engine.state.steps.values()
    assert step.reason == "unplaceable: no live member has cpu=8.5; the most that one has is cpu=4"
    driven.register("c", resources=((CPU, 16 * ONE_CPU), ("gpu", 1)))
    assert running(driven) == ["c"]


def test_queued_step_reports_exhausted_resource() -> None:
    driven = driven_on()
    driven.start(flow(task("a", resources=ONE), task("b", resources=ALL)))
    reason = "it needs cpu=4, which is more than is free on a"
    assert driven.engine.explain(driven.key("b")) == reason


def test_slot_and_resources_must_be_on_same_member() -> None:
    driven = EngineHarness(slots=(("*", 1),))
    driven.register("a", resources=ALL)
    driven.start(flow(task("plain")))
    driven.register("b", (("*", 2),), resources=TWO)
    driven.start(flow(task("t", resources=TWO)), "first")
    driven.start(flow(task("t", resources=TWO)), "second")
    (waiting,) = (key for key, step in driven.engine.state.steps.items() if step.status == "queued")
    assert driven.engine.explain(waiting) == "it needs cpu=2, which is more than is free on b"


def test_lowered_capacity_only_blocks_new_attempts() -> None:
    driven = driven_on()
    driven.start(flow(*(task(f"t{i}", resources=TWO) for i in range(3))))
    registration = RegisterMember("a", driven.incarnations["a"], driven.slots, resources=TWO, **driven.stamp())
    driven.apply(registration)
    assert len(driven.attempts) == 2
    driven.settle(min(driven.attempts))
    assert len(driven.attempts) == 1
    driven.settle(min(driven.attempts))
    assert len(driven.attempts) == 1


# Large steps among small ones


def starve(driven: EngineHarness, runs: int) -> int:
    """Keep submitting small steps, and return how many start before a large one."""
    small = flow(task("small", resources=ONE))
    for number in range(4):
        driven.start(small, f"s{number}")
    driven.start(flow(task("large", resources=ALL)), "large")
    (large,) = set(driven.engine.state.steps) - set(driven.attempts)
    for number in range(4, runs):
        driven.start(small, f"s{number}")
        driven.settle(min(driven.attempts))
        if large in driven.attempts:
            return number
    return runs


def test_stream_of_small_steps_does_not_starve_large_step() -> None:
    driven = driven_on()
    passed = starve(driven, 3 * STARVATION_THRESHOLD)
    assert STARVATION_THRESHOLD // 4 < passed < STARVATION_THRESHOLD + 10  # overtaken, but not indefinitely
    assert running(driven) == ["a"]
    driven.settle(min(driven.attempts))
    assert len(driven.attempts) == 4


def waiting_for_its_machine(*members: str) -> EngineHarness:
    """Starve the step `large` until member `a` is reserved for it."""
    driven = driven_on(*members)
    driven.start(flow(*(task(f"t{i}", resources=ONE) for i in range(4 * len(members)))), "first")
    driven.start(flow(task("large", resources=ALL)), "large")
    for number in range(SOON):
        driven.start(flow(task("small", resources=ONE)), f"s{number}")
    driven.settle(next(key for key, out in sorted(driven.attempts.items()) if out.member == "a"))
    assert set(driven.engine.state.ledger.machines.reserved) == {"a"}
    return driven


@pytest.fixture
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the starvation threshold so that tests need fewer runs."""
    monkeypatch.setattr(machines, "STARVATION_THRESHOLD", SOON)


@pytest.mark.usefixtures("soon")
def test_reservation_is_explained_and_does_not_block_plain_steps() -> None:
    driven = waiting_for_its_machine("a")
    state = driven.engine.state
    (large,) = state.ledger.machines.reserved.values()
    small = next(key for key, step in state.steps.items() if step.status == "queued" and key != large)
    assert driven.engine.explain(large) == "it needs cpu=4, which is more than is free on a; a is reserved for it"
    assert driven.engine.explain(small) == "a is reserved for a larger step"
    before = len(driven.attempts)
    driven.start(flow(task("plain")), "plain")
    assert len(driven.attempts) == before + 1
    driven.reload()
    assert state.ledger.machines.reserved == driven.engine.state.ledger.machines.reserved


@pytest.mark.usefixtures("soon")
@pytest.mark.parametrize("what", ["cancel", "drain", "down"])
def test_reservation_is_released_when_step_or_member_leaves(what: str) -> None:
    driven = waiting_for_its_machine("a", "b")
    ((run, *_),) = driven.engine.state.ledger.machines.reserved.values()
    if what == "cancel":
        driven.cancel(run)
    elif what == "drain":
        driven.drain_member("a")
    else:
        driven.down("a")
    assert "a" not in driven.engine.state.ledger.machines.reserved
    check(driven.engine.state)


MOVES = (*["small", "large", "settle"] * 2, "settle", "cancel", "pause", "go_on", "drain", "die", "reload")


@pytest.mark.slow
@sampled(25, st.lists(st.tuples(st.sampled_from(MOVES), st.integers(0, 99)), min_size=20, max_size=80))
def test_reservations_never_leak(moves: list[tuple[str, int]]) -> None:
    """Invariants hold after each operation, and every run eventually finishes."""
    driven = driven_on("a", "b")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(machines, "STARVATION_THRESHOLD", 3)
        for number, (move, n) in enumerate(moves):
            do(driven, move, n, number)
        for member in "ab":
            driven.drain_member(member, False)
        for run in driven.engine.state.live_runs():
            driven.apply(UnpauseRun(run.no, **driven.stamp()))
        while driven.attempts:
            driven.settle(min(driven.attempts))
    assert driven.engine.state.live_runs() == []


def do(driven: EngineHarness, move: str, n: int, number: int) -> None:
    runs, member = driven.engine.state.live_runs(), "ab"[n % 2]
    match move:
        case "small" | "large":
            needs = ALL if move == "large" else (ONE, TWO)[n % 2]
            driven.start(flow(task("t", resources=needs)), f"r{number}")
        case "settle" if driven.attempts:
            driven.settle(sorted(driven.attempts)[n % len(driven.attempts)])
        case "cancel" if runs and runs[n % len(runs)].no not in {key[0] for key in driven.attempts}:
            driven.cancel(runs[n % len(runs)].no)
        case "pause" if runs:
            driven.apply(PauseRun(runs[n % len(runs)].no, "person", **driven.stamp()))
        case "go_on" if runs:
            driven.apply(UnpauseRun(runs[n % len(runs)].no, **driven.stamp()))
        case "drain":
            driven.drain_member(member, n % 3 > 0)
        case "die":
            driven.register(member, resources=ALL)
        case "reload":
            driven.reload()


@pytest.mark.parametrize("seed", range(10))
def test_reservations_hold_under_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulated runs are too short to reach the starvation threshold, so it is set to zero."""
    monkeypatch.setattr(machines, "STARVATION_THRESHOLD", 0)
    assert run_trial(draw(seed)).text == ""


# Amounts


@pytest.mark.parametrize(
    ("name", "written", "amount", "shown"),
    [
        ("cpu", 2, 2000, "2"),
        ("cpu", 0.5, 500, "0.5"),
        ("cpu", 0.0001, 1, "0.001"),
        ("memory", "4GiB", 4 * GIB, "4GiB"),
        ("memory", "1536 MiB", 3 * GIB // 2, "1.5GiB"),
        ("memory", "512B", 512, "512B"),
        ("gpu", 2, 2, "2"),
    ],
)
def test_amounts(name: str, written: object, amount: int, shown: str) -> None:
    assert parse_amount(name, written) == amount
    assert render_amount(name, amount) == shown


@given(st.sampled_from(["cpu", "memory", "gpu"]), st.integers(0, 2**50))
def test_rendered_amount_never_rounds_up(name: str, amount: int) -> None:
    shown = render_amount(name, amount)
    read = amount if name == "cpu" else parse_amount(name, shown if name == "memory" else int(shown))
    assert read <= amount


@pytest.mark.parametrize(
    ("name", "value"),
    [("cpu", "2"), ("cpu", -1), ("cpu", float("inf")), ("memory", 4), ("memory", "4"), ("memory", "x"), ("gpu", 0.5)],
)
def test_invalid_amount_is_rejected(name: str, value: object) -> None:
    with pytest.raises(ValueError, match=r"number|size|integer"):
        parse_amount(name, value)
