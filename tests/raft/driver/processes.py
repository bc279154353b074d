"""A harness that runs members as real processes, so that tests can kill, stop and resume them.

Messages use Unix datagram sockets, which drop on overflow, as Raft allows. Members run in the cluster directory because
socket paths are limited to 107 bytes. Tests control a member over stdin and stdout, with one JSON line per request
(`[number, word, argument, ...]`) or response.
"""

from __future__ import annotations

import json
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio
from attrs import evolve

from graft import raft
from graft.errors import Rejected
from graft.interfaces import Store
from graft.raft.driver.bootstrap import Founding
from graft.raft.driver.driver import RaftDriver
from graft.raft.messages import Message
from graft.storage.snapshots import SnapshotDirectory
from graft.storage.store import open_store
from tests.raft.driver.members import HASTY, Clock, KeyValues, SplitMix64
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until

ROOT = Path(__file__).resolve().parents[3]
MAX_DATAGRAM = 1 << 18
CONFIG = evolve(
    HASTY, retain_entries=50, purge_step_entries=20, snapshot_chunk_bytes=32 << 10, max_append_bytes=1 << 16
)


class Gone(Exception):
    """The process exited before responding."""


# In the member's process


class Datagrams:
    def __init__(self, id: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.setblocking(False)
        Path(f"{id}.sock").unlink(missing_ok=True)
        self.socket.bind(f"{id}.sock")
        self.is_deaf = False

    def send(self, *messages: Message) -> None:
        for message in messages:
            with suppress(OSError):
                self.socket.sendto(pickle.dumps(message), f"{message.target}.sock")

    async def receive(self, receive: Callable[[Message], None]) -> None:
        while True:
            await trio.lowlevel.wait_readable(self.socket)
            with suppress(BlockingIOError):
                while True:
                    message = pickle.loads(self.socket.recv(MAX_DATAGRAM))
                    if not self.is_deaf:
                        receive(message)


class Child:
    """A member in a child process. `prepare` names a hook that patches the store before the driver starts."""

    def __init__(self, id: str, ids: Sequence[str], config: raft.Config, prepare: str) -> None:
        self._store = open_store(id, quota_bytes=1 << 29, map_bytes=1 << 30)
        if prepare:
            PREPARATIONS[prepare.split()[0]](self._store, *prepare.split()[1:])
        self._machine = KeyValues(self._store)
        self._datagrams = Datagrams(id)
        founders = tuple(raft.RaftMember(member_id, n + 1, "voter") for n, member_id in enumerate(ids))
        self._driver = RaftDriver(
            self._store,
            self._machine,
            Founding(id, founders),
            Clock(),
            SplitMix64(int.from_bytes(os.urandom(8), "big")),
            config=config,
            transport=self._datagrams,
            snapshots=SnapshotDirectory(Path(f"{id}.snapshots")),
        )

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(self._driver.run)
            nursery.start_soon(self._datagrams.receive, self._driver.receive)
            buffer = b""
            async for data in trio.lowlevel.FdStream(os.dup(0)):
                *lines, buffer = (buffer + data).split(b"\n")
                for line in lines:
                    nursery.start_soon(self._serve, *json.loads(line))
            nursery.cancel_scope.cancel()

    async def _serve(self, number: int, word: str, *arguments: Any) -> None:
        try:
            answer = await getattr(self, word)(*arguments)
        except Rejected as error:
            answer = {"rejected": error.reason}
        os.write(1, json.dumps([number, answer]).encode() + b"\n")

    async def put(self, first: int, last: int, rows: int, pad: int) -> None:
        """Set key n % rows to n, for each n from first to last, in this order."""
        error: list[Exception] = []
        left = last - first + 1
        finished = trio.Event()

        def done(*problem: Any) -> None:
            nonlocal left
            left -= 1
            error.extend(exception for exception in problem if isinstance(exception, Exception))
            if not left:
                finished.set()

        for n in range(first, last + 1):
            self._driver.propose((b"%06d" % (n % rows), b"%d:" % n + b"." * pad), done, done)
        await finished.wait()
        if error:
            raise error[0]

    async def get(self, key: int, lease: bool) -> str:
        return await self._driver.read(lambda: self._machine.values[b"%06d" % key].decode(), lease=lease)

    async def status(self) -> dict[str, Any]:
        """Report status, taking `applied` from the state machine: the core counts a snapshot before it is installed."""
        s = self._driver.status()
        log = {"first": s.first, "applied": self._driver.applied}
        return {"id": s.id, "role": s.role, "term": s.term, "leader": s.leader, **log}

    async def deaf(self, is_deaf: bool) -> None:
        """Start or stop dropping incoming messages."""
        self._datagrams.is_deaf = is_deaf

    async def campaign(self) -> None:
        self._driver.campaign()


def die_at(store: Store, kind: str, count: str, crash_point: str) -> None:
    """SIGKILL this process at the `count`-th write batch of a kind: before it, before its sync, or after it.

    `clearing` is a sweep of the old state after a snapshot switch.
    """
    original, left, has_switched = store.commit, int(count), False

    def commit(batch: Any, staged: Callable[[], None] | None = None) -> None:
        nonlocal left, has_switched
        has_switched = has_switched or batch.switch is not None
        is_one = has_switched and batch.sweep if kind == "clearing" else bool(getattr(batch, kind))
        left -= is_one
        now = is_one and left == 0
        if now and crash_point == "before":
            os.kill(os.getpid(), signal.SIGKILL)
        if now and crash_point == "within":
            original(batch, lambda: os.kill(os.getpid(), signal.SIGKILL))
        original(batch, staged)
        if now:
            os.kill(os.getpid(), signal.SIGKILL)

    store.commit = commit  # type: ignore[method-assign]


PREPARATIONS: dict[str, Callable[..., None]] = {"die_at": die_at}


def main() -> None:
    directory, *arguments = pickle.loads(bytes.fromhex(sys.argv[1]))
    os.chdir(directory)
    trio.run(Child(*arguments).run)


# In the test's process


class Process:
    def __init__(self, process: trio.Process) -> None:
        self._process = process
        self._number = 0
        self._sending = trio.Lock()
        self._answers: dict[int, Any] = {}
        self._slots: dict[int, trio.Event] = {}
        self.stopped = trio.Event()

    async def read(self) -> None:
        buffer = b""
        assert self._process.stdout is not None
        async for data in self._process.stdout:
            *lines, buffer = (buffer + data).split(b"\n")
            for number, answer in map(json.loads, lines):
                self._answers[number] = answer
                self._slots[number].set()
        await self._process.wait()
        self.stopped.set()
        for slot in self._slots.values():
            slot.set()

    async def ask(self, *words: Any) -> Any:
        """Send a request and return the response, or raise Rejected or Gone."""
        self._number += 1
        number, slot = self._number, trio.Event()
        self._slots[number] = slot
        assert self._process.stdin is not None
        try:
            async with self._sending:
                await self._process.stdin.send_all(json.dumps([number, *words]).encode() + b"\n")
            with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
                await slot.wait()
        except trio.BrokenResourceError:
            raise Gone from None
        del self._slots[number]
        if number not in self._answers:
            raise Gone
        answer = self._answers.pop(number)
        if isinstance(answer, dict) and "rejected" in answer:
            raise Rejected("the member refused", reason=answer["rejected"])
        return answer

    def stop(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def go_on(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    async def kill(self) -> None:
        self._process.kill()
        await self.stopped.wait()

    async def shut_down(self) -> None:
        """Stop gracefully, so that the driver flushes applied state that is still only in memory."""
        assert self._process.stdin is not None
        await self._process.stdin.aclose()
        with trio.fail_after(DEFAULT_TIMEOUT_SECONDS):
            await self.stopped.wait()


class Processes:
    """A cluster of processes. `start` also restarts a member."""

    def __init__(self, nursery: trio.Nursery, directory: Path, ids: str, config: raft.Config) -> None:
        self._nursery, self.directory, self._ids, self._config = nursery, directory, ids, config
        self.members: dict[str, Process] = {}

    async def start(self, id: str, prepare: str = "") -> Process:
        argument = pickle.dumps((self.directory, id, self._ids, self._config, prepare)).hex()
        program = (
            f"import sys; sys.path.append({str(ROOT)!r}); from tests.raft.driver import processes; processes.main()"
        )
        process = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-c", program, argument], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        member = self.members[id] = Process(process)
        self._nursery.start_soon(member.read)
        return member

    async def leader(self, among: str | None = None) -> Process:
        """Wait for the leader of the latest term."""

        async def leading() -> Process | None:
            statuses = [(await self.members[id].ask("status"), id) for id in among or self._ids]
            term = max(status["term"] for status, _ in statuses)
            for status, id in statuses:
                if status["role"] == "leader" and status["term"] == term:
                    return self.members[id]
            return None

        return await until(leading)

    async def put(self, first: int, last: int, rows: int, pad: int = 0, among: str | None = None) -> Process:
        """Retry the writes on the current leader until they succeed, and return that member."""
        while True:
            leader = await self.leader(among)
            with suppress(Rejected):
                await leader.ask("put", first, last, rows, pad)
                return leader


@asynccontextmanager
async def open_processes(directory: Path, ids: str = "abc", config: raft.Config = CONFIG) -> AsyncIterator[Processes]:
    async with trio.open_nursery() as nursery:
        cluster = Processes(nursery, directory, ids, config)
        for id in ids:
            await cluster.start(id)
        try:
            yield cluster
        finally:
            with trio.CancelScope(shield=True):
                for member in cluster.members.values():
                    await member.kill()
            nursery.cancel_scope.cancel()
