"""The full tier of `graft sim`: production members running deterministically under Trio."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from queue import Queue

import pytest
import trio

from graft.errors import UsageError
from graft.interfaces import LogEntry, WriteBatch
from graft.plan.sim_settings import FULL_TIER_FAULTS
from graft.sim.faults import Fault
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.scenarios import draw_trial
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowResult, FlowTrial, FlowWorld
from graft.sim.full.loop import VirtualClock
from graft.sim.full.threads import SimulatedThreads, SlowDisk
from graft.sim.full.tier import TrioTier
from graft.sim.heap import Heap
from graft.sim.rng import SplitMix
from graft.sim.store import SimulatedStore
from graft.testing.simulation import TestedFlow
from graft_dsl import compile_file, compile_text
from tests.sim.bug_search import hunt_members, simulator, with_checks
from tests.sim.real_flows import small_working_directory  # noqa: F401
from tests.simulators.engine import invariants
from tests.simulators.raft.bugbank import planted
from tests.simulators.raft.bugbank.full_tier import HUNTS, MemberHunt
from tests.simulators.raft.bugbank.mutation import Bug, edit, synthetic
from tests.simulators.raft.bugbank.runtime import FLOW
from tests.support.matrices import release_unless, sizes

GALLERY = Path(__file__).resolve().parents[2] / "examples" / "sim-gallery"
PARCELS = """
import trio

async def track() -> str:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.sleep, 86_400)
    return "there"
"""
PAYS = """
[nodes.pay]
for_each = [30, 80]
max_parallel = 1
on_failure = "continue"
python = "shop:pay"
with = { cents = "${ item }" }
[sim.mock.pay]
real = true
model = "bank:Account"
"""
POOR = """
from graft.testing import Declined
class Account:
    def __init__(self):
        self.cents = 50
    def handle(self, effect):
        if effect.data["cents"] > self.cents:
            raise Declined("http.402")
        self.cents -= effect.data["cents"]
"""
OFTEN = ("2", "17", "28", "29", "shell4", "shell7")
"""Bugs that are found within a few seeds."""
AT_ONCE = ("2", "17", "28")
EVERYWHERE = ("crash", "outage", "pause", "partition", "lost_messages", "torn_write", "clock_jump")


def hashes(seeds: int) -> list[str]:
    sim = simulator()
    return [sim.run_seed(seed).trace_hash for seed in range(seeds)]


@sizes("seeds", 2, 4)
@pytest.mark.release
def test_seed_is_deterministic_across_processes(seeds: int) -> None:
    """Neither earlier runs nor set ordering may matter."""
    program = f"from tests.sim.test_full_tier import hashes; print(*hashes({seeds}))"
    root = Path(__file__).resolve().parents[2]
    outputs = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(root)},
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for seed in "12"
    }
    assert len(outputs) == 1
    last = simulator().run_seed(seeds - 1).trace_hash
    assert outputs.pop().split()[-1] == last


def test_a_trio_loop_in_another_thread_and_a_simulation_leave_each_other_alone(monkeypatch):
    """The library's client thread outlives its last call, so it may wake or exit during a later simulation."""
    sim = simulator()
    expected = sim.run_seed(0).trace_hash
    tokens, stop = Queue(), trio.Event()

    async def idle():
        tokens.put(trio.lowlevel.current_trio_token())
        with trio.move_on_after(1000):
            await stop.wait()
        return await trio.to_thread.run_sync(threading.get_ident) != threading.get_ident()

    def start_clock(clock):
        token.run_sync_soon(stop.set)
        wait([used_a_real_thread])

    with ThreadPoolExecutor() as pool:
        used_a_real_thread = pool.submit(trio.run, idle)
        token = tokens.get()
        monkeypatch.setattr(VirtualClock, "start_clock", start_clock)
        assert sim.run_seed(0).trace_hash == expected
    assert used_a_real_thread.result()


