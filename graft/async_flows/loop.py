"""A deterministic asyncio event loop, with no I/O and no clock of its own.

It is asyncio because Trio shuffles its run queue, and because libraries for agents call asyncio directly. Three things
in asyncio and anyio would still differ between processes, or never come to rest:

* They iterate over sets of tasks and futures, whose order follows memory addresses. Ours are hashed by their number.
* anyio cancels the tasks of nested scopes in such an order. So the tasks that it cancels wake in order of creation.
* anyio repeats a cancellation on every iteration until the task exits, which a step delays until the engine confirms
  it. Those callbacks do not keep the loop from being idle.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager, suppress
from contextvars import Context
from itertools import count
from types import CoroutineType, FrameType
from typing import Any, Final, NamedTuple, NoReturn

from graft.async_flows.source_lines import calling_line
from graft.async_flows.unwinding import unwinding_position

_AbstractLoop: Any = asyncio.AbstractEventLoop  # its stubs declare every method abstract

SLEEP_CALLBACK: Final = "_set_result_unless_cancelled"  # the name of the callback of `asyncio.sleep`
ANYIO_POLL: Final = "_deliver_cancellation"  # the name of anyio's callback
ANYIO_MESSAGE: Final = "Cancelled via cancel scope"
IN_A_TASK: Final = "move it into a `@task`, and await that"
_AS_TASKS: Final = "wrap each in `asyncio.create_task()` first"


def is_from_anyio(message: object) -> bool:
    """Return whether the message of a cancellation is that of one of anyio's cancel scopes."""
    return isinstance(message, str) and message.startswith(ANYIO_MESSAGE)


class InlineExecutor(Executor):
    """An executor whose functions a flow calls directly, for libraries that send every plain function to one."""


class Future(asyncio.Future[Any]):
    def __init__(self, loop: FlowLoop) -> None:
        self._hash = loop.next_hash()
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._hash


class StepWaiter(Future):
    """A future that its task's cancellation does not complete, because the step has to stop first."""

    def __init__(self, loop: FlowLoop, on_cancel: Callable[[Any], None]) -> None:
        super().__init__(loop)
        self._loop_, self._on_cancel = loop, on_cancel

    def cancel(self, msg: Any = None) -> bool:
        if self.done() or self._loop_.is_draining:
            return super().cancel(msg)
        self._on_cancel(msg)
        return True


class Interruption(NamedTuple):
    """A call of `Task.cancel` that has interrupted a step. `depth` is the task's `cancelling()` count after it."""

    message: Any
    depth: int


class Surroundings(NamedTuple):
    """What could still cancel a task from outside a timeout block, when the block's deadline was set."""

    scopes: frozenset[int]  # the numbers of the enclosing cancel scopes that were not cancelled yet
    is_interruptible: bool  # the task had no `Interruption` yet


class Task(asyncio.Task[Any]):
    """A branch of the flow.

    Attributes:
        scope: The innermost `graft.CancelScope` around it, or None.
        delivered: The cancelled scopes for which it has received a CancelledError.
        interruption: Set until the cancellation is withdrawn. Meanwhile, further steps are cancelled too.
        frontier: The ordinals of the calls that its next call follows, for drawing the graph.
        is_observed: Something has awaited or cancelled it, or has read its result.
        is_retrieved: Something has awaited it or has read its result, so a failure has not gone unseen.
        timed_out_in: The surroundings of its timeout block that has expired last (`scopes.is_overruled`).
        unwinds: `Call.unwinds` of the code that created it.
    """

    def __init__(self, coroutine: Any, loop: FlowLoop, line: str, **options: Any) -> None:
        self._hash, self._loop_ = loop.next_hash(), loop
        self.number, self.line, self.parent = next(loop.task_numbers), line, loop.current_task()
        self.scope: Any = None
        self.delivered: set[int] = set()
        self.interruption: Interruption | None = None
        self.inherited: tuple[int, ...] = () if self.parent is None else tuple(self.parent.frontier)
        self.frontier: dict[int, None] = dict.fromkeys(self.inherited)
        self.nursery: str = "" if self.parent is None else self.parent.nursery
        self.is_observed = False
        self.is_retrieved = False
        self.timed_out_in: Surroundings | None = None
        self.unwinds: int = unwinding_position(self.parent)
        options["name"] = options.get("name") or f"Task-{self.number}"
        super().__init__(coroutine, loop=loop, **options)
        super().add_done_callback(loop.task_finished)

    def __hash__(self) -> int:
        return self._hash

    @property
    def waiter(self) -> asyncio.Future[Any] | None:
        """The future on which it is blocked."""
        waiter: asyncio.Future[Any] | None = self._fut_waiter  # type: ignore[attr-defined]
        return None if waiter is None or waiter.done() else waiter

    @property
    def failure(self) -> BaseException | None:
        """The exception that it has raised, if any. Reading this does not count as observing it."""
        return super().exception() if self.done() and not self.cancelled() else None

    def cancel(self, msg: Any = None) -> bool:
        self.is_observed = True
        self._loop_.cancellations += 1
        is_repeated = is_from_anyio(msg)
        if self.interruption is None and isinstance(self.waiter, StepWaiter) and not is_repeated:
            self.interruption = Interruption(msg, self.cancelling() + 1)
        with self._loop_.waking(self, is_anyio=is_repeated):
            return super().cancel(msg)

    def uncancel(self) -> int:
        remaining = super().uncancel()
        if self.interruption is not None and remaining < self.interruption.depth:
            self.interruption = None
        # `asyncio.timeout` lets the CancelledError pass if another request remains, such as that of an outer scope.
        return remaining + self._loop_.has_overruling_scope(self)

    def add_done_callback(self, fn: Any, /, **options: Any) -> None:
        self.is_observed = True
        super().add_done_callback(fn, **options)

    def __await__(self) -> Any:
        self.is_observed = self.is_retrieved = True
        return super().__await__()

    def result(self) -> Any:
        self.is_observed = self.is_retrieved = True
        return super().result()

    def exception(self) -> BaseException | None:
        self.is_observed = self.is_retrieved = True
        return super().exception()


