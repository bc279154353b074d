"""CPU cost of `graft sim`: seed throughput in both tiers, an idle cluster, crash points, and the gallery.

`--crash-points` measures only those.
"""

from __future__ import annotations

import json
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.process import ELECTION_SECONDS
from graft.sim.flow.sweep import FlowSimulator
from graft.sim.flow.world import FlowWorld, quiet_members
from graft.sim.full import tier
from graft.sim.heap import MICRO
from graft.sim.patches import patched
from graft_dsl import compile_text
from tests.bench.floor import row
from tests.sim.sweep import GALLERY

FIVE_STEPS: Final = "graft = 1\nname = 'five'\n[nodes.n0]\nrun = 'true'\n" + "".join(
    f"[nodes.n{number + 1}]\nrun = 'true'\nneeds = ['n{number}']\n" for number in range(4)
)
IDLE_SECONDS: Final = 60
PANDAS: Final = """
import os, graft

@graft.task
def export() -> None:
    import pandas
    for day in range(5):
        pandas.DataFrame({"day": day, "cents": range(100)}).to_csv("part.tmp")
        os.replace("part.tmp", f"{day}.csv")

@graft.flow
def nightly():
    export()
"""
ORDERS: Final = """
import contextlib, os, graft, {driver}

def execute(*statements):
    with contextlib.closing({driver}.connect({address})) as db:
        for statement in statements:
            db.execute(statement)
            db.commit()

def create_schema():
    execute(*(f"create table t{{number}} (id int primary key, cents int)" for number in range(5)))

@graft.task
def record() -> None:
    execute(*(f"insert into t{{id % 5}} values ({{id}}, 4900) on conflict do nothing" for id in range(30)))

@graft.flow(sim={{"setup": "flow:create_schema", "services": {services}}})
def orders():
    record()
"""
SQLITE: Final = ORDERS.format(driver="sqlite3", address="'shop.db'", services={})
POSTGRESQL: Final = ORDERS.format(driver="psycopg", address="os.environ['DB']", services={"DB": "postgresql"})


def seeds_a_second(sim: FlowSimulator, seeds: int) -> float:
    before = time.process_time()
    for seed in range(seeds):
        sim.run_seed(seed)
    return seeds / (time.process_time() - before)


def idle_speed(sim: FlowSimulator) -> float:
    """Return simulated seconds per CPU second for an idle cluster with the default election timeout."""
    nobody = [
        (tier.TrioTier, "_generate_load", lambda *_: None),
        (FlowWorld, "_start_run", lambda _: None),
    ]
    with patched([*nobody, (tier, "ELECTIONS", (ELECTION_SECONDS,))]), quiet_members():
        world = FlowWorld(sim.scenario, sim.trial(0, frozenset()))
        cluster: FlowCluster = world.cluster
        until, before = sim.scenario.cluster.at_us + IDLE_SECONDS * MICRO, time.process_time()
        cluster.tier.run(cluster, world._start_members, lambda: cluster.heap.now_us >= until)
    assert cluster.heap.now_us >= until, "it was given up before its time"
    return IDLE_SECONDS / (time.process_time() - before)


def hunt(flow: Path) -> tuple[float, int]:
    """Return the time `graft sim` takes for 500 seeds, and the fault count of its smallest counterexample."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [sys.executable, "-m", "graft", "sim", str(flow), "--seeds", "500", "--json"]
    done = subprocess.run(command, capture_output=True, text=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    assert done.returncode == 1, f"nothing was found in {flow}: {done.stderr}"
    findings = [record for record in map(json.loads, done.stdout.splitlines()) if "rule" in record]
    seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return seconds, min(len(finding["faults"]) for finding in findings)


def crash_point_seconds(source: str) -> float:
    """Return the time for each crash point of a flow's task, without the start of the command."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "flow.py").write_text(source)
        command = [sys.executable, "-m", "graft", "sim", "flow.py", "--real", "--json", "--seeds", "80"]
        summary = json.loads(subprocess.check_output([*command, "--faults", "task_crash"], cwd=directory))
    assert summary["faults"]["task_crash"] == 60, summary
    return float(summary["seconds"] / 60)


def main() -> None:
    row("a crash point of a task that imports pandas", f"{crash_point_seconds(PANDAS) * 1000:.0f} ms")
    sqlite = crash_point_seconds(SQLITE)
    row("one of a task with 30 commits to five SQLite tables", f"{sqlite * 1000:.0f} ms")
    row("the same with PostgreSQL", f"{crash_point_seconds(POSTGRESQL) * 1000:.0f} ms", aim=f"{sqlite * 2000:.0f} ms")
    if "--crash-points" in sys.argv:
        return
    compiled = compile_text(FIVE_STEPS)
    cores = FlowSimulator.of(compiled.plan, compiled.simulation)
    members = FlowSimulator.of(compiled.plan, compiled.simulation, tier.TrioTier)
    row("five steps, on the cores", f"{seeds_a_second(cores, 500):.0f} seeds/s", aim="50")
    row("five steps, on the members as they are", f"{seeds_a_second(members, 60):.1f} seeds/s", aim="5")
    row("an idle cluster of these", f"{max(idle_speed(members) for _ in range(3)):.0f} times as fast", aim="100")
    flows = [path for path in sorted(GALLERY.glob("*.toml")) if ".fixed." not in path.name]
    seconds, faults = zip(*map(hunt, flows), strict=True)
    row(f"the {len(flows)} faulty flows of the gallery", f"{sum(seconds):.0f} s", aim="600 s: 5 minutes of two cores")
    row("the slowest of them", f"{max(seconds):.1f} s", aim="60 s")
    row("the most faults that one of them needs", str(max(faults)), aim="3")


if __name__ == "__main__":
    main()
