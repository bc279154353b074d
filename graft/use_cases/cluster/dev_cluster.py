"""A local multi-process cluster for development (`graft dev`)."""

from __future__ import annotations

import json
import os
import shlex
import signal
import socket
import string
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE

import trio
from attrs import define, frozen

from graft.api.membership import ClusterStatus
from graft.client import Client
from graft.errors import GraftError, UsageError
from graft.platform.launcher import python_command
from graft.security.certs import generate_dev_certificates
from graft.security.encryption import KEY_FILE, make_key_file
from graft.security.tls import ClientSecurity, TlsFiles
from graft.storage.directory import OTHER_DIRECTORY_HINT
from graft.storage.lock import DirectoryLock
from graft.use_cases.connections.location import Location
from graft.usercode.environments.declarations import AUTOMATIC, SWITCH, is_switched_off
from graft.usercode.environments.store import DIRECTORY_VARIABLE

NAME = "dev"
FILE = "dev.json"
LOCK = "dev.lock"
LEADER = "leader.pid"
POLL_SECONDS = 0.5
ELECTION_POLL_SECONDS = 0.1  # poll interval while there is no leader, to restore `leader.pid` quickly
STATUS_TIMEOUT_SECONDS = 1.0
HAND_OVER_SECONDS = 2.0  # short, because there is no successor when all members stop together
STOP_SECONDS = 20.0


@frozen
class DevLayout:
    """Member names and ports, persisted in `dev.json`."""

    names: tuple[str, ...]
    ports: tuple[int, ...]

    @property
    def addresses(self) -> tuple[str, ...]:
        return tuple(f"127.0.0.1:{port}" for port in self.ports)


@define(eq=False)
class MemberProcess:
    """The process of a member. `pid` is None while it is down."""

    name: str
    address: str
    pid: int | None = None
    deaths: int = 0
    status: ClusterStatus | None = None


def run_dev(
    directory: Path,
    members: int,
    restart_seconds: float,
    *,
    show: Callable[[list[MemberProcess], Path, Location], Awaitable[None]],
    notify: Callable[[str], None],
) -> None:
    """Run the cluster until SIGINT or SIGTERM.

    `show` runs as a task with the members, the path of the environment script and the cluster's location.
    `notify` reports member exits.
    """

    async def main(files: TlsFiles, environment: Path) -> None:
        processes = [MemberProcess(name, address) for name, address in zip(plan.names, plan.addresses, strict=True)]
        location = Location(
            servers=plan.addresses, tls_ca=str(files.authority), tls_cert=str(files.certificate), tls_key=str(files.key)
        )
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(show, processes, environment, location)
                for process in processes:
                    nursery.start_soon(_poll_status, process, files)
                    nursery.start_soon(_supervise, process, directory, plan, restart_seconds, notify)
                await anext(signals)
                nursery.cancel_scope.cancel()
        (directory / LEADER).unlink(missing_ok=True)  # the pid may be reused

    plan = load_layout(directory, members)
    lock = take_lock(directory)
    try:
        files = generate_dev_certificates(directory / "certs", NAME, plan.names).clients["operator"]
        make_key_file(directory / KEY_FILE)
        trio.run(main, files, write_environment(directory, plan, files))
    finally:
        lock.release(None)


def take_lock(directory: Path) -> DirectoryLock:
    """Lock the directory: a second cluster would replace the first one's certificates. Raises StoreHeld, UsageError."""
    try:
        return DirectoryLock.acquire(directory / LOCK)
    except OSError as error:
        raise UsageError(f"{directory / LOCK} cannot be written: {error.strerror or error}") from error


def load_layout(directory: Path, members: int) -> DevLayout:
    """Load the existing layout, or create one on free ports. Raises UsageError."""
    path = directory / FILE
    try:
        known = path.read_bytes()
    except FileNotFoundError, NotADirectoryError:
        known = None
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}", hint=OTHER_DIRECTORY_HINT) from error
    if known is not None:
        try:
            fields = json.loads(known)
            plan = DevLayout(tuple(fields["names"]), tuple(fields["ports"]))
        except (ValueError, KeyError, TypeError, RecursionError) as error:
            raise UsageError(f"{path} is damaged: {error}", hint="remove the directory, or choose another") from None
        if len(plan.names) != members:
            raise UsageError(
                f"{directory} has a cluster of {len(plan.names)} members, not {members}",
                hint=f"pass --members {len(plan.names)}, or another directory with --data",
            )
        return plan
    plan = DevLayout(tuple(string.ascii_lowercase[:members]), free_ports(members))
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.write_text(json.dumps({"names": plan.names, "ports": plan.ports}) + "\n")
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {error.strerror}", hint=OTHER_DIRECTORY_HINT) from error
    return plan


def free_ports(count: int) -> tuple[int, ...]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = tuple(sock.getsockname()[1] for sock in sockets)
    for sock in sockets:
        sock.close()
    return ports


