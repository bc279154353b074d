"""The replacements of Trio's primitives survive `kill -9`, and a flow that uses Trio is directed to them."""

import json
import signal
from pathlib import Path

import pytest

from tests.support.terminals import Program, graft_process
from tests.support.waiting import until_sync

ANYIO = """
import time
from pathlib import Path

import anyio

import graft


@graft.task
def square(n: int) -> int:
    with open("calls", "a") as calls:
        print(n, file=calls)
    while n == 3 and not Path("go").exists():
        Path("held").touch()
        time.sleep(0.05)
    return n * n


@graft.flow
async def pipeline() -> list:
    send, receive = anyio.create_memory_object_stream[int](1)
    lock = anyio.Lock()
    limiter = anyio.CapacityLimiter(1)
    done = anyio.Event()
    log = []

    async def produce(task_status):
        task_status.started(await square(1))
        async with send, lock, limiter:
            for n in (2, 3, 4):
                await send.send(await square(n))
        log.append("released")

    async def wait_for(name, primitive):
        async with primitive:
            log.append(name)

    async def finish():
        await done.wait()
        log.append(await square(5))

    async with anyio.create_task_group() as group, receive:
        group.start_soon(finish)
        log.append(await group.start(produce))
        log.append(await receive.receive())
        group.start_soon(wait_for, "limiter", limiter)
        group.start_soon(wait_for, "lock", lock)
        log += [value async for value in receive]
        done.set()
    return log
"""


@pytest.mark.unforked
def test_the_primitives_of_anyio_survive_a_kill(write, tmp_path):
    write("pipeline.py", ANYIO)
    with Program("run", "pipeline.py", "--id", "r", cwd=tmp_path) as program:
        # Now a branch waits for each of the stream, the lock, the limiter and the event.
        until_sync(Path("held").exists)
        program.send(signal.SIGKILL)
        program.end()
    Path("go").touch()
    code, out, err = graft_process("resume", "r", cwd=tmp_path)
    assert code == 0, err
    log = json.loads(out)["result"]
    assert [entry for entry in log if isinstance(entry, int)] == [1, 4, 9, 16, 25]
    assert [entry for entry in log if isinstance(entry, str)] == ["released", "limiter", "lock"]
    assert Path("calls").read_text().split() == ["1", "2", "3", "3", "4", "5"]


TRIO = """
import trio
from trio import Lock

import graft


@graft.task(event_loop="asyncio")
async def misplaced():
    await trio.sleep(0)


@graft.flow
async def main():
    async def branch():
        {}

    async with graft.open_nursery() as nursery:
        nursery.start_soon(branch)
        nursery.start_soon(branch)
"""


@pytest.mark.parametrize(
    ("statement", "replacement"),
    [
        ("await trio.open_memory_channel[int](0)[0].send(1)", "anyio.create_memory_object_stream"),
        ("await Lock().acquire()", "anyio.Lock"),
        ("await trio.sleep(1)", "graft.sleep"),
    ],
)
def test_the_check_and_the_error_name_the_replacement(graft, write, statement, replacement):
    write("uses_trio.py", TRIO.format(statement))
    check = graft("check", "uses_trio.py")
    assert check.code == 0
    assert f"use `{replacement}`" in check.out + check.err
    run = graft("run", "uses_trio.py")
    assert run.code == 1
    error = run.err.partition("ExceptionGroup")[2]
    assert replacement in error
    assert "event_loop" not in error


@pytest.mark.parametrize(
    "statement",
    [
        "await misplaced()",
        "await graft.step('nap', lambda: trio.run(trio.sleep, 0))",
        "def nap(): trio.run(trio.sleep, 0)\n        await graft.step('nap', nap)",
    ],
)
def test_trio_in_a_step_is_not_blamed_on_the_flow(graft, write, statement):
    write("uses_trio.py", TRIO.format(statement))
    result = graft("run", "uses_trio.py")
    assert result.code == (1 if "misplaced" in statement else 0)
    assert "an async flow cannot use" not in result.err


def test_the_error_of_a_trio_nursery_names_its_replacement(graft, write):
    write("main.py", "import graft, trio\n@graft.flow\nasync def main():\n    async with trio.open_nursery(): ...")
    assert "an async flow cannot use Trio: use `graft.open_nursery`" in graft("run", "main.py").err
