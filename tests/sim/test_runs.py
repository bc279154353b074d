"""Complete Raft simulations: determinism, invariants, replay, shrinking and generated plans."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from graft.sim.faults import Fault
from graft.sim.network import Rates
from tests.sim.traces import first_divergence
from tests.simulators.__main__ import main, replay_command
from tests.simulators.raft.bugbank import BY_NAME, hunt, planted
from tests.simulators.raft.bugbank import regressions as found
from tests.simulators.raft.chaos import INJECTORS
from tests.simulators.raft.faults import (
    GAPS,
    KINDS,
    SECOND,
    SimulationPlan,
    draw,
    draw_nearly_full,
    draw_slow_link,
    loads,
    span,
)
from tests.simulators.raft.phases import run
from tests.simulators.raft.shrink import shrink
from tests.simulators.raft.sweep import (
    MIN_SEEDS_FOR_COVERAGE,
    MIN_SEEDS_FOR_RARE,
    RARE,
    REQUIRED,
    Summary,
    run_seeds,
    sweep,
)
from tests.support.matrices import release_unless, sampled, sizes

ROOT = Path(__file__).parent.parent.parent
REGRESSIONS = [
    line.split("  # ")
    for line in (Path(__file__).parent / "regressions.txt").read_text().splitlines()
    if line and not line.startswith("#")
]


# Determinism


def _hashes(seeds: list[int], hash_seed: str) -> list[str]:
    script = (
        "import sys; from tests.simulators.raft.faults import draw; from tests.simulators.raft.phases import run\n"
        "print(*(run(draw(int(seed))).trace_hash for seed in sys.argv[1:]))"
    )
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    command = [sys.executable, "-c", script, *map(str, seeds)]
    return subprocess.run(command, env=environment, check=True, capture_output=True, text=True, cwd=ROOT).stdout.split()


@pytest.mark.slow
@sizes("count", 4, 30)
def test_trace_is_independent_of_the_hash_seed(count: int) -> None:
    seeds = list(range(900, 900 + count))
    one, other = _hashes(seeds, "1"), _hashes(seeds, "4242")
    assert len(set(one)) == len(seeds)
    assert one == other, [seed for seed, a, b in zip(seeds, one, other, strict=True) if a != b]
    assert one[:3] == [run(draw(seed)).trace_hash for seed in seeds[:3]]


def test_a_run_does_not_depend_on_the_one_before() -> None:
    first = run(draw(5), keep_trace=None)
    run(draw(6))
    again = run(draw(5), keep_trace=None)
    assert first_divergence(list(first.records), list(again.records)) == ""
    assert first.trace_hash == again.trace_hash
    assert first.events == again.events


# Invariants


@pytest.mark.slow
@pytest.mark.parametrize("first", release_unless(range(0, 80, 20), lambda first: first == 20))
def test_invariants_hold_for_sample_seeds(first: int) -> None:
    summary = run_seeds(range(first, first + 20))
    assert summary.failures == []
    assert summary.events > 10_000


@pytest.mark.slow
@sizes("count", 6, 60)
def test_invariants_hold_with_nearly_full_stores(count: int) -> None:
    summary = run_seeds(range(count), draw_nearly_full)
    assert summary.failures == []
    assert summary.fired["disk.nearly_full"]
    assert summary.fired["snapshot.installed"]


@pytest.mark.slow
@sizes("count", 6, 60)
def test_followers_catch_up_over_slow_links(count: int) -> None:
    summary = run_seeds(range(count), draw_slow_link)
    assert summary.failures == []
    assert summary.fired["reached.slow_link"]


def test_only_the_nearly_full_variant_has_nearly_full_stores() -> None:
    """Saved seeds keep their plans."""
    for seed in range(50):
        assert draw(seed) == evolve(draw_nearly_full(seed), nearly_full=False)


@pytest.mark.slow
@pytest.mark.parametrize("kind", sorted(INJECTORS))
def test_each_fault_fires_and_is_survived(kind: str) -> None:
    """The fault is injected repeatedly into a cluster that takes snapshots and changes versions."""
    group, _, name = kind.partition(".")
    high = span(group, name)[1]
    for seed in range(20):
        faults = tuple(Fault(kind, at * SECOND // 2, high * 500, seed + at) for at in range(1, 8))
        programs = "2" if kind == "version.downgrade" else "1"
        leases = kind.startswith("clock.lease")
        plan = SimulationPlan(
            seed,
            safety_us=4 * SECOND,
            retain=2,
            chunk_bytes=300,
            programs=programs,
            lease_reads=leases,
            faults=faults,
        )
        result = run(plan)
        assert result.ok, f"{result.rule}: {result.text}\n{replay_command(plan)}"
        if result.fired.get(kind):
            return
    pytest.fail(f"{kind} never struck")


def test_outdated_binary_stops_and_its_replacement_continues() -> None:
    """A member is downgraded while the new version is being enabled.

    A single fault does both, because two independent faults never coincided in 20,000 seeds.
    """
    for seed in range(30):
        fault = Fault("version.downgrade", SECOND, 20_000, seed)
        result = run(SimulationPlan(seed, safety_us=3 * SECOND, programs="2", faults=(fault,)))
        assert result.ok, f"{result.rule}: {result.text}\n{replay_command(result.plan)}"
        if result.fired.get("stopped.version"):
            return
    pytest.fail("no program was ever too old")


def test_message_reordering_is_not_reported_as_a_leak() -> None:
    """Reordering delays a burst until the next heartbeat, here several times in a row."""
    result = run(draw(4297))
    assert result.ok, f"{result.rule}: {result.text}"
    assert result.fired["reached.drill"]


def test_sole_voter_may_crash_between_replay_and_commit() -> None:
    """The stored state then legitimately covers an entry that no core has committed."""
    faults = (
        Fault("process.crash_at_write", 563_007, 93_385, 296157893766),
        Fault("membership.compact", 676_672, 0, 863316810885),
        Fault("process.crash", 962_049, 0, 470982114632),
        Fault("membership.compact", 1_066_260, 0, 940476237998),
        Fault("process.crash_at_sync", 1_391_854, 10_139, 639606557861),
        Fault("process.crash_at_sync", 1_854_823, 0, 975776061707),
    )
    plan = SimulationPlan(
        732909,
        voters=1,
        safety_us=1_900_733,
        faults=faults,
        disk_us=20_000,
        apply_us=100_000,
        clients=5,
        think_us=10_000,
        retain=2,
        held_bytes=0,
        silence_seconds=0.0,
    )
    result = run(plan)
    assert result.ok, f"{result.rule}: {result.text}\n{replay_command(result.plan)}"


def test_unhealed_voters_do_not_cause_a_false_slow_burst() -> None:
    """A voter joined after the quorum to heal was chosen, so it was no longer a quorum."""
    result = run(draw(9252))
    assert result.ok, f"{result.rule}: {result.text}"


def test_leadership_may_transfer_while_a_lease_read_is_pending() -> None:
    """A removed leader transferred leadership. The read was requested earlier, so it is not stale."""
    assert run(draw(266854729677)).ok


@pytest.mark.slow
@pytest.mark.parametrize(("plan", "reason", "bug"), REGRESSIONS, ids=[reason for _, reason, _ in REGRESSIONS])
def test_regression_plan_passes(plan: str, reason: str, bug: str) -> None:
    result = run(loads(plan))
    assert result.ok, f"{result.rule}: {result.text}\n{replay_command(result.plan)}"


@pytest.mark.release
@pytest.mark.parametrize(("plan", "reason", "bug"), REGRESSIONS, ids=[reason for _, reason, _ in REGRESSIONS])
def test_regression_plan_fails_only_with_its_bug(plan: str, reason: str, bug: str) -> None:
    with planted(BY_NAME[bug]):
        assert not run(loads(plan)).ok


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(4285, id="a disk is wiped that a configuration needs which is only in memory yet"),
        pytest.param(17337, id="who is healed is chosen while a configuration is only in memory"),
        pytest.param(14252, id="a member that holds the log is replaced under its id"),
    ],
)
def test_former_false_positives_pass(seed: int) -> None:
    result = run(draw(seed))
    assert result.ok, f"{result.rule}: {result.text}"


def test_every_regression_has_a_plan() -> None:
    assert [bug for _, _, bug in REGRESSIONS] == [bug.name for bug in found.BUGS]


def test_fault_free_cluster_makes_progress() -> None:
    result = run(SimulationPlan(1, safety_us=4 * SECOND, clients=4, think_us=5_000))
    assert result.ok
    assert set(result.fired) <= {"client.timeout", "client.elsewhere", "disk.unsynced_lost", "reached.drill"}
    assert result.events > 500


# Generated plans

_FAULTS = st.builds(
    Fault,
    st.sampled_from(sorted(INJECTORS)),
    st.integers(200_000, 4 * SECOND),
    st.integers(10_000, 2 * SECOND),
    st.integers(0, 2**32),
)
_RATES = st.builds(
    Rates,
    drop=st.integers(0, 300),
    duplicate=st.integers(0, 500),
    delay_us=st.sampled_from([500, 5_000, 20_000]),
    queue=st.sampled_from([2, 20, 1_000_000]),
)
_PLANS = st.builds(
    SimulationPlan,
    seed=st.integers(0, 2**32),
    voters=st.integers(1, 7),
    learners=st.integers(0, 1),
    safety_us=st.just(4 * SECOND),
    max_events=st.just(1_200),
    faults=st.lists(_FAULTS, max_size=12).map(lambda f: tuple(sorted(f, key=lambda x: x.delay_us))),
    rates=_RATES,
    disk_us=st.sampled_from([200, 5_000, 20_000]),
    torn=st.sampled_from([0, 400]),
    clients=st.integers(1, 5),
    think_us=st.sampled_from([10_000, 60_000]),
    retain=st.sampled_from([2, 20, 10_000]),
    append_entries=st.sampled_from([1, 3, 1024]),
    chunk_bytes=st.sampled_from([60, 256 * 1024]),
    held_bytes=st.sampled_from([0, 200, 512 * 1024 * 1024]),
    silence_seconds=st.sampled_from([0.0, 0.3, 30.0]),
    nearly_full=st.booleans(),
    # The catch-up check sends 2 MB, and simulates every heartbeat until they have arrived.
    bandwidth=st.just(0) | st.integers(30_000, 10**9),
)


@pytest.mark.slow
@sampled(40, _PLANS)
def test_invariants_hold_for_any_plan(plan: SimulationPlan) -> None:
    result = run(plan)
    assert result.ok, f"{result.rule}: {result.text}\n{replay_command(plan)}"


@given(_PLANS)
def test_plan_round_trips_as_one_line(plan: SimulationPlan) -> None:
    line = plan.dumps()
    assert "\n" not in line
    assert loads(line) == plan


def test_every_fault_kind_is_drawn_and_has_an_injector() -> None:
    known = [(group, kind) for table in (KINDS, GAPS) for group, kinds in table.items() for kind in kinds]
    assert {f"{group}.{kind}" for group, kind in known} == set(INJECTORS)
    assert len(known) == len(INJECTORS)
    drawn = {fault.kind for seed in range(400) for fault in draw(seed).faults}
    assert drawn == set(INJECTORS)


def test_faults_have_independent_rngs() -> None:
    plan = draw(3)
    assert len(plan.faults) > 1
    fault = plan.faults[-1]
    assert evolve(plan, faults=(fault,)).faults[0].rng().u64() == fault.rng().u64()


# Replay, shrinking and sweeps


@pytest.mark.slow
@pytest.mark.parametrize(("runs", "max_faults"), [(8, 99), pytest.param(600, 3, marks=pytest.mark.release)])
def test_failure_shrinks_and_replays(capsys: pytest.CaptureFixture[str], runs: int, max_faults: int) -> None:
    bug = BY_NAME["4"]
    result = hunt(bug, 0, 100)
    assert result is not None
    with planted(bug):
        small = shrink(result, runs=runs)
    assert small.rule == result.rule
    assert len(small.plan.faults) <= min(max_faults, len(result.plan.faults) - 1)
    assert len(result.plan.faults) > 3
    assert json.loads(small.plan.dumps())["seed"] == result.plan.seed
    assert main(["--replay", small.plan.dumps(), "--bug", "4"]) == 1
    printed = capsys.readouterr().out
    assert f"{small.rule}: " in printed
    assert replay_command(small.plan, "4") in printed
    assert main(["--replay", small.plan.dumps()]) == 0


def test_passing_run_cannot_be_shrunk() -> None:
    with pytest.raises(ValueError, match="nothing to shrink"):
        shrink(run(SimulationPlan(1, safety_us=SECOND)))


@pytest.mark.slow
@sizes("count", 4, 30)
@pytest.mark.release
def test_sweep_is_independent_of_process_count(count: int) -> None:
    one, two = sweep(range(count), 1), sweep(range(count), 2)
    assert (one.seeds, one.events, one.fired) == (two.seeds, two.events, two.fired)
    assert one.failures == two.failures == []


def test_sweep_reports_faults_that_never_fired() -> None:
    summary = Summary(seeds=MIN_SEEDS_FOR_COVERAGE)
    assert set(summary.missing()) == REQUIRED - RARE
    summary.seeds = MIN_SEEDS_FOR_RARE
    assert set(summary.missing()) == REQUIRED
    summary.fired.update(dict.fromkeys(REQUIRED - {"disk.torn"}, 1))
    assert summary.missing() == ["disk.torn"]
    summary.seeds = 3
    assert summary.missing() == []


@pytest.mark.release
def test_the_command_line_sweeps(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    assert main(["--seeds", "0:5", "--quiet"]) == 0
    assert "5 seeds" in capsys.readouterr().out
    monkeypatch.setattr("os.urandom", lambda size: b"\x07" * size)
    assert main(["--fresh", "2", "--quiet"]) == 0
    assert "2 seeds" in capsys.readouterr().out
