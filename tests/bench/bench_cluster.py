"""Benchmarks of a three-process loopback cluster with fsync, mutual TLS and worker hosts.

`python -m tests.bench.bench_cluster [PART …]` selects from: idle, watch, chain, fan, commands, calls, starts.

A command replaces one record, and a run start creates one sleeping step. If `etcd` and `h2load` are installed, both are
compared with etcd's puts, without TLS.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager, nullcontext
from functools import partial
from operator import truediv
from pathlib import Path
from typing import Final

import trio
from attrs import evolve, frozen

from graft.client import Client, Start
from graft.plan import Block, Node, Plan
from graft.plan.actions import SleepAction
from graft.plan.deployment import DeclaredSchedule
from graft.service.queries.run_views import SEQUENCE_BITS
from tests.bench import etcd
from tests.bench.bench_engine import MODULE, chain, fan, plan
from tests.bench.floor import row, sync_seconds
from tests.bench.loaded import BYTES, SCHEDULE
from tests.bench.members import MemberProcess, Members, open_members, round_trip_seconds


@frozen
class Sizes:
    """Workload sizes. `SMALL` is for smoke tests."""

    commands: int = 6000
    single: int = 200
    in_flight: int = 256
    calls: int = 3000
    calls_in_flight: int = 64
    starts: int = 4000
    length: int = 100
    width: int = 1000
    repeats: int = 5
    naps: int = 20
    idle_seconds: float = 20.0
    with_etcd: bool = True


SMALL: Final = Sizes(20, 5, 4, 10, 2, 10, 3, 10, 1, 2, 0.2, False)
NAP_MS: Final = 50
SLEEPER: Final = Plan("start", (Block("flow", "start", (Node("nap", SleepAction(("const", 3_600_000))),)),))
"""A flow that only sleeps, to isolate the cost of starting a run."""
REST_SECONDS: Final = 2.0  # lets background work settle before the idle measurement


@frozen
class Bench:
    members: Members
    base: Path
    sizes: Sizes
    sync: float  # seconds
    round_trip: float


@contextmanager
def cpu_of(bench: Bench, count: int, what: str) -> Iterator[None]:
    """Print each process's CPU time per operation, which is less sensitive to load than elapsed time."""
    members = bench.members
    followers = members.others

    def sample_cpu() -> dict[str, float]:
        return {
            "leader": members.leader.cpu_seconds(),
            "followers": sum(follower.cpu_seconds() for follower in followers) / len(followers),
            "all worker hosts": sum(member.hosts_cpu_seconds() for member in members.processes.values()),
            "client": time.process_time(),
        }

    before = sample_cpu()
    yield
    breakdown = ", ".join(f"{who} {(seconds - before[who]) / count * 1e6:.0f}" for who, seconds in sample_cpu().items())
    print(f"    CPU in us {what}: {breakdown}", flush=True)


# Idle


async def idle(bench: Bench) -> None:
    """Measure the idle CPU and memory of each member, excluding its sleeping worker hosts."""
    await trio.sleep(min(REST_SECONDS, bench.sizes.idle_seconds))
    processes = bench.members.processes.values()
    before = {process.name: process.cpu_seconds() for process in processes}
    started = time.monotonic()
    await trio.sleep(bench.sizes.idle_seconds)
    taken = time.monotonic() - started
    for process in processes:
        cpu = (process.cpu_seconds() - before[process.name]) / taken
        role = "leader" if process is bench.members.leader else "follower"
        row(f"idle, {role} {process.name}", f"{cpu:.2%} {process.resident_mib():.0f} MiB", aim="2 %, 120 MiB")


# Comparison with etcd

Measure = Callable[[int, int], Awaitable[float]]
"""Takes an operation count and a concurrency, and returns the elapsed seconds."""


ENTRY_POINTS: Final = ("at the leader", "through another")


