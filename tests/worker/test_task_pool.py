"""The tasks of a worker: jobs share them only where no job can tell."""

from __future__ import annotations

from contextvars import ContextVar, copy_context

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from graft.worker.task_pool import MAX_IDLE, TaskPool

OLD: ContextVar[object] = ContextVar("old")
NEW: ContextVar[object] = ContextVar("new")
JOBS = st.sampled_from(["return", "yield", "block", "fail", "change a variable", "add a variable"])


@given(st.lists(st.lists(JOBS, max_size=20), max_size=4))
def test_all_jobs_begin_in_order_in_a_clean_task_while_others_block(turns: list[list[str]]) -> None:
    jobs = [job for turn in turns for job in turn]
    began: list[int] = []
    unfit: set[trio.lowlevel.Task] = set()

    async def run(number: int) -> bool:
        began.append(number)
        assert (OLD.get(), NEW.get(None)) == (1, None)
        assert type(OLD.get()) is int
        assert trio.lowlevel.current_task() not in unfit
        match jobs[number]:
            case "yield":
                await trio.lowlevel.checkpoint()
            case "block":
                await trio.sleep_forever()
            case "fail":
                unfit.add(trio.lowlevel.current_task())
            case "change a variable":
                OLD.set(True)  # equal to what it was
            case "add a variable":
                NEW.set(1)
        return jobs[number] != "fail"

    async def main() -> None:
        OLD.set(1)
        async with trio.open_nursery() as nursery:
            pool, numbers = TaskPool(nursery, run, copy_context()), iter(range(len(jobs)))
            NEW.set("of whoever adds a job")
            for turn in turns:
                for _ in turn:
                    pool.add(next(numbers))
                await trio.lowlevel.checkpoint()
            await trio.testing.wait_all_tasks_blocked()
            assert len(nursery.child_tasks) <= jobs.count("block") + MAX_IDLE
            assert not unfit & nursery.child_tasks
            nursery.cancel_scope.cancel()

    trio.run(main)
    assert began == list(range(len(jobs)))


async def test_jobs_that_return_at_once_share_a_task() -> None:
    tasks: list[trio.lowlevel.Task] = []

    async def run(_: int) -> bool:
        tasks.append(trio.lowlevel.current_task())
        return True

    async with trio.open_nursery() as nursery:
        pool = TaskPool(nursery, run, copy_context())
        for number in range(100):
            pool.add(number)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert (len(tasks), len(set(tasks))) == (100, 1)


async def test_a_limited_number_of_tasks_waits_for_later_jobs() -> None:
    tasks, go = list[trio.lowlevel.Task](), trio.Event()

    async def run(_: int) -> bool:
        tasks.append(trio.lowlevel.current_task())
        await go.wait()
        return True

    async def add(count: int) -> None:
        for number in range(count):
            pool.add(number)
        await trio.testing.wait_all_tasks_blocked()

    async with trio.open_nursery() as nursery:
        pool = TaskPool(nursery, run, copy_context())
        await add(2 * MAX_IDLE)
        go.set()
        await trio.testing.wait_all_tasks_blocked()
        idle = nursery.child_tasks
        assert len(idle) == MAX_IDLE
        tasks.clear()
        await add(MAX_IDLE)
        assert idle.issuperset(tasks)
        nursery.cancel_scope.cancel()


async def test_a_job_that_comes_after_a_cancel_wakes_no_task_that_has_left() -> None:
    began: list[int] = []

    async def run(number: int) -> bool:
        began.append(number)
        return True

    async with trio.open_nursery() as nursery:
        pool = TaskPool(nursery, run, copy_context())
        pool.add(1)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        pool.add(2)
    assert began == [1, 2]


@pytest.mark.parametrize("width", [1, 50])
async def test_jobs_that_add_jobs_let_other_tasks_run(width: int) -> None:
    """Also where the chain begins in a task that began when many jobs waited."""
    done, go = list[int](), trio.Event()

    async def run(number: int) -> bool:
        if number == 0:
            await go.wait()
        if 0 <= number < 100:
            done.append(number)
            pool.add(number + 1)
        return True

    async with trio.open_nursery() as nursery:
        pool: TaskPool[int] = TaskPool(nursery, run, copy_context())
        for number in range(width):
            pool.add(-number)
        await trio.testing.wait_all_tasks_blocked()
        go.set()
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        assert 0 < len(done) < 10
        nursery.cancel_scope.cancel()
