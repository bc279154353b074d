"""Flow simulation finds the bugs in faulty flows and none in correct ones."""

from __future__ import annotations

import logging
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from graft.errors import UsageError
from graft.plan.sim_settings import (
    FAULT_CLASSES,
    FAULTS,
    INVARIANT_KINDS,
    KEY,
    MEASURES,
    RUN_FAULTS,
    TARGETED_FAULTS,
    TASK_FAULTS,
)
from graft.sim.flow.faults import DURATIONS, STEP_FAULTS
from graft.sim.flow.invariants import RULES
from graft.sim.flow.scenarios import draw_trial
from graft.sim.flow.sweep import FlowSimulator, FlowSweep, run_seeds
from graft.sim.flow.world import FlowResult, FlowTrial, FlowWorld
from graft.sim.tiers import CORE, choose_tier, make_tier
from graft.testing import simulate
from graft.testing.simulation import TestedFlow
from graft_dsl import compile_file
from tests.sim.real_flows import small_working_directory  # noqa: F401
from tests.simulators.engine import invariants
from tests.support.matrices import release_unless, sizes

GALLERY = Path(__file__).resolve().parents[2] / "examples" / "sim-gallery"
FAULTY = {
    "billed-early": "at_end",
    "double-charge": "repeated",
    "double-load": "not_idempotent",
    "hasty-deadline": "cut_short",
    "hidden-charge": "always",
    "kept-lock": "at_end",
    "late-reminder": "at_end",
    "left-out": "at_end",
    "lost-count": "at_end",
    "lost-refund": "left_behind",
    "missing-receipt": "no_end",
    "narrow-pool": "calm",
    "no-answer": "no_end",
    "pool-deadlock": "no_end",
    "quick-approval": "always",
    "short-timeout": "calm",
    "two-letters": "always",
    "two-migrations": "always",
    "two-releases": "repeated",
    "two-schedules": "always",
    "unapproved-post": "always",
    "wrong-refund": "wrong_undo",
    "wrong-report": "always",
}
SEEDS = 100  # enough to find each bug


def simulator(path: Path) -> FlowSimulator:
    compiled = compile_file(path)
    return FlowSimulator.of(
        compiled.plan, compiled.simulation, make_tier(choose_tier(None, compiled.simulation) or CORE)
    )


def written(tmp_path: Path, text: str) -> FlowSimulator:
    (tmp_path / "flow.toml").write_text(text)
    return simulator(tmp_path / "flow.toml")


def test_the_gallery_is_complete() -> None:
    assert {path.stem for path in GALLERY.glob("*.toml")} == {*FAULTY, *(f"{name}.fixed" for name in FAULTY)}
    readme = (GALLERY / "README.md").read_text()
    assert {name for name in FAULTY if f"\n| `{name}` | " not in readme} == set()


@pytest.mark.matrix
@pytest.mark.parametrize("name", release_unless(FAULTY, lambda name: name != "narrow-pool"))
def test_gallery_bug_is_found_and_shrunk(name: str) -> None:
    sim = simulator(GALLERY / f"{name}.toml")
    result = next(result for result in run_seeds(sim, range(SEEDS), 1) if result.findings)
    assert [finding.rule for finding in result.findings] == [FAULTY[name]]
    small = sim.shrink(result, result.findings[0])
    assert len(small.struck) <= 2
    variant = [small.trial.variant.name] if small.trial.variant else []
    again = sim.run_seed(result.trial.seed, frozenset([*variant, *small.struck]))
    assert (again.findings, again.trace_hash) == (small.findings, small.trace_hash)


@pytest.mark.matrix
@pytest.mark.parametrize("name", FAULTY)
@sizes("seeds", 3, 15)
def test_fixed_flow_has_no_findings(name: str, seeds: int) -> None:
    results = [
        result for result in run_seeds(simulator(GALLERY / f"{name}.fixed.toml"), range(seeds), 1) if result.findings
    ]
    assert [(result.trial.seed, result.findings) for result in results] == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("[nodes.pay]\nhttp = { method = 'POST', url = 'https://x.example' }\nretry = {}", "repeated"),
        (
            "[nodes.a]\nrun = 'a'\neffect = 'idempotent'\nundo = { run = 'b' }\n[nodes.pay]\nneeds = ['a']\n"
            "http = { method = 'POST', url = 'https://x.example' }\n[nodes.c]\nneeds = ['pay']\nrun = 'c'",
            "left_behind",
        ),
        ("timeout = '5s'\n[nodes.a]\nrun = 'a'\nretry = { attempts = 9 }", "cut_short"),
        ("[nodes.g]\ntimeout = '5s'\n[nodes.g.nodes.a]\nrun = 'a'\nretry = { attempts = 9 }", "cut_short"),
        ("[nodes.a]\nwait = 'signal'\nsignal = 'go'", "no_end"),
        ("timeout = '1s'\n[nodes.a]\nsleep = '5s'", "calm"),
    ],
)
def test_common_bugs_are_found_without_declared_invariants(tmp_path: Path, text: str, rule: str) -> None:
    results = run_seeds(written(tmp_path, text), range(SEEDS), 1)
    assert any(finding.rule == rule for result in results for finding in result.findings)


