"""Worker bookkeeping: every attempt settles exactly once."""

from __future__ import annotations

import gc
import itertools
from contextvars import ContextVar
from pathlib import Path

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from graft.plan.actions import PythonAction, RunAction
from graft.worker.attempt import RunningAttempt
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, const, everywhere, everywhere_in_ci, value
from tests.support.waiting import never

STEPS = """
import trio

async def nothing():
    pass

async def nap(seconds):
    await trio.sleep(seconds)
    return seconds

async def fail():
    await trio.sleep(0.5)
    raise ValueError("no")

async def shielded():
    with trio.CancelScope(shield=True):
        await trio.sleep(2)
    await trio.sleep(1)
"""

WHAT = {
    "nothing": {},
    "nap": {"seconds": 1},
    "fail": {},
    "shielded": {},
}

OPERATIONS = st.lists(
    st.one_of(
        st.tuples(st.just("start"), st.sampled_from(sorted(WHAT)), st.integers(1, 3), st.sampled_from([None, 700])),
        st.tuples(st.just("again"), st.integers(0, 9)),
        st.tuples(st.just("cancel"), st.integers(0, 9)),
        st.tuples(st.just("sleep"), st.sampled_from([0.0, 0.4, 0.8])),
    ),
    max_size=25,
)


@pytest.fixture(scope="module")
def base(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("flow")
    (directory / "worker_steps.py").write_text(STEPS)
    return directory


@given(OPERATIONS)
def test_every_attempt_settles_exactly_once(base: Path, operations: list[tuple[object, ...]]) -> None:
    async def main() -> None:
        async with open_worker(WorkerSettings(capture_print=False)) as worker:
            bench = Bench(worker, base)
            started = []
            cancelled = set()
            for name, *arguments in operations:
                match name, arguments:
                    case "start", [str(what), int(run), timeout]:
                        action = PythonAction(f"worker_steps:{what}", const(WHAT[what]))
                        started.append(bench.start(bench.assign(action, run_no=run, timeout_ms=timeout)))
                    case "again", [int(index)] if index < len(started) and started[index].outcome is None:
                        worker.start(started[index].assignment, started[index].settle)
                    case "cancel", [int(index)] if index < len(started):
                        cancelled.add(index)
                        started[index].cancel()
                    case "sleep", [float(seconds)]:
                        await trio.sleep(seconds)
            for index, pending in enumerate(started):
                outcome = await pending.wait()
                assert outcome.status != "cancelled" or index in cancelled
                assert outcome.status != "timed_out" or pending.assignment.node.timeout_ms is not None
                assert (outcome.value is not None) == (outcome.status == "succeeded")
                assert (outcome.error is not None) >= (outcome.status in ("failed", "timed_out"))
            assert worker.running() == 0
            assert len(bench.settled) == len(started)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def test_immediate_cancel_prevents_a_step_without_checkpoints_from_running(bench: Bench) -> None:
    (bench.base / "touching.py").write_text("import pathlib\nasync def touch(at): pathlib.Path(at).touch()\n")
    file = bench.base / "touched"
    pending = bench.start(bench.assign(PythonAction("touching:touch", const({"at": str(file)}))))
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert not file.exists()


@everywhere_in_ci
async def test_attempts_start_in_order(bench: Bench) -> None:
    """Trio randomly reverses the order of new tasks."""
    (bench.base / "ordered.py").write_text("async def one(): return 1\n")
    for run_no in range(1, 13):
        assigned = [
            bench.assign(PythonAction("ordered:one", const({})), run_no=run_no, path=f"m[{i}]") for i in range(5)
        ]
        bench.settled.clear()
        for attempt in [bench.start(replace(assignment, key=(run_no, 1, i))) for i, assignment in enumerate(assigned)]:
            await attempt.wait()
        assert [assignment.path for assignment, _ in bench.settled] == [assignment.path for assignment in assigned]


@pytest.mark.parametrize(
    "action",
    [PythonAction("freed:one", const({"n": 1})), PythonAction("freed:two"), RunAction("true", env=const({"N": "1"}))],
)
async def test_attempt_is_freed_without_cyclic_gc(bench: Bench, action: PythonAction | RunAction) -> None:
    """Reference cycles would cost wide maps both cache locality and GC time."""
    (bench.base / "freed.py").write_text("async def one(n): return n\ndef two(): return 2\n")

    def count() -> int:
        return sum(type(obj) is RunningAttempt for obj in gc.get_objects())

    gc.disable()
    try:
        before = count()
        for _ in range(10):
            value(await bench.start(bench.assign(action)).wait())
        assert count() - before <= 2  # the last few may still be referenced
    finally:
        gc.enable()


async def test_attempts_that_wait_for_a_slot_are_not_overtaken(bench: Bench) -> None:
    code = "import trio\nbegan = []\nasync def turn(n):\n    began.append(n)\n    await trio.lowlevel.checkpoint()\n"
    (bench.base / "turns.py").write_text(f"{code}    return began.index(n)\n")
    bench.worker.limit_slots(5)
    pendings = [bench.start(bench.assign(PythonAction("turns:turn", const({"n": n})))) for n in range(40)]
    assert [value(await pending.wait()) for pending in pendings] == list(range(40))


@everywhere
async def test_context_variables_do_not_leak_between_steps(bench: Bench) -> None:
    code = "import contextvars\nWHO = contextvars.ContextVar('who', default='nobody')\n"
    (bench.base / "who.py").write_text(f"{code}async def set(): WHO.set('I')\nasync def get(): return WHO.get()\n")
    pendings = [bench.start(bench.assign(PythonAction(f"who:{name}"))) for name in ["set", "get"] * 10]
    assert {value(await pending.wait()) for pending in pendings} == {None, "nobody"}


async def test_a_scope_that_a_step_left_open_does_not_cancel_the_next_step(bench: Bench) -> None:
    code = (
        "import trio\nasync def leave():\n    scope = trio.CancelScope()\n    scope.__enter__()\n    scope.cancel()\n"
    )
    (bench.base / "leaving.py").write_text(f"{code}async def turn(): await trio.lowlevel.checkpoint()\n")
    left, later = (bench.start(bench.assign(PythonAction(f"leaving:{name}"))) for name in ("leave", "turn"))
    assert ((await left.wait()).status, (await later.wait()).status) == ("failed", "succeeded")


async def test_an_error_of_the_block_comes_out_as_it_is() -> None:
    with pytest.raises(ZeroDivisionError):
        async with open_worker():
            raise ZeroDivisionError


async def test_stop_settles_nothing_and_ignores_new_attempts(bench: Bench) -> None:
    (bench.base / "stopping.py").write_text("import trio\nasync def wait(): await trio.sleep_forever()\n")
    action = PythonAction("stopping:wait")
    running = bench.start(bench.assign(action))
    await trio.testing.wait_all_tasks_blocked()
    bench.worker.stop(grace_ms=0)
    late = bench.start(bench.assign(action))
    await trio.testing.wait_all_tasks_blocked()
    assert (running.outcome, late.outcome, bench.worker.running()) == (None, None, 0)


def test_items_have_distinct_log_files(tmp_path: Path) -> None:
    from graft.worker.logs.store import LogStore

    logs = LogStore(tmp_path)
    paths = [f"pick[{item}]/{name}" for item, name in itertools.product((0, 1, "a/b", "ü", ".."), ("a", "b"))]
    assert len({logs.file("r1", path) for path in paths}) == len(paths)
    assert all(logs.file("../r1", path).parent.parent == tmp_path for path in paths)


async def test_start_after_worker_cancellation_is_ignored(base: Path) -> None:
    """The task that applies commands may run once more after the worker is cancelled."""
    with trio.CancelScope() as scope:
        async with open_worker(WorkerSettings(capture_print=False)) as worker:
            bench = Bench(worker, base)
            first = bench.start(bench.assign(PythonAction("worker_steps:nothing", const({})), run_no=1))
            await first.wait()
            scope.cancel()
            with trio.CancelScope(shield=True):
                await trio.testing.wait_all_tasks_blocked()
                late = bench.start(bench.assign(PythonAction("worker_steps:nothing", const({})), run_no=1))
                await trio.testing.wait_all_tasks_blocked()
    assert late.outcome is None
    assert worker.running() == 0


@everywhere_in_ci
async def test_nothing_starts_without_a_slot(bench: Bench) -> None:
    (bench.base / "waiting.py").write_text("async def one(): return 1\n")
    bench.worker.limit_slots(0)
    attempts = [
        bench.start(bench.assign(PythonAction("json:dumps", const({"obj": 1})))),
        bench.start(bench.assign(PythonAction("waiting:one", const({})))),
        bench.start(bench.assign(RunAction("true"))),
    ]
    await never(lambda: any(attempt.ended.is_set() for attempt in attempts), 0.2)
    bench.worker.limit_slots(1)
    assert [(await attempt.wait()).status for attempt in attempts] == ["succeeded"] * 3


async def test_attempts_start_in_order_with_a_clean_context(base):
    variable, started = ContextVar("variable", default="clean"), []

    async def handler(attempt, action):
        started.append((action.command, variable.get()))
        variable.set("set by a step")
        await trio.lowlevel.checkpoint()

    async with open_worker(None, handler) as worker:
        bench = Bench(worker, base)
        variable.set("set by the caller")
        for _ in range(20):  # Trio schedules each batch of tasks in random order
            for attempt in [bench.start(bench.assign(RunAction(command))) for command in "abc"]:
                await attempt.wait()
    assert started == [(command, "clean") for command in "abc" * 20]
