"""A harness for local members with their own certificates and ports."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from graft.client import Client
from graft.config import Settings, load
from graft.errors import UsageError
from graft.member.server.lifecycle import MemberProcess
from graft.member.server.process import open_member_process
from graft.observability.audit import AuditRecord
from graft.platform.clocks import boottime
from graft.platform.system import SystemClock
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ClientSecurity, TlsFiles
from graft.use_cases.cluster.server_process import root_cause
from graft.worker.hosts.groups import HostGroup
from graft.worker.hosts.pool import HostedWorker
from tests.chaos.fleet import free_port
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

NAME = "test"

FLOW = """
graft = 1
name = "double"
[params]
x = { type = "int" }
[nodes.a]
run = "echo $((2 * $X))"
env = { X = "${ params.x }" }
output = "json"
[outputs]
result = "${ a.out }"
"""


class MemberClock(SystemClock):
    """A clock whose timeouts follow Trio's clock.

    Worker hosts enforce leases on the real boot time. This one is a day ahead, so only the member expires its lease.
    """

    def __init__(self) -> None:
        self._now = trio.lowlevel.current_clock().current_time

    def monotonic(self) -> float:
        return self._now()

    @staticmethod
    def boottime() -> float:
        return boottime() + 86_400


@pytest.fixture(autouse=True)
def steady_members(steady_clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put the elections and leases of in-process members on `steady_clock`. Import both fixtures to apply them."""
    monkeypatch.setattr("graft.member.server.process.SystemClock", MemberClock)
    monkeypatch.setattr("graft.member.server.process.boottime", MemberClock.boottime)


@pytest.fixture(autouse=True)
def lazy_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start a member's worker hosts with its first step. They cost more than the member, which often runs no step."""
    resize = HostedWorker._resize

    def resize_once_needed(worker: HostedWorker, group: HostGroup, now: float) -> None:
        if group.unsettled or group.hosts or group.failed_starts:
            resize(worker, group, now)

    monkeypatch.setattr(HostedWorker, "_resize", resize_once_needed)


class Field:
    """Ports, certificates and directories of the members of one test."""

    def __init__(self, base: Path, names: Sequence[str]) -> None:
        self.base, self.names = base, names
        self.audited: list[AuditRecord] = []
        self.lines: list[str] = []
        self.ended: dict[str, str] = {}  # member -> error that stopped it
        self.scopes: dict[str, trio.CancelScope] = {}  # cancel one to kill a member started by `together`
        certificates = generate_dev_certificates(base / "certs", NAME, names)
        self.clients = certificates.clients
        self.files: TlsFiles = self.clients["operator"]
        self.address = {name: f"127.0.0.1:{free_port()}" for name in names}

    def move(self, name: str) -> None:
        """Assign the member a new address for subsequent starts."""
        self.address[name] = f"127.0.0.1:{free_port()}"

    def certificate_of(self, name: str) -> dict[str, str]:
        certs = self.base / "certs"
        return {"security.cert_file": str(certs / f"{name}.crt"), "security.key_file": str(certs / f"{name}.key")}

    def settings(self, name: str, founders: Sequence[str], **more: Any) -> Settings:
        flags = {
            "node_id": name,
            "service_name": NAME,
            "storage.directory": str(self.base / name),
            "storage.quota": "256MiB",
            "storage.map_size": "1GiB",
            "storage.sync_steps": False,
            "transport.listen_host": "127.0.0.1",
            "transport.listen_port": int(self.address[name].rpartition(":")[2]),
            "discovery.founders": list(founders),
            "discovery.peers": list(self.address.values()),
            "resources.worker_processes": 1,
            "security.ca_file": str(self.base / "certs/ca.crt"),
            "security.cert_file": str(self.base / f"certs/{name}.crt"),
            "security.key_file": str(self.base / f"certs/{name}.key"),
            "engine.drain_timeout": "2s",
            "engine.lease": "2s",
        }
        return load(flags=flags | more).settings

    def log(self, level: int, text: str) -> None:
        self.lines.append(text)

    def open(self, name: str, founders: Sequence[str] = (), **more: Any) -> Any:
        settings = self.settings(name, founders, **more)
        return open_member_process(
            settings, peers=lambda: settings.discovery.peers, log=self.log, audit=self.audited.append
        )

    @asynccontextmanager
    async def together(self, names: Sequence[str], **more: Any) -> AsyncIterator[dict[str, MemberProcess]]:
        """Start the founders concurrently."""
        serving: dict[str, MemberProcess] = {}
        async with trio.open_nursery() as nursery:

            async def keep(name: str, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
                try:
                    with trio.CancelScope() as self.scopes[name]:
                        async with self.open(name, names, **more) as serving[name]:
                            task_status.started()
                            await trio.sleep_forever()
                except* UsageError as group:
                    self.ended[name] = str(root_cause(group))

            async with trio.open_nursery() as starting:
                for name in names:
                    starting.start_soon(nursery.start, keep, name)
            yield serving
            nursery.cancel_scope.cancel()

    async def wait_to_be_added(self, name: str, roles: list[str]) -> None:
        async with self.open(name, **{"discovery.peers": [], "resources.roles": roles}):
            await trio.sleep_forever()

    def client(self, *names: str, role: str = "operator", **options: Any) -> Client:
        security = ClientSecurity(self.clients[role], NAME)
        options.setdefault("patience_seconds", DEFAULT_TIMEOUT_SECONDS)
        return Client(*(self.address[name] for name in names or self.names), security=security, **options)
