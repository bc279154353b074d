"""Faults for a fleet under load. Each restores the fleet, so they can run in any order.

Faults wait for detection, failover and recovery rather than for fixed times, so machine speed does not matter.
"""

from __future__ import annotations

import random
import resource
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from graft.errors import GraftError
from graft.member.server.recovery import preview_recovery
from tests.chaos.fleet import Fleet, limit_file_size, poll
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until

MIB: Final = 1 << 20


async def kill_leader(fleet: Fleet, rng: random.Random) -> None:
    """Kill the leader, wait for failover and restart it."""
    leader = await fleet.leader()
    fleet.kill(leader)
    assert await fleet.leader() != leader
    fleet.start(leader)
    await fleet.all_live()


async def kill_follower(fleet: Fleet, rng: random.Random) -> None:
    follower = await some_follower(fleet, rng)
    fleet.kill(follower)
    await trio.sleep(rng.uniform(0, 1))
    fleet.start(follower)
    await fleet.all_live()


async def kill_minority(fleet: Fleet, rng: random.Random) -> None:
    """Kill the largest tolerable minority, including the leader."""
    leader = await fleet.leader()
    others = [id for id in fleet.running if id != leader]
    chosen = [leader, *rng.sample(others, (len(fleet.running) - 1) // 2 - 1)]
    for id in chosen:
        fleet.kill(id)
    assert await fleet.leader() not in chosen
    for id in chosen:
        fleet.start(id)
    await fleet.all_live()


async def kill_all(fleet: Fleet, rng: random.Random) -> None:
    """Kill and restart all members, as in a power failure."""
    for id in list(fleet.running):
        fleet.kill(id)
    for id in fleet.processes:
        fleet.start(id)
    await fleet.all_live()


async def kill_young(fleet: Fleet, rng: random.Random) -> None:
    """Kill a member repeatedly during startup, sometimes after wiping its disk so that it must rejoin."""
    follower = await some_follower(fleet, rng)
    old = await incarnation_of(fleet, follower)
    fleet.kill(follower)
    if is_new := rng.random() < 0.5:
        fleet.wipe(follower)
    for _ in range(4):
        fleet.start(follower)
        await trio.sleep(rng.uniform(0.5, 6))
        fleet.kill(follower)
    fleet.start(follower)
    if is_new:
        await is_voter(fleet, follower, besides=old)
    await fleet.all_live()


async def move_all(fleet: Fleet, rng: random.Random) -> None:
    """Kill all members and restart them at new addresses."""
    for id in list(fleet.running):
        fleet.kill(id)
    for id in fleet.processes:
        await fleet.move(id)
    for id in fleet.processes:
        fleet.start(id)
    await fleet.all_live()


async def move_others(fleet: Fleet, rng: random.Random) -> None:
    """Move the other members one by one while one is down, leaving it with stale addresses."""
    away = rng.choice(fleet.running)
    others = [id for id in fleet.running if id != away]
    process = fleet.processes[away]
    process.peers = [fleet.processes[id].address for id in others]
    fleet.kill(away)
    for id in others:
        fleet.kill(id)
        await fleet.move(id)
        fleet.start(id)
        await fleet.all_live()
    fleet.start(away)
    await fleet.all_live()
    process.peers = None


async def kill_in_change(fleet: Fleet, rng: random.Random) -> None:
    """Add a member, make it leader and remove it, killing the leader during each change."""
    new = next(id for id in "defghijk" if id not in fleet.processes)
    await fleet.add(new)
    fleet.start(new)
    await kill_leader_soon(fleet, rng)
    await is_voter(fleet, new)
    await fleet.all_live()
    async with fleet.client(*fleet.processes) as client, trio.open_nursery() as nursery:
        nursery.start_soon(kill_leader_soon, fleet, rng)
        await until(partial(client.transfer, new))
    await fleet.all_live()
    async with fleet.client(*fleet.founders) as client, trio.open_nursery() as nursery:
        nursery.start_soon(until, partial(client.remove_member, new))
        await kill_leader_soon(fleet, rng)
    await fleet.wait_for_exit(new)
    await forgotten(fleet, new)
    await fleet.all_live()
    fleet.wipe(new)
    del fleet.processes[new]


async def kill_leader_soon(fleet: Fleet, rng: random.Random) -> None:
    leader = await fleet.leader()
    await trio.sleep(rng.uniform(0, 1))
    if fleet.runs(leader):  # it may have exited after its removal
        fleet.kill(leader)
    fleet.start(leader)


async def pause_member(fleet: Fleet, rng: random.Random) -> None:
    """Suspend a member beyond its lease. On resuming, it must not run work that was reassigned."""
    member = rng.choice(fleet.running)
    fleet.stop(member)
    await taken_for_dead(fleet, member)
    fleet.cont(member)
    await fleet.all_live()


async def pause_shortly(fleet: Fleet, rng: random.Random) -> None:
    """Suspend a member for less than its lease, but possibly long enough for an election."""
    member = rng.choice(fleet.running)
    fleet.stop(member)
    await trio.sleep(rng.uniform(0.1, 1))
    fleet.cont(member)
    await fleet.all_live()


async def wipe_follower(fleet: Fleet, rng: random.Random) -> None:
    """Wipe a follower's disk, so that it rejoins as a new incarnation."""
    follower = await some_follower(fleet, rng)
    old = await incarnation_of(fleet, follower)
    fleet.kill(follower)
    fleet.wipe(follower)
    fleet.start(follower)  # rejected until the old incarnation is declared dead
    await is_voter(fleet, follower, besides=old)
    await fleet.all_live()


async def restart_all(fleet: Fleet, rng: random.Random) -> None:
    """Perform a graceful rolling restart."""
    for id in fleet.running:
        code = await fleet.shut_down(id)
        assert code == 0, f"{id} ended with {code}: {fleet.tail(id)}"
        fleet.start(id)
        await fleet.all_live()
    await fleet.leader()


async def stop_all(fleet: Fleet, rng: random.Random) -> None:
    """Stop all members gracefully at about the same time, so that the last ones cannot hand over."""
    codes: dict[str, int] = {}

    async def stop(id: str) -> None:
        await trio.sleep(rng.uniform(0, 1))
        codes[id] = await fleet.shut_down(id)

    async with trio.open_nursery() as nursery:
        for id in fleet.running:
            nursery.start_soon(stop, id)
    assert set(codes.values()) == {0}, codes
    for id in codes:
        fleet.start(id)
    await fleet.all_live()


async def isolate_member(fleet: Fleet, rng: random.Random) -> None:
    """Partition a member in both directions for longer than its lease."""
    assert fleet.relays is not None
    member = rng.choice(fleet.running)
    fleet.relays.isolate(member, list(fleet.processes))
    await taken_for_dead(fleet, member)
    fleet.relays.heal(drop=rng.random() < 0.5)
    await fleet.all_live()


async def deafen_member(fleet: Fleet, rng: random.Random) -> None:
    """Partition a member in one direction. The others must make progress even if it was the leader."""
    assert fleet.relays is not None
    member = rng.choice(fleet.running)
    can_receive = rng.random() < 0.5
    for other in fleet.processes:
        if other != member:
            fleet.relays.cut(*((member, other) if can_receive else (other, member)))
    await taken_for_dead(fleet, member)
    await fleet.leader()
    async with fleet.client(*[id for id in fleet.running if id != member]) as client:
        await client.members()  # a linearizable read
    fleet.relays.heal(drop=rng.random() < 0.5)
    await fleet.all_live()


async def transfer(fleet: Fleet, rng: random.Random) -> None:
    """Transfer leadership, with retries because a just-restarted target may still be considered down."""
    old = await fleet.leader()
    target = rng.choice([id for id in fleet.running if id != old])
    async with fleet.client(*fleet.running) as client:
        await until(partial(client.transfer, target))
    await fleet.leader()


async def drain(fleet: Fleet, rng: random.Random) -> None:
    """Drain a member briefly."""
    member = rng.choice(fleet.running)
    async with fleet.client(*fleet.running) as client:
        await client.drain(member)
        await trio.sleep(rng.uniform(0.2, 1))
        await client.drain(member, undo=True)


async def replace(fleet: Fleet, rng: random.Random) -> None:
    """Add a new member, remove it and wait for it to exit."""
    new = next(id for id in "defghijk" if id not in fleet.processes)
    await fleet.add(new)
    fleet.start(new)
    await is_voter(fleet, new)
    await fleet.all_live()
    async with fleet.client(*fleet.founders) as client:
        await client.drain(new)
        await client.remove_member(new)
    await fleet.wait_for_exit(new)  # it detects its own removal
    await forgotten(fleet, new)
    fleet.wipe(new)  # the name may be reused
    del fleet.processes[new]


async def fill_disk(fleet: Fleet, rng: random.Random) -> None:
    """Fill a follower's disk. It must report this, stall on writes and recover once space is freed."""
    follower = await some_follower(fleet, rng)
    fleet.kill(follower)
    process = fleet.processes[follower]
    size = max(file.stat().st_blocks * 512 for file in process.directory.rglob("*") if file.is_file())
    process.limit = size + 16 * 1024
    log_length = len(fleet.log(follower))
    fleet.start(follower)
    try:
        await until(lambda: not fleet.runs(follower) or "is full" in fleet.log(follower)[log_length:])
    finally:
        process.limit = None
    if fleet.runs(follower):
        fleet.kill(follower)
    else:
        code = await fleet.wait_for_exit(follower)
        assert code == 1, f"{follower} ended with {code}: {fleet.tail(follower)}"
    fleet.start(follower)
    await fleet.all_live()


async def fill_disk_of_leader(fleet: Fleet, rng: random.Random) -> None:
    """Fill the running leader's disk. New work must wait until space is freed."""
    leader = await fleet.leader()
    files = fleet.processes[leader].directory.rglob("*")
    size = max(file.stat().st_blocks * 512 for file in files if file.is_file())
    limit_file_size(fleet.pid(leader), size + 16 * 1024)

    async def is_full() -> bool:
        status = await fleet.status(leader)
        return status is not None and any("is full" in warning for warning in status.warnings)

    await until(is_full)
    await trio.sleep(rng.uniform(0, 3))
    limit_file_size(fleet.pid(leader), resource.RLIM_INFINITY)
    await fleet.all_live()


async def lose_majority(fleet: Fleet, rng: random.Random) -> None:
    """Kill all members, recover from the most up-to-date one, and rejoin the others with empty disks.

    No acknowledged write is lost, because the disks are wiped only after all members have stopped.
    """
    for id in list(fleet.running):
        fleet.kill(id)
    known = {id: preview_recovery(process.directory) for id, process in fleet.processes.items()}
    best = max(known, key=lambda id: (known[id].last_term, known[id].last))
    words = [
        sys.executable,
        "-m",
        "graft",
        "recover",
        "--yes",
        "--assume-current",
        str(fleet.processes[best].directory),
    ]
    with trio.move_on_after(rng.uniform(0, 3)):
        await trio.run_process(words, capture_stderr=True, deliver_cancel=kill_process)
    again = await trio.run_process(words, capture_stderr=True, check=False)
    assert again.returncode == 0 or b"nothing to recover" in again.stderr, again.stderr
    for id in fleet.processes:
        if id != best:
            fleet.wipe(id)
        fleet.start(id)
    for id in fleet.processes:
        await is_voter(fleet, id)
    await fleet.all_live()


async def kill_process(process: trio.Process) -> None:
    await trio.lowlevel.checkpoint()
    process.kill()


async def some_follower(fleet: Fleet, rng: random.Random) -> str:
    leader = await fleet.leader()
    return rng.choice([id for id in fleet.running if id != leader])


async def taken_for_dead(fleet: Fleet, member: str) -> None:
    """Wait until the other members declare `member` dead."""
    others = [id for id in fleet.running if id != member]

    async def noticed() -> bool:
        for id in others:
            try:
                async with fleet.client(id, patience_seconds=0) as client:
                    if any(peer.id == member and not peer.live for peer in await client.members(stale=True)):
                        return True
            except GraftError:
                continue
        return False

    await poll(noticed)


async def incarnation_of(fleet: Fleet, member: str) -> int:
    async with fleet.client(*fleet.running) as client:
        return next(peer.incarnation for peer in await client.members() if peer.id == member)


async def is_voter(fleet: Fleet, member: str, besides: int = 0) -> None:
    """Wait until `member` is a live voter with an incarnation other than `besides`."""

    async def probe() -> bool:
        others = [id for id in fleet.running if id != member]
        async with fleet.client(*others, patience_seconds=0) as client:
            return any(
                peer.id == member and peer.role == "voter" and peer.live and peer.incarnation != besides
                for peer in await client.members()
            )

    await poll(probe, 2 * DEFAULT_TIMEOUT_SECONDS)
    for _ in range(2):  # the joint configuration, then the final one
        await all_committed(fleet)


async def all_committed(fleet: Fleet) -> None:
    """Wait until the leader's current log is fully committed."""
    statuses = await until(fleet.statuses)
    last = max(status.last_index for status in statuses.values())

    async def reached() -> bool:
        return any(status.commit >= last for status in (await fleet.statuses()).values())

    await poll(reached)


async def forgotten(fleet: Fleet, member: str) -> None:
    async def gone() -> bool:
        others = [id for id in fleet.running if id != member]
        async with fleet.client(*others, patience_seconds=0) as client:
            return all(peer.id != member for peer in await client.members())

    await poll(gone)


Fault = Callable[[Fleet, random.Random], Awaitable[None]]

FAULTS: Final[dict[str, Fault]] = {
    fault.__name__: fault
    for fault in (
        kill_leader,
        kill_follower,
        kill_minority,
        kill_all,
        kill_young,
        kill_in_change,
        move_all,
        move_others,
        pause_member,
        pause_shortly,
        wipe_follower,
        restart_all,
        stop_all,
        isolate_member,
        deafen_member,
        transfer,
        drain,
        replace,
        fill_disk,
        fill_disk_of_leader,
        lose_majority,
    )
}
