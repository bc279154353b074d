"""Real processes: SIGKILL during snapshot installation, and reads from a leader paused with SIGSTOP.

GRAFT_INSTALL_KILLS sets the number of additional kills at random times, and GRAFT_PAUSES the number of pauses.
"""

from __future__ import annotations

import os
import random
from contextlib import suppress
from pathlib import Path

import pytest
import trio
from attrs import evolve

from graft.errors import Rejected
from graft.raft.driver.hard_state import decode_hard_state
from graft.storage.check import verify
from graft.storage.store import open_store
from tests.raft.driver.processes import CONFIG, Gone, Process, Processes, open_processes
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, pause, until

INSTALL_KILLS = int(os.environ.get("GRAFT_INSTALL_KILLS", "3"))
PAUSES = int(os.environ.get("GRAFT_PAUSES", "3"))

# Snapshot installation


ROWS, PAD, MISSED = 3000, 200, 150
CRASH_POINTS = [
    *("staging 1 before", "staging 1 within", "staging 6 within", "staging 10 behind"),
    *("sweep 1 within", "sweep 1 behind"),
    *("switch 1 before", "switch 1 within", "switch 1 behind"),
    *("clearing 1 before", "clearing 1 within", "clearing 1 behind", "clearing 2 within", "clearing 2 behind"),
]


class Victim:
    """A checker that the killed member's store never regresses."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.newest = self.applied = self.term = self.generations = 0

    def check(self, put: int) -> None:
        """Check that the log is intact and that the state reflects an exact prefix of the writes."""
        assert verify(self._directory).damages == ()
        store = open_store(self._directory, quota_bytes=1 << 29, map_bytes=1 << 30)
        bounds = store.bounds()
        entries = store.entries(bounds.first, bounds.last, 1 << 40)
        assert [entry.index for entry in entries] == list(range(bounds.first, bounds.last + 1))
        assert bounds.first - 1 <= bounds.applied <= bounds.last
        counters = {key: int(value.partition(b":")[0]) for key, value in store.scan("values")}
        newest = max(counters.values(), default=0)
        expected = {b"%06d" % (n % ROWS): n for n in range(1, newest + 1)}
        assert counters == expected, "a torn state"
        hard_state = store.hard_state()
        assert hard_state is not None
        term = decode_hard_state(hard_state)[0].term
        assert self.newest <= newest <= put
        assert self.applied <= bounds.applied
        assert self.term <= term
        self.generations += newest > self.newest
        self.newest, self.applied, self.term = newest, bounds.applied, term
        store.close()


async def caught_up(member: Process, leader: Process) -> None:
    async def equal() -> bool:
        return (await member.ask("status"))["applied"] >= (await leader.ask("status"))["applied"]

    await until(equal)


async def put_and_cut(leader: Process, first: int, last: int) -> None:
    """Write, then wait for the state flush and log purge that force a lagging member to use a snapshot."""
    before = (await leader.ask("status"))["applied"]
    await leader.ask("put", first, last, ROWS, PAD)

    async def is_cut() -> bool:
        return bool((await leader.ask("status"))["first"] > before + 1)

    await until(is_cut)


async def elect(member: Process, cluster: Processes) -> Process:
    """Make `member` the leader without waiting for an election timeout."""
    for other in cluster.members.values():
        await other.ask("status")  # its socket is bound, so the one request for its vote arrives
    await member.ask("campaign")
    return await cluster.leader()


@pytest.mark.release
async def test_kill_while_a_snapshot_is_installed(tmp_path: Path) -> None:
    """Kill before, during and after each kind of write, and at random times."""
    config = evolve(CONFIG, election_timeout_seconds=3600.0, hold_silence_seconds=0.0)  # each start needs a snapshot
    rng = random.Random(20261123)
    async with open_processes(tmp_path, config=config) as cluster:
        leader = await elect(cluster.members["a"], cluster)
        put = ROWS
        await leader.ask("put", 1, put, ROWS, PAD)
        await caught_up(cluster.members["c"], leader)
        victim = Victim(tmp_path / "c")
        for prepare in [f"die_at {timestamp}" for timestamp in CRASH_POINTS] + [""] * INSTALL_KILLS:
            await cluster.members["c"].kill()
            await put_and_cut(leader, put + 1, put + MISSED)
            put += MISSED
            member = await cluster.start("c", prepare)
            if prepare:
                with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
                    await member.stopped.wait()
            else:
                await pause(rng.uniform(0.2, 0.9))
                await member.kill()
            victim.check(put)
        assert victim.generations >= 6  # after the switch, and at each clearing
        member = await cluster.start("c")
        await caught_up(member, leader)
        await member.shut_down()
        victim.check(put)
        assert victim.newest == put


# Paused leader


@pytest.mark.parametrize("lease", [pytest.param(False, marks=pytest.mark.release), True])
async def test_stopped_leader_never_serves_stale_read(tmp_path: Path, lease: bool) -> None:
    """Stop the leader mid-read for longer than its lease, while a new leader commits a newer value.

    Later reads must not return the old value, even though the old leader receives no peer messages from shortly before
    the stop.
    """
    config = evolve(CONFIG, lease_reads=True)
    rng = random.Random(lease)
    answered = 0
    async with open_processes(tmp_path, config=config) as cluster:
        for n in range(1, PAUSES + 1):
            paused = await cluster.put(2 * n - 1, 2 * n - 1, 1)
            rest = "".join(id for id, member in cluster.members.items() if member is not paused)
            seen: list[str] = []
            async with trio.open_nursery() as nursery:
                for _ in range(4):
                    nursery.start_soon(read_for_ever, paused, lease)
                await pause(rng.uniform(0.05, 0.1))
                await paused.ask("deaf", True)
                paused.stop()
                await cluster.put(2 * n, 2 * n, 1, among=rest)
                async with trio.open_nursery() as late:
                    for _ in range(20):
                        late.start_soon(read_once, paused, lease, seen)
                    await pause(0.05)  # let the requests reach its pipe
                    paused.go_on()
                nursery.cancel_scope.cancel()
            assert set(seen) <= {f"{2 * n}:", "refused"}
            await paused.ask("deaf", False)
            answered += len(seen)
            await steady(cluster)
    assert answered == 20 * PAUSES


async def read_for_ever(member: Process, lease: bool) -> None:
    while True:
        await read_once(member, lease, [])


async def read_once(member: Process, lease: bool, seen: list[str]) -> None:
    try:
        seen.append(await member.ask("get", 0, lease))
    except Rejected:
        seen.append("refused")
        await pause(0.005)


async def steady(cluster: Processes) -> None:
    """Wait until all members agree on the leader."""

    async def agree() -> bool:
        return len({(await member.ask("status"))["leader"] for member in cluster.members.values()}) == 1

    await until(agree)


async def test_harness_detects_process_exit(tmp_path: Path) -> None:
    async with open_processes(tmp_path, "a") as cluster:
        leader = await cluster.put(1, 10, 10)
        assert await leader.ask("get", 5, False) == "5:"
        await leader.kill()
        with suppress(trio.BrokenResourceError), pytest.raises(Gone):
            await leader.ask("status")
