"""The leader's polling of file and flow triggers. Each has its own task, so a hung mount stalls no other."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio

from graft.engine.driver.host import Host
from graft.engine.registries.triggers import RECEIPTS, names_of, receipt_prefix
from graft.errors import Rejected
from graft.service.triggers.firing import EXPIRY_INTERVAL_SECONDS, ActiveTrigger, expire_receipts

POLLED_KINDS: Final = ("file", "flow", "join")
CHECK_SECONDS: Final = 1.0


class TriggerWatcher:
    """The supervisor of the polling tasks. Like the scheduler, it is disabled in short-lived processes."""

    def __init__(self, host: Host) -> None:
        self._host = host

    async def lead(self) -> None:
        """Keep one task per deployed trigger while this member is the leader."""
        tasks: dict[str, tuple[ActiveTrigger, trio.CancelScope]] = {}
        next_expiry = -math.inf
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(CHECK_SECONDS)
                if not self._host.orchestrator.scheduler.is_enabled:
                    continue
                for name in [name for name, (trigger, _) in tasks.items() if not trigger.is_current]:
                    tasks.pop(name)[1].cancel()
                for name in sorted(names_of(self._host.engine.state, *POLLED_KINDS) - tasks.keys()):
                    tasks[name] = self._start(nursery, name)
                if trio.current_time() >= next_expiry:
                    next_expiry = trio.current_time() + EXPIRY_INTERVAL_SECONDS
                    with suppress(Rejected):
                        await self.expire_receipts()

    def _start(self, nursery: trio.Nursery, name: str) -> tuple[ActiveTrigger, trio.CancelScope]:
        from graft.service.triggers import firing, polling  # lazy: `graft run` fires no triggers

        task = firing.ActiveTrigger(self._host, name), trio.CancelScope()
        nursery.start_soon(polling.watch, *task)
        return task

    async def expire_receipts(self) -> None:
        """Delete old receipts. A file trigger does this itself, since only a scan shows which are still needed."""
        watched = names_of(self._host.engine.state, "file")
        await expire_receipts(self._host, RECEIPTS, skip=tuple(map(receipt_prefix, watched)))
