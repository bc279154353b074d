"""A private engine that takes a run as far as cached results carry it, for `graft run --dry-run`.

The real engine evaluates the flow, and the real worker computes each key, so a prediction cannot drift from a run. Only
the cache is read from the data directory. The state is in memory, and files go to a temporary directory.

An attempt that would have to run is never settled, so nothing that depends on it starts. Failing it instead would start
handlers and undos. The run's clock stands still, so that no timeout does that either.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import trio
from attrs import Factory, define, evolve
from msgspec.structs import replace

from graft.dispatch.jobs.settings import JobSettings
from graft.dispatch.pipeline import open_pipeline
from graft.engine.commands import CLUSTER_VERSION
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.host import AttemptRunner, Host
from graft.engine.driver.state.cached_results import NeededKeys, Needs, cache_lookup
from graft.engine.driver.state.view import StateView
from graft.errors import StorageError
from graft.ids import LOCAL_MEMBER, KeyParts, StepKey
from graft.member.embedded.engine import RAFT_CONFIG, unwrap_preferring_storage
from graft.plan import Node, Plan
from graft.plan.artifacts import below_scratch, files_in, stored_hashes
from graft.plan.computed_limits import MAX_PARALLEL
from graft.plan.spilled import value_blobs
from graft.plan.validators import is_validator
from graft.platform.system import SystemClock, SystemEntropy
from graft.raft.driver.bootstrap import Founding
from graft.security.encryption import SecretCipher
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES
from graft.storage.memory import MemoryStore
from graft.utilities.exception_groups import raise_unwrapped
from graft.worker.assignment import Assignment, CacheHit, CacheLookup, Outcome, Settle
from graft.worker.cache.digests import DIGESTS
from graft.worker.files.access import AbandonFlag
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts.pool import open_hosted_worker
from graft.worker.settings import HostSettings, WorkerSettings

POLL_SECONDS: Final = 0.005
UNLIMITED: Final = Capacity((("*", 1 << 30),))  # Attempts that would run never release their slots.
MAX_LOOKUPS: Final = 64  # in progress at once


@define
class Lookup:
    """The cache lookup of one attempt."""

    assignment: Assignment
    parts: KeyParts = ()  # empty if the key could not be computed
    needs: Needs = Factory(Needs)
    is_hit: bool = False
    would_restore: bool = False  # A real hit would put back an output file that later steps may open.


class LookupRunner:
    """An `AttemptRunner` that settles only the attempts that the cache in `stored` can answer."""

    def __init__(
        self, host: Host, worker: AttemptRunner, nursery: trio.Nursery, stored: StateView, files: _BorrowedFiles
    ) -> None:
        self.host = host
        self.lookups: dict[str, Lookup] = {}  # by path
        self._worker = worker
        self._nursery = nursery
        self._stored = stored
        self._files = files
        self._held: set[StepKey] = set()
        self._limiter = trio.CapacityLimiter(MAX_LOOKUPS)

    def start(self, assignment: Assignment, settle: Settle) -> None:
        if is_validator(assignment.node.name):  # It only converts a param, which a dry run has already done once.
            self._worker.start(assignment, settle)
        elif assignment.recall is None:
            self._held.add(assignment.key)
        else:
            lookup = Lookup(assignment, needs=self._needed.of(assignment.key, assignment.node))
            self.lookups[assignment.path] = lookup
            state = self.host.engine.state
            recall = cache_lookup(self._stored, state, self._needed, assignment.node, assignment.key, assignment.path)
            assert recall is not None, "the node is cached"
            self._nursery.start_soon(self._look_up, lookup, recall, settle)

    def cancel(self, key: StepKey, token: int) -> None:
        """Ignore the request. Whether a real attempt would be cancelled depends on how long it takes."""

    def limit_slots(self, count: int | None) -> None:
        """Ignore the limit, since a lookup takes no slot."""

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]:
        return ()

    async def wait_stalled(self) -> None:
        """Wait until the run has finished, or could continue only if a step ran or time passed."""
        while True:
            applied = self.host.engine.applied
            await trio.sleep(POLL_SECONDS)
            await self.host.driver.read_index()
            if applied == self.host.engine.applied and self._is_stalled():
                return

    @property
    def _needed(self) -> NeededKeys:
        return self.host.orchestrator.assigner.needed_keys

    def _is_stalled(self) -> bool:
        state = self.host.engine.state
        if self.host.attempts.running > len(self._held) or self.host.orchestrator.has_more:
            return False
        if any(run.paused for run in state.runs.values()):  # An internal error has stopped it.
            return True
        if any(scope.status == "concluding" for scope in state.scopes.values()):
            return False
        return not any(
            step.status == "ready" or (step.member and key not in self._held) for key, step in state.steps.items()
        )

    async def _look_up(self, lookup: Lookup, recall: CacheLookup, settle: Settle) -> None:
        assignment = lookup.assignment
        preview = replace(assignment, cache_only=True, is_preview=True, recall=partial(self._recall, lookup, recall))
        sender, receiver = trio.open_memory_channel[Outcome](1)
        async with self._limiter:
            self._worker.start(preview, lambda _, outcome: sender.send_nowait(outcome))
            outcome = await receiver.receive()
        lookup.is_hit = outcome.status == "succeeded"
        lookup.would_restore = lookup.is_hit and await self._would_restore(assignment, outcome)
        if lookup.is_hit and not lookup.would_restore:
            settle(assignment, outcome)
        else:
            self._held.add(assignment.key)

    def _recall(
        self, lookup: Lookup, recall: CacheLookup, parts: KeyParts, respond: Callable[[CacheHit | None], None]
    ) -> None:
        def lend_files(hit: CacheHit | None) -> None:
            if hit is not None:
                lookup.parts = parts
                self._files.borrow(hit.value)
            respond(hit)

        lookup.parts = lookup.parts or parts  # A step may try several keys, and the first is the likeliest.
        recall(parts, lend_files)

    async def _would_restore(self, assignment: Assignment, outcome: Outcome) -> bool:
        """Return whether a real hit would put back an output file, on which the keys of later steps may depend."""
        if getattr(assignment.node.action, "output", "") not in ("file", "files"):
            return False
        if assignment.key not in self.host.engine.state.steps or self._needed.is_final(assignment.key):
            return False

        def is_in_place(name: str, sha256: str) -> bool:
            with suppress(OSError):
                return below_scratch(name) is None and DIGESTS.digest(assignment.base / name, AbandonFlag()) == sha256
            return False

        files = files_in(msgspec.json.decode(outcome.value or b"null"))
        return not await trio.to_thread.run_sync(lambda: all(is_in_place(f["path"], f["sha256"]) for f in files))


class _BorrowedFiles:
    """The private blob store. The worker marks and rewrites what it reuses, so it cannot have the real one."""

    def __init__(self, stored: Path, directory: Path) -> None:
        self.blobs = BlobDirectory(directory)
        self._stored = BlobDirectory(stored)
        directory.mkdir()

    def borrow(self, value: bytes) -> None:
        """Provide the blobs of a result. One that is missing causes a miss, as it would in a real run."""
        contents = value_blobs(value)
        for sha256 in stored_hashes(value):
            if self.blobs.has(sha256) or not self._stored.has(sha256):
                continue
            with suppress(StorageError, OSError):
                if sha256 in contents:
                    self.blobs.put(self._stored.read(sha256), sha256)
                else:  # A lookup checks only that a stored file exists.
                    os.symlink(self._stored.directory / sha256, self.blobs.directory / sha256)


class _StoppedClock:
    def __init__(self, clock: SystemClock) -> None:
        self._monotonic = clock.monotonic()
        self._boottime = clock.boottime()
        self._wall = clock.wall()

    def monotonic(self) -> float:
        return self._monotonic

    def boottime(self) -> float:
        return self._boottime

    def wall(self) -> int:
        return self._wall


def without_limits(plan: Plan) -> Plan:
    """Remove the hooks, and whatever could make a lookup wait for its turn or for another machine. No key covers it."""

    def unlimited(node: Node) -> Node:
        for_each = node.for_each and evolve(node.for_each, max_parallel=None)
        limits = tuple((name, tree) for name, tree in node.computed_limits if name != MAX_PARALLEL)
        node = evolve(node, for_each=for_each, computed_limits=limits, uses=(), concurrency=None, resources=())
        return evolve(node, runs_on=(), affinity=(), queue="", executor="", executor_options=())

    blocks = tuple(
        evolve(block, nodes=tuple(map(unlimited, block.nodes)), finals=tuple(map(unlimited, block.finals)))
        for block in plan.blocks
    )
    return evolve(plan, blocks=blocks, hooks=(), executor="")


@asynccontextmanager
async def open_lookup_engine(data: Path, stored: StateView) -> AsyncIterator[LookupRunner]:
    """Run a private engine until the block exits. `stored` is the state of the data directory `data`."""
    with tempfile.TemporaryDirectory(prefix="graft-dry-run-", ignore_cleanup_errors=True) as name:
        directory = Path(name)
        files = _BorrowedFiles(data / FILES, directory / FILES)
        clock = SystemClock()
        environment = MemberEnvironment(
            Founding(LOCAL_MEMBER, version=CLUSTER_VERSION),
            MemoryStore(),
            clock,
            SystemEntropy(),
            config=RAFT_CONFIG,
            blobs=files.blobs,
            flow_clock=_StoppedClock(clock),
        )
        host = Host(environment, UNLIMITED)
        host.values.cipher = SecretCipher.ephemeral()
        settings = WorkerSettings(None, files.blobs.directory)
        jobs = JobSettings(directory, settings, is_ephemeral=True)
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(host.driver.run)
                async with (
                    open_hosted_worker(HostSettings(settings), on_demand=True) as hosts,
                    open_pipeline(host, hosts, nursery, jobs, data=directory) as (pipeline, _, _),
                ):
                    runner = LookupRunner(host, pipeline, nursery, stored, files)
                    await host.serve_standalone(runner)
                    nursery.start_soon(host.lead)
                    try:
                        yield runner
                    finally:
                        host.stop_serving()
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            raise_unwrapped(unwrap_preferring_storage(group))
