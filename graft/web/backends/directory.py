"""The backend of `graft ui` for a data directory.

It never owns the directory. Reads come from disk, and writes go to the owner as those of `graft run --detach` do, with
this process's environment. Runs therefore outlive `graft ui`, and other commands never wait for it.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import trio

from graft.api.access import USER_PREFIX, TokenView
from graft.api.membership import MemberView, RegionReport
from graft.api.operations import Approve, Operation, Pause, Reject, Upgrade
from graft.api.protocol import RunReader, Service
from graft.api.starts import Start
from graft.errors import Denied
from graft.service.upgrades import check_approvals, check_async_approvals
from graft.statuses import FINAL
from graft.transport.headers import TOKEN_HEADER, TOKEN_HEADERS
from graft.use_cases.connections.connection import Notify
from graft.use_cases.connections.detached_client import open_detached
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.shared_reads import SharedReads
from graft.use_cases.cooperation.related_runs import resume_interrupted
from graft.use_cases.explanations.outline import has_async_flow
from graft.use_cases.run_environment.checks import changed_variables
from graft.web.backend import Caller
from graft.web.backends.keeper import RunKeeper
from graft.web.backends.overrides import with_overrides


class DirectoryBackend:
    reads_files = True

    def __init__(self, location: Location, notify: Notify) -> None:
        self._location, self._notify = location, notify
        self.data_option = f"--data {shlex.quote(os.path.abspath(location.data))}"
        self.keeper = RunKeeper(location, notify)
        self._reads = SharedReads(location.data, location.namespace)
        self.only_namespace, self.namespaces = location.namespace, [location.namespace]

    def reading(self, caller: Caller) -> AbstractAsyncContextManager[RunReader]:
        return self._reads.open()

    @asynccontextmanager
    async def writing(self, caller: Caller) -> AsyncIterator[Service]:
        _, is_token, token = caller.user.partition(USER_PREFIX)
        previous = TOKEN_HEADERS.set(((TOKEN_HEADER, token),) if is_token else ())
        try:
            async with open_detached(self._location, self._notify) as client:
                with self._reads.writing():
                    yield _with_keeper(client, caller, self.keeper)
        finally:
            TOKEN_HEADERS.reset(previous)

    async def find_token(self, id: str, is_fresh: bool) -> TokenView | None:
        async with self._reads.open(is_fresh=is_fresh) as reader:
            return next((token for token in await reader.tokens() if token.id == id and not token.is_suspended), None)

    def changed_variables(self, caller: Caller, run_ids: Iterable[str], *, skip_bound: bool = False) -> list[str]:
        return changed_variables(self._location, run_ids, skip_bound=skip_bound)

    async def status(self) -> None:
        return None

    async def regions(self) -> RegionReport:
        return RegionReport()

    async def members(self) -> Sequence[MemberView]:
        return ()


def _with_keeper(service: Service, caller: Caller, keeper: RunKeeper) -> Service:
    """Return a service that hands the runs that it starts, reopens or resumes to `keeper`."""
    lock = trio.Lock()

    async def start_run(start: Start) -> str:
        keeper.add(run_id := await service.start_run(start))
        return run_id

    async def trigger_schedule(name: str, run_id: str | None = None) -> str:
        keeper.add(run_id := await service.trigger_schedule(name, run_id))
        return run_id

    async def backfill_schedule(name: str, times: Sequence[int], parallel: int, no_triggers: bool) -> Sequence[str]:
        keeper.add(*(run_ids := await service.backfill_schedule(name, times, parallel, no_triggers)))
        return run_ids

    async def submit(operation: Operation) -> None:
        """Submit an operation, and resume its run if that is interrupted, as the commands do."""
        await _check_token(service, caller, operation)
        async with lock:  # a client sends one environment at a time
            before = await service.summary(operation.run_id)
            await service.submit(operation)
            if not isinstance(operation, Pause):
                await resume_interrupted(service, operation.run_id)
                if before.is_interrupted or before.status in FINAL:  # Any other run has its own process.
                    keeper.add(before.run_id)

    return with_overrides(
        service,
        start_run=start_run,
        trigger_schedule=trigger_schedule,
        backfill_schedule=backfill_schedule,
        submit=submit,
    )


async def _check_token(service: Service, caller: Caller, operation: Operation) -> None:
    """Raise Denied if an API token would gain the rights of this process's user."""
    if isinstance(operation, Approve | Reject) and caller.user.startswith(USER_PREFIX):
        message = "an API token cannot answer an approval through `graft ui`, which would answer with its owner's roles"
        raise Denied(message, reason="role", hint="use the sign-in link, or serve the API with `graft serve`")
    if isinstance(operation, Upgrade) and caller.user.startswith(USER_PREFIX):  # the owner would apply its own rights
        view = await service.get(operation.run_id, summarize=True)
        check_approvals(view, operation.plan, caller.user, caller.service_roles)
        if has_async_flow(view.plan):
            check_async_approvals((template.plan for template in view.templates), caller.user, caller.service_roles)
