"""The one path from an attempt to a process, under both `graft run` and `graft serve`.

An attempt passes down this list, and its outcome passes back up (see `graft.dispatch.stages`).

====================  ===============================================  =================================================
stage                 what it does                                     why it is here
====================  ===============================================  =================================================
`Tracing`             adds the trace context                           first: it reads the log as of the start
`Workspaces`          provides the scratch and code directories        the stages below grant and read them
`CarriedFiles`        shares those directories' files with members     it scans what the stage above provides
`BlobClaims`          limits reads to the namespace; claims outputs    a claim is recorded once the file is durable
`Replication`         fetches missing inputs; replicates outputs       it works on the member's store…
`Confinement`         applies the namespace's user and executors       …and this moves files between that and the user's
`RunEnvironments`     finds the local command that the run belongs to  the next stage derives from its environment
`Turns`               makes the local runs of a flow take turns        it needs the command, and precedes any work
`PythonEnvironments`  selects the interpreter, and with it the worker  a build runs code as the namespace's user
`Hits`                settles the hits of cached commands in bulk      last: it needs the workspace and the packages
====================  ===============================================  =================================================

The worker is this process (under `graft run`), the host pool, or an external executor. An outcome that has
passed all stages waits until the step's files are on disk (`graft.dispatch.step_sync`).

The attempts of apps run in no local process. They pass only `Tracing`, `BlobClaims` and `Replication`, and then
`AppWorkers` sends them to an attached worker.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cache
from pathlib import Path

import trio
from msgspec.structs import replace

from graft.api.blob_fetch import no_fetch
from graft.dispatch.apps.workers import AppWorkers
from graft.dispatch.blobs import BlobClaims, FileReplicas, Replication
from graft.dispatch.hits import Hits
from graft.dispatch.jobs.service import open_jobs
from graft.dispatch.jobs.settings import JobSettings
from graft.dispatch.python_environments import PythonEnvironments
from graft.dispatch.run_environments import RunEnvironments
from graft.dispatch.stages import Attempt, Pipeline, Stage, Wait
from graft.dispatch.step_sync import StepSync
from graft.dispatch.turns import Turns
from graft.dispatch.workspaces import Workspaces
from graft.engine.driver.host import Host
from graft.worker.assignment import Assignment, Outcome
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.pool import HostedWorker
from graft.worker.worker import open_worker


class Tracing(Stage):
    def __init__(self, traceparent: Callable[[Assignment], str]) -> None:
        self._traceparent = traceparent

    def prepare(self, attempt: Attempt) -> None:
        # In an app, the trace of the run's caller takes precedence.
        if attempt.assignment.app is None or not attempt.assignment.traceparent:
            attempt.assignment = replace(attempt.assignment, traceparent=self._traceparent(attempt.assignment))


class _ForBundles(Stage):
    """A stage that only a bundled run needs. It is created for the first, so that `graft run` starts faster."""

    def __init__(self, create: Callable[[], Stage]) -> None:
        self._stage = cache(create)

    def prepare(self, attempt: Attempt) -> Outcome | Wait | None:
        return self._stage().prepare(attempt) if attempt.assignment.workspace.bundle else None

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome | Wait:
        return self._stage().finish(attempt, outcome) if attempt.assignment.workspace.bundle else outcome


@asynccontextmanager
async def open_pipeline(
    host: Host,
    hosts: HostedWorker,
    nursery: trio.Nursery,
    settings: JobSettings,
    *,
    data: Path,
    own: CallerEnvironment | None = None,
    files: FileReplicas | None = None,
    max_carried_bytes: int = 256 << 20,
    traceparent: Callable[[Assignment], str] | None = None,
    sync_steps: bool = False,
) -> AsyncIterator[tuple[Pipeline, RunEnvironments | None, AppWorkers]]:
    """Open the pipeline of a member with the data directory `data`. Its background tasks run in `nursery`.

    Unless `settings.is_server`, steps run in this process where possible, and `own` is the environment of its command.
    Without either, runs are not bound to environments, and the second value is None.
    """
    async with AsyncExitStack() as stack:
        jobs = await stack.enter_async_context(open_jobs(host, settings))
        worker = None if settings.is_server else await stack.enter_async_context(open_worker(settings.worker))
        confinement = environments = None
        if hosts.settings.is_confined:
            from graft.dispatch.isolation.confinement import Confinement, NamespaceUsers

            confinement = Confinement(NamespaceUsers(hosts.settings, data), nursery)
        if settings.is_server or own is not None:
            environments = RunEnvironments(host, hosts, data, own)
            await nursery.start(environments.run)

        has_files = host.environment.blobs is not None
        fetch = no_fetch if files is None else files.fetch
        owner_of = None if confinement is None else confinement.users.blobs_of
        tracing = None if traceparent is None else Tracing(traceparent)
        claims = BlobClaims(host, nursery) if has_files else None
        replication = None if files is None else Replication(files, nursery)
        workspaces = Workspaces(host, settings.directory, nursery, fetch, owner_of, sync_steps) if has_files else None
        carried: Stage | None = None
        if workspaces is not None:

            def carry_files() -> Stage:
                from graft.dispatch.carried_files.stage import CarriedFiles

                return CarriedFiles(host, files, workspaces, hosts.settings, max_carried_bytes, nursery)

            carried = carry_files() if settings.is_server else _ForBundles(carry_files)

        hits = None if worker is None else Hits(host)
        if hits is not None:
            stack.push_async_callback(hits.save)

        # The table in the module's docstring explains this order. A stage that this member does not need is None.
        stages = (
            tracing,
            workspaces,
            carried,
            claims,
            replication,
            confinement,
            environments,
            None if confinement else Turns(host, nursery, environments),
            PythonEnvironments(host, hosts, jobs, nursery, worker, own),
            hits,
        )
        apps = AppWorkers(host, nursery)
        app_stages = (tracing, claims, replication, apps)
        others = (hosts, jobs, apps) if worker else (jobs, apps)
        sync = StepSync(host, nursery) if sync_steps else None
        pipeline = Pipeline(
            list(filter(None, stages)), worker or hosts, nursery, others, list(filter(None, app_stages)), sync
        )
        yield pipeline, environments, apps
