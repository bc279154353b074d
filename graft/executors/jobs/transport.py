"""Graft's side of a job: staging an attempt, following its log and collecting its outcome."""

from __future__ import annotations

import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from functools import partial
from typing import Final

import trio
from attrs import define
from msgspec.structs import replace

from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.executors.interface import Job, JobRejected, JobStore, Unavailable
from graft.executors.jobs.collection import Collector
from graft.executors.jobs.command import runner_command
from graft.executors.jobs.logs import LogReceiver
from graft.executors.jobs.paths import directory_identity
from graft.executors.jobs.records import Files, Request, decode, encode_request, progress_name
from graft.executors.jobs.run_files import RunFiles, RunOrigin
from graft.executors.jobs.secrets import resolve_declared, split_secrets
from graft.executors.jobs.shared_inputs import SharedInputs
from graft.executors.layout import request_name
from graft.plan import Node
from graft.plan.artifacts import named_hashes
from graft.plan.codec import encode_node
from graft.storage.blobs import BlobDirectory
from graft.utilities.caches import BoundedDict
from graft.worker.assignment import Assignment, Outcome
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts import wire
from graft.worker.inputs import names_read
from graft.worker.logs.redaction import Redactor
from graft.worker.logs.store import LogStore

__all__ = ["JobTransport", "RunOrigin"]

THREADS: Final = 8  # each for staging and for collecting
MAX_RUNS: Final = 64  # whose file hashes are cached
FOLLOW_SECONDS: Final = 0.5
MAX_FOLLOW_SECONDS: Final = 5.0
FOLLOW_SECONDS_PER_OBJECT: Final = 0.005  # long listings are repeated less often
SWEEP_SECONDS: Final = 300.0


@define
class _Attempt:
    collector: Collector
    progress: ProgressNote | None = None


