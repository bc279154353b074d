"""A deterministic asyncio event loop, with no I/O and no clock of its own.

It is asyncio because Trio shuffles its run queue, and because libraries for agents call asyncio directly. Three things
in asyncio and anyio would still differ between processes, or never come to rest:

* They iterate over sets of tasks and futures, whose order follows memory addresses. Ours are hashed by their number.
* anyio cancels the tasks of nested scopes in such an order. So the tasks that it cancels wake in order of creation.
* anyio repeats a cancellation on every iteration until the task exits, which a step delays until the engine confirms
  it. Those callbacks do not keep the loop from being idle.

The order of callbacks decides which calls a flow makes. Changing it needs a new `HISTORY_VERSION`.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import cache, partial
from itertools import count
from types import AsyncGeneratorType, CoroutineType, FrameType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn, Self, cast
from weakref import WeakKeyDictionary

from attrs import evolve

from graft.async_flows import interpreter
from graft.async_flows.cancellation import CancelRequest, CancelStatus, Interruption, TaskCancellation, entered_scopes
from graft.async_flows.rehearsal import Rehearsal
from graft.async_flows.source_lines import calling_line, calling_project_line
from graft.async_flows.unwinding import CleanupLines, unwinding_position

if TYPE_CHECKING:
    # asyncio's stubs declare every method of a loop abstract, although a loop may leave out those for I/O.
    _AbstractLoop = object
else:
    _AbstractLoop = asyncio.AbstractEventLoop


IN_A_TASK: Final = "move it into a `@task`, and await that"
_AS_TASKS: Final = "wrap each in `asyncio.create_task()` first"
_PRUNE_EVERY: Final = 64  # generators
_BLOCKS: Final = (asyncio.Timeout, asyncio.TaskGroup)


class InlineExecutor(Executor):
    """An executor whose functions a flow calls directly, for libraries that send every plain function to one."""


class Future[T](asyncio.Future[T]):
    """A future whose hash is the same in every replay."""

    def __init__(self, loop: FlowLoop) -> None:
        self._hash = loop.next_hash()
        super().__init__(loop=loop.as_asyncio())

    def __hash__(self) -> int:
        return self._hash


class StepWaiter[T](Future[T]):
    """A future that its task's cancellation does not complete, because the step has to stop first."""

    def __init__(self, loop: FlowLoop, on_cancel: Callable[[object], None]) -> None:
        super().__init__(loop)
        self._flow_loop = loop
        self._on_cancel = on_cancel

    def cancel(self, msg: object = None) -> bool:
        if self.done() or self._flow_loop.is_draining:
            return super().cancel(msg)
        self._on_cancel(msg)
        return True


class _Undelivered(NamedTuple):
    """A cancellation that has reached the running task."""

    # The task that was cancelled, and those through which it awaits the running one. Each has counted the cancellation.
    path: tuple[Task, ...]
    source: CancelStatus | CancelRequest


