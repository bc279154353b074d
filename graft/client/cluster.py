"""The base class of `graft.Client`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, BinaryIO, Final, Literal, Self

import trio

from graft.api.membership import ChangeResult, ClusterStatus, FailoverProgress, KeyStatus, MemberView, RegionReport
from graft.api.wire import unpack
from graft.client.addresses import parse_addresses
from graft.client.asyncio_support import supports_asyncio
from graft.client.calls import ClientCalls
from graft.client.files import back_up
from graft.client.link import Link
from graft.client.operations import remove_member
from graft.client.starts import StartRequests
from graft.client.streams import open_background_nursery
from graft.client.trio_thread import TrioThread
from graft.namespaces import DEFAULT_NAMESPACE, validate_namespace
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2 as pb

if TYPE_CHECKING:
    from graft.security.tls import ClientSecurity

RETRY_SECONDS: Final = 30.0
CALL_SECONDS: Final = 10.0
CHANGE_SECONDS: Final = 60.0  # timeout for membership changes


@supports_asyncio
class ClusterClient:
    """Connection management and cluster administration. `Client` documents the arguments."""

    def __init__(
        self,
        *addresses: str,
        security: ClientSecurity | None = None,
        patience_seconds: float = RETRY_SECONDS,
        call_seconds: float = CALL_SECONDS,
        limits: Limits | None = None,
        read: Literal["linearizable", "lease", "stale"] = "linearizable",
        namespace: str = DEFAULT_NAMESPACE,
    ) -> None:
        self.namespace = validate_namespace(namespace)
        self._read = pb.Read.Value(read.upper())
        self._addresses = parse_addresses(addresses)
        self._security = security
        self._patience_seconds, self._call_seconds = patience_seconds, call_seconds
        self._limits = Limits() if limits is None else limits
        self._stack = AsyncExitStack()
        self._open: ClientCalls | None = None
        self._thread: TrioThread | None = None  # under asyncio
        self._starts = StartRequests()
        self._environment = b""  # of a local command; see `SocketClient`

    async def __aenter__(self) -> Self:
        if trio.lowlevel.in_trio_task():
            await self._stack.enter_async_context(self._connect())
        else:
            self._thread = await self._stack.enter_async_context(TrioThread(self._connect))
        return self

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[None]:
        async with open_background_nursery() as nursery:
            link = self._new_link(self._addresses, nursery, self._patience_seconds)
            self._open = ClientCalls(link, nursery, self._call_seconds, self._read, self._environment)
            yield

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        self._open = self._thread = None
        return await self._stack.__aexit__(kind, error, traceback)  # noqa: ASYNC102

    @property
    def address(self) -> str:
        """The address of the connected member."""
        return self._call.link.address

    @property
    def _call(self) -> ClientCalls:
        if self._open is None:
            raise RuntimeError("the client is not open: use `async with graft.Client(...) as client`")
        return self._open

    def _new_link(self, addresses: Sequence[str], nursery: trio.Nursery, patience_seconds: float) -> Link:
        return Link(
            addresses,
            nursery,
            security=self._security,
            limits=self._limits,
            patience_seconds=patience_seconds,
            namespace=self.namespace,
        )

    async def status(self) -> ClusterStatus:
        """Return the state of the cluster, as the connected member sees it."""
        return unpack(ClusterStatus, await self._call("Cluster", "Status", pb.StatusRequest()))

    async def members(self, *, stale: bool = False) -> Sequence[MemberView]:
        """List the members of the cluster."""
        reply = await self._call("Cluster", "Members", pb.MembersRequest(read=self._call.consistency(stale)))
        return tuple(unpack(MemberView, member) for member in reply.members)

    async def regions(self) -> RegionReport:
        """Report which region losses the cluster and its blobs would survive. Requires a quorum."""
        return unpack(RegionReport, await self._call("Cluster", "Regions", pb.StatusRequest()))

    async def topology(self) -> tuple[str, Sequence[MemberView]]:
        """Return the leader's name and the members, as last seen by the connected member."""
        return (await self.status()).leader, await self.members(stale=True)

    async def capacities(self) -> Sequence[MemberView]:
        """List the live members, whose labels and resources determine where steps can run."""
        return [member for member in await self.members(stale=True) if member.live and member.role != "standby"]

    async def add_member(self, member: str, address: str, role: str = "voter") -> ChangeResult:
        """Add the member at `address` as a `voter` (a learner until it catches up), an `executor` or a `standby`."""
        return await self._change("AddMember", pb.AddMemberRequest(member=member, address=address, role=role))

    async def remove_member(self, member: str) -> ChangeResult:
        """Remove a member from the cluster. Raises UsageError if there is no such member."""
        return unpack(ChangeResult, await remove_member(self._call, member, self._change_seconds))

    async def set_role(self, member: str, role: str) -> ChangeResult:
        """Promote a learner or standby to `voter`, or demote a voter to `standby` or, permanently, to `executor`."""
        return await self._change("SetRole", pb.SetRoleRequest(member=member, role=role))

    async def transfer(self, target: str = "") -> ChangeResult:
        """Transfer leadership to `target`, or by default to the most up-to-date voter."""
        return await self._change("Transfer", pb.TransferRequest(target=target))

    async def drain(self, member: str, *, undo: bool = False) -> ChangeResult:
        """Stop assigning new work to a member, or start again with `undo`."""
        return await self._change("Drain", pb.DrainRequest(member=member, undo=undo))

    async def advance_failover(self, *regions: str, allow_missing_files: bool = False) -> FailoverProgress:
        """Start or continue a planned failover to the standbys in `regions`. Repeat it until the result `is_done`."""
        request = pb.FailoverRequest(regions=regions, allow_missing_files=allow_missing_files)
        return unpack(FailoverProgress, await self._call("Cluster", "Failover", request, self._change_seconds))

    async def resume_firings(self) -> FailoverProgress:
        """Resume the schedules and triggers that a restore or a forced failover paused, in all namespaces."""
        request = pb.FailoverRequest(resume=True)
        return unpack(FailoverProgress, await self._call("Cluster", "Failover", request, self._change_seconds))

    async def raise_version(self, version: int = 0) -> ChangeResult:
        """Raise the cluster version, by default to the newest that all members support."""
        return await self._change("RaiseVersion", pb.RaiseVersionRequest(version=version))

    async def take_snapshot(self) -> ChangeResult:
        """Take a snapshot of the state now."""
        return await self._change("TakeSnapshot", pb.SnapshotRequest())

    async def key_status(self) -> KeyStatus:
        """Describe the connected member's keys for encryption at rest."""
        return unpack(KeyStatus, await self._call("Cluster", "Keys", pb.KeysRequest()))

    async def rotate_keys(self) -> KeyStatus:
        """Start a new data key on the connected member, and wrap all its keys with the current master key."""
        return unpack(KeyStatus, await self._call("Cluster", "RotateKeys", pb.KeysRequest(), self._change_seconds))

    async def _change(self, method: str, request: Any) -> ChangeResult:
        """Request a cluster change. Changes are idempotent, but may take several rounds of consensus."""
        return unpack(ChangeResult, await self._call("Cluster", method, request, self._change_seconds))

    @property
    def _change_seconds(self) -> float:
        return max(self._call_seconds, CHANGE_SECONDS)

    async def backup(self, file: BinaryIO, *, with_files: bool = True) -> int:
        """Write a backup of the cluster, and return its size in bytes.

        Args:
            file: The destination. It need not be seekable, so an interrupted backup is not retried.
            with_files: Include stored files, such as artifacts.

        Raises:
            StoreCorrupt: If the backup arrived damaged or incomplete.
        """
        return await back_up(self._call, file, with_files=with_files)
