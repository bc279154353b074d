"""The assumptions of `graft.async_flows.interpreter` about CPython, asyncio and anyio, one test for each."""

import asyncio
import gc
import subprocess
import sys
import threading
import warnings
import weakref

import anyio
import pytest

from graft.async_flows import interpreter


class SpyingLoop(asyncio.SelectorEventLoop):
    """A real loop that shows the callbacks and the callers which a flow's loop has to recognize."""

    def __init__(self):
        self.callbacks, self.awaited, self.from_as_completed = [], [], []
        super().__init__()

    def call_soon(self, callback, *args, context=None):
        self.callbacks.append(callback)
        return super().call_soon(callback, *args, context=context)

    def call_at(self, when, callback, *args, context=None):
        self.callbacks.append(callback)
        return super().call_at(when, callback, *args, context=context)

    def create_future(self):
        self.awaited += interpreter.futures_of_wait(sys._getframe(1))
        return super().create_future()

    def create_task(self, coro, **options):
        self.from_as_completed.append(interpreter.is_in_as_completed(sys._getframe(1)))
        return super().create_task(coro, **options)


@pytest.fixture
def loop():
    loop = SpyingLoop()
    yield loop
    loop.close()


def test_a_callback_runs_on_a_loop_that_was_made_the_running_one(loop):
    seen = []
    interpreter.set_running_loop(loop)
    try:
        interpreter.run_callback(asyncio.Handle(lambda: seen.append(asyncio.get_running_loop()), (), loop))
    finally:
        interpreter.set_running_loop(None)
    assert (seen, interpreter.get_running_loop()) == ([loop], None)


def test_a_task_shows_the_future_that_it_awaits(loop):
    async def main():
        async def wait():
            await future

        future = loop.create_future()
        task = asyncio.create_task(wait())
        await asyncio.sleep(0)
        assert interpreter.awaited_future(task) is future
        future.set_result(None)
        await task

    loop.run_until_complete(main())


def test_a_running_task_has_an_undelivered_cancellation_until_its_count_is_zero(loop):
    async def main():
        task = asyncio.current_task()
        task.cancel()
        task.cancel()
        task.uncancel()
        assert interpreter.has_undelivered_cancellation(task)
        task.uncancel()
        assert not interpreter.has_undelivered_cancellation(task)

    loop.run_until_complete(main())


def test_a_sleep_is_told_from_a_deadline(loop):
    async def main():
        async with asyncio.timeout(1e6):
            assert not any(map(interpreter.is_sleep_callback, loop.callbacks))
            await asyncio.sleep(1e-9)

    loop.run_until_complete(main())
    assert sum(map(interpreter.is_sleep_callback, loop.callbacks)) == 1


def test_the_cancellations_of_anyio_are_recognized(loop):
    async def main():
        with anyio.CancelScope() as scope:
            scope.cancel()
            try:
                await anyio.sleep_forever()
            except asyncio.CancelledError as error:
                messages.extend(error.args)
                raise

    messages = []
    loop.run_until_complete(main())
    assert list(map(interpreter.is_from_anyio, [*messages, None])) == [True, False]
    assert any(map(interpreter.is_anyio_poll, loop.callbacks))


def test_the_futures_of_wait_are_found(loop):
    async def main():
        tasks = {asyncio.create_task(asyncio.sleep(0)) for _ in range(2)}
        await asyncio.wait(tasks)
        return tasks

    assert loop.run_until_complete(main()) == set(loop.awaited)


def test_the_tasks_of_as_completed_are_told_from_others(loop):
    async def main():
        await asyncio.gather(asyncio.sleep(0))
        for future in asyncio.as_completed([asyncio.sleep(0)]):
            await future

    loop.run_until_complete(main())
    assert loop.from_as_completed == [False, False, True]


def test_a_caller_in_asyncio_is_recognized(loop):
    callers = [sys._getframe()]
    loop.call_soon(lambda: callers.append(sys._getframe(1)))
    loop.run_until_complete(asyncio.sleep(0))
    assert list(map(interpreter.is_in_asyncio, callers)) == [False, True]


def test_a_task_group_cancels_its_tasks_from_its_own_module():
    callers = []

    class Task(asyncio.Task):
        def cancel(self, msg=None):
            callers.append(interpreter.is_in_task_group(sys._getframe(1)))
            return super().cancel(msg)

    async def main():
        asyncio.get_running_loop().set_task_factory(lambda loop, coroutine, **_: Task(coroutine, loop=loop))
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.Event().wait()).cancel()
            raise KeyError

    with pytest.raises(ExceptionGroup):
        asyncio.run(main())
    assert callers == [False, True]


def test_a_finalizer_knows_that_it_runs_in_a_collection():
    def cycle():
        pass

    interpreter.watch_collections()
    cycle.self, seen = cycle, []
    weakref.finalize(cycle, lambda: seen.append(interpreter.is_collecting()))
    del cycle
    gc.collect()
    assert (seen, interpreter.is_collecting()) == ([True], False)


def test_a_dropped_coroutine_is_intercepted(monkeypatch):
    monkeypatch.setattr(warnings, "_warn_unawaited_coroutine", warnings._warn_unawaited_coroutine)
    names = []
    interpreter.intercept_unawaited(lambda coroutine: names.append(coroutine.__name__) or True)
    asyncio.sleep(0)
    assert names == ["sleep"]


def test_an_object_that_is_kept_alive_survives_the_exit():
    program = """
from graft.async_flows import interpreter
class Noisy:
    def __init__(self, name): self.name = name
    def __del__(self): print(self.name)
kept, freed = Noisy("kept"), Noisy("freed")
interpreter.keep_alive(kept)
interpreter.keep_alive(freed)
interpreter.allow_freeing(freed)
del freed
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "freed\n"


def test_an_endless_loop_in_a_thread_is_found_and_stopped():
    def spin():
        try:
            is_spinning.set()
            while True:
                sys.getswitchinterval()
        except KeyError:
            is_stopped.set()

    is_spinning, is_stopped = threading.Event(), threading.Event()
    thread = threading.Thread(target=spin, daemon=True)
    thread.start()
    is_spinning.wait()
    assert interpreter.frame_of_thread(thread.ident) is not None
    interpreter.raise_in_thread(thread.ident, KeyError)
    thread.join()
    assert is_stopped.is_set()


def test_the_requesters_of_a_cancellation_are_recognized():
    seen = []

    class SpyingTask(asyncio.Task):
        def cancel(self, msg=None):
            caller = sys._getframe(1)
            seen.append(interpreter.is_in_anyio_delivery(caller) or interpreter.requester_of(caller))
            return super().cancel(msg)

        def uncancel(self):
            seen.append(interpreter.requester_of(sys._getframe(1)))
            return super().uncancel()

    async def cancelled():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0) as timeout:
                await asyncio.Event().wait()
        assert seen == [timeout, timeout]
        assert not interpreter.is_in_anyio_scope(asyncio.current_task())
        with anyio.move_on_after(0):
            assert interpreter.is_in_anyio_scope(asyncio.current_task())
            await asyncio.Event().wait()
        assert seen[2] is True

    async def main():
        await SpyingTask(cancelled())

    asyncio.run(main())