def write_environment(directory: Path, plan: DevLayout, files: TlsFiles) -> Path:
    """Write a shell script that exports the variables needed to connect to the cluster."""
    values = {
        "GRAFT_SERVER": ",".join(plan.addresses),
        "GRAFT_TLS_CA": os.path.abspath(str(files.authority)),
        "GRAFT_TLS_CERT": os.path.abspath(str(files.certificate)),
        "GRAFT_TLS_KEY": os.path.abspath(str(files.key)),
    }
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in values.items()]
    program = Path(sys.executable).with_name("graft")
    if program.exists():  # the other terminal may not have this virtual environment activated
        is_on_path = f'[ "$(command -v graft)" = {shlex.quote(str(program))} ]'
        lines.append(f'{is_on_path} || export PATH={shlex.quote(str(program.parent))}:"$PATH"\n')
    path = directory / "env"
    path.write_text("".join(lines))
    return path


async def _supervise(
    process: MemberProcess, directory: Path, plan: DevLayout, restart_seconds: float, notify: Callable[[str], None]
) -> None:
    """Run a member until cancelled, restarting it whenever it exits."""
    while True:
        async with _running(process, directory, plan) as child:
            code = await child.wait()
        log = log_path(process, directory)
        status = signal.Signals(-code).name if code < 0 else f"exit code {code}; see {log}"
        process.pid, process.deaths = None, process.deaths + 1
        notify(f"{process.name} exited ({status}); restarting in {restart_seconds:g} s")
        await trio.sleep(restart_seconds)


def log_path(process: MemberProcess, directory: Path) -> Path:
    return directory / f"{process.name}.log"


@asynccontextmanager
async def _running(process: MemberProcess, directory: Path, plan: DevLayout) -> AsyncIterator[trio.Process]:
    """Run a member process. Its standard input is a pipe, so it exits if this process dies."""
    certs = directory / "certs"
    arguments = ["serve", "--name", process.name, "--data", str(directory / process.name), "--listen", process.address]
    arguments += [text for name in plan.names for text in ("--founder", name)]
    arguments += [text for address in plan.addresses for text in ("--peer", address)]
    arguments += ["--certs", str(certs), "--set", f"service_name={NAME}", "--stop-at-eof"]
    arguments += ["--set", "resources.worker_environment=*"]  # expose secrets as `graft run` does
    arguments += ["--set", f"resources.worker_user={os.geteuid()}"]  # all namespaces belong to the developer
    with open(log_path(process, directory), "ab") as log:  # noqa: ASYNC230 - opening does not block for long
        child = await trio.lowlevel.open_process(
            python_command("-m", "graft", *arguments),
            stdin=PIPE,
            stdout=DEVNULL,
            stderr=log,
            start_new_session=True,
            env={
                name: value
                for name, value in os.environ.items()
                if not name.startswith("GRAFT_") or name == DIRECTORY_VARIABLE
            }
            | {SWITCH: "off" if is_switched_off() else AUTOMATIC}
            | {"GRAFT_SECURITY__SECRETS_KEY": f"file:{(directory / KEY_FILE).absolute()}"},
        )
    process.pid = child.pid
    try:
        yield child
    finally:
        if child.returncode is None:
            for seconds in (HAND_OVER_SECONDS, STOP_SECONDS):  # the second SIGTERM skips the drain
                child.terminate()
                with trio.move_on_after(seconds, shield=True):
                    await child.wait()
            if child.returncode is None:
                child.kill()


async def _poll_status(process: MemberProcess, files: TlsFiles) -> None:
    """Poll a member for its view of the cluster."""
    while True:
        try:
            async with Client(process.address, security=ClientSecurity(files, NAME), patience_seconds=0) as client:
                while True:
                    with trio.fail_after(STATUS_TIMEOUT_SECONDS):
                        process.status = await client.status()
                    await trio.sleep(POLL_SECONDS if process.status.leader else ELECTION_POLL_SECONDS)
        except GraftError, trio.TooSlowError:
            process.status = None
        await trio.sleep(POLL_SECONDS)


def find_leader(processes: Sequence[MemberProcess]) -> MemberProcess | None:
    """Return the leader. If two members briefly claim the role, the higher term wins."""
    leading = [
        (process.status.term, process)
        for process in processes
        if process.pid and process.status and process.status.role == "leader"
    ]
    return max(leading, key=lambda pair: pair[0], default=(0, None))[1]


def write_leader_pid(processes: Sequence[MemberProcess], directory: Path) -> None:
    """Update `leader.pid`. While no leader is known, keep the file unless its process has exited."""
    leader, path = find_leader(processes), directory / LEADER
    noted = path.read_text().strip() if path.exists() else ""
    if leader is not None and noted != str(leader.pid):
        unfinished = path.with_name(LEADER + ".new")
        unfinished.write_text(f"{leader.pid}\n")
        os.replace(unfinished, path)
    elif leader is None and noted not in {str(process.pid) for process in processes if process.pid}:
        path.unlink(missing_ok=True)
