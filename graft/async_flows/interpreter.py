"""All that async flows need from CPython, asyncio and anyio beyond their public interfaces.

A new version of one of them is most likely to break Graft here. Each item gives its reason, and has a test in
`tests/async_flows/test_interpreter.py` that fails if its assumption no longer holds.
"""

from __future__ import annotations

import asyncio
import ctypes
import dis
import gc
import sys
import warnings
from collections import OrderedDict
from collections.abc import Callable, Collection
from functools import cache, lru_cache, wraps
from types import CodeType, CoroutineType, FrameType
from typing import Any, Final

# Driving an event loop. asyncio has no public interface for the loops of other libraries.


def get_running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the thread's running loop. The public function raises if there is none, which is slow."""
    return asyncio.events._get_running_loop()


def set_running_loop(loop: asyncio.AbstractEventLoop | None) -> None:
    asyncio.events._set_running_loop(loop)


def run_callback(handle: asyncio.Handle) -> None:
    """Run a callback in its context, and pass its exception to the loop's `call_exception_handler`."""
    handle._run()


def awaited_future(task: asyncio.Task[Any]) -> asyncio.Future[Any] | None:
    """Return the future on which a task is blocked. A cancel scope cancels that instead of the task."""
    future: asyncio.Future[Any] | None = task._fut_waiter  # type: ignore[attr-defined]
    return future


def has_undelivered_cancellation(task: asyncio.Task[Any]) -> bool:
    """Return whether a task was cancelled while it was running, so that its next `await` raises."""
    return bool(task._must_cancel)  # type: ignore[attr-defined]


def watch_entering(block_class: Any, callback: Callable[[object], None]) -> None:
    """Pass each timeout or task group to `callback` as it is entered. Neither calls its loop then."""
    enter = block_class.__aenter__

    @wraps(enter)
    def watched(block: object) -> object:
        callback(block)
        return enter(block)

    block_class.__aenter__ = watched


# Recognizing the callbacks and the cancellations of libraries.


def is_sleep_callback(callback: object) -> bool:
    """Return whether a timer is that of `asyncio.sleep`. A sleep is shown and matched otherwise than a deadline."""
    return getattr(callback, "__name__", "") == "_set_result_unless_cancelled"


def is_anyio_poll(callback: object) -> bool:
    """Return whether a callback is the one with which anyio repeats a cancellation on every iteration of the loop.

    A step does not stop until the engine confirms it, so a loop that waited for these would never be idle.
    """
    return getattr(callback, "__name__", "") == "_deliver_cancellation"


def is_from_anyio(message: object) -> bool:
    """Return whether a cancellation has the message of anyio's cancel scopes. Those are repeated, unlike others."""
    return isinstance(message, str) and message.startswith("Cancelled via cancel scope")


# Recognizing calls from asyncio. `wait` and `as_completed` put their arguments in a set, whose order follows memory
# addresses unless Graft has made its members. They use the loop only through methods that others call too.


def futures_of_wait(caller: FrameType) -> Collection[object]:
    """Return the futures that `asyncio.wait` has received if the frame is its own, or else nothing."""
    if caller.f_code.co_name != "_wait" or not _is_in_tasks_module(caller):
        return ()
    futures: Collection[object] = caller.f_locals.get("fs", ())
    return futures


def is_in_as_completed(caller: FrameType | None) -> bool:
    """Return whether a frame belongs to `asyncio.as_completed`, or to a helper that this has called."""
    while caller is not None and _is_in_tasks_module(caller):
        if caller.f_code.co_qualname.startswith(("as_completed", "_AsCompletedIterator")):
            return True
        caller = caller.f_back
    return False


def is_in_task_group(caller: FrameType) -> bool:
    """Return whether a frame belongs to `asyncio.TaskGroup`, which relays a cancellation without its message."""
    return bool(caller.f_globals.get("__name__") == "asyncio.taskgroups")


def requester_of(caller: FrameType) -> object:
    """Return the timeout, the task group or the other object whose method calls `Task.cancel` or `Task.uncancel`."""
    return caller.f_locals.get("self")


