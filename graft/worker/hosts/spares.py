"""Spare hosts, which have imported Graft, so that a deployed flow's first run need not wait for that.

A spare is an ordinary host that has not had its `Hello`: a new interpreter, without settings, keys or any flow's code.
So it serves any group that would have started the same program with the same variables, and no other.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import filterfalse
from typing import TYPE_CHECKING, Final

import trio

from graft.platform.limits import kernel_kills
from graft.worker.processes.supervisor_client import SpawnFailed, SupervisorClient, SupervisorLost

if TYPE_CHECKING:
    from graft.worker.hosts.process import HostProcess, Launch

MAX_SPARES: Final = 2  # An async flow needs one host for its function, and one for its tasks.
REFILL_SECONDS: Final = 5.0  # after the last start of a host, whose run should not have to compete for the CPU


class Spares:
    """The spares of a member. They are like the last host that it has requested, and there are none before that."""

    def __init__(self, supervisor: SupervisorClient) -> None:
        self._supervisor = supervisor
        self._hosts: dict[HostProcess, Launch] = {}
        self._wanted: Launch | None = None
        self._timer = trio.CancelScope()

    def take(self, launch: Launch) -> HostProcess | None:
        """Return a spare if there is a suitable one, and have more of its kind started."""
        self._wanted = launch
        self._timer.deadline = trio.current_time() + REFILL_SECONDS
        if (host := next(filter(self._is_wanted, self._hosts), None)) is not None:
            del self._hosts[host]
            host.kills_before = kernel_kills()
        return host

    async def run(self) -> None:
        """Refill the spares after each `take`, until cancelled. One that fails is not restarted before the next."""
        try:
            while True:
                with self._timer:
                    await trio.sleep_forever()
                self._timer = trio.CancelScope()
                await self._discard_unwanted()
                await self._refill()
        finally:
            self._wanted = None
            await self._discard_unwanted()  # noqa: ASYNC102 - `terminate` is shielded

    def _is_wanted(self, host: HostProcess) -> bool:
        is_alive = not host.process.finished.is_set()  # The supervisor kills it when the lease expires.
        return is_alive and self._hosts[host] == self._wanted

    async def _discard_unwanted(self) -> None:
        while (host := next(filterfalse(self._is_wanted, self._hosts), None)) is not None:
            del self._hosts[host]
            await host.terminate()

    async def _refill(self) -> None:
        from graft.worker.hosts.process import start_host

        with suppress(SpawnFailed, SupervisorLost, OSError):  # The next cold start reports it.
            while (launch := self._wanted) is not None and len(self._hosts) < MAX_SPARES:
                host = await start_host(self._supervisor, launch, is_spare=True)
                self._hosts[host] = launch