def test_flow_bug_is_found_and_shrunk() -> None:
    compiled = compile_file(GALLERY / "double-charge.toml")
    sim = FlowSimulator.of(compiled.plan, compiled.simulation, TrioTier)
    result = next(result for seed in range(40) if (result := sim.run_seed(seed)).findings)
    assert [finding.rule for finding in result.findings] == ["repeated"]
    small = sim.shrink(result, result.findings[0])
    assert len(small.struck) <= 2
    again = sim.run_seed(result.trial.seed, small.trial.only)
    assert (again.findings, again.trace_hash) == (small.findings, small.trace_hash)


@pytest.mark.release
@pytest.mark.parametrize("kinds", [EVERYWHERE, tuple(FULL_TIER_FAULTS)], ids=["everywhere", "here"])
@pytest.mark.parametrize(("seeds", "max_unfired"), [(8, 2), pytest.param(20, 0, marks=pytest.mark.release)])
def test_run_succeeds_under_cluster_faults(kinds: tuple[str, ...], seeds: int, max_unfired: int) -> None:
    sim, fired = simulator(), Counter[str]()
    for seed in range(seeds):
        world = FlowWorld(sim.scenario, draw_trial(seed, sim.profile, kinds))
        result = world.simulate()
        assert (result.findings, result.status) == ((), "succeeded"), seed
        fired.update(result.fired)
        for process in world.cluster.processes.values():
            invariants.check(process.orchestrator.engine.state)
    assert len(set(kinds) - set(fired)) <= max_unfired


def simulate_late_crash(seed: int) -> FlowResult:
    """Crash the only member with a slow write that fails after the fault period has ended."""
    flow = "graft = 1\nname = 'f'\n[nodes.a]\nrun = 'a'\n[nodes.b]\nrun = 'b'\nneeds = ['a']"
    compiled = compile_text(flow, filename="flow.toml")
    slow = Fault("slow_disk", name="1", point=1, for_us=8_000_000, seed=5)
    fails = Fault("failed_write", name="2", point=1, for_us=300_000, seed=5)
    sim = FlowSimulator.of(compiled.plan, compiled.simulation.with_overrides(1, ()), TrioTier)
    return sim.replay(FlowTrial(seed, (slow, fails)))


def test_member_restarts_after_a_late_write_failure() -> None:
    assert simulate_late_crash(0).findings == ()


def test_crash_during_a_write_does_not_wait_for_the_disk() -> None:
    """Regression: a single-threaded member stalled after crashing, so its tasks never finished."""
    sim = simulator()
    assert FlowWorld(sim.scenario, draw_trial(5026, sim.profile, ("torn_write", "slow_disk"))).simulate().findings == ()


@pytest.mark.release
def test_rejected_result_references_no_files() -> None:
    """Regression: a late result from a superseded attempt referenced deleted files."""
    hello = with_checks(TestedFlow.of(GALLERY.parent / "hello", 3, (), "full"))
    assert hello.simulator.run_seed(11102).findings == ()


@pytest.mark.release
@pytest.mark.parametrize(("example", "seed"), [("refund", 11143), ("release", 4807), ("crawler", 3816)])
def test_clock_jump_does_not_expire_new_files(example: str, seed: int) -> None:
    """Regression: a member deleted the file of an attempt that started before the jump.

    Also covers a jump during garbage collection, and one that was later corrected.
    """
    tested = with_checks(TestedFlow.of(GALLERY.parent / example, 3, (), "full"))
    assert tested.simulator.run_seed(seed).findings == ()


@pytest.mark.release
def test_crashed_member_starts_no_step() -> None:
    """Regression: the step never finished, so the simulation hung."""
    weather = with_checks(TestedFlow.of(GALLERY.parent / "weather", 3, (), "full"))
    assert weather.simulator.run_seed(11295).findings == ()


def test_member_that_exits_while_paused_gets_no_stop_request() -> None:
    """Regression: after a failed write, a pending stop request reached a closed nursery."""
    labels = with_checks(TestedFlow.of(GALLERY.parent / "labels", 3, (), "full"))
    assert labels.simulator.run_seed(2921).findings == ()


@pytest.mark.release
def test_simulation_terminates_if_no_member_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FlowCluster, "restart", lambda cluster, id: None)
    assert "all members are down" in simulate_late_crash(0).findings[0].text


