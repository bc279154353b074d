"""The interface between the HTTP API and the process that serves it: a member, or `graft ui`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from attrs import frozen

from graft.api.membership import ClusterStatus, MemberView, RegionReport
from graft.api.protocol import RunReader, Service
from graft.namespaces import DEFAULT_NAMESPACE
from graft.security.grants import roles_in


@frozen
class Caller:
    """The client of a request. `user` is the name to record in a run's history, and `roles` all of their grants.

    `alias` is another name by which approvals admit them: the OIDC subject, if earlier releases named them by it.
    """

    user: str
    roles: frozenset[str]
    namespace: str = DEFAULT_NAMESPACE
    alias: str = ""

    @property
    def service_roles(self) -> frozenset[str]:
        """The roles in `namespace` and the alias, as `LocalService.for_caller` takes them."""
        return roles_in(self.roles, self.namespace).union([f"name:{self.alias}"] if self.alias else [])


ANONYMOUS = Caller("", frozenset())


class Backend(Protocol):
    """A source of services that act on behalf of a caller, who has already been authorized."""

    @property
    def only_namespace(self) -> str | None:
        """The single namespace that it serves, or None if it serves all."""

    @property
    def namespaces(self) -> Sequence[str]:
        """The namespaces to offer to an operator of the cluster."""

    @property
    def reads_files(self) -> bool:
        """False if steps run as another user, so that this process must not read their directories."""

    def reading(self, caller: Caller) -> AbstractAsyncContextManager[RunReader]:
        """Open a reader that reflects every acknowledged write. A streaming response may hold it for a long time."""

    def writing(self, caller: Caller) -> AbstractAsyncContextManager[Service]:
        """Open a service that reflects every acknowledged write. Runs continue after it is closed."""

    def changed_variables(self, caller: Caller, run_ids: Iterable[str], *, skip_bound: bool = False) -> list[str]:
        """Return the names of the variables that a write would change for any of the runs, as far as that is known.

        `skip_bound` is for a write that leaves a live run in the environment that it has.
        """

    async def status(self) -> ClusterStatus | None:
        """Return the status of the cluster, even without a quorum, or None for a local data directory."""

    async def regions(self) -> RegionReport:
        """Report which region losses the cluster would survive. Raises `NoQuorum`."""

    async def members(self) -> Sequence[MemberView]:
        """List the members, even without a quorum. A local data directory has none."""
