"""The worker host loop: after being blocked, it reads pending messages before it checks the lease."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from graft.expressions import ProgramCache
from graft.ids import StepKey
from graft.plan import Node
from graft.plan.actions import PythonAction
from graft.plan.codec import encode_node
from graft.worker.assignment import Assignment, Outcome
from graft.worker.hosts import loop as host_loop
from graft.worker.hosts import wire
from graft.worker.hosts.loop import FULL_BYTES, HostLoop

LEASE_SECONDS = 5.0
ROUNDS = 30  # Trio runs tasks that are due together in any order
NEVER = 1e12  # a deadline that never passes


NOTHING: dict[str, Any] = {}


class Attempts:
    """A fake worker that records started and cancelled attempts."""

    def __init__(self) -> None:
        self.started_keys: list[StepKey] = []
        self.cancelled: list[StepKey] = []
        self.stopped = False
        self.ends: list[Callable[[Outcome], None]] = []
        self.limits: list[int | None] = []

    def start(self, assignment: Assignment, settle: Callable[[Assignment, Outcome], None], log: object) -> None:
        self.started_keys.append(assignment.key)
        self.ends.append(partial(settle, assignment))

    def limit_slots(self, count: int | None) -> None:
        self.limits.append(count)

    def cancel(self, key: StepKey, token: int) -> None:
        self.cancelled.append(key)

    def stop(self, grace_ms: int | None) -> None:
        self.stopped = True


class Bench:
    """A host loop, the member's end of its socket, and a fake system clock."""

    def __init__(self, member: socket.socket, channel: socket.socket, trios: MockClock) -> None:
        self.member, self.attempts, self.trios = member, Attempts(), trios
        self.loop = HostLoop(self.attempts, channel, wire.FrameReader(wire.FROM_MEMBER))  # type: ignore[arg-type]
        self.now = 1000.0
        self.member.sendall(wire.frame(wire.DefineNode(1, encode_node(Node("n", PythonAction("a:b", ("dict",)))))))

    def send_start(self, ordinal: int) -> None:
        node = Node("n", PythonAction("a:b", ("dict",)))
        assignment = Assignment(
            "r",
            (1, 2, ordinal),
            4,
            1,
            "n",
            node,
            NOTHING.__getitem__,
            {},
            Path("/"),
            "k",
            ProgramCache(),
            1000,
        )
        self.member.sendall(wire.frame(wire.make_start(ordinal, 1, (), assignment, NEVER)))

    def send_lease(self) -> None:
        self.member.sendall(wire.frame(wire.Lease(self.now + LEASE_SECONDS)))

    def hold_up(self) -> None:
        """Simulate a step that blocks the loop past lease expiry, with a renewal arriving at the end."""
        self.now += 2 * LEASE_SECONDS
        self.send_lease()
        self.trios.jump(2 * LEASE_SECONDS)


@pytest.fixture
def bench(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> Iterator[Bench]:
    member, channel = socket.socketpair()
    with member, channel:
        channel.setblocking(False)
        bench = Bench(member, channel, autojump_clock)
        monkeypatch.setattr(host_loop, "boottime", lambda: bench.now)
        yield bench


async def test_renewal_received_while_blocked_is_honored(autojump_clock: MockClock, bench: Bench) -> None:
    bench.send_lease()
    bench.send_start(1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.loop.read, [])
        nursery.start_soon(bench.loop.watch_lease)
        await wait_all_tasks_blocked()
        assert bench.attempts.started_keys == [(1, 2, 1)]
        for _ in range(ROUNDS):
            bench.hold_up()
            await wait_all_tasks_blocked()
            assert not bench.attempts.cancelled
        nursery.cancel_scope.cancel()


async def test_buffered_attempt_uses_the_renewal_that_follows_it(autojump_clock: MockClock, bench: Bench) -> None:
    bench.send_lease()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.loop.read, [])
        nursery.start_soon(bench.loop.watch_lease)
        await wait_all_tasks_blocked()
        for ordinal in range(ROUNDS):
            bench.send_start(ordinal)
            bench.hold_up()
            await wait_all_tasks_blocked()
            assert len(bench.attempts.started_keys) == ordinal + 1
            assert not bench.attempts.cancelled
        nursery.cancel_scope.cancel()


async def test_unrenewed_lease_expires(autojump_clock: MockClock, bench: Bench) -> None:
    bench.send_lease()
    bench.send_start(1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.loop.read, [])
        nursery.start_soon(bench.loop.watch_lease)
        await wait_all_tasks_blocked()
        bench.now += LEASE_SECONDS - 1
        await trio.sleep(LEASE_SECONDS)
        assert not bench.attempts.cancelled
        bench.now += 2
        await trio.sleep(LEASE_SECONDS)
        assert bench.attempts.cancelled == [(1, 2, 1)]
        bench.send_start(2)
        await wait_all_tasks_blocked()
        assert bench.attempts.cancelled == [(1, 2, 1), (1, 2, 2)], "what comes without a lease ends at once"
        nursery.cancel_scope.cancel()


async def test_no_attempt_starts_while_the_send_buffer_is_full(autojump_clock: MockClock, bench: Bench) -> None:
    """The host must apply backpressure itself, because the member cannot count unread results."""
    bench.send_start(1)
    bench.send_start(2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.loop.read, [])
        nursery.start_soon(bench.loop.write)
        await wait_all_tasks_blocked()
        bench.attempts.ends[0](Outcome("succeeded", b"1" * 2 * FULL_BYTES))
        assert bench.attempts.limits == [0]
        bench.member.sendall(wire.frame(wire.Limit(7)))
        await wait_all_tasks_blocked()
        assert bench.attempts.limits == [0]
        received = 0
        while received < 2 * FULL_BYTES:
            received += len(bench.member.recv(FULL_BYTES))
            await wait_all_tasks_blocked()
        assert bench.attempts.limits == [0, 7]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("message", ["stop", "nothing"])
async def test_reader_exits_on_stop_or_eof(autojump_clock: MockClock, bench: Bench, message: str) -> None:
    """The lease watcher drains the socket on expiry, so it may consume the final message."""
    bench.send_lease()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.loop.watch_lease)
        with trio.fail_after(10 * LEASE_SECONDS):
            nursery.start_soon(_end_later, bench, message)
            await bench.loop.read([])
        nursery.cancel_scope.cancel()
    assert bench.attempts.stopped == (message == "stop")


async def _end_later(bench: Bench, message: Any) -> None:
    await wait_all_tasks_blocked()
    if message == "stop":
        bench.member.sendall(wire.frame(wire.Stop(None)))
        bench.now += 2 * LEASE_SECONDS
        bench.trios.jump(2 * LEASE_SECONDS)
    else:
        bench.member.close()
