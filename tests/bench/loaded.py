"""A `graft serve` member instrumented for in-process measurements.

Takes the same arguments as `graft`, and serves JSON lines on the Unix socket `BENCH_SOCKET`::

    {"commands": N, "in_flight": K}   propose N 256-byte commands, K at a time; return total and individual seconds
    {"applied": [INDEX, …]}           return when (CLOCK_MONOTONIC) this member applied these log entries

Each command pauses SCHEDULE with a different reason, which replaces one record like an etcd put. Commands take the
normal path through `ClusterSubmitter`, including forwarding to the leader, and complete when applied locally.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections import OrderedDict
from functools import partial
from typing import Any, Final

import trio

from graft.cli import main
from graft.engine import Applied
from graft.engine.commands import Command, PauseSchedule, encode_command
from graft.engine.driver.host import Host
from graft.member.cluster.member import ClusterMember

BYTES: Final = 256
SOCKET: Final = "BENCH_SOCKET"
STORED_RUNS: Final = 100_000
SCHEDULE: Final = "start"

applied_at: OrderedDict[int, float] = OrderedDict()


def command(n: int) -> PauseSchedule:
    """Return a command that encodes to 256 bytes, including the leader's timestamps."""
    wall = time.time_ns() // 1_000_000
    size = BYTES - len(encode_command(PauseSchedule(SCHEDULE, True, now=wall, wall=wall)))
    return PauseSchedule(SCHEDULE, True, str(n).ljust(size), now=wall, wall=wall)


async def propose(member: ClusterMember, count: int, in_flight: int) -> dict[str, Any]:
    commands = [command(1_000_000 + n) for n in range(count)]
    assert abs(len(encode_command(commands[0])) - BYTES) <= 2
    waiting, samples = iter(commands), []

    async def client() -> None:
        for one in waiting:
            started_at = time.perf_counter()
            applied = await member.submitter.request(one)
            assert applied.refused is None, applied.refused
            samples.append(time.perf_counter() - started_at)

    started = time.perf_counter()
    async with trio.open_nursery() as nursery:
        for _ in range(in_flight):
            nursery.start_soon(client)
    return {"seconds": time.perf_counter() - started, "each": samples}


async def answer(member: ClusterMember, stream: trio.SocketStream) -> None:
    buffer = b""
    async for data in stream:
        buffer += data
        while b"\n" in buffer:
            line, _, buffer = buffer.partition(b"\n")
            request = json.loads(line)
            if "commands" in request:
                reply = await propose(member, request["commands"], request["in_flight"])
            else:
                reply = {"at": [applied_at.get(index) for index in request["applied"]]}
            await stream.send_all(json.dumps(reply).encode() + b"\n")


async def listen(member: ClusterMember, path: str) -> None:
    sock = trio.socket.socket(trio.socket.AF_UNIX)
    await sock.bind(path)
    sock.listen()
    await trio.serve_listeners(partial(answer, member), [trio.SocketListener(sock)])


def measure_inside(path: str) -> None:
    run, apply = ClusterMember.run, Host.apply

    async def run_and_listen(self: ClusterMember, *arguments: Any, **keywords: Any) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen, self, path)
            await run(self, *arguments, **keywords)

    def note_and_apply(self: Host, index: int, one: Command) -> Applied:
        if len(applied_at) == STORED_RUNS:
            applied_at.popitem(last=False)
        applied_at[index] = time.monotonic()
        return apply(self, index, one)

    ClusterMember.run = run_and_listen  # type: ignore[method-assign]
    Host.apply = note_and_apply  # type: ignore[assignment, method-assign]


if __name__ == "__main__":
    measure_inside(os.environ[SOCKET])
    sys.exit(main())