def test_an_injected_timeout_takes_few_events() -> None:
    sim = simulator("[nodes.a]\nrun = 'a'\neffect = 'pure'\ntimeout = '1h'\n[sim.mock.a]\nerrors = ['timeout']")
    result = sim.run_seed(0, frozenset(["a#1"]))
    assert (result.error.partition(":")[0], result.findings, result.coverage.gaps) == ("timeout", (), set())


def test_a_limit_of_the_simulator_is_a_gap() -> None:
    result = simulator("[nodes.rest]\nsleep = '500d'").baseline
    assert (result.findings, [gap.kind for gap in result.coverage.gaps]) == ((), ["limit"])


def test_a_put_may_repeat_although_it_has_an_undo() -> None:
    put = "[nodes.a]\nhttp = { method = 'PUT', url = 'http://x.example' }\nretry = {}\nundo = { run = 'b' }"
    result = simulator(put).replay(FlowTrial(0, (Fault("lost_reply", name="1", step="a", times=1),)))
    assert (result.status, result.repeated, result.findings) == ("succeeded", ("a",), ())


def test_long_sleep_takes_few_events() -> None:
    calm = simulator(
        "graft = 1\nname = 'f'\n[nodes.rest]\nsleep = '30d'\n[nodes.ring]\nneeds = ['rest']\nrun = 'ring'"
    ).baseline
    assert calm.status == "succeeded"
    assert calm.story[-1].at_us > 30 * 86_400 * 1_000_000
    assert calm.events < 2_000


def first_finding(bug: Bug, seeds: int) -> FlowResult | None:
    sim = simulator()
    with planted(bug):
        return next((result for seed in range(seeds) if (result := sim.run_seed(seed)).findings), None)


def test_every_bug_can_be_planted() -> None:
    for hunt in HUNTS:
        with planted(hunt.bug):
            pass


def test_real_step_function_runs_in_virtual_time(tmp_path: Path) -> None:
    (tmp_path / "parcels.py").write_text(PARCELS)
    text = "graft = 1\nname = 'f'\n[nodes.track]\npython = 'parcels:track'\nretry = {}\n[sim.mock.track]\nreal = true"
    compiled = compile_text(text, filename="flow.toml", base=tmp_path)
    sim = FlowSimulator.of(compiled.plan, compiled.simulation, TrioTier)
    assert sim.baseline.status == "succeeded"
    assert sim.baseline.story[-1].at_us > 86_400 * 1_000_000


def called(tmp_path: Path, module: str, body: str) -> FlowSimulator:
    (tmp_path / f"{module}.py").write_text(f"import time, trio\n\nasync def act(ctx) -> None:\n{body}")
    text = f"graft = 1\nname = 'f'\n[nodes.a]\npython = '{module}:act'\nheartbeat = '1m'\n[sim.mock.a]\nreal = true"
    compiled = compile_text(text, filename="flow.toml", base=tmp_path)
    return FlowSimulator.of(compiled.plan, compiled.simulation, TrioTier)


def test_step_function_reads_the_simulated_clock(tmp_path: Path) -> None:
    body = "    start = time.time()\n    await trio.sleep(50)\n    assert round(time.time() - start) == 50\n"
    assert called(tmp_path, "timing", body).baseline.status == "succeeded"


def test_step_function_may_send_heartbeats(tmp_path: Path) -> None:
    body = "    for _ in range(3):\n        ctx.heartbeat('on')\n        ctx.log('on')\n        await trio.sleep(50)\n"
    assert called(tmp_path, "beating", body).baseline.status == "succeeded"


def test_busy_loop_is_attributed_to_the_step_function(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="`a` cannot be simulated: its function never waits"):
        called(tmp_path, "spinning", "    while True:\n        await trio.sleep(0)\n")


def test_model_may_decline_the_effect_of_a_real_function(tmp_path: Path) -> None:
    """The model is notified after the function returns."""
    (tmp_path / "shop.py").write_text("async def pay(cents: int) -> str:\n    return f'paid {cents}'\n")
    (tmp_path / "bank.py").write_text(POOR)
    (tmp_path / "flow.toml").write_text(PAYS)
    compiled = compile_file(tmp_path / "flow.toml")
    calm = FlowSimulator.of(compiled.plan, compiled.simulation, TrioTier).baseline
    assert calm.world == {"Account": {"cents": 20}}
    assert any("`pay[1]` fails: http.402" in line.text for line in calm.story)


