"""The lifetime of the engine process, and what the caller sees of it."""

import fcntl
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import graft
from graft.errors import GraftError, InvalidFlow
from graft.storage.lock import LOCK, read_lock_owner
from graft.use_cases.connections.data_directory import has_owner
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

PRELUDE = """
import graft
from library_flows import *
from signal import SIGINT, default_int_handler, signal as set_handler
set_handler(SIGINT, default_int_handler)  # it is ignored if pytest runs as a background job
"""
UNTOUCHED = """
import asyncio, builtins, gc, logging, signal, sys, threading, trio, warnings

warnings.filterwarnings("ignore", "'asyncio.get_event_loop_policy' is deprecated")

def state():
    return (
        asyncio.get_event_loop_policy(), asyncio.get_event_loop, asyncio.get_running_loop, asyncio.new_event_loop,
        [signal.getsignal(number) for number in signal.valid_signals()], threading.enumerate(),
        logging.root.level, logging.root.handlers[:], sys.stdin, sys.stdout, sys.stderr, builtins.open,
        [os.fstat(fd).st_ino for fd in range(3)], dict(os.environ), os.getcwd(), sys.path[:], sys.meta_path[:],
        gc.isenabled(), gc.get_threshold(), sys.getswitchinterval(), warnings.filters[:], sys.excepthook,
    )

async def main():
    inside = state()
    assert await graft.arun(inverse, {"number": 2}) == inverse(2) == {"result": 0.5}
    assert state() == inside

before = state()
inverse(1)
asyncio.run(main())
trio.run(main)
assert state() == before and "trio_asyncio" not in sys.modules
"""


@pytest.fixture
def caller(flows):
    """Return a function that starts a caller."""

    def start(code):
        command = [sys.executable, "-Werror", "-c", PRELUDE + code]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = stack.enter_context(subprocess.Popen(command, text=True, **pipes))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start
    graft.shutdown()
    until_sync(lambda: not has_owner(".graft"))


@pytest.mark.release
def test_the_caller_is_untouched(caller):
    assert caller(UNTOUCHED).communicate() == ("", "")
    assert not has_owner(".graft")


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_the_engine_stops_with_its_caller_and_the_run_resumes(caller, flows, number):
    name = number.name
    process = caller(f"graft.run(gated, {{'name': '{name}'}}, id='{name}')")
    until_sync(Path(f"{name}.held").exists)
    process.send_signal(number)
    until_sync(lambda: not has_owner(".graft"))
    assert graft.get_run(name).status() == "interrupted"
    Path(f"{name}.go").touch()
    assert graft.run(flows.gated, {"name": name}, id=name) == name
    assert Path(f"{name}.log").read_text() == "first\ncleanup\n"


@pytest.mark.release
def test_ctrl_c_cleans_up_an_anonymous_run(caller):
    process = caller("gated('anonymous')")
    until_sync(Path("anonymous.held").exists)
    process.send_signal(signal.SIGINT)
    assert "KeyboardInterrupt" in process.communicate()[1]
    assert Path("anonymous.log").read_text() == "first\ncleanup\n"


@pytest.mark.release
@pytest.mark.parametrize("ending", ["exit", "kill"])
def test_a_run_outlives_the_caller_that_owns_the_directory(caller, flows, ending):
    owner = caller("print(surroundings()[1], flush=True); input()")
    engine = int(owner.stdout.readline())
    run = graft.start(flows.gated, {"name": ending})
    until_sync(Path(f"{ending}.held").exists)
    if ending == "kill":
        os.kill(engine, signal.SIGKILL)
    assert owner.communicate("\n") == ("", "")
    Path(f"{ending}.go").touch()
    until_sync(lambda: Path(f"{ending}.log").read_text() == "first\ncleanup\n")  # without any call
    assert run.result() == ending
    assert ("resumed" in [event.what for event in run.events()]) == (ending == "kill")


@pytest.mark.release
def test_a_fork_gets_its_own_engine(caller):
    code = "first = surroundings()\nif os.fork():\n os.wait(); print(surroundings() == first)\nelse: print(inverse(2))"
    assert caller(code).communicate() == ("{'result': 0.5}\nTrue\n", "")


@pytest.mark.release
def test_an_approval_survives_the_engine_and_the_command_line_can_answer(caller, flows):
    run = graft.start(flows.reviewed)
    until_sync(lambda: run.status() == "waiting")
    os.kill(read_lock_owner(Path(".graft", LOCK)).pid, signal.SIGKILL)
    run.signal("go", 1)
    subprocess.run([sys.executable, "-m", "graft", "approve", run.id, "--field", "cents=2"], check=True)
    assert run.result() == (2, 1)


@pytest.mark.release
def test_deleting_the_data_directory_forgets_its_runs(caller, flows):
    graft.run(flows.inverse, {"number": 1}, id="deleted")
    shutil.rmtree(".graft")
    assert graft.run(flows.inverse, {"number": 2}, id="deleted") == {"result": 0.5}


@pytest.mark.release
def test_the_engine_fails_halfway_through_the_deletion_of_its_directory(caller, flows, tmp_path):
    data = tmp_path / "data"
    graft.start(flows.gated, {"name": "deleted"}, id="deleted", data=data)
    until_sync(Path("deleted.held").exists)
    with open(data / LOCK) as lock:
        (data / LOCK).unlink()
        remaining = set(data.rglob("*"))
        Path("deleted.go").touch()
        fcntl.flock(lock, fcntl.LOCK_EX)  # the engine releases it when its next write fails
    assert set(data.rglob("*")) == remaining  # `rmtree` fails if a file appears or disappears
    shutil.rmtree(data)
    assert graft.run(flows.inverse, {"number": 2}, id="deleted", data=data) == {"result": 0.5}


@pytest.mark.release
def test_a_task_that_kills_the_engine(caller, flows):
    with pytest.raises(GraftError, match="exited 3 times"):
        flows.crash()
    with pytest.raises(graft.RunBlocked, match="at shell"):
        flows.crash_once()


@pytest.mark.release
def test_an_unguarded_call(caller):
    source = "import graft\n@graft.task\ndef one(): return 1\n@graft.flow\ndef main(): return one()\nprint(main())\n"
    Path("unguarded.py").write_text(source)
    assert subprocess.check_output([sys.executable, "unguarded.py"]) == b"1\n"
    assert caller("import unguarded").communicate() == ("1\n", "")
    with pytest.raises(InvalidFlow, match="__main__"):
        graft.run("unguarded.py")
