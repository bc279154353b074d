"""The cluster's wall time, which is the median of the voters' clocks.

The leader supplies the engine's time. If it used its own clock, a machine that is a day ahead would end every sleep and
start tomorrow's runs. So a leader polls the voters when it is elected and periodically afterwards, and advances
monotonically in between.

With an even number of replies the earlier median wins, because starting late is recoverable, unless it is behind the
time that the cluster has already recorded.
"""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import Final

import msgspec
import trio

from graft.engine.driver.host import Host
from graft.interfaces import Clock
from graft.transport.rpc import PeerRpc

log = logging.getLogger("graft.cluster")

KIND: Final = "clock"
SYNC_SECONDS: Final = 10.0
RESPONSE_SECONDS: Final = 0.5
OTHERS_SECONDS: Final = 0.05  # extra wait for stragglers once a majority has replied
TOLERANCE_MS: Final = 1000  # smaller differences are ignored

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(int).decode


class ClusterClock:
    """A `graft.interfaces.Clock` that wraps the local clock and overrides its wall time."""

    def __init__(self, own: Clock) -> None:
        self.local, self.monotonic, self.boottime = own, own.monotonic, own.boottime
        self.set(own.wall())

    def set(self, wall: int) -> None:
        self._set_at, self._origin = self.boottime(), wall

    def wall(self) -> int:
        return self._origin + int((self.boottime() - self._set_at) * 1000)


class ClockSync:
    """The clock protocol: every member reports its time, and the leader adjusts `clock`."""

    def __init__(self, host: Host, rpc: PeerRpc, clock: ClusterClock) -> None:
        self._host, self._rpc, self._clock = host, rpc, clock
        self._offset_ms = 0  # the median's offset from the local clock
        rpc.on(KIND, lambda request: rpc.reply(request, _encode(clock.local.wall())))

    async def lead(self) -> None:
        """Resynchronize periodically while this member is the leader."""
        while True:
            await trio.sleep(SYNC_SECONDS)
            await self.synchronize()

    async def synchronize(self) -> None:
        """Set the clock to the voters' median. Without a majority, leave it unchanged."""
        voters = {member.id for member in self._host.driver.configuration.members if member.role == "voter"}
        offsets = [0]  # each voter's offset from the local clock
        with trio.move_on_after(RESPONSE_SECONDS) as scope:

            async def poll(member: str) -> None:
                reply = await self._rpc.call(member, KIND, b"", RESPONSE_SECONDS)
                if not reply.refused:
                    offsets.append(_decode(reply.body) - self._clock.local.wall())
                if 2 * len(offsets) > len(voters):
                    scope.deadline = min(scope.deadline, trio.current_time() + OTHERS_SECONDS)

            async with trio.open_nursery() as nursery:
                for member in sorted(voters - {self._host.member}):
                    nursery.start_soon(poll, member)
        if 2 * len(offsets) > len(voters):
            self._set(offsets)

    def _set(self, offsets: list[int]) -> None:
        own, recorded = self._clock.local.wall(), self._host.engine.state.meta.clock
        offsets.sort()
        earlier, later = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
        median = earlier if own + earlier > recorded - TOLERANCE_MS else later
        if abs(median - self._offset_ms) >= TOLERANCE_MS:
            self._offset_ms = median
            if abs(median) >= TOLERANCE_MS:
                skew, direction = timedelta(seconds=round(abs(median) / 1000)), "behind" if median > 0 else "ahead of"
                log.warning("the local clock is %s %s the cluster's; runs use the cluster's time", skew, direction)
        self._clock.set(own + self._offset_ms)
