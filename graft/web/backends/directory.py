"""The backend of `graft ui` for a data directory.

It never owns the directory. Reads come from disk, and writes go to the owner as those of `graft run --detach` do, with
this process's environment. Runs therefore outlive `graft ui`, and other commands never wait for it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

import trio

from graft.api.access import USER_PREFIX, TokenView
from graft.api.membership import MemberView, RegionReport
from graft.api.operations import Approve, Operation, Pause, Reject, Resume, Upgrade
from graft.api.protocol import RunReader, Service
from graft.errors import Denied, RunConflict
from graft.service.upgrades import check_approvals, check_async_approvals
from graft.transport.headers import TOKEN_HEADER, TOKEN_HEADERS
from graft.use_cases.connections.connection import Notify
from graft.use_cases.connections.detached_client import open_detached
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.shared_reads import SharedReads
from graft.use_cases.explanations.outline import has_async_flow
from graft.use_cases.run_environment.checks import changed_variables
from graft.web.backend import Caller
from graft.web.backends.overrides import with_overrides


class DirectoryBackend:
    reads_files = True

    def __init__(self, location: Location, notify: Notify) -> None:
        self._location, self._notify = location, notify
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
                    yield with_overrides(client, submit=partial(_submit, client, caller, trio.Lock()))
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


async def _submit(service: Service, caller: Caller, lock: trio.Lock, operation: Operation) -> None:
    """Submit an operation, and resume its run if that is interrupted, as the commands do."""
    if isinstance(operation, Approve | Reject) and caller.user.startswith(USER_PREFIX):
        message = "an API token cannot answer an approval through `graft ui`, which would answer with its owner's roles"
        raise Denied(message, reason="role", hint="use the sign-in link, or serve the API with `graft serve`")
    if isinstance(operation, Upgrade) and caller.user.startswith(USER_PREFIX):  # the owner would apply its own rights
        view = await service.get(operation.run_id, summarize=True)
        check_approvals(view, operation.plan, caller.user, caller.service_roles)
        if has_async_flow(view.plan):
            check_async_approvals((template.plan for template in view.templates), caller.user, caller.service_roles)
    async with lock:  # a client sends one environment at a time
        await service.submit(operation)
        if not isinstance(operation, Pause) and (await service.summary(operation.run_id)).is_interrupted:
            try:
                await service.submit(Resume(operation.run_id))
            except RunConflict:
                run = await service.summary(operation.run_id)  # noqa: ASYNC120 - a cancelled request reports nothing
                if run.is_interrupted:  # or else another request resumed it
                    raise