class FlowLoop(_AbstractLoop):  # type: ignore[misc]
    """The event loop of one flow. Its owner provides the time, the timers and the handling of errors.

    Attributes:
        history_version: See `graft.plan.calls.HISTORY_VERSION`. It is set before any user code runs.
        now: Seconds since the history started.
        tasks: The unfinished tasks, by number.
        unobserved: The tasks that failed, and that nothing has observed so far.
        unretrieved: The tasks that have failed since the owner last took them, whose exception was not read then.
        cancellations: Counts the requests to cancel a task or a scope.
    """

    def __init__(self, seed: int) -> None:
        self.history_version = 0
        self.now, self.cancellations, self.is_draining = 0.0, 0, False
        self.tasks: dict[int, Task] = {}
        self.unobserved: list[Task] = []
        self.unretrieved: list[Task] = []
        self.generators: list[AsyncGenerator[Any, Any]] = []
        self.task_numbers = count()
        self._seed, self._hashes = seed, count()
        self._ready: deque[asyncio.Handle] = deque()
        self._from_outside: deque[asyncio.Handle] = deque()
        self._polls: list[asyncio.Handle] = []
        self._woken: list[tuple[int, asyncio.Handle]] = []
        self._waking: Task | None = None

    # Provided by the owner

    def timer_added(self, handle: asyncio.TimerHandle, callback: Callable[..., object]) -> None:
        raise NotImplementedError

    def has_overruling_scope(self, task: Task) -> bool:
        """Return whether a cancel scope around the task's expired timeout block was cancelled too."""
        raise NotImplementedError

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        raise NotImplementedError

    def task_created(self, creator: Task) -> None:
        raise NotImplementedError

    def coroutine_dropped(self, name: str, line: str) -> None:
        """Handle a coroutine that user code has created at `line`, and has dropped without awaiting it."""
        raise NotImplementedError

    def refuse(self, problem: str, hint: str) -> NoReturn:
        """Fail the flow, whether or not it catches the exception that this raises."""
        raise NotImplementedError

    def nursery_label(self) -> str:
        raise NotImplementedError

    # Running

    @contextmanager
    def running(self) -> Iterator[None]:
        """Make this the thread's running loop."""
        outer, hooks = asyncio.events._get_running_loop(), sys.get_asyncgen_hooks()
        asyncio.events._set_running_loop(self)
        sys.set_asyncgen_hooks(self._track_generator, None)
        try:
            yield
        finally:
            sys.set_asyncgen_hooks(*hooks)
            asyncio.events._set_running_loop(outer)

    def _track_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Keep a generator until the flow ends, so that its cleanup does not depend on the garbage collector."""
        if not len(self.generators) % 64:
            self.generators[:] = [other for other in self.generators if other.ag_frame is not None]  # type: ignore[attr-defined]
        self.generators.append(generator)

    def run_once(self) -> bool:
        """Run one iteration, and return whether there is more to do."""
        self._flush()
        for _ in range(len(self._ready)):
            self._run(self._ready.popleft())
        polls, self._polls = self._polls, []
        for handle in polls:
            self._run(handle)
        return bool(self._ready)

    def accept_wakeups(self) -> None:
        """Schedule the callbacks from inline steps. They wait for an event, since only events are replayed."""
        while self._from_outside:
            self._ready.append(self._from_outside.popleft())

    def schedule(self, handle: asyncio.Handle) -> None:
        self._ready.append(handle)

    def _run(self, handle: asyncio.Handle) -> None:
        if not handle.cancelled():
            with suppress(SystemExit, KeyboardInterrupt):  # the task that raised it also passes it to its waiter
                handle._run()
            self._flush()

    def _flush(self) -> None:
        if self._woken:
            self._ready += (handle for _, handle in sorted(self._woken, key=lambda entry: entry[0]))
            self._woken.clear()

    @contextmanager
    def waking(self, task: Task, *, is_anyio: bool = False) -> Iterator[None]:
        """Order the callbacks that the block schedules by the task that it cancels, if anyio is the caller.

        In a history of version 0, that applies to every cancellation.
        """
        outer = self._waking
        if is_anyio or not self.history_version:
            self._waking = task
        try:
            yield
        finally:
            self._waking = outer

    # Tasks

    def next_hash(self) -> int:
        return hash((self._seed, next(self._hashes)))  # asyncio keeps the tasks of all loops in one set

    def user_line(self) -> str:
        line, task = calling_line(sys._getframe(1), FlowLoop.run_once.__code__), self.current_task()
        return line or ("" if task is None else task.line)

    def current_task(self) -> Task | None:
        task = asyncio.current_task(self)
        return task if isinstance(task, Task) else None

    def create_future(self) -> asyncio.Future[Any]:
        caller = sys._getframe(1)
        if caller.f_code.co_name == "_wait" and _is_asyncio(caller):
            awaited = caller.f_locals.get("fs", ())
            if len(awaited) > 1 and not all(isinstance(future, (Future, Task)) for future in awaited):
                self.refuse("`asyncio.wait` returns these futures in an order that cannot be replayed", _AS_TASKS)
        return Future(self)

    def create_task(self, coro: Any, **options: Any) -> Task:
        if isinstance(coro, CoroutineType) and _is_in_as_completed(sys._getframe(1)):
            coro.close()
            self.refuse("`asyncio.as_completed` starts coroutines in an order that cannot be replayed", _AS_TASKS)
        options.pop("eager_start", None)
        task = self.start_task(coro, **options)
        if task.parent is not None:
            self.task_created(task.parent)
        return task

    def start_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> Task:
        task = Task(coroutine, self, self.user_line(), **options)
        self.tasks[task.number] = task
        return task

    def task_finished(self, task: Any) -> None:
        del self.tasks[task.number]
        if task.failure is not None and not task.is_observed:
            self.unobserved.append(task)
        if task.failure is not None and not task.is_retrieved:
            self.unretrieved.append(task)
        if (parent := task.parent) is not None and tuple(task.frontier) != task.inherited:
            for ordinal in task.inherited:
                parent.frontier.pop(ordinal, None)
            parent.frontier |= task.frontier
        task.parent = None
        if self.is_draining and task.cancelled():
            with suppress(asyncio.CancelledError):
                task.result()  # which releases the exception, and with it a cycle through its frames

    # The rest of asyncio's interface

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        if asyncio.events._get_running_loop() is not self:
            self._from_outside.append(handle)
        elif self._waking is not None:
            self._woken.append((self._waking.number, handle))
        elif getattr(callback, "__name__", "") == ANYIO_POLL:
            self._polls.append(handle)
        else:
            if self.history_version:  # The tasks that were cancelled before this call run before its callback.
                self._flush()
            self._ready.append(handle)
        return handle

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def call_later(
        self, delay: float, callback: Any, *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.now + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self.timer_added(handle, callback)
        return handle

    def time(self) -> float:
        return self.now

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        if not isinstance(executor, InlineExecutor):
            self.refuse("an async flow cannot use a thread or a process", IN_A_TASK)
        future = Future(self)
        future.set_result(func(*args))
        return future


def _refusal(activity: str) -> Any:
    def method(self: FlowLoop, *args: Any, **options: Any) -> NoReturn:
        self.refuse(f"an async flow cannot {activity}", IN_A_TASK)

    return method


for _activity, _prefixes in {
    "use the network": (
        "sock_",
        "getaddrinfo",
        "getnameinfo",
        "create_conn",
        "create_unix",
        "create_server",
        "create_data",
    ),
    "start a subprocess": ("subprocess_",),
    "wait for a file or a signal of the system": ("add_reader", "add_writer", "add_signal", "connect_"),
    "run or stop its event loop": ("run_forever", "run_until_complete", "stop", "set_task_factory"),
}.items():
    for _name in dir(asyncio.AbstractEventLoop):
        if _name.startswith(_prefixes):
            setattr(FlowLoop, _name, _refusal(_activity))


def _is_asyncio(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") == "asyncio.tasks"


def _is_in_as_completed(frame: FrameType | None) -> bool:
    while frame is not None and _is_asyncio(frame):
        if frame.f_code.co_qualname.startswith(("as_completed", "_AsCompletedIterator")):
            return True
        frame = frame.f_back
    return False