@pytest.mark.release
@pytest.mark.parametrize("deadline", ["", "timeout = '5s'"])
def test_unlimited_retries_end_with_the_fault_or_the_deadline(tmp_path: Path, deadline: str) -> None:
    text = f"{deadline}\n[nodes.a]\nrun = 'a'\nretry = {{ attempts = 'unlimited' }}"
    results = list(run_seeds(written(tmp_path, text), range(40), 1))
    assert "cut_short" not in {finding.rule for result in results for finding in result.findings}
    assert 2 < max(result.fired.get("step_error", 0) for result in results) < 100


@pytest.mark.parametrize(
    "text",
    [
        "[nodes.g]\ntimeout = '5s'\n[nodes.g.nodes.a]\nrun = 'a'\nretry = { attempts = 9 }\ntotal_timeout = '4s'",
        "[nodes.a]\nwait = 'signal'\nsignal = 'go'\n[sim.mock.a]\nfails = { no_answer = 0 }",
    ],
)
@sizes("seeds", 10, 40)
def test_declared_intent_suppresses_findings(tmp_path: Path, text: str, seeds: int) -> None:
    assert [result.findings for result in run_seeds(written(tmp_path, text), range(seeds), 1) if result.findings] == []


def test_long_sleep_takes_few_events(tmp_path: Path) -> None:
    sim = written(tmp_path, "[nodes.rest]\nsleep = '30d'\n[nodes.ring]\nneeds = ['rest']\nrun = 'ring'")
    assert sim.baseline.status == "succeeded"
    assert sim.baseline.story[-1].at_us > 30 * 86_400 * 1_000_000
    assert sim.baseline.events < 300


def test_timers_fire_on_time_after_a_time_skip(tmp_path: Path) -> None:
    scene = written(tmp_path, "[nodes.a]\nrun = 'a'").scenario
    cluster, rang = FlowWorld(scene, FlowTrial(0)).cluster, list[int]()
    for seconds in (10, 10.1):
        cluster.after(int(seconds * 1_000_000), lambda: rang.append(cluster.now_us))
    cluster.skip(10_000_000)
    cluster.heap.run_until(200_000)
    assert rang == [10_000_000, 10_100_000]


@pytest.mark.release
def test_members_converge_under_faults(tmp_path: Path) -> None:
    text = "[nodes.list]\nvalue = [1, 2, 3]\n[nodes.pack]\nfor_each = '${ list.out }'\nrun = 'pack'\nretry = {}"
    sim = written(tmp_path, text)
    for seed in range(25):
        world = FlowWorld(sim.scenario, draw_trial(seed, sim.profile, ("crash", "outage", "pause", "torn_write")))
        assert world.simulate().status == "succeeded"
        processes = world.cluster.processes.values()
        world.cluster.run_until(
            lambda processes=processes: (
                all(member_process.alive and not member_process.is_paused for member_process in processes)  # type: ignore[misc]
                and len({member_process.applied for member_process in processes}) == 1
            )
        )
        assert len({member_process.orchestrator.engine.state_hash() for member_process in processes}) == 1
        for process in processes:
            invariants.check(process.orchestrator.engine.state)


def test_simulated_operator_resolves_uncertain_steps(tmp_path: Path) -> None:
    sim = written(tmp_path, "[nodes.pay]\nrun = 'pay'\neffect = 'once'\n[sim]\nfaults = ['lost_reply', 'outage']")
    results = list(run_seeds(sim, range(30), 1))
    assert {result.status for result in results} == {"succeeded"}
    assert any(result.helped == ("pay",) for result in results)
    assert [result.findings for result in results if result.findings] == []


def test_mock_failures_can_be_disabled_individually(tmp_path: Path) -> None:
    sim = written(tmp_path, "[nodes.a]\nrun = 'a'\nretry = { attempts = 9 }\n[sim.mock.a]\nfails = { 'exit.7' = 0.6 }")
    seed = next(result.trial.seed for result in run_seeds(sim, range(50), 1) if {"a#1", "a#2"} <= set(result.struck))
    assert set(sim.run_seed(seed, frozenset({"a#2"})).struck) <= {"a#2"}
    assert sim.run_seed(seed, frozenset()).struck == ()