def is_in_anyio_delivery(caller: FrameType) -> bool:
    """Return whether a frame is the one in which anyio cancels the tasks of a scope, having honoured its shields."""
    return caller.f_code.co_name == "_deliver_cancellation"


def is_in_anyio_scope(task: asyncio.Task[Any]) -> bool:
    """Return whether one of anyio's cancel scopes is around a task. anyio tells that only once it has a deadline."""
    states = getattr(sys.modules.get("anyio._backends._asyncio"), "_task_states", {})
    return getattr(states.get(task), "cancel_scope", None) is not None


def is_in_asyncio(caller: FrameType) -> bool:
    """Return whether a frame belongs to asyncio, which tests the truth of a coroutine in the `repr` of a task."""
    return bool(caller.f_globals.get("__name__", "").startswith("asyncio."))


def _is_in_tasks_module(frame: FrameType) -> bool:
    return bool(frame.f_globals.get("__name__") == "asyncio.tasks")


# The garbage collector.

# The phases of a collection, with the next one first.
_phases: Final = OrderedDict.fromkeys(("start", "stop"))


@cache
def watch_collections() -> None:
    """Make `is_collecting` work from now on."""
    # The callback is a built-in method, so a collection runs no Python code and switches no thread.
    gc.callbacks.append(_phases.move_to_end)  # type: ignore[arg-type]


def is_collecting() -> bool:
    """Return whether the garbage collector is running. What it finalizes on a flow's thread may be from any flow."""
    return next(iter(_phases)) == "stop"


def intercept_unawaited(handle: Callable[[CoroutineType[Any, Any, Any]], bool]) -> None:
    """Pass each coroutine that is dropped without being awaited to `handle`, and warn as usual if that returns False.

    A warning filter would not do: the warning does not carry the coroutine, and users can change the filters.
    """
    # The interpreter looks this name up in `warnings` at each use.
    name = "_warn_unawaited_coroutine"
    warn = getattr(warnings, name)

    def report(coroutine: CoroutineType[Any, Any, Any]) -> None:
        if not handle(coroutine):
            warn(coroutine)

    setattr(warnings, name, report)


def keep_alive(value: object) -> None:
    """Keep an object from being finalized until `allow_freeing`, even while the interpreter exits.

    A global reference would be cleared at exit. The `finally` blocks of a suspended coroutine would then run outside
    its flow, where calling a task runs the task's code.
    """
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def allow_freeing(value: object) -> None:
    """Undo one call of `keep_alive`."""
    ctypes.pythonapi.Py_DecRef(ctypes.py_object(value))


# Other threads.


def frame_of_thread(thread_id: int) -> FrameType | None:
    """Return the innermost frame of a thread, to show where a function that does not yield is busy."""
    return sys._current_frames().get(thread_id)


def raise_in_thread(thread_id: int, error: type[BaseException]) -> None:
    """Raise an exception in a thread when it next runs bytecode. Nothing else stops an endless loop in Python."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), ctypes.py_object(error))


# Exception handlers. `dis` prints the exception table of a function, but does not document the attribute that has it.


@lru_cache(maxsize=256)
def handler_lines(code: CodeType, offset: int) -> frozenset[int]:
    """Return the lines of the `except` and `finally` clauses and the `with` statements around an instruction."""
    bytecode = dis.Bytecode(code)
    entries = bytecode.exception_entries  # type: ignore[attr-defined]
    instructions = {instruction.offset: instruction for instruction in bytecode}
    lines: set[int | None] = set()
    while entry := next((entry for entry in entries if entry.start <= offset < entry.end), None):
        # The code of a clause extends to the handler that protects it in turn.
        if offset in instructions and instructions[offset].opname == "PUSH_EXC_INFO":
            clause = (instructions[at].positions for at in range(offset, entry.target) if at in instructions)
            lines.update(position.lineno for position in clause if position)
        offset = entry.target
    return frozenset(filter(None, lines))
