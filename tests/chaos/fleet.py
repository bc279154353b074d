"""A loopback cluster of `graft serve` processes with mutual TLS, for fault injection.

Closing the fleet kills each process by pid. With `relayed`, peer traffic passes through relays so that individual links
can be cut. Clients always connect directly.
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import trio
from attrs import Factory, define

import graft
from graft.api.membership import ClusterStatus
from graft.errors import GraftError
from graft.security.certs import DevCertificates, generate_dev_certificates
from graft.security.tls import ClientSecurity
from tests.chaos.relay import Relays
from tests.support.forking import start_forked
from tests.support.freezing import frozen_tree
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until

ROOT: Final = Path(__file__).resolve().parents[2]
NAME: Final = "chaos"
POLL_SECONDS: Final = 0.2
PORT_BLOCKS: Final = range(20_000, 32_000, 100)
POSSIBLE: Final = "abcdefghijk"  # available member ids


@define(eq=False)
class Process:
    """A member's process. `child` is None while it is not running."""

    id: str
    port: int
    address: str  # the advertised address
    directory: Path
    log: Path
    child: subprocess.Popen[bytes] | None = None
    is_stopped: bool = False
    limit: int | None = None  # maximum file size in bytes, if any
    arguments: list[str] = Factory(list)
    settings: dict[str, Any] = Factory(dict)  # override those of the fleet
    peers: list[str] | None = None  # overrides the configured peer addresses


