"""Standby lag reports, and the driver of a planned failover (see `graft.member.cluster.failover`).

Standbys push their lag to every member, so a status request never waits for a distant region. The receiver adds the age
of the last report.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

import msgspec
import trio
from attrs import evolve, frozen

from graft.api.blob_fetch import Fetch
from graft.api.membership import FailoverProgress
from graft.errors import Rejected
from graft.member.cluster.failover import (
    Done,
    Participant,
    Swap,
    Wait,
    next_action,
    participants,
    select_sources,
    select_targets,
    summarize,
)
from graft.member.cluster.member import ClusterMember
from graft.member.cluster.mirror import Mirror
from graft.transport.rpc_endpoint import RpcRequest

REPORT: Final = "standby_lag"
CATCH_UP: Final = "catch_up"
FLUSH_LOGS: Final = "flush_logs"
REPORT_SECONDS: Final = 1.0
STALE_SECONDS: Final = 5.0  # after which a reported number of missing files means nothing
CATCH_UP_SECONDS: Final = 10.0  # and thus the largest lag at which a failover proceeds
REPLY_SECONDS: Final = 2.0
MIRROR_SECONDS: Final = 600.0  # how long a promoted member continues to mirror
PROGRESS_SECONDS: Final = 5.0  # between responses to a client that waits
POLL_SECONDS: Final = 0.1

_encode = msgspec.msgpack.Encoder().encode
_decode_report = msgspec.msgpack.Decoder(tuple[float, int | None]).decode


@frozen
class Lag:
    """The age of a standby's recovery point (infinite if unknown), and the number of files that it lacks."""

    seconds: float = math.inf
    missing_files: int | None = None