class JobTransport:
    """The exchange with the jobs of one owner. Call `prepare`, then `collect` within `following`.

    With `shared_filesystem`, jobs work in the run's own directories; without, in copies. None lets each job find out.
    """

    def __init__(
        self,
        store: JobStore,
        owner: str,
        logs: LogStore,
        blobs: BlobDirectory | None,
        *,
        python: str = "",
        pass_environment: Sequence[str] = (),
        shared_filesystem: bool | None = None,
        stop_grace_ms: int = 5000,
    ) -> None:
        self._store, self._owner, self._logs, self._blobs = store, owner, logs, blobs
        self._python, self._passed, self._grace_ms = python or sys.executable, pass_environment, stop_grace_ms
        self._is_shared = shared_filesystem
        self._inputs = SharedInputs(store, owner)
        self._runs = BoundedDict[object, RunFiles](limit=MAX_RUNS)
        self._attempts: dict[str, _Attempt] = {}
        self._staging, self._collecting = trio.CapacityLimiter(THREADS), trio.CapacityLimiter(THREADS)

    # Staging

    def prepare(self, key: str, assignment: Assignment, origin: RunOrigin) -> tuple[Job, Callable[[], Awaitable[None]]]:
        """Return the job for an attempt, and an idempotent function that stores its request. Both raise JobRejected."""
        if self._blobs is None or not assignment.workspace.scratch:
            raise JobRejected("an external executor needs a data directory")
        node = assignment.node
        try:
            encoded = encode_node(node)
            start = wire.make_start(0, 0, names_read(node, has_state=bool(assignment.state)), assignment, 0.0)
            declared = resolve_declared(assignment, origin.variables, reads_files=not assignment.workspace.is_confined)
            start, secrets = split_secrets(start, encoded.decode(), declared)
            variables = secrets.as_variables()
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise JobRejected(f"the step's inputs cannot be sent to a job: {error}") from None
        assert self._blobs is not None
        workspace, generation = assignment.workspace, assignment.token >> 32
        identity = (workspace.scratch, workspace.since_ns, generation, origin.base, origin.directory, id(origin.plan))
        if identity not in self._runs:
            excluded = (self._store.url, str(self._blobs.directory.parent))
            self._runs[identity] = RunFiles(origin, workspace, self._inputs, excluded)
        run = self._runs[identity]
        redactor = Redactor({*assignment.hidden, *declared.values()}) if assignment.hidden or declared else None
        log = LogReceiver(self._store, self._owner, key, self._logs, assignment, redactor)
        self._attempts[key] = _Attempt(Collector(self._store, self._owner, key, self._blobs, run, log, redactor))
        request = Request(start, encoded, Files(start.base, run.directory, None), None, bool(variables), self._grace_ms)
        for pattern in self._passed:
            names = (name for name in origin.variables if fnmatchcase(name, pattern) and not name.startswith("GRAFT_"))
            variables |= {name: origin.variables[name] for name in names}
        command = runner_command(self._python, self._store.url, self._owner, key, rules=assignment.rules)
        label = f"{assignment.run_id} {assignment.path}"
        job = Job(key, self._owner, label, command, variables, dict(node.resources), dict(node.executor_options))
        stage = partial(self._stage, key, request, run, time.monotonic(), node, assignment.may_read)
        return job, partial(_in_thread, self._staging, stage)

    def _stage(
        self, key: str, request: Request, run: RunFiles, started_at: float, node: Node, may_read: Callable[[str], bool]
    ) -> None:
        assert self._blobs is not None
        start = request.start
        try:
            with self._inputs.staging():
                if node.cache is not None and not start.workspace.packages:
                    start = replace(start, workspace=replace(start.workspace, packages=_packages_digest(run)))
                for sha256 in filter(may_read, named_hashes(start.values)):
                    if not self._inputs.use(sha256):
                        with suppress(StoreCorrupt), self._blobs.open(sha256) as file:  # the job reports a missing one
                            self._inputs.add(file)
                files = replace(self._files(start, run, started_at, node), locks=self._blobs.directory)
                request = replace(request, start=start, files=files, declaration=run.declaration)
                trio.from_thread.check_cancelled()  # the job may have been cleaned up
                self._store.put(request_name(self._owner, key), encode_request(request))
        except (OSError, StorageError, UnicodeError) as error:
            raise JobRejected(f"the step's files cannot be sent to a job: {error}") from None

    def _files(self, start: wire.Start, run: RunFiles, started_at: float, node: Node) -> Files:
        base = start.base.resolve()
        start.workspace.make_scratch()
        if self._is_shared:
            return Files(base, run.directory, (), problem="`shared_filesystem` is true, so no copy was sent")
        if start.workspace.is_confined and not start.workspace.bundle:
            raise JobRejected("a member that isolates steps sends only bundles to jobs: run without --no-bundle")
        with run.lock:
            files = replace(run.snapshot(started_at), base=base)
            files = replace(files, problem=files.problem or run.omitted_input(node, start.values))
        if self._is_shared is None and not start.workspace.is_confined:
            return replace(files, identity=directory_identity(base, run.directory, start.workspace.scratch))
        if files.problem:
            raise JobRejected(files.problem)
        return files

    # Following

    @contextmanager
    def following(self, key: str, assignment: Assignment) -> Iterator[None]:
        """Follow the log and progress of a prepared job, and forget the job on exit."""
        attempt = self._attempts.get(key)
        try:
            yield
        finally:
            if self._attempts.get(key) is attempt:
                self._attempts.pop(key, None)

    def progress(self, key: str) -> ProgressNote | None:
        """Return the latest progress of a step that has `heartbeat`."""
        return attempt.progress if (attempt := self._attempts.get(key)) else None

    async def run(self) -> None:
        """Follow the jobs with one listing per round, and sweep the shared inputs."""
        listed, swept_at = 0, trio.current_time()
        while True:
            await trio.sleep(min(FOLLOW_SECONDS + listed * FOLLOW_SECONDS_PER_OBJECT, MAX_FOLLOW_SECONDS))
            with suppress(Unavailable):
                if self._attempts:
                    listed = await _in_thread(self._collecting, partial(self._follow, dict(self._attempts)))
                if trio.current_time() > swept_at + SWEEP_SECONDS:
                    swept_at = trio.current_time()
                    await self.sweep(SWEEP_SECONDS)

    def _follow(self, attempts: dict[str, _Attempt]) -> int:
        names = set(self._store.names(self._owner))
        for key, attempt in attempts.items():
            attempt.collector.log.receive(names)
            if (name := progress_name(self._owner, key)) in names:
                with suppress(ValueError):
                    heartbeat = decode(self._store.get(name) or b"", wire.Heartbeat)
                    attempt.progress = ProgressNote(heartbeat.text, heartbeat.wall_ms)
        return len(names)

    # Collecting

    async def collect(self, key: str, assignment: Assignment, report: bytes | None) -> Outcome | None:
        """Fetch the rest of a job's log and, if it left a `report`, return its outcome. Raises Unavailable.

        The outcome is safe to replicate, its blobs are durable, and its files are in the run's directories.
        """
        outcome = await _in_thread(self._collecting, partial(self._attempts[key].collector.collect, assignment, report))
        if outcome is None or outcome.status == "lost":
            await _in_thread(self._collecting, self._inputs.forget_uploads)
        return outcome

    async def sweep(self, idle_seconds: float = 0.0) -> None:
        """Remove the shared inputs that no job needs. Raises Unavailable."""
        await _in_thread(self._collecting, partial(self._inputs.sweep, idle_seconds))


async def _in_thread[T](limiter: trio.CapacityLimiter, function: Callable[[], T]) -> T:
    return await trio.to_thread.run_sync(function, limiter=limiter, abandon_on_cancel=True)


def _packages_digest(run: RunFiles) -> str:
    """Return the digest with which this process looks up cached results."""
    from graft.usercode.environments.installed import Unsatisfied
    from graft.usercode.environments.selection import current_environment

    with suppress(Unsatisfied, UsageError):
        return current_environment(run.declaration).digest if run.declaration else ""
    return ""
