"""The replication and collection of artifacts in the full tier.

Artifacts are replicated by the production code (`graft.member.cluster.files`), over in-memory stores. In some runs
every successful attempt stores an artifact, and members collect garbage continuously. An artifact must survive both
before and after a result references it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

import msgspec
import trio
from msgspec.structs import replace

from graft.dispatch.blobs import Replication
from graft.dispatch.stages import Pipeline
from graft.engine.commands import AttemptSettled, Command
from graft.errors import Rejected, StoreCorrupt, Unreachable
from graft.member.cluster.files import FileExchange
from graft.plan.artifacts import stored_file, stored_hashes
from graft.service.maintenance.blob_collector import FileCollector
from graft.sim.rng import SplitMix
from graft.worker.assignment import Assignment, Outcome
from graft.worker.worker import Worker

if TYPE_CHECKING:
    from tests.simulators.flows.process import CheckedProcess

COLLECT_SECONDS: Final = 0.5  # mean interval between garbage collections
COPY_SECONDS: Final = 0.005  # maximum transfer latency


class ProcessFiles:
    """The artifacts of one process. `named` is the cluster-wide set of referenced hashes."""

    def __init__(self, process: CheckedProcess, rng: SplitMix, named: set[str]) -> None:
        self._process, self._rng, self._referenced = process, rng, named

    def wrap_worker(self, worker: Worker, nursery: trio.Nursery) -> Pipeline:
        """Wrap a worker so that attempts finish only once their artifacts are replicated."""
        member = self._process.member
        exchange = FileExchange(member.host, member.rpc, self._copy)
        nursery.start_soon(exchange.run)
        nursery.start_soon(self._collect, FileCollector(member.host, member.runs.fresh))
        return Pipeline([Replication(exchange, nursery)], worker, nursery)

    async def _collect(self, collector: FileCollector) -> None:
        blobs = self._process.blobs
        while True:
            await trio.sleep(2 * COLLECT_SECONDS * self._rng.random())
            present = {sha256 for sha256 in self._referenced if blobs.has(sha256)}
            with suppress(Rejected):
                await collector.collect()
            removed = [sha256 for sha256 in present if not blobs.has(sha256)]
            assert not removed, f"{self._process.id} removed {len(removed)} referenced artifacts"

    def attach_artifact(self, assignment: Assignment, outcome: Outcome) -> Outcome:
        """Attach an artifact to a successful outcome."""
        blob = self._process.blobs.put([f"{assignment.path} {assignment.token}".encode()])
        artifact = stored_file("report.txt", blob.size, blob.sha256)
        return replace(outcome, artifacts=msgspec.json.encode([artifact]))

    @asynccontextmanager
    async def _copy(self, address: str, sha256: str) -> AsyncIterator[Iterator[bytes]]:
        """Fetch a file from a member, whose address is its name."""
        process, cluster = self._process, self._process.cluster
        await trio.sleep(COPY_SECONDS * self._rng.random())
        other: CheckedProcess = cluster.processes[address]  # type: ignore[assignment]
        links = cluster.network._links
        if not other.alive or other.is_paused or links[process.id, address].cuts or links[address, process.id].cuts:
            raise Unreachable(f"{address} is unreachable", address=address)
        if not other.blobs.has(sha256):
            raise StoreCorrupt(f"{address} has no file {sha256}")
        yield iter(other.blobs.read(sha256))

    def check(self, command: Command) -> None:
        """Check that a majority has every referenced artifact, unless a disk was lost."""
        if isinstance(command, AttemptSettled) and command.artifacts and not self._process.monitor.ledger.lost:
            members = list(self._process.cluster.processes.values())
            for sha256 in stored_hashes(command.artifacts):
                self._referenced.add(sha256)
                count = sum(member.blobs.has(sha256) for member in members)  # type: ignore[attr-defined]
                assert 2 * count > len(members), f"only {count} of {len(members)} members have a referenced artifact"