class Standbys:
    """A member's side of standby replication. `fetch` is None if files are in shared storage."""

    def __init__(self, member: ClusterMember, fetch: Fetch | None, flush_logs: Callable[[], Awaitable[bool]]) -> None:
        self._member, self._rpc, self._now = member, member.rpc, member.host.environment.clock.monotonic
        self._mirror, self._flush_logs = Mirror(member.host, member.runs.fresh, fetch), flush_logs
        self._mirror_until = -math.inf
        self._reports: dict[str, tuple[Lag, float]] = {}  # with the time of receipt
        self._send_channel, self._receive_channel = trio.open_memory_channel[RpcRequest](16)
        self._rpc.on(REPORT, self._receive_report)
        self._rpc.on(CATCH_UP, self._receive)
        self._rpc.on(FLUSH_LOGS, self._receive)

    async def run(self) -> None:
        """Serve peers, and mirror while this member is a standby, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._mirror_when_needed)
            async for request in self._receive_channel:
                nursery.start_soon(self._catch_up if request.kind == CATCH_UP else self._flush, request)

    async def _mirror_when_needed(self) -> None:
        while True:
            if self._is_standby() or self._now() < self._mirror_until:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._mirror.run)
                    await self._report_while_mirroring()
                    nursery.cancel_scope.cancel()
            await trio.sleep(REPORT_SECONDS)

    def _is_standby(self) -> bool:
        peer = self._member.configuration.find(self._member.id)
        return peer is not None and peer.role == "standby"

    # Lag

    def lags(self) -> dict[str, Lag]:
        """Return the lag of each standby, as far as this member knows."""
        return {peer.id: self._lag(peer.id) for peer in self._member.configuration.members if peer.role == "standby"}

    def _lag(self, id: str) -> Lag:
        if id == self._member.id:
            return Lag(self._now() - self._mirror.recovery_point(), self._mirror.missing_count)
        lag, received_at = self._reports.get(id, (Lag(), -math.inf))
        age = self._now() - received_at
        return Lag(lag.seconds + age, lag.missing_files if age < STALE_SECONDS else None)

    async def _report_while_mirroring(self) -> None:
        while (is_standby := self._is_standby()) or self._now() < self._mirror_until:
            if is_standby:
                self._mirror_until, lag = self._now() + MIRROR_SECONDS, self._lag(self._member.id)
                for peer in self._member.configuration.members:
                    if peer.id != self._member.id:
                        self._rpc.notify(peer.id, REPORT, _encode((lag.seconds, lag.missing_files)))
            await trio.sleep(REPORT_SECONDS)

    def _receive_report(self, request: RpcRequest) -> None:
        with suppress(ValueError):
            self._reports[request.source] = Lag(*_decode_report(request.body)), self._now()

    # The member that coordinates a failover

    async def fail_over(self, regions: Collection[str], *, allow_missing_files: bool = False) -> FailoverProgress:
        """Advance a failover for a few seconds. Raises UsageError, Rejected or NoQuorum."""
        deadline, names = trio.current_time() + PROGRESS_SECONDS, ", ".join(sorted(set(regions)))
        while True:
            await self._member.runs.fresh()
            state = self._member.host.engine.state
            members = participants(self._member.configuration, state)
            match await self._next_action(regions, members, allow_missing_files):
                case Done():
                    stranded_steps = sum(map(len, state.placement.stranded.values()))
                    return FailoverProgress(True, "; ".join(summarize(regions, members, stranded_steps)))
                case Swap(changes):
                    if await self._member.changes.swap_roles(changes):
                        return FailoverProgress(False, f"promoted the standbys in {names}")
                    reason = "the membership has changed"
                case Wait(reason):
                    pass
            if trio.current_time() >= deadline:
                return FailoverProgress(False, f"waiting: {reason}")
            await trio.sleep(POLL_SECONDS)

    async def _next_action(
        self, regions: Collection[str], members: Sequence[Participant], allow_missing_files: bool
    ) -> Wait | Swap | Done:
        """Query the backlogs after `members` was read, so that they cover the output of every finished attempt."""
        action = next_action(regions, members)
        if isinstance(action, Wait):
            return action
        if isinstance(action, Done):
            live = [member for member in select_sources(regions, members) if member.is_live]
            if problems := await self._call_all(live, FLUSH_LOGS, b""):
                return Wait(f"step logs have not been replicated from {', '.join(sorted(problems))}")
        backlogs = await self._call_all(select_targets(regions, members), CATCH_UP, _encode(allow_missing_files))
        if [peer.role for peer in self._member.configuration.members] != [member.role for member in members]:
            return Wait("the membership has changed")
        return next_action(regions, [evolve(member, backlog=backlogs.get(member.id, "")) for member in members])

    async def _call_all(self, members: Collection[Participant], kind: str, body: bytes) -> dict[str, str]:
        """Send a request to each member, and return the problems of those that did not complete it."""
        problems = {}

        async def call(id: str) -> None:
            reply = await self._rpc.call(id, kind, body, CATCH_UP_SECONDS + REPLY_SECONDS)
            if reply.refused:
                problems[id] = reply.text if reply.refused == "behind" else "does not respond"

        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(call, member.id)
        return problems

    # Its peers

    def _receive(self, request: RpcRequest) -> None:
        try:
            self._send_channel.send_nowait(request)
        except trio.WouldBlock:
            self._rpc.reply(request, refused="busy")

    async def _flush(self, request: RpcRequest) -> None:
        is_flushed = False
        with suppress(Rejected):
            await self._member.runs.fresh()  # the archiver learns of an attempt's last output by applying its end
            is_flushed = await self._flush_logs()
        self._rpc.reply(request, refused="" if is_flushed else "failed")

    async def _catch_up(self, request: RpcRequest) -> None:
        """Reply once this member holds every write and file that was acknowledged before the request."""
        received_at, skip_unavailable = self._now(), request.body == _encode(True)
        self._mirror_until = received_at + MIRROR_SECONDS
        with trio.move_on_after(CATCH_UP_SECONDS):
            while self._mirror.recovery_point(skip_unavailable=skip_unavailable) < received_at:  # noqa: ASYNC110
                await trio.sleep(POLL_SECONDS)
            self._rpc.reply(request)
            return
        self._rpc.reply(request, refused="behind", text=self._describe_backlog())

    def _describe_backlog(self) -> str:
        missing, unavailable = self._mirror.missing, self._mirror.unavailable
        if unavailable:
            return f"cannot fetch or store some files ({len(unavailable)}, such as {min(unavailable)})"
        return f"is copying files ({len(missing)} left)" if missing else "is catching up"