class Task(asyncio.Task[Any]):
    """A branch of the flow."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], loop: FlowLoop, line: str, **options: Any) -> None:
        self._hash = loop.next_hash()
        self._flow_loop = loop

        # Its place in the order of creation. The task of the flow's function has 0.
        self.number = next(loop.task_numbers)

        # The line of user code that has created it.
        self.line = line

        # Like `line`, but never in a library: the line of the project that has led to its creation, or "".
        self.project_line = loop.project_line()

        # The task that has created it. This is cleared when it finishes, so that finished tasks can be freed.
        self.parent = loop.current_task()

        self.cancellation = TaskCancellation()
        if self.parent is not None:
            self.cancellation.inherit_shields(self.parent.cancellation)

        # Its own code has caused these. They are valid while it `has_undelivered_cancellation`.
        self._undelivered: tuple[_Undelivered, ...] = ()

        # The part of `cancelling()` that asyncio has forgotten in `hold_undelivered`.
        self._forgotten_requests = 0

        # Something has awaited it, cancelled it, added a callback or read its result. A task that is still unobserved
        # when the function returns was forgotten, which fails the flow.
        self.is_observed = False

        # Something has awaited it or read its result. A failure without this has gone unseen, which gets a warning.
        self.is_retrieved = False

        # It was passed to `asyncio.gather`, which may read its exception only once its siblings have ended.
        self.is_gathered = False

        # The next three are only for drawing the run's graph. `frontier` is the ordered set of the ordinals of the
        # calls that its next call follows. It starts as `inherited`, its parent's. `nursery` is as in `Call.nursery`.
        self.inherited: tuple[int, ...] = ()
        self.nursery = ""
        if self.parent is not None:
            self.inherited = tuple(self.parent.frontier)
            self.nursery = self.parent.nursery
        self.frontier: dict[int, None] = dict.fromkeys(self.inherited)

        # `Call.unwinds` of the code that has created it.
        self.unwinds: int = unwinding_position(self.parent)
        self.cleanup_lines: CleanupLines = {}

        options["name"] = options.get("name") or f"Task-{self.number}"
        super().__init__(coroutine, loop=loop.as_asyncio(), **options)
        super().add_done_callback(loop.task_finished)

    def __hash__(self) -> int:
        return self._hash

    @property
    def waiter(self) -> asyncio.Future[Any] | None:
        """The future on which it is blocked, or None if it is running or about to run."""
        waiter = interpreter.awaited_future(self)
        if waiter is None or waiter.done():
            return None
        return waiter

    @property
    def failure(self) -> BaseException | None:
        """The exception that it has raised, if any. Reading this does not count as observing it."""
        if not self.done() or self.cancelled():
            return None
        return super().exception()

    def shields(self) -> tuple[CancelStatus, ...]:
        """Return its shields, or else those of the task that it awaits, which would get its cancellation."""
        shields = self.cancellation.shields()
        if not shields and isinstance(waiter := self.waiter, Task):
            return waiter.shields()
        return shields

    def cancel(self, msg: object = None) -> bool:
        loop = self._flow_loop
        self.is_observed = True
        loop.cancellations += 1
        scope = msg if isinstance(msg, CancelStatus) else loop.relayed
        caller = sys._getframe(1)
        if interpreter.is_in_task_group(caller) and (owner := loop.current_task()) is not None:
            scope = owner.cancellation.handled_scope()
        if scope is not None and loop.hold(self.shields(), partial(self._cancel_when_blocked, scope)):
            return True
        if scope is None and self._hold_foreign(msg, caller):
            return True
        if self._path()[-1] is loop.current_task() and not interpreter.is_in_anyio_delivery(caller):
            return self._interrupt_running(msg, scope or self._request_from(caller, msg))
        return self._interrupt(msg, scope)

    def _path(self) -> tuple[Task, ...]:
        """Return this task, the one that it awaits, and so on. A cancellation passes through all of them."""
        waiter = self.waiter
        return (self, *waiter._path()) if isinstance(waiter, Task) else (self,)

    def _interrupt_running(self, msg: object, source: CancelStatus | CancelRequest) -> bool:
        """Cancel the running task or one that awaits it, in a way that `hold_undelivered` can take back."""
        path = self._path()
        running = path[-1]
        earlier = running._undelivered if interpreter.has_undelivered_cancellation(running) else ()
        is_cancelled = self._interrupt(msg, source if isinstance(source, CancelStatus) else None)
        # This replaces what the later tasks on the path have just recorded.
        running._undelivered = (*earlier, _Undelivered(path, source))
        return is_cancelled

    def hold_undelivered(self) -> None:
        """Let the shield that the running task has just entered hold the cancellations that it has not received yet."""
        loop = self._flow_loop
        undelivered = self._undelivered if interpreter.has_undelivered_cancellation(self) else ()
        if not (undelivered and self.cancellation.shields() and loop.follows_version_4()):
            return
        # asyncio drops an undelivered cancellation only once its count of requests is zero.
        self._forgotten_requests = self.cancelling()
        while super().uncancel():
            pass
        for path, _ in undelivered:
            for task in path:
                task._count_down()
        for (task, *_), source in undelivered:
            if isinstance(source, CancelStatus):
                task.cancel(source)
                continue
            # The scope may have become a shield only now, which changes where a block counts as being.
            inside = loop.scopes_around(source.requester) if isinstance(source.requester, _BLOCKS) else source.inside
            if not task._hold_request(evolve(source, inside=inside, predates_shield=True)):
                task._interrupt_running(source.message, source)

    def _interrupt(self, msg: object, scope: CancelStatus | None) -> bool:
        loop = self._flow_loop
        self.cancellation.relayed = scope
        is_anyio = interpreter.is_from_anyio(msg)
        # anyio needs no `Interruption`, since it repeats its cancellation by itself.
        if self.cancellation.interruption is None and isinstance(self.waiter, StepWaiter) and not is_anyio:
            self.cancellation.interruption = Interruption(msg, self.cancelling() + 1)
        with loop.waking(self, is_anyio=is_anyio), loop.relaying(scope):
            return super().cancel(msg)

    def _cancel_when_blocked(self, scope: CancelStatus) -> None:
        """Repeat a cancellation that a shield has held, unless the task has already received one from a scope."""
        if self.done() or (self.cancelling() and self.cancellation.relayed is not None):
            return
        if self.waiter is not None:
            self.cancel(scope)
        else:
            self._flow_loop.call_soon(self._cancel_when_blocked, scope)

    def _shields_on_path(self) -> tuple[CancelStatus, ...]:
        """Return its shields and those of the task that it awaits, which would swallow a cancellation that it holds."""
        return tuple(shield for task in self._path() for shield in task.cancellation.shields())

    def _hold_foreign(self, message: object, caller: FrameType) -> bool:
        """Return whether a shield holds a cancellation by asyncio, by anyio or by the flow's own code."""
        # anyio has its own record of a shield (`CancelScope._anyio_scope`).
        if self.done() or not self._shields_on_path() or interpreter.is_in_anyio_delivery(caller):
            return False
        return self._hold_request(self._request_from(caller, message))

    def _request_from(self, caller: FrameType, message: object) -> CancelRequest:
        requester = interpreter.requester_of(caller)
        return CancelRequest(message, requester, self._flow_loop.scopes_around(requester))

    def _hold_request(self, request: CancelRequest) -> bool:
        shield = next((scope for scope in self._shields_on_path() if scope not in request.inside), None)
        if shield is None or not self._flow_loop.follows_version_3():
            return False
        # A repeated request, such as one that is relayed for anyio, replaces the earlier one.
        self.cancellation.withdraw(request.requester)
        self.cancellation.held_requests.append(request)
        if self._repeat_requests not in shield.held:
            shield.held.append(self._repeat_requests)
        return True

    def _repeat_requests(self) -> None:
        """Carry out the held requests once the task blocks. Until then, they can be withdrawn."""
        requests = self.cancellation.held_requests
        if self.done() or not requests:
            return
        # A cancellation that is already on its way takes these along, so that they do not interrupt its cleanup.
        if self.waiter is None and not self.cancelling():
            self._flow_loop.call_soon(self._repeat_requests)
            return
        self.cancellation.held_requests = []
        for request in requests:
            if not self._hold_request(request):
                self._interrupt(request.message, None)

    def cancelling(self) -> int:
        return super().cancelling() + self._forgotten_requests

    def _count_down(self) -> int:
        if self._forgotten_requests:
            self._forgotten_requests -= 1
        else:
            super().uncancel()
        return self.cancelling()

    def uncancel(self) -> int:
        if self.cancellation.held_requests and self.cancellation.withdraw(interpreter.requester_of(sys._getframe(1))):
            # It has raised nothing, so its block must let any CancelledError pass.
            return self.cancelling() + 1
        if not self.cancelling() and self.cancellation.withdraw_inherited():
            return 1
        remaining = self._count_down()
        interruption = self.cancellation.interruption
        if interruption is not None and remaining < interruption.depth:
            self.cancellation.interruption = None
        if self.cancellation.overruling_scope() is not None:
            # `asyncio.timeout` lets the CancelledError pass if another request remains.
            return remaining + 1
        return remaining

    def add_done_callback(self, fn: Callable[[Self], object], /, **options: Any) -> None:
        self.is_observed = True
        self.is_gathered |= sys._getframe(1).f_code is asyncio.gather.__code__
        self._flow_loop.locate_block(fn)
        super().add_done_callback(fn, **options)

    def __await__(self) -> Generator[Any, None, Any]:
        self._mark_retrieved()
        return super().__await__()

    def result(self) -> Any:
        self._mark_retrieved()
        return super().result()

    def exception(self) -> BaseException | None:
        self._mark_retrieved()
        return super().exception()

    def _mark_retrieved(self) -> None:
        self.is_observed = True
        self.is_retrieved = True