async def alternate(bench: Bench, what: str, ours: Sequence[Measure], sizes: tuple[tuple[int, int, str], ...]) -> None:
    """Alternate between `ours` and etcd puts, at the leader and at a follower.

    Each entry of `sizes` is (count, concurrency, target).
    """
    with etcd.open_etcd(bench.base) if bench.sizes.with_etcd else nullcontext(()) as addresses:
        theirs: list[Measure] = [partial(put, address, bench.base) for address in addresses]
        for count, in_flight, aim in sizes:
            for measure in [*ours, *theirs]:
                await measure(max(in_flight, count // 10), in_flight)  # warm-up
            seconds, puts = ([list[float]() for _ in samples] for samples in (ours, theirs))
            for _ in range(bench.sizes.repeats):
                for at, entry_point in enumerate(ENTRY_POINTS):
                    with cpu_of(bench, count, f"{what}, {entry_point}"):
                        seconds[at].append(await ours[at](count, in_flight))
                    if theirs:
                        puts[at].append(await theirs[at](count, in_flight))
            for at, entry_point in enumerate(ENTRY_POINTS):
                floors = {ENTRY_POINTS[index]: puts[index] for index in {0, at}} if theirs else {}
                compare(f"{what}, {in_flight} in flight, {entry_point}", count, in_flight, seconds[at], floors, aim)


async def put(address: str, base: Path, count: int, in_flight: int) -> float:
    return await trio.to_thread.run_sync(etcd.put, address, base, count, in_flight, BYTES)


def compare(
    what: str, count: int, in_flight: int, ours: list[float], floors: Mapping[str, list[float]], aim: str
) -> None:
    """Print the median result and ratio to etcd, as latency for one request in flight and otherwise throughput."""

    def report_latency(seconds: list[float]) -> str:
        taken = statistics.median(seconds)
        return f"{taken / count * 1000:.2f} ms" if in_flight == 1 else f"{count / taken:.0f} /s"

    row(what, report_latency(ours), aim=aim)
    for entry_point, theirs in floors.items():
        ratio = statistics.median(
            map(truediv, ours, theirs, strict=False) if in_flight == 1 else map(truediv, theirs, ours, strict=False)
        )
        print(f"    {ratio:.2f} of etcd's put {entry_point}, {report_latency(theirs)}", flush=True)


async def commands(bench: Bench) -> None:
    """Measure single-record commands at the leader and at a follower."""
    sizes, members = bench.sizes, bench.members
    async with members.client(members.leader) as client:
        await client.set_schedules(SLEEPER, [DeclaredSchedule(SCHEDULE, every_ms=3_600_000, paused=True)])
    ours = [partial(propose, member) for member in (members.leader, members.others[0])]
    await alternate(
        bench, "a command", ours, ((sizes.single, 1, "2 times"), (sizes.commands, sizes.in_flight, "1.0 of"))
    )


async def propose(member: MemberProcess, count: int, in_flight: int) -> float:
    seconds: float = (await member.ask(commands=count, in_flight=in_flight))["seconds"]
    return seconds


async def calls(bench: Bench) -> None:
    """Measure run starts with one RPC each."""
    sizes, members = bench.sizes, bench.members
    async with members.client(members.leader) as at_leader, members.client(members.others[0]) as elsewhere:
        ours = [partial(start_individually, client) for client in (at_leader, elsewhere)]
        await alternate(
            bench, "a start", ours, ((sizes.single, 1, "3 times"), (sizes.calls, sizes.calls_in_flight, "0.35 of"))
        )


async def start_individually(client: Client, count: int, in_flight: int) -> float:
    left = iter(range(count))

    async def caller() -> None:
        for _ in left:
            await client.start(SLEEPER)

    started = time.perf_counter()
    async with trio.open_nursery() as nursery:
        for _ in range(in_flight):
            nursery.start_soon(caller)
    return time.perf_counter() - started


# Runs


async def starts(bench: Bench) -> None:
    """Measure the throughput of run starts over one stream."""
    count = bench.sizes.starts
    for where, member in (("leader", bench.members.leader), ("another", bench.members.others[0])):
        async with bench.members.client(member) as client:
            await client.start(SLEEPER)
            with cpu_of(bench, count, "a start"):
                started_at = time.perf_counter()
                async with aclosing(client.start_many(Start(SLEEPER) for _ in range(count))) as started:
                    results = [item async for item in started]
                taken = time.perf_counter() - started_at
        assert len(results) == count
        assert all(result.error is None for result in results), results[0]
        row(
            f"run starts, one client of the {where}",
            f"{count / taken:.0f} /s",
            f"{1 / bench.sync:.0f} syncs/s",
            1 / bench.sync / (count / taken),
            "2,000 /s",
        )


async def watch(bench: Bench) -> None:
    """Measure the delay from the leader applying a committed entry to the client receiving its event.

    The delay is negative if a busy leader applies the entry after the watched member does.
    """
    nodes = tuple(
        Node(f"n{i}", SleepAction(("const", NAP_MS)), (f"n{i - 1}",) if i else ()) for i in range(bench.sizes.naps)
    )
    what = Plan("naps", (Block("flow", "naps", nodes),))
    seen: list[tuple[int, float]] = []
    async with bench.members.client(bench.members.others[0]) as client:
        run_id = await client.start(what)
        async with aclosing(client.watch(run_id)) as events:
            async for event in events:
                seen.append((event.seq >> SEQUENCE_BITS, time.monotonic()))
    first = seen[0][0] if seen else 0
    seen = [(index, at) for index, at in seen if index != first]  # committed before the watch began
    known = (await bench.members.leader.ask(applied=[index for index, _ in seen]))["at"]
    late = sorted(at - committed for (_, at), committed in zip(seen, known, strict=True))
    assert late
    row(
        "watch through another member, median",
        f"{statistics.median(late) * 1000:.1f} ms",
        f"{bench.round_trip * 1e6:.0f} us",
        statistics.median(late) / bench.round_trip,
        "50 ms",
    )
    row("the same, slowest", f"{late[-1] * 1000:.1f} ms")


async def run_once(client: Client, what: Plan, base: Path) -> float:
    """Return the seconds from starting a run to being notified of its completion."""
    started = time.perf_counter()
    view = await client.wait(await client.start(what, base=base))
    taken = time.perf_counter() - started
    assert view.status == "succeeded", view.error
    return taken


async def steps(bench: Bench, what: Plan, count: int) -> float:
    """Return the median duration of a run of `count` steps, after one warm-up."""
    async with bench.members.client(bench.members.leader) as client:
        await run_once(client, what, bench.base)
        with cpu_of(bench, count * bench.sizes.repeats, "a step"):
            return statistics.median([await run_once(client, what, bench.base) for _ in range(bench.sizes.repeats)])


async def chained(bench: Bench) -> None:
    """Measure a chain with default placement (on the leader), and pinned to a follower."""
    length, aim = bench.sizes.length, f"{2 * bench.sync * 1000 + 2.5:.2f} ms"
    free, label = chain(length), (("member", bench.members.others[0].name),)
    bound = plan("bound", *(evolve(node, runs_on=label) for node in free.root.nodes))
    for what, flow, target in ((f"chain of {length}", free, aim), ("the same, bound to a follower", bound, "")):
        link = await steps(bench, flow, length) / length
        row(what, f"{link * 1000:.2f} ms/step", f"{bench.sync * 1000:.2f} ms", link / bench.sync, target)


async def fanned(bench: Bench) -> None:
    width = bench.sizes.width
    rate = width / await steps(bench, fan(width), width)
    row(
        f"fan-out of {width}",
        f"{rate:.0f} steps/s",
        f"{1 / bench.sync:.0f} syncs/s",
        1 / bench.sync / rate,
        "3,000 steps/s",
    )


PARTS: Final[dict[str, Callable[[Bench], Awaitable[None]]]] = {
    "idle": idle,
    "watch": watch,
    "chain": chained,
    "fan": fanned,
    "commands": commands,
    "calls": calls,
    "starts": starts,  # last, because it leaves thousands of runs behind
}


async def measure(sizes: Sizes, parts: list[str]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        base = Path(directory)
        (base / "benchsteps.py").write_text(MODULE)
        sync, round_trip = sync_seconds(base), round_trip_seconds()
        print(f"floor: one fdatasync {sync * 1000:.2f} ms, loopback round trip {round_trip * 1e6:.0f} us")
        async with open_members(base / "members") as members:
            for name in parts:
                await PARTS[name](Bench(members, base, sizes, sync, round_trip))


def main(parts: list[str], sizes: Sizes | None = None) -> None:
    if unknown := set(parts) - set(PARTS):
        sys.exit(f"no part {', '.join(sorted(unknown))}; there are {', '.join(PARTS)}")
    sizes = Sizes() if sizes is None else sizes
    if sizes.with_etcd and (missing := etcd.missing()):
        print(f"etcd is not compared: there is no {', '.join(missing)}")
        sizes = evolve(sizes, with_etcd=False)
    trio.run(partial(measure, sizes, parts or list(PARTS)))


if __name__ == "__main__":
    main(sys.argv[1:])
