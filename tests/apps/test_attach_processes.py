"""Workers in real processes, which are busy, frozen or killed. These wait for the real heartbeats."""

import os
import signal

import pytest

from graft.storage.lock import LOCK, read_lock_owner
from tests.support.waiting import until_sync

pytestmark = pytest.mark.release

SHOP = """
import ctypes, os, pathlib, time
import graft

app = graft.App("shop")

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@graft.task
def work(how: str) -> int:
    is_first = not os.path.exists("notes")
    if is_first and how == "fork":
        if not (child := os.fork()):
            os.closerange(0, 3)
            time.sleep(600)
            os._exit(0)
        pathlib.Path("child").write_text(str(child))
    note("started")
    if how == "busy":
        ctypes.PyDLL(None).sleep(8)  # this holds the GIL
    elif is_first:
        while not os.path.exists("go"):
            time.sleep(0.02)
    return os.getpid()

@app.flow
async def order(how: str) -> int:
    return await work(how)
"""


def start(project, how):
    project.write("shop.py", SHOP)
    worker = project.worker("shop:app")
    assert project.graft("run", "order", "--how", how, "--id", "o", "--detach")[0] == 0
    until_sync(lambda: project.read("notes"))
    return worker


def result(project):
    return int(project.python("import graft; print(graft.get_run('o').result())").stdout)


def test_a_task_that_holds_the_gil_does_not_lose_its_worker(project):
    worker = start(project, "busy")
    assert result(project) == worker.pid
    assert project.read("notes") == "started\n"


def test_the_steps_of_a_frozen_worker_run_elsewhere_and_it_reconnects(project):
    frozen = start(project, "wait")
    os.kill(frozen.pid, signal.SIGSTOP)
    try:
        other = project.worker("shop:app")
        assert result(project) == other.pid
    finally:
        project.write("go", "")
        os.kill(frozen.pid, signal.SIGCONT)
    frozen.see("is attached to")
    assert result(project) == other.pid


def test_a_fork_does_not_keep_the_connection_of_a_killed_worker_open(project):
    killed = start(project, "fork")
    with project.ending(int(project.read("child"))):
        os.kill(killed.pid, signal.SIGKILL)
        other = project.worker("shop:app")
        assert result(project) == other.pid
        assert "was disconnected: its connection closed" in project.read(".graft/holder.log")


def test_a_running_step_survives_a_killed_daemon(project):
    worker = start(project, "wait")
    os.kill(read_lock_owner(project.directory / ".graft" / LOCK).pid, signal.SIGKILL)
    worker.see("is attached to")
    project.write("go", "")
    assert result(project) == worker.pid
    assert project.read("notes") == "started\n"
