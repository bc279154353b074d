"""The position of a watch, which survives reconnections."""

from __future__ import annotations

from collections.abc import Callable

import trio
from attrs import define

from graft.api.channels import put
from graft.api.runs import EventView
from graft.api.wire import unpack
from graft.errors import Rejected
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb


@define
class Watch:
    """A reader of a run's events. `request.after` is its cursor, and `count_failovers` counts the forced failovers."""

    request: pb.WatchRequest
    count_failovers: Callable[[], int]
    _failovers: int | None = None  # when the latest event arrived

    async def pump(self, channel: Channel, send: trio.MemorySendChannel[EventView]) -> None:
        async with channel.stream("Workflows", "Watch", self.request) as replies:
            async for reply in replies:
                self._check_history()
                self._failovers = self.count_failovers()
                if reply.seq > self.request.after:
                    await put(send, unpack(EventView, reply))
                    self.request.after = reply.seq
        self._check_history()

    def _check_history(self) -> None:
        """Raise Rejected after a forced failover, which reuses the cursors of the events that it lost."""
        if self._failovers not in (None, self.count_failovers()):
            raise Rejected(
                f"a forced failover may have replaced the events of run {self.request.run_id}",
                reason="history_changed",
                hint="watch it again from the beginning",
            )
