"""Worker hosts for the Python steps of bundled runs. Each serves one directory at a time (see `run_directory`).

All concurrent Python steps of a run can share a host. When every host is busy with another run, the pool grows by one
host at a time, so short steps take turns in a few hosts and long ones get their own. At the limit, runs wait in order.

A working directory per thread (`unshare(CLONE_FS)`) was rejected: it covers neither coroutines, thread pools nor
`sys.modules`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, Generic, Protocol, TypeVar

import trio

from graft.ids import StepKey
from graft.plan.actions import PythonAction
from graft.platform.system import memory_bytes
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.hosts.run_directory import needs_new_host
from graft.worker.settings import HostSettings

GROW_SECONDS: Final = 0.1  # time without a free host before another one starts
IDLE_SECONDS: Final = 60.0  # before a surplus host exits
BYTES_PER_HOST: Final = 128 << 20  # machine memory budgeted per host
MAX_SWITCHES: Final = 1000  # bounds what unloaded modules leak in a host


def needs_run_host(assignment: Assignment) -> bool:
    """Return whether an attempt needs a host that is in the directory of its run."""
    action = assignment.node.action
    if not assignment.workspace.bundle or not isinstance(action, PythonAction):
        return False
    return not assignment.node.requests_process or assignment.node.cache is not None  # keys may have relative paths


class SupervisedHost(Protocol):
    """A `HostedWorker` with a single host."""

    @property
    def problem(self) -> str | None: ...

    def start(self, assignment: Assignment, settle: Settle) -> None: ...

    def running(self) -> int: ...

    def stop(self) -> None: ...

    async def run(self) -> None: ...

    async def close(self) -> None: ...


Supervised = TypeVar("Supervised", bound=SupervisedHost)


class _Lane(Generic[Supervised]):
    def __init__(self, worker: Supervised) -> None:
        self.worker = worker
        self.directory: Path | None = None
        self.switches = 0
        self.is_spent = False  # it exits after its current attempts
        self.used_at = trio.current_time()


class RunHosts(Generic[Supervised]):
    """The pool of one member. `make_host` returns a worker that is not running yet."""

    def __init__(self, settings: HostSettings, make_host: Callable[[], Supervised]) -> None:
        self._make_host, self._width = make_host, settings.hosts
        self._limit = max(self._width, min(self._width * settings.worker.threads, memory_bytes() // BYTES_PER_HOST))
        self._lanes: list[_Lane[Supervised]] = []
        self._waiting: dict[Path, dict[tuple[StepKey, int], tuple[Assignment, Settle]]] = {}  # oldest first
        self._directories: dict[tuple[StepKey, int], Path] = {}  # all unsettled attempts
        self._cancelled: set[tuple[StepKey, int]] = set()
        self._changed = trio.Event()
        self._freed_at = 0.0

    @property
    def workers(self) -> list[Supervised]:
        return [lane.worker for lane in self._lanes]

    def running(self) -> int:
        return len(self._directories)

    def start(self, assignment: Assignment, settle: Settle) -> None:
        identity = (assignment.key, assignment.token)
        if identity not in self._directories:
            if not self._waiting:
                self._freed_at = trio.current_time()
            self._directories[identity] = assignment.base
            self._waiting.setdefault(assignment.base, {})[identity] = (assignment, settle)
            self._changed.set()

    def cancel(self, key: StepKey, token: int) -> None:
        """Prevent an attempt from starting. The caller must also cancel it in `workers`."""
        if (key, token) in self._directories:
            self._cancelled.add((key, token))
            self._changed.set()

    def stop(self) -> None:
        """Drop the waiting attempts without settling them."""
        self._waiting.clear()

    async def run(self) -> None:
        """Dispatch attempts and resize the pool until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                with trio.move_on_after(GROW_SECONDS if self._waiting else IDLE_SECONDS):
                    await self._changed.wait()
                self._changed = trio.Event()
                self._settle_cancelled()
                self._shrink(nursery)
                for directory in list(self._waiting):
                    if lanes := self._lanes_for(directory, nursery):
                        for assignment, settle in self._waiting.pop(directory).values():
                            lane = min(lanes, key=lambda lane: lane.worker.running())
                            lane.worker.start(assignment, partial(self._settled, lane, settle))

    def _lanes_for(self, directory: Path, nursery: trio.Nursery) -> list[_Lane[Supervised]]:
        """Assign hosts to a directory: one, or up to one per CPU if no other directory is waiting."""
        usable = [lane for lane in self._lanes if not lane.is_spent]
        lanes = [lane for lane in usable if lane.directory == directory]
        attempts = len(self._waiting[directory]) + sum(lane.worker.running() for lane in lanes)
        while len(lanes) < (min(self._width, attempts) if len(self._waiting) == 1 else 1):
            free = next((lane for lane in usable if lane.directory != directory and not lane.worker.running()), None)
            if free is None:
                if len(self._lanes) >= self._width and (lanes or not self._may_grow()):
                    break
                self._lanes.append(free := _Lane(self._make_host()))
                nursery.start_soon(free.worker.run)
            free.directory = directory
            free.switches += 1
            lanes.append(free)
        return lanes

    def _may_grow(self) -> bool:
        if len(self._lanes) >= self._limit or trio.current_time() < self._freed_at + GROW_SECONDS:
            return False
        return sum(lane.worker.problem is not None for lane in self._lanes) < self._width  # those that are starting

    def _shrink(self, nursery: trio.Nursery) -> None:
        for lane in [lane for lane in reversed(self._lanes) if not lane.worker.running()]:
            is_surplus = len(self._lanes) > 1 and trio.current_time() >= lane.used_at + IDLE_SECONDS
            if lane.is_spent or is_surplus or lane.switches >= MAX_SWITCHES:
                self._lanes.remove(lane)
                lane.worker.stop()
                nursery.start_soon(lane.worker.close)

    def _settle_cancelled(self) -> None:
        for identity in sorted(self._cancelled):
            waiting = self._waiting.get(self._directories[identity], {})
            if identity in waiting:
                assignment, settle = waiting.pop(identity)
                if not waiting:
                    del self._waiting[assignment.base]
                self._finish(assignment, settle, Outcome("cancelled"))

    def _settled(self, lane: _Lane[Supervised], settle: Settle, assignment: Assignment, outcome: Outcome) -> None:
        now = trio.current_time()
        if not lane.worker.running() and now < lane.used_at + GROW_SECONDS:  # waiting is quicker than a new host
            self._freed_at = now
        lane.used_at = now
        # A stopped step may leave a thread behind, which must not find itself in the directory of another run.
        lane.is_spent |= outcome.status in ("cancelled", "timed_out", "lost") and not outcome.lacks
        self._changed.set()
        if needs_new_host(outcome):
            self._waiting.setdefault(assignment.base, {})[assignment.key, assignment.token] = (assignment, settle)
        else:
            self._finish(assignment, settle, outcome)

    def _finish(self, assignment: Assignment, settle: Settle, outcome: Outcome) -> None:
        del self._directories[assignment.key, assignment.token]
        self._cancelled.discard((assignment.key, assignment.token))
        settle(assignment, outcome)
