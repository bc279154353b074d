"""Failover time and idle cost of a three-process loopback cluster with mutual TLS and fsync.

`GRAFT_TRIALS` sets the number of leader kills after which writes are timed (default 10), and `GRAFT_REHIRE_TRIALS`
the number after which the restart of steps is (default 3). `GRAFT_IDLE_SECONDS` is the length of the idle sample.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import trio

from graft.client.client import Client
from graft.plan import Plan
from graft_dsl import compile_text
from tests.bench.floor import row
from tests.chaos.evidence import Execution
from tests.chaos.fleet import Fleet, cpu_seconds, open_fleet, resident_mib, wall_ms
from tests.chaos.load import Load
from tests.support.waiting import until

TRIALS = int(os.environ.get("GRAFT_TRIALS", "10"))
REHIRE_TRIALS = int(os.environ.get("GRAFT_REHIRE_TRIALS", "3"))
IDLE_SECONDS = float(os.environ.get("GRAFT_IDLE_SECONDS", "20"))
HELD = 9  # steps running when a member is killed
LEASE_SECONDS = 5 + 1  # default lease plus grace period

NOTHING = 'graft = 1\nname = "nothing"\n[nodes.one]\nvalue = 1\n'
HOLD = """
graft = 1
name = "hold"
[params]
path = { type = "string" }
[nodes.hold]
python = "chaossteps:work"
with = { path = "${ params.path }", seconds = 300.0, value = 0 }
"""


def percentile(values: Sequence[float], percent: float) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, round(percent / 100 * (len(ordered) - 1)))]


async def failover(fleet: Fleet, plan: Plan, base: Path) -> float:
    """Return the seconds from killing the leader until a run start is acknowledged."""
    leader = await fleet.leader()
    others = [id for id in fleet.running if id != leader]
    async with fleet.client(*others) as client:
        await client.start(plan, base=base)  # connect and upload the plan first
        started = time.perf_counter()
        fleet.kill(leader)
        await client.start(plan, base=base)
        seconds = time.perf_counter() - started
    fleet.start(leader)
    await fleet.all_live()
    return seconds


async def measure_failover(fleet: Fleet, base: Path) -> None:
    plan = compile_text(NOTHING, filename="nothing.toml", base=base).plan
    taken = []
    for _ in range(TRIALS):
        taken.append(await failover(fleet, plan, base))
        await trio.sleep(0.5)
    spread = " ".join(f"{percentile(taken, percent):.2f}" for percent in (0, 50, 90, 99, 100))
    row(f"writes resume after kill -9 of the leader, {TRIALS} trials", f"{spread} s", aim="p99 2.5 s")
    print("  (least, median, p90, p99, most)")


async def rehire(load: Load, plan: Plan, client: Client, *, restart: bool) -> tuple[float, int]:
    """Return the seconds until a killed member's steps have restarted, and the number of spurious restarts.

    Steps on healthy members must never restart.
    """
    fleet = load.fleet
    load.evidence_file.unlink(missing_ok=True)
    params = {"path": str(load.evidence_file)}
    runs = [await client.start(plan, params, base=load.base) for _ in range(HELD)]
    await until(lambda: len(load.evidence()) == HELD)
    dead = await fleet.leader()
    mine = {execution.run_id for execution in load.evidence() if execution.member == dead}
    assert mine, "it had none of the steps"
    fleet.kill(dead)
    killed = wall_ms()
    if restart:
        fleet.start(dead)
    moved: list[Execution] = await until(lambda: again(load, mine, killed))
    seconds = (max(execution.began for execution in moved) - killed) / 1000
    if not restart:
        fleet.start(dead)
    await fleet.all_live()
    spoilt = len(load.evidence()) - HELD - len(mine)
    for run_id in runs:
        await client.cancel(run_id)
    for run_id in runs:
        await client.wait(run_id)
    return seconds, spoilt


def again(load: Load, runs: set[str], since: float) -> list[Execution] | None:
    """Return the executions of `runs` after `since`, or None until every run has one."""
    executions = [execution for execution in load.evidence() if execution.began > since and execution.run_id in runs]
    return executions if {result.run_id for result in executions} == runs else None


async def measure_rehiring(load: Load) -> None:
    plan = compile_text(HOLD, filename="hold.toml", base=load.base).plan
    async with load.fleet.client() as client:
        for restart in (False, True):
            trials = [await rehire(load, plan, client, restart=restart) for _ in range(REHIRE_TRIALS)]
            assert not any(spoilt for _, spoilt in trials), "a healthy member's step began again"
            seconds = [taken for taken, _ in trials]
            what = (
                "its steps begin again: the dead member is back"
                if restart
                else "steps of a dead member begin elsewhere"
            )
            aim = "at once (its start included)" if restart else f"{LEASE_SECONDS + 1} s"
            row(f"{what}, {REHIRE_TRIALS} trials, the longest", f"{max(seconds):.2f} s", aim=aim)


async def measure_idle(fleet: Fleet) -> None:
    await fleet.settled()
    leader = await fleet.leader()
    await trio.sleep(1)
    before = {id: cpu_seconds(fleet.pid(id)) for id in fleet.running}
    await trio.sleep(IDLE_SECONDS)
    for id in fleet.running:
        share = 100 * (cpu_seconds(fleet.pid(id)) - before[id]) / IDLE_SECONDS
        role = "leader" if id == leader else "follower"
        used = f"{share:.2f} % of a core, {resident_mib(fleet.pid(id)):.0f} MiB"
        row(f"an idle cluster of three, its {role}, {IDLE_SECONDS:g} s", used, aim="2 %, 120 MiB")


async def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        async with open_fleet(Path(directory)) as fleet:
            await measure_idle(fleet)
            load = Load(fleet, Path(directory) / "flows", rate=0, seed=0)
            await measure_failover(fleet, load.base)
            await measure_rehiring(load)


if __name__ == "__main__":
    trio.run(main)