class Fleet:
    """A cluster created by `open_fleet`. `settings` are passed to every member as `--set KEY=VALUE`."""

    def __init__(
        self, base: Path, ids: Iterable[str], settings: Mapping[str, Any], relays: Relays | None, plaintext: bool
    ) -> None:
        self.base, self.founders, self.settings, self.relays = base, tuple(ids), dict(settings), relays
        self.settings.setdefault("resources.worker_processes", 1)
        self.certificates: DevCertificates | None = None
        if not plaintext:
            self.certificates = generate_dev_certificates(base / "certs", NAME, POSSIBLE)
        self.processes: dict[str, Process] = {}

    # Processes

    async def add(self, id: str) -> Process:
        """Allocate an address and directory for a member, without starting it."""
        port = free_port()
        address = f"127.0.0.1:{port}"
        if self.relays is not None:
            address = await self.relays.add(id, port)
        process = Process(id, port, address, self.base / "data" / id, self.base / f"{id}.log")
        self.processes[id] = process
        return process

    async def move(self, id: str) -> None:
        """Give a member a new address, which it learns on restart."""
        assert self.relays is not None
        process = self.processes[id]
        process.address = await self.relays.add(id, process.port)

    def start(self, id: str) -> None:
        process = self.processes[id]
        assert process.child is None or process.child.poll() is not None, f"{id} runs"
        with open(process.log, "ab") as log:
            process.child = start_forked(
                self._command(process),
                cwd=self.base,
                env=os.environ | {"CHAOS_MEMBER": id, "PYTHONPATH": os.pathsep.join(sys.path)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        if process.limit is not None:
            limit_file_size(process.child.pid, process.limit)

    def _command(self, process: Process) -> list[str]:
        words = ["--name", process.id, "--data", str(process.directory), "--listen", f"127.0.0.1:{process.port}"]
        words += [f"--founder={id}" for id in self.founders]
        here = [other.address for other in self.processes.values() if other is not process]
        words += [f"--peer={address}" for address in (here if process.peers is None else process.peers)]
        words += ["--plaintext"] if self.certificates is None else ["--certs", str(self.base / "certs")]
        settings = self.settings | {
            "service_name": NAME,
            "transport.advertise_address": process.address,
            "resources.worker_environment": "PATH,HOME,PYTHONPATH,CHAOS_MEMBER",
        }
        words += [f"--set={key}={value}" for key, value in (settings | process.settings).items()]
        return [sys.executable, "-m", "graft", "serve", *words, *process.arguments]

    def kill(self, id: str) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self._signal(id, signal.SIGKILL)
        child = self.processes[id].child
        assert child is not None
        child.wait()
        self.processes[id].is_stopped = False

    def stop(self, id: str) -> None:
        self._signal(id, signal.SIGSTOP)
        self.processes[id].is_stopped = True

    def cont(self, id: str) -> None:
        self._signal(id, signal.SIGCONT)
        self.processes[id].is_stopped = False

    @contextmanager
    def frozen(self, id: str) -> Iterator[list[int]]:
        """Suspend a member with all its descendants, like a paused VM. Yield their pids, parents first."""
        self.processes[id].is_stopped = True
        try:
            with frozen_tree(self.pid(id)) as pids:
                yield pids
        finally:
            self.processes[id].is_stopped = False

    async def shut_down(self, id: str, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> int:
        """Stop a member gracefully with SIGTERM and return its exit code."""
        self._signal(id, signal.SIGTERM)
        return await self.wait_for_exit(id, seconds)

    async def wait_for_exit(self, id: str, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> int:
        """Wait for a member to exit and return its exit code."""
        child = self.processes[id].child
        assert child is not None
        await until(lambda: child.poll() is not None, seconds)
        return int(child.returncode)

    def wipe(self, id: str) -> None:
        """Delete a member's data directory."""
        assert not self.runs(id)
        shutil.rmtree(self.processes[id].directory)

    def _signal(self, id: str, number: signal.Signals) -> None:
        child = self.processes[id].child
        assert child is not None
        assert child.poll() is None, f"{id} has ended by itself: {self.tail(id)}"
        os.kill(child.pid, number)

    def runs(self, id: str) -> bool:
        """Return whether the process is alive and not suspended."""
        process = self.processes[id]
        return process.child is not None and process.child.poll() is None and not process.is_stopped

    @property
    def running(self) -> list[str]:
        return [id for id in self.processes if self.runs(id)]

    def pid(self, id: str) -> int:
        child = self.processes[id].child
        assert child is not None
        return child.pid

    def log(self, id: str) -> str:
        return self.processes[id].log.read_text(errors="replace") if self.processes[id].log.exists() else ""

    def tail(self, id: str, lines: int = 15) -> str:
        return "\n".join(self.log(id).splitlines()[-lines:])

    def close(self) -> None:
        """Kill all processes."""
        for process in self.processes.values():
            if process.child is not None and process.child.poll() is None:
                process.child.kill()
                process.child.wait()

    # Queries

    def client(
        self, *ids: str, patience_seconds: float = DEFAULT_TIMEOUT_SECONDS, role: str = "operator"
    ) -> graft.Client:
        """Return a client for the given members, or for all of them by default."""
        addresses = [f"127.0.0.1:{self.processes[id].port}" for id in ids or self.processes]
        return self.client_at(*addresses, patience_seconds=patience_seconds, role=role)

    def client_at(
        self, *addresses: str, patience_seconds: float = DEFAULT_TIMEOUT_SECONDS, role: str = "operator"
    ) -> graft.Client:
        security = None
        if self.certificates is not None:
            security = ClientSecurity(self.certificates.clients[role], NAME)
        return graft.Client(*addresses, security=security, patience_seconds=patience_seconds)

    def flags(self, role: str = "operator") -> list[str]:
        """Return the CLI flags that connect to the running members."""
        words = ["--server", ",".join(f"127.0.0.1:{self.processes[id].port}" for id in self.running)]
        if self.certificates is not None:
            files = self.certificates.clients[role]
            named = {"--tls-ca": files.authority, "--tls-cert": files.certificate, "--tls-key": files.key}
            words += [str(word) for pair in named.items() for word in pair]
        return words

    async def status(self, id: str, seconds: float = 2.0) -> ClusterStatus | None:
        """Return a member's status, or None if it does not respond."""
        with trio.move_on_after(seconds):
            try:
                async with self.client(id, patience_seconds=0) as client:
                    return await client.status()
            except GraftError:
                return None
        return None

    async def statuses(self) -> dict[str, ClusterStatus]:
        """Return the statuses of all responsive members."""
        statuses: dict[str, ClusterStatus] = {}

        async def fetch_status(id: str) -> None:
            status = await self.status(id)
            if status is not None:
                statuses[id] = status

        async with trio.open_nursery() as nursery:
            for id in self.running:
                nursery.start_soon(fetch_status, id)
        return statuses

    async def leader(self, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> str:
        """Wait for a leader that a majority recognizes, and return its id."""

        async def probe() -> str | None:
            statuses = await self.statuses()
            for id, status in statuses.items():
                agreeing = [
                    member_status
                    for member_status in statuses.values()
                    if member_status.leader == id and member_status.term == status.term
                ]
                if status.role == "leader" and len(agreeing) * 2 > len(self.founders):
                    return id
            return None

        return str(await poll(probe, seconds))

    async def all_live(self, *ids: str, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> None:
        """Wait until the cluster considers `ids` live. Defaults to all running members."""

        async def probe() -> bool:
            member_ids = set(ids or self.running)
            if not member_ids <= (await self.statuses()).keys():
                return False
            async with self.client(*self.running, patience_seconds=0) as client:
                return member_ids <= {member.id for member in await client.members() if member.live}

        await poll(probe, seconds)

    async def settled(self, seconds: float = DEFAULT_TIMEOUT_SECONDS) -> dict[str, ClusterStatus]:
        """Wait until all running members reach the same applied index, and check that their states match."""

        async def equal() -> dict[str, ClusterStatus] | None:
            statuses = await self.statuses()
            if len(statuses) < len(self.running) or len({status.applied for status in statuses.values()}) != 1:
                return None
            return statuses

        statuses = await poll(equal, seconds)
        hashes = {id: status.state_hash for id, status in statuses.items()}
        assert len(set(hashes.values())) == 1, f"members have applied the same and differ: {hashes}"
        return dict(statuses)


async def poll(condition: Callable[[], Awaitable[Any]], seconds: float = DEFAULT_TIMEOUT_SECONDS) -> Any:
    """Wait like `until`, but check less often, since each check opens TLS connections to busy members."""

    async def check() -> Any:
        result = None
        with suppress(GraftError):
            result = await condition()
        if not result:
            await trio.sleep(POLL_SECONDS)
        return result

    return await until(check, seconds)


def free_port() -> int:
    """Return a port that no other test uses, below the ephemeral range so that a restarting member can rebind it."""
    return next(_FREE_PORTS)


def _reserve_ports() -> Iterator[int]:
    """Yield free ports from blocks that belong to this process.

    A port is unbound until its member starts and while it is down, so a free port may belong to another pytest worker.
    Holding the UDP port at the start of a block reserves the block until this process exits.
    """
    for first in random.sample(PORT_BLOCKS, len(PORT_BLOCKS)):
        with socket.socket(type=socket.SOCK_DGRAM) as reservation:
            if not _try_bind(reservation, first):
                continue
            reservation.detach()
        for port in range(first, first + PORT_BLOCKS.step):
            with socket.socket() as probe:
                is_free = _try_bind(probe, port)
            if is_free:
                yield port


def _try_bind(sock: socket.socket, port: int) -> bool:
    try:
        sock.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


_FREE_PORTS: Final = _reserve_ports()


def limit_file_size(pid: int, size: int) -> None:
    """Simulate a full disk by failing writes beyond `size` bytes of any file."""
    import resource

    resource.prlimit(pid, resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))


@asynccontextmanager
async def open_fleet(
    base: Path,
    ids: Iterable[str] = "abc",
    *,
    relayed: bool = False,
    plaintext: bool = False,
    start: bool = True,
    **settings: Any,
) -> AsyncIterator[Fleet]:
    """Start a cluster of `ids`, and yield it once it has a leader and all members are registered.

    Keywords such as `lease="2s"` are engine settings. Member logs are printed if the block fails.
    """
    base.mkdir(parents=True, exist_ok=True)  # noqa: ASYNC240  # blocking is fine in a test
    async with trio.open_nursery() as nursery:
        relays = Relays(nursery) if relayed else None
        keyed = {key if "." in key else f"engine.{key}": value for key, value in settings.items()}
        fleet = Fleet(base, ids, keyed, relays, plaintext)
        if relays is not None:
            relays.whose = lambda port, relay_port: owner(port, relay_port, fleet)
        try:
            for id in fleet.founders:
                await fleet.add(id)
            if start:
                for id in fleet.founders:
                    fleet.start(id)
                await fleet.all_live(*fleet.founders)
            yield fleet
        except BaseException:
            with trio.CancelScope(shield=True):
                print(*(await fleet.statuses()).values(), sep="\n", file=sys.stderr)
            for id in fleet.processes:
                print(f"--- log of {id} ---\n{fleet.tail(id, 40)}", file=sys.stderr)
            raise
        finally:
            fleet.close()
        nursery.cancel_scope.cancel()


def owner(port: int, remote_port: int, fleet: Fleet) -> str | None:
    """Return the member that owns a connection, or None for any other process."""
    inode = _inode(port, remote_port)
    if inode is None:
        return None
    link = f"socket:[{inode}]"
    for id, process in fleet.processes.items():
        if process.child is not None and process.child.poll() is None and _holds(process.child.pid, link):
            return id
    return None


def _inode(port: int, remote_port: int) -> str | None:
    with open("/proc/net/tcp") as table:
        for line in table:
            fields = line.split()
            if fields[1].endswith(f":{port:04X}") and fields[2].endswith(f":{remote_port:04X}") and fields[9] != "0":
                return fields[9]
    return None


def _holds(pid: int, target: str) -> bool:
    with suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with suppress(OSError):  # closed since the listing
                if os.readlink(f"/proc/{pid}/fd/{name}") == target:
                    return True
    return False


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process, excluding its children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mib(pid: int) -> float:
    fields = Path(f"/proc/{pid}/statm").read_text().split()
    return int(fields[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def wall_ms() -> float:
    return time.time() * 1000