class FlowLoop(_AbstractLoop):
    """The event loop of one flow. Its subclass `StepLoop` provides the timers and the handling of errors."""

    def __init__(self, seed: int) -> None:
        # See `graft.plan.calls.HISTORY_VERSION`. It is set before any user code runs.
        self.history_version = 0

        # The seconds since the history started. It changes only between events, and never decreases.
        self.now = 0.0

        # The coroutine is being unwound to free it. No call starts any more, and none has to be stopped first.
        self.is_draining = False

        # Some effects of its code fail the flow (`graft.async_flows.guards`). An app sets it only in tests and checks.
        self.is_guarded = True

        # Set if a simulation, a test or a live check runs its code, which must then change nothing real.
        self.rehearsal: Rehearsal | None = None

        # Its code has had an effect, so it may have more while it is unwound.
        self.has_effects = False

        # The number of requests so far to cancel a task or a scope.
        self.cancellations = 0

        # The scope for which a task is being cancelled right now. `gather` passes that on to further tasks.
        self.relayed: CancelStatus | None = None

        # The unfinished tasks, by number.
        self.tasks: dict[int, Task] = {}
        self.task_numbers = count()

        # The tasks that were not `is_observed` when they failed.
        self.unobserved: list[Task] = []

        # The tasks that were not `is_retrieved` when they failed. `FlowRun` empties this whenever the loop is idle.
        self.unretrieved: list[Task] = []

        # The async generators that have started, and that may not have finished.
        self.generators: list[AsyncGeneratorType[Any, Any]] = []

        # The `entered_scopes` of asyncio's timeouts and task groups, on entry and at their first callback.
        _watch_blocks()
        self.entry_scopes = WeakKeyDictionary[object, tuple[CancelStatus, ...]]()
        self._block_scopes = WeakKeyDictionary[object, tuple[CancelStatus, ...]]()

        self._seed = seed
        self._hashes = count()

        # The callbacks of the next iteration.
        self._ready: deque[asyncio.Handle] = deque()

        # The callbacks that inline steps have scheduled from other threads.
        self._from_outside: deque[asyncio.Handle] = deque()

        # anyio's repeated cancellations. They run at the end of each iteration, but do not count as work to do.
        self._polls: list[asyncio.Handle] = []

        # While `_waking` is a task that is being cancelled, new callbacks wait in `_woken` with that task's number.
        # They are sorted by it before they are ready.
        self._waking: Task | None = None
        self._woken: list[tuple[int, asyncio.Handle]] = []

    # Provided by `StepLoop`

    def timer_added(self, handle: asyncio.TimerHandle, callback: Callable[..., object]) -> None:
        raise NotImplementedError

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        raise NotImplementedError

    def coroutine_dropped(self, name: str, line: str) -> None:
        """Handle a coroutine that user code has created at `line`, and has dropped without awaiting it."""
        raise NotImplementedError

    def refuse(self, problem: str, hint: str) -> NoReturn:
        """Fail the flow, whether or not it catches the exception that this raises."""
        raise NotImplementedError

    def warn_of_effect(self, action: str) -> None:
        """Warn that the running line of user code does something that each replay repeats."""
        raise NotImplementedError

    def shields_hold(self) -> bool:
        """Return whether shields hold relayed cancellations in this history. Call it only if that matters."""
        raise NotImplementedError

    def follows_version_3(self) -> bool:
        """Return whether the rules of version 3 apply to this history. Call it only where they differ."""
        raise NotImplementedError

    def follows_version_4(self) -> bool:
        """Return whether the rules of version 4 apply to this history. Call it only where they differ."""
        raise NotImplementedError

    def stops_sends(self) -> bool:
        """Return whether an app's function may not send on a connection in this history. Call it only if it tries."""
        raise NotImplementedError

    def park_for_send(self) -> None:
        """Park the flow because of the running line of user code, whatever it does afterwards."""
        raise NotImplementedError

    # Running

    def as_asyncio(self) -> asyncio.AbstractEventLoop:
        """Return this loop, with the type that it has at run time."""
        return cast("asyncio.AbstractEventLoop", self)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Make this the thread's running loop."""
        outer = interpreter.get_running_loop()
        hooks = sys.get_asyncgen_hooks()
        interpreter.set_running_loop(self.as_asyncio())
        sys.set_asyncgen_hooks(self._track_generator, None)
        try:
            yield
        finally:
            sys.set_asyncgen_hooks(*hooks)
            interpreter.set_running_loop(outer)

    def _track_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Keep a generator until the flow ends, so that its cleanup does not depend on the garbage collector."""
        if len(self.generators) % _PRUNE_EVERY == 0:
            self.generators[:] = [other for other in self.generators if other.ag_frame is not None]
        self.generators.append(cast("AsyncGeneratorType[Any, Any]", generator))

    def run_once(self) -> bool:
        """Run one iteration, and return whether there is more to do."""
        self._flush_woken()
        for _ in range(len(self._ready)):
            self._run(self._ready.popleft())
        polls = self._polls
        self._polls = []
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
        if handle.cancelled():
            return
        # The task that has raised one of these also passes it to its waiter.
        with suppress(SystemExit, KeyboardInterrupt):
            interpreter.run_callback(handle)
        self._flush_woken()

    def _flush_woken(self) -> None:
        if not self._woken:
            return
        self._woken.sort(key=lambda entry: entry[0])
        self._ready.extend(handle for _, handle in self._woken)
        self._woken.clear()

    @contextmanager
    def waking(self, task: Task, *, is_anyio: bool = False) -> Iterator[None]:
        """Order the callbacks that the block schedules by the task that it cancels, if anyio is the caller.

        In a history of version 0, that applies to every cancellation.
        """
        outer = self._waking
        if is_anyio or self.history_version == 0:
            self._waking = task
        try:
            yield
        finally:
            self._waking = outer

    # Tasks

    def next_hash(self) -> int:
        # The seed is included because asyncio keeps the tasks of all loops in one set.
        return hash((self._seed, next(self._hashes)))

    def user_line(self) -> str:
        """Return the line of user code that is running, or else the one that has created the running task."""
        line = calling_line(sys._getframe(1), FlowLoop.run_once.__code__)
        if not line and (task := self.current_task()) is not None:
            return task.line
        return line

    def project_line(self) -> str:
        """Return the line of the project that is running, or else the one that has led to the running task."""
        line = calling_project_line(sys._getframe(1), FlowLoop.run_once.__code__)
        if not line and (task := self.current_task()) is not None:
            return task.project_line
        return line

    def current_task(self) -> Task | None:
        task = asyncio.current_task(self.as_asyncio())
        return task if isinstance(task, Task) else None

    def create_future(self) -> asyncio.Future[Any]:
        awaited = interpreter.futures_of_wait(sys._getframe(1))
        if len(awaited) > 1 and not all(isinstance(future, (Future, Task)) for future in awaited):
            self.refuse("`asyncio.wait` returns these futures in an order that cannot be replayed", _AS_TASKS)
        return Future(self)

    def create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> Task:
        if isinstance(coro, CoroutineType) and interpreter.is_in_as_completed(sys._getframe(1)):
            coro.close()
            self.refuse("`asyncio.as_completed` starts coroutines in an order that cannot be replayed", _AS_TASKS)
        options.pop("eager_start", None)
        task = self.start_task(coro, **options)
        creator = task.parent
        if creator is not None and creator.cancellation.cancelled_scope() and not creator.cancellation.handled():
            # The creator has swallowed a scope's cancellation, and the new task is outside that scope. Cancelling the
            # creator again reaches the task as soon as it is awaited.
            creator.cancellation.delivered.clear()
            self.deliver_cancellation(creator)
        return task

    def start_task(self, coroutine: Coroutine[Any, Any, Any], **options: Any) -> Task:
        task = Task(coroutine, self, self.user_line(), **options)
        self.tasks[task.number] = task
        return task

    def task_finished(self, task: Task) -> None:
        del self.tasks[task.number]
        if task.failure is not None and not task.is_observed:
            self.unobserved.append(task)
        if task.failure is not None and not task.is_retrieved:
            self.unretrieved.append(task)
        if task.parent is not None and tuple(task.frontier) != task.inherited:
            # The parent's next call follows this task's last calls, instead of the calls that those followed.
            for ordinal in task.inherited:
                task.parent.frontier.pop(ordinal, None)
            task.parent.frontier |= task.frontier
        task.parent = None
        if self.is_draining and task.cancelled():
            # Reading the result releases the exception, and with it a reference cycle through its frames.
            with suppress(asyncio.CancelledError):
                task.result()

    def deliver_cancellation(self, task: Task) -> None:
        """Interrupt a task that is in a cancelled scope as soon as it blocks, unless it is already unwinding."""
        scope = task.cancellation.cancelled_scope()
        if task.done() or scope is None or task.cancellation.is_unwinding():
            return
        waiter = task.waiter
        if waiter is None:
            self.call_soon(self.deliver_cancellation, task)
            return
        if isinstance(waiter, Task) and self.hold(waiter.shields(), partial(self.deliver_cancellation, task)):
            return
        task.cancellation.delivered.add(scope.number)
        with self.waking(task):
            waiter.cancel(scope)

    def hold(self, shields: tuple[CancelStatus, ...], repeat: Callable[[], None]) -> bool:
        """Return whether one of `shields` holds a cancellation. If so, `repeat` is called when that ends."""
        shield = next((scope for scope in shields if scope.can_hold), None)
        if shield is None or self.is_draining or not self.shields_hold():
            return False
        shield.held.append(repeat)
        return True

    def locate_block(self, callback: object) -> None:
        """Note the scopes around a timeout or a task group when it first registers a callback.

        Before version 4, these count as its scopes, although that callback may come from inside a later shield.
        """
        block = getattr(callback, "__self__", None)
        if isinstance(block, _BLOCKS):
            self._block_scopes.setdefault(block, entered_scopes.get())

    def scopes_around(self, requester: object) -> tuple[CancelStatus, ...]:
        """Return the scopes from inside which an object is cancelling a task."""
        if not isinstance(requester, _BLOCKS):
            return entered_scopes.get()
        assumed = self._block_scopes.get(requester, entered_scopes.get())
        actual = self.entry_scopes.get(requester, assumed)
        differs = any(scope.can_hold for scope in set(assumed) ^ set(actual))
        return actual if differs and self.follows_version_4() else assumed

    @contextmanager
    def relaying(self, scope: CancelStatus | None) -> Iterator[None]:
        """Attribute the block's calls of `Task.cancel` to a scope."""
        outer = self.relayed
        self.relayed = scope
        try:
            yield
        finally:
            self.relayed = outer

    # The rest of asyncio's interface

    def call_soon(
        self, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self.as_asyncio(), context)
        if interpreter.get_running_loop() is not self.as_asyncio():
            self._from_outside.append(handle)
        elif self._waking is not None:
            self._woken.append((self._waking.number, handle))
        elif interpreter.is_anyio_poll(callback):
            self._polls.append(handle)
        else:
            if self.history_version > 0:
                # The tasks that were cancelled before this call run before its callback, as in asyncio.
                self._flush_woken()
            self._ready.append(handle)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.now + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[..., object], *args: object, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self.as_asyncio(), context)
        self.locate_block(callback)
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

    def run_in_executor[T](self, executor: Executor | None, func: Callable[..., T], *args: object) -> asyncio.Future[T]:
        if not isinstance(executor, InlineExecutor):
            self.refuse("an async flow cannot use a thread or a process", IN_A_TASK)
        future: Future[T] = Future(self)
        future.set_result(func(*args))
        return future


@cache
def _watch_blocks() -> None:
    for block_class in _BLOCKS:
        interpreter.watch_entering(block_class, _note_entry)


def _note_entry(block: object) -> None:
    loop: object = interpreter.get_running_loop()
    if isinstance(loop, FlowLoop):
        loop.entry_scopes[block] = entered_scopes.get()


# The methods of a loop that a flow cannot use, by the prefixes of their names. New versions of Python add methods.
_REFUSED_METHODS: Final = {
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
}


def _refusing_method(activity: str) -> Callable[..., NoReturn]:
    def method(self: FlowLoop, *args: object, **options: object) -> NoReturn:
        self.refuse(f"an async flow cannot {activity}", IN_A_TASK)

    return method


for _activity, _prefixes in _REFUSED_METHODS.items():
    for _name in dir(asyncio.AbstractEventLoop):
        if _name.startswith(_prefixes):
            setattr(FlowLoop, _name, _refusing_method(_activity))