def test_simulation_does_not_affect_logging(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Simulations may run alongside tests that inspect warnings."""
    levels = _levels()
    list(run_seeds(written(tmp_path, "graft = 1\nname = 'f'\n[nodes.nap]\nsleep = '1h'\n"), range(5), 1))
    assert levels.items() <= _levels().items()
    assert caplog.text == ""


def test_members_with_different_states_are_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sim = written(tmp_path, "[nodes.a]\nrun = 'a'\n[nodes.b]\nrun = 'b'\nneeds = ['a']\n[sim]\nmembers = 3")
    monkeypatch.setattr("graft.engine.engine.Engine.state_hash", lambda engine: id(engine))
    (finding,) = sim.replay(sim.baseline.trial).findings
    assert "diverged after entry" in finding.text


@pytest.mark.release
def test_states_are_hashed_rarely_but_compared_at_the_end(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sim = written(tmp_path, "[nodes.a]\nrun = 'a'\nrepeat = { until = 'index == 80', max = 100 }\n[sim]\nmembers = 3")
    trial = sim.baseline.trial
    hashed = []

    def state_hash(engine):
        hashed.append(engine.applied)
        return id(engine) if engine.applied == last else 0

    monkeypatch.setattr("graft.engine.engine.Engine.state_hash", state_hash)
    last = None
    assert not sim.replay(trial).findings
    last = max(hashed)
    assert len([index for index in set(hashed) if index > 64]) < 12 < last - 128
    (finding,) = sim.replay(trial).findings
    assert f"diverged after entry {last}" in finding.text


def _levels() -> dict[str, int]:
    logs = logging.root.manager.loggerDict
    return {name: log.level for name, log in logs.items() if isinstance(log, logging.Logger)}


def test_fault_and_invariant_tables_are_consistent() -> None:
    assert set(DURATIONS) | STEP_FAULTS | {"no_answer", *TASK_FAULTS, *RUN_FAULTS, *TARGETED_FAULTS} == set(FAULTS)
    assert sorted(name for names in FAULT_CLASSES.values() for name in names) == sorted(FAULTS)
    assert not set(RULES) & set(INVARIANT_KINDS)
    assert {measure.steps for measure in MEASURES.values()} == {1, 2}
    assert [name for name, measure in MEASURES.items() if KEY in measure.takes] == ["overlap"]


def test_fault_class_expands_to_the_faults_of_the_tier(tmp_path: Path) -> None:
    sim = written(tmp_path, "[nodes.a]\nrun = 'a'\n[sim]\nfaults = ['disks', 'people', 'crash']")
    assert sim.kinds == ("torn_write", "no_answer", "crash")
    sweep = FlowSweep()
    for result in run_seeds(sim, range(20), 1):
        sweep.add(result)
    assert set(sweep.fired) == {"torn_write", "crash"}
    assert sim.coverage_gaps(sweep) == ["the fault `people` was never injected"]


def test_single_member_skips_multi_member_faults(tmp_path: Path) -> None:
    (tmp_path / "flow.toml").write_text("[nodes.a]\nrun = 'a'")
    for tier, faults in (("core", ["partition"]), ("full", ["rotten_entry", "torn_write"])):
        sim = TestedFlow.of(tmp_path / "flow.toml", 1, faults, tier).simulator
        assert [result.findings for result in run_seeds(sim, range(15), 1) if result.findings] == []


def test_always_is_checked_when_a_step_starts(tmp_path: Path) -> None:
    """`ship` starts too early, but the invariant holds again by the time it takes effect."""
    text = """
        [nodes]
        charge.run = "charge"
        ship.run = "ship"
        [sim]
        mock = { charge.latency = "10ms", ship.latency = "1h" }
        invariant = [{ always = "attempts('ship') == 0 or count('charge') == 1" }]
    """
    assert [finding.rule for finding in written(tmp_path, text).baseline.findings] == ["always"]


def test_a_simulated_test_cannot_pass_without_being_run() -> None:
    async def never_awaited(run: FlowResult) -> None: ...

    with pytest.raises(UsageError, match="`never_awaited` is `async`"):
        simulate(GALLERY / "double-charge.toml")(never_awaited)  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="there are no seeds"):
        simulate(GALLERY / "double-charge.toml", seeds=0).play()


def test_faults_may_be_named_as_on_the_command_line() -> None:
    sweep = simulate(GALLERY / "double-charge.fixed.toml", seeds=20, faults="crash,lost_reply").play()
    assert set(sweep.fired) == {"crash", "lost_reply"}


def test_any_test_error_includes_a_replay_command() -> None:
    with pytest.raises(KeyError) as raised:
        simulate(GALLERY / "double-charge.fixed.toml", seeds=[7]).play(lambda run: run.world["bank"])
    assert re.match(r"graft sim \S+ --seed 7", raised.value.__notes__[0])


def test_simulate_reports_counterexamples_and_usage_errors() -> None:
    assert simulate(GALLERY / "double-charge.fixed.toml", seeds=3).play().seeds == 3
    for members in (-1, 0, 8):
        with pytest.raises(UsageError, match=f"expected 1 to 7 simulated members, got {members}"):
            simulate(GALLERY / "double-charge.fixed.toml", members=members).play()
    with pytest.raises(AssertionError, match=r"^`charge` took effect twice") as raised:
        simulate(GALLERY / "double-charge.toml", faults=["lost_reply"]).play()
    assert "its reply will be lost" in str(raised.value)
    assert str(raised.value).splitlines()[-1].strip().startswith("graft sim ")
    with pytest.raises(AssertionError, match="the fault `no_answer` was never injected"):
        simulate(GALLERY / "double-charge.fixed.toml", seeds=3, faults=["no_answer"]).play()
    with pytest.raises(UsageError, match="unknown fault `lightning`"):
        simulate(GALLERY / "double-charge.toml", faults=["lightning"]).play()


@simulate(GALLERY / "double-charge.fixed.toml", seeds=5, faults=["lost_reply"])
def test_a_decorated_test_is_given_each_run(tmp_path: Path, run: FlowResult) -> None:
    assert tmp_path.is_dir()
    assert run.course.steps[0] == "charge"


def test_decorated_test_failure_is_shrunk() -> None:
    @simulate(GALLERY / "lost-refund.fixed.toml", seeds=60, faults=["crash", "step_error"])
    def the_run_succeeds(run: FlowResult) -> None:
        assert run.status == "succeeded", "it is undone"

    with pytest.raises(AssertionError, match=r"^test_flows.py, line \d+: it is undone") as raised:
        the_run_succeeds()
    last = str(raised.value).splitlines()[-1]
    assert re.fullmatch(r"graft sim \S+ --seed \d+( --only \d)? --faults crash,step_error", last)


def test_no_lease_is_renewed_while_its_member_is_declared_dead() -> None:
    """Mirrors `graft.member.cluster.leases`. Regression: a renewal let a step run on two members."""
    fixed = TestedFlow.of(GALLERY / "two-schedules.fixed.toml", 3, (), "core")
    assert fixed.simulator.run_seed(2375).findings == ()


def test_unused_simulation_warns() -> None:
    with pytest.warns(UserWarning, match="alone does nothing"):
        simulate(GALLERY / "double-charge.toml")


SHARED = """
[state]
total = { type = "int", reduce = "add" }
[nodes.count]
for_each = [1, 2, 3]
run = "count"
retry = {}
[nodes.tell]
needs = ["count"]
when = "state.total == 6"
run = "tell"
[on.success]
run = "mail"
retry = { attempts = 50 }
[on.failure]
run = "mail"
retry = { attempts = 50 }
[sim.mock.count]
state = { total = "${ item }" }
[[sim.invariant]]
at_end = "run.status != 'succeeded' or count('tell') == 1"
[[sim.invariant]]
at_end = "count('on.success') == (1 if run.status == 'succeeded' else 0)"
[[sim.invariant]]
at_end = "count('on.failure') == (1 if run.status == 'failed' else 0)"
"""


@sizes("seeds", 20, 60)
def test_state_updates_apply_once_and_hook_runs_under_faults(tmp_path: Path, seeds: int) -> None:
    sim = written(tmp_path, SHARED)
    results = [sim.run_seed(seed) for seed in range(seeds)]
    assert [(result.trial.seed, result.findings) for result in results if result.findings] == []
    assert {result.status for result in results} == {"succeeded", "failed"}
    assert any(result.struck for result in results)


IN_A_BROWSER = """
import _thread, sys
absent = "fcntl grp grpclib h2 lmdb multiprocessing pwd resource select socket subprocess termios trio trio_asyncio"
sys.modules.update(dict.fromkeys(absent.split()))
_thread.start_new_thread = None

from graft.sim.flow.sweep import FlowSimulator, run_seeds
from graft_dsl import compile_text

compiled = compile_text("graft = 1\\nname = 'f'\\n[nodes.a]\\nrun = 'a'", filename="flow.toml")
simulator = FlowSimulator.of(compiled.plan, compiled.simulation)
print(*(each.trace_hash for each in run_seeds(simulator, range(5), 1)))
"""


@pytest.mark.release
def test_a_flow_can_be_simulated_in_a_browser(tmp_path: Path) -> None:
    """Browsers lack threads, Trio, LMDB and Unix-only modules."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    completed = subprocess.run([sys.executable, "-c", IN_A_BROWSER], env=environment, capture_output=True, text=True)
    sim = written(tmp_path, "graft = 1\nname = 'f'\n[nodes.a]\nrun = 'a'")
    assert (completed.stderr, completed.stdout.split()) == ("", [sim.run_seed(seed).trace_hash for seed in range(5)])