class _LateWorld(FlowWorld):
    """A world that restarts member `a` after the run. `is_endless` is set if the member never exits."""

    is_endless = False

    def _poll(self) -> None:
        super()._poll()
        if self.is_finished:
            self._come_back()

    def _come_back(self) -> None:
        if self.cluster.processes["a"].alive:
            self.cluster.heap.after(10, self._come_back)
        else:
            self.cluster.restart("a")
            self.cluster.heap.after(1_000_000, self._end)

    def _end(self) -> None:
        self.is_endless = True
        self.cluster.processes["a"].crash()


def test_member_restarted_after_the_run_also_exits() -> None:
    world = _LateWorld(simulator().scenario, FlowTrial(0))
    assert world.simulate().findings == ()
    assert not world.is_endless


@pytest.mark.parametrize(
    "hunt",
    release_unless((hunt for hunt in HUNTS if hunt.bug.name in OFTEN), lambda hunt: hunt.bug.name in AT_ONCE),
    ids=lambda hunt: hunt.bug.name,
)
def test_a_planted_bug_is_found(hunt: MemberHunt) -> None:
    assert hunt_members(hunt, limit=10).seeds


@pytest.mark.release
@pytest.mark.parametrize("hunt", [hunt for hunt in HUNTS if hunt.bug.name not in OFTEN], ids=lambda hunt: hunt.bug.name)
def test_every_planted_bug_is_found(hunt: MemberHunt) -> None:
    assert hunt_members(hunt).seeds


def test_core_tier_rejects_full_disk() -> None:
    compiled = compile_text(f"{FLOW}\n[sim]\nfaults = ['full_disk']", filename="flow.toml")
    with pytest.raises(UsageError, match="the core tier does not support the fault `full_disk`"):
        FlowSimulator.of(compiled.plan, compiled.simulation)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        ("time.time()", "reads the real clock (time.time)"),
        ("random.random()", "draws real random numbers (random.random)"),
        ("threading.Thread(target=int).start()", "starts a thread (Thread.start)"),
    ],
)
def test_graft_code_that_bypasses_the_adapters_is_reported(call: str, message: str) -> None:
    module, _, rest = call.partition(".")
    real = edit(
        "member.cluster.leases:Lease.may_start", "self._clock.monotonic()", f"(__import__('{module}').{rest} or 0)"
    )
    result = first_finding(synthetic("real", "a lease by what is real", real), 1)
    assert result is not None
    assert f"graft.member.cluster.leases, line 3, {message}" in result.findings[0].text
    before = time.monotonic()
    assert time.monotonic() >= before  # the fences are gone


@pytest.mark.release
def test_livelock_is_reported() -> None:
    spins = edit(
        "raft.driver.driver:RaftDriver._run_timer", "trio.move_on_after(self._timer_due - now)", "trio.move_on_after(0)"
    )
    result = first_finding(synthetic("spins", "a loop without a rest", spins), 1)
    assert result is not None
    assert "livelock in these tasks: graft.raft.driver.driver.RaftDriver._run_timer" in result.findings[0].text


def test_in_flight_write_may_or_may_not_survive_a_crash() -> None:
    findings = set()
    for seed in range(10):
        heap, store, written = Heap(), SimulatedStore(), list[WriteBatch]()
        threads = SimulatedThreads(heap, SplitMix(seed))
        disk = SlowDisk(threads, SplitMix(seed), 1_000, written.append)
        store.disk = disk.take
        threads.start_soon(lambda store=store: store.commit(WriteBatch([LogEntry(1, 1, b"x")])), lambda answer: None)  # type: ignore[misc]
        assert store.bounds().last == 0, "the disk has not written it yet"
        disk.crash()
        findings.add(store.crash().bounds().last)
        assert heap.step()
        assert written == [], "nobody is told after a crash"
    assert findings == {0, 1}
