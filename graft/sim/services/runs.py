"""The services of one simulated run: who is sending, when the links continue, and the state that the run leaves.

Each piece of a task runs inside `ServiceRun.sending`, which waits for the proxy before and after it. So the order of
requests depends only on the seed, and no timer of a driver expires while the server is working.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from contextvars import ContextVar
from inspect import iscoroutinefunction
from types import ModuleType
from typing import Any, ClassVar, Final

import trio

from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.interfaces import NotSimulated
from graft.sim.full.calls import TaskCall
from graft.sim.full.sandbox import Sandbox
from graft.sim.full.snapshots import Snapshot
from graft.sim.full.tables import Table
from graft.sim.heap import MICRO
from graft.sim.services.links import Activity, Link, Sender, local_port
from graft.sim.services.postgresql.state import PostgresqlDatabase
from graft.sim.services.proxy import Proxy
from graft.sim.services.redis.state import RedisDatabase
from graft.sim.services.senders import MAX_ERRORS, BlockingSender, CoroutineSender, Pausable, start_tracing

Sequences = dict[str, dict[str, int]]
"""The last value of each sequence, by variable and name."""

MAX_UNUSED_LINKS: Final = 16  # that earlier runs have left open; a pool may want them again, or a crash has leaked them
DRIVERS: Final = ("psycopg", "psycopg2")  # whose connections a module can open without an event loop

sending_call: Final[ContextVar[TaskCall | None]] = ContextVar("sending_call", default=None)
"""The call to which the current Trio or asyncio task belongs, if its run has services."""


class ServiceRun(trio.abc.Instrument):
    """The use of the proxy by one run.

    Attributes:
        current: The run that has started and is not over. There is at most one.
        deliveries: A count that grows whenever clients have been sent something.
        needs_poll: Whether a Trio task may have a response waiting, so that virtual time must not advance yet.
        wake_loop: Wakes the asyncio loop, if it has something to read.
    """

    current: ClassVar[ServiceRun | None] = None

    def __init__(
        self, proxy: Proxy, cluster: FlowCluster, sandbox: Sandbox, now: Callable[[], float], paused: Sequence[Pausable]
    ) -> None:
        self.is_over = False
        self.deliveries = 0
        self.needs_poll = False
        self.wake_loop: Callable[[], None] = lambda: None
        self._paused = paused
        self._proxy = proxy
        self._traffic = proxy.traffic
        self._cluster = cluster
        self._sandbox = sandbox
        self._now = now
        self._senders: list[BlockingSender | None] = []  # None stands for the callbacks of the asyncio loop
        self._deferred = deque[Callable[[], None]]()
        self._parked: dict[Link, threading.Event] = {}
        self._used: dict[Link, None] = {}
        self._shared: dict[Link, Any] = {}  # the connections in the variables of modules
        self._main_coroutines: dict[TaskCall, Any] = {}
        self._calls: dict[TaskCall, None] = {}
        self._trio_step = ExitStack()

    # The start and end of the run

    def start(self) -> None:
        """Make what imports have written the initial state of this run and of later ones. Raises `UsageError`."""
        self._proxy.settle()
        if self._traffic.has_imported:
            self._proxy.release(self._traffic.links)
            self._traffic.has_imported = False
            for database in self._proxy.databases.values():
                database.mark()
        ServiceRun.current = self
        self._traffic.find_sender = self._find_sender
        self._traffic.now = self._now
        self._traffic.is_in_run = True
        trio.lowlevel.add_instrument(self)

    def finish(self) -> None:
        """Return the databases to their initial state. Raises `UsageError`, or an error of the proxy."""
        if ServiceRun.current is not self:
            return
        try:
            self.is_over = True
            self._release(list(self._traffic.links))
            self._forget_links()
            for database in self._proxy.databases.values():
                database.reset()
        finally:
            ServiceRun.current = None
            self._traffic.find_sender = lambda link: None
            self._traffic.is_in_run = False
        if (error := self._proxy.error) is not None:
            self._proxy.error = None
            raise error

    def _forget_links(self) -> None:
        with self._traffic.changed:
            for link in self._traffic.links:
                link.sender = None
            unused = [
                link for link in self._traffic.links if not (link.is_imported or link.is_shared or link in self._used)
            ]
            for link in sorted(unused, key=lambda link: link.last_used)[:-MAX_UNUSED_LINKS]:
                link.cut()
        self._proxy.settle()

    def tables(self) -> dict[str, Table]:
        """Return the committed state, for invariants."""
        self._proxy.settle()
        return {name: table for database in self._proxy.databases.values() for name, table in database.tables().items()}

    def snapshot(self) -> Snapshot:
        """Return the committed state, for comparison."""
        self._proxy.settle()
        return {name: part for database in self._proxy.databases.values() for name, part in database.snapshot().items()}

    def read_sequences(self) -> Sequences:
        """Return the values that PostgreSQL's sequences have reached."""
        self._proxy.settle()
        databases = self._proxy.databases.items()
        return {variable: db.read_sequences() for variable, db in databases if isinstance(db, PostgresqlDatabase)}

    def advance_sequences(self, sequences: Sequences) -> None:
        """Skip the values that another run had used, for example in a transaction that was rolled back."""
        self._proxy.settle()
        for variable, database in self._proxy.databases.items():
            if isinstance(database, PostgresqlDatabase) and sequences.get(variable):
                database.advance_sequences(sequences[variable])

    def expiring_keys(self) -> list[str]:
        """Return the names of the Redis keys that `snapshot` omits."""
        self._proxy.settle()
        databases = [database for database in self._proxy.databases.values() if isinstance(database, RedisDatabase)]
        return [name for database in databases for name in database.expiring_keys()]

    def note_modules(self, modules: Iterable[ModuleType]) -> None:
        """Find the connections in the variables of modules, which all tasks share."""
        values = (value for module in modules for value in list(vars(module).values()))
        for value in values:
            packages = {cls.__module__.partition(".")[0] for cls in type(value).__mro__}
            if not packages.isdisjoint(DRIVERS) and hasattr(value, "fileno") and not value.closed:
                port = local_port(value.fileno())
                for link in [link for link in self._traffic.links if link.client_port == port]:
                    link.is_shared = True
                    self._shared[link] = value

    # Calls

    @property
    def is_busy(self) -> bool:
        """Whether a server is working on a request."""
        return any(link.activity is Activity.BUSY for link in list(self._traffic.links))

    async def adopt(self, call: TaskCall) -> None:
        """Attribute the requests of the current Trio task, and of the tasks that it starts, to a call."""
        self._calls[call] = None
        sending_call.set(call)
        await trio.lowlevel.checkpoint()

    def release(self, call: TaskCall) -> None:
        """Roll back the transactions of a crashed call, and release its locks."""
        self._settle()
        links = [link for link in list(self._traffic.links) if getattr(link.sender, "call", None) is call]
        if call.refusals > MAX_ERRORS:  # its thread was abandoned inside the driver
            for link in links:
                link.cut()
        self._release(links)

    def _release(self, links: list[Link]) -> None:
        for link in links:
            self._resume(link)
        self._proxy.release(links)
        for link in links:
            # Its driver would otherwise keep believing that it is in a transaction.
            if link in self._shared and link in self._traffic.links and link.activity is Activity.RECEIVING:
                self._roll_back(self._shared[link])
        self._settle()

    def _roll_back(self, connection: Any) -> None:
        if not iscoroutinefunction(connection.rollback):
            with self.sending(None), suppress(Exception):
                connection.rollback()

    @contextmanager
    def sending(self, sender: BlockingSender | None) -> Iterator[None]:
        """Attribute the requests of the block to a sender, or with None to the previous sender on each link."""
        self._settle()
        self._senders.append(sender)
        try:
            yield
        finally:
            if sender is not None:
                sender.finished.set()
            try:
                self._settle()
            finally:
                self._senders.pop()

    @contextmanager
    def _sending_here(self, sender: BlockingSender) -> Iterator[None]:
        tracer = sys.gettrace()
        with self.sending(sender):
            start_tracing(sender.call)
            try:
                yield
            finally:
                if sys.gettrace() is not tracer:
                    sys.settrace(tracer)

    def blocking(self) -> AbstractContextManager[None]:
        """Return the context for code of the current call that blocks the simulator, such as a program."""
        call = sending_call.get()
        return self._sending_here(BlockingSender(self, call)) if call in self._calls and call else self.sending(None)

    def asyncio_step(self, coroutine: Any) -> AbstractContextManager[None]:
        """Return the context for one step of the current asyncio task."""
        if (call := sending_call.get()) is None or call not in self._calls:
            return self.sending(None)
        main = self._main_coroutines.setdefault(call, coroutine)
        return self._sending_here(CoroutineSender(self, call, coroutine, main))

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if (call := task.context.get(sending_call)) is not None:
            self._trio_step.enter_context(self._sending_here(CoroutineSender(self, call, task.coro)))
            self.needs_poll = True

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self._trio_step.close()

    def _settle(self) -> None:
        self._proxy.settle()
        while self._deferred:
            self._deferred.popleft()()
        if self._traffic.has_delivered:
            self._traffic.has_delivered = False
            self.deliveries += 1
            self.wake_loop()

    def _resume(self, link: Link, expected: threading.Event | None = None) -> None:
        if (resumed := self._parked.get(link)) is None or expected not in (None, resumed):
            return
        del self._parked[link]
        link.become(Activity.BUSY)
        resumed.set()
        self._settle()
        self.needs_poll = True

    # In the threads of links

    def _find_sender(self, link: Link) -> Sender | None:
        self._used[link] = None
        senders = self._senders[-1:]
        return (senders[0] or link.sender) if senders else None

    def defer(self, callback: Callable[[], None]) -> None:
        """Call a function in the simulator's thread, once the links have settled."""
        self._deferred.append(callback)

    def park(self, link: Link, seconds: float) -> None:
        """Block the link's thread for a virtual duration."""
        resumed = self._parked[link] = threading.Event()
        self.defer(lambda: self._cluster.after(int(seconds * MICRO), self._resume, link, resumed))
        link.become(Activity.PARKED)
        resumed.wait()

    def hurry(self, link: Link) -> bool:
        """Run a paused task while a link blocks the simulator. Return whether there was one."""
        if not self._paused:
            return False
        link.become(Activity.PARKED)
        try:
            self._paused[0].hurry()
        finally:
            link.become(Activity.BUSY)
        return True

    def reject(self, call: TaskCall, reason: str, hint: str) -> None:
        """Stop a call that cannot be simulated."""
        call.is_killed = True
        self._sandbox.violation = self._sandbox.violation or NotSimulated(call.assignment.path, reason, hint)


def call_blocking[T](function: Callable[..., T], *args: Any) -> T:
    """Call the function of a simulated thread, which runs in the simulator's own thread."""
    if ServiceRun.current is None or sending_call.get() is None:
        return function(*args)
    with ServiceRun.current.blocking():
        return function(*args)
