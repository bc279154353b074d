"""Background tasks that run only on the leader."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from graft.engine.driver.host import Host
from graft.errors import Rejected

RETRY_SECONDS: Final = 0.05


class LeaderTasks:
    """A set of tasks that start after `prepare` in each term that this member leads, and are cancelled at its end."""

    def __init__(
        self, host: Host, prepare: Callable[[], Awaitable[None]], tasks: Sequence[Callable[[], Awaitable[None]]]
    ) -> None:
        self._host, self._driver, self._prepare, self._tasks = host, host.driver, prepare, tasks

    async def run(self) -> None:
        """Follow leadership changes until cancelled."""
        while True:
            while not self._driver.leads:
                await self._driver.wait_role()
            term = self._driver.term
            try:
                await self._driver.read_index()  # wait until the entries of earlier terms are applied
            except Rejected:
                with trio.move_on_after(RETRY_SECONDS):
                    await self._driver.wait_role()
                continue
            await self._prepare()
            if self._driver.leads and self._driver.term == term:
                await self._lead(term)

    async def _lead(self, term: int) -> None:
        self._host.start_term()
        try:
            async with trio.open_nursery() as nursery:
                for task in self._tasks:
                    nursery.start_soon(run_forever, task)
                while self._driver.leads and self._driver.term == term:
                    await self._driver.wait_role()
                nursery.cancel_scope.cancel()
        finally:
            self._host.end_term()


async def run_forever(task: Callable[[], Awaitable[None]]) -> None:
    """Run a task forever, restarting it after a rejection caused by a full log or the end of the term."""
    while True:
        try:
            await task()
        except Rejected:
            await trio.sleep(RETRY_SECONDS)
