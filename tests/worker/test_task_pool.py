"""The tasks of a worker: jobs share them only where no job can tell."""

from __future__ import annotations

from contextvars import ContextVar, copy_context
from weakref import WeakSet

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from graft.worker.task_pool import MAX_IDLE, MAX_LINKS, SLICE_SECONDS, TaskPool

OLD: ContextVar[object] = ContextVar("old")
NEW: ContextVar[object] = ContextVar("new")
JOBS = st.sampled_from(["return", "yield", "block", "fail", "change a variable", "add a variable"])


def as_told(_: int, is_fit: bool) -> bool:
    return is_fit


@given(st.lists(st.lists(JOBS, max_size=20), max_size=4), st.lists(st.lists(JOBS, max_size=3), max_size=30))
def test_all_jobs_begin_in_order_in_a_clean_task_while_others_block(
    turns: list[list[str]], successors: list[list[str]]
) -> None:
    """`successors`: the jobs that each end adds."""
    jobs: list[str] = []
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
        to_come = iter(successors)

        def add(more: list[str]) -> None:
            for job in more:
                jobs.append(job)
                pool.add(len(jobs) - 1)

        def end(_: int, is_fit: bool) -> bool:
            add(next(to_come, []))
            return is_fit

        OLD.set(1)
        async with trio.open_nursery() as nursery:
            pool = TaskPool(nursery, run, end, copy_context())
            NEW.set("of whoever adds a job")
            for turn in turns:
                add(turn)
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
        pool = TaskPool(nursery, run, as_told, copy_context())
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
        pool = TaskPool(nursery, run, as_told, copy_context())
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
        pool = TaskPool(nursery, run, as_told, copy_context())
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
        pool: TaskPool[int, bool] = TaskPool(nursery, run, as_told, copy_context())
        for number in range(width):
            pool.add(-number)
        await trio.testing.wait_all_tasks_blocked()
        go.set()
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        assert 0 < len(done) < 10
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("seconds", "in_a_turn"), [(0, MAX_LINKS), (0.4 * SLICE_SECONDS, 3), (2 * SLICE_SECONDS, 1)])
def test_a_chain_goes_on_in_its_task_until_its_slice_is_over(seconds: float, in_a_turn: int) -> None:
    clock, turns = trio.testing.MockClock(), list[int]()  # the jobs of each step of a task

    class Counter(trio.abc.Instrument):
        def before_task_step(self, task: trio.lowlevel.Task) -> None:
            turns.append(0)

    async def run(_: int) -> bool:
        turns[-1] += 1
        clock.jump(seconds)
        return True

    async def main() -> None:
        def end(left: int, is_fit: bool) -> bool:
            if left > 1:
                pool.add(left - 1)
            return is_fit

        async with trio.open_nursery() as nursery:
            pool = TaskPool(nursery, run, end, copy_context())
            pool.add(4 * in_a_turn)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock, instruments=[Counter()])
    assert [count for count in turns if count] == [in_a_turn] * 4


@pytest.mark.parametrize("next_job", ["waits already", "is added by the end", "none"])
async def test_a_task_keeps_neither_a_job_nor_its_result_after_the_end(next_job: str) -> None:
    """Both may be large, and the limit of bytes in flight no longer counts them."""
    alive = WeakSet[trio.Event]()
    blocking = trio.Event()

    def watched() -> trio.Event:
        alive.add(thing := trio.Event())
        return thing

    async def run(job: trio.Event) -> trio.Event:
        if job is blocking:
            await job.wait()
        return watched()

    def end(job: trio.Event, result: trio.Event) -> bool:
        if next_job == "is added by the end":
            pool.add(blocking)
        return True

    async with trio.open_nursery() as nursery:
        pool = TaskPool(nursery, run, end, copy_context())
        pool.add(watched())
        if next_job == "waits already":
            pool.add(blocking)
        await trio.testing.wait_all_tasks_blocked()
        assert not alive
        nursery.cancel_scope.cancel()
