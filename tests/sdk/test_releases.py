"""Runs that outlive the release of the program that started them."""

import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import trio

import graft
from graft.api.starts import Message
from graft.errors import RunConflict
from graft.member.embedded.engine import open_embedded
from graft.sdk.loading import LoadedFlow
from graft.sdk.session import CallerSession
from graft.service.local import LocalService
from graft.use_cases.connections.data_directory import has_owner
from graft.use_cases.connections.location import Location
from graft.use_cases.flows.loading import compile_flow
from tests.support.forking import forked, graft_command
from tests.support.waiting import until, until_sync

pytestmark = pytest.mark.slow

CHAT = """\
import graft

@graft.flow{options}
async def chat({params}):
    async for request in graft.requests("say"):
        await request.reply({version})

@graft.flow
async def other(user: str = "ann"):
    pass
"""
REMIND = """\
from pathlib import Path
from graft import flow, task

@task
def hold():
    import time
    Path("held").touch()
    while not Path("go").exists():
        time.sleep(0.05)
    Path("done").touch()

@flow
async def remind():
    await hold()
"""
OLD_WORKER = """
import graft, reminders
graft.resume_runs(reminders.remind)
print(flush=True)
input()
graft.start(reminders.remind, id="late")
input()
"""
SCRIPT = """\
import sys
import graft

@graft.task
def ship():
    return {version!r}

@graft.flow
async def order():
    await graft.signal("paid")
    return await ship()

if sys.argv[1:]:
    run = graft.get_run("r")
    run.signal("paid")
    print(run.result())
else:
    graft.start(order, id="r", executor={executor!r})
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "app").mkdir()
    monkeypatch.chdir(tmp_path / "app")
    monkeypatch.setenv("GRAFT_DATA", str(tmp_path / "data"))
    yield
    graft.shutdown()
    until_sync(lambda: not has_owner(str(tmp_path / "data")))


@pytest.mark.release
def test_a_message_reaches_a_run_of_an_earlier_version():
    def say(flow="chat", **params):
        return graft.request_with_start(f"chats.py:{flow}", "say", id="r", params=params)

    Path("chats.py").write_text(CHAT.format(options="", params='user: str, tone: str = "dry", old: int = 0', version=1))
    assert say(user="ann") == 1
    params = 'user: str, tone: str = "warm", language: str = "en"'
    Path("chats.py").write_text(CHAT.format(options='(timeout="90d")', params=params, version=2))
    assert say(user="ann") == say(user="ann", tone="dry", language="de") == 1
    for changes in ({"user": "bob"}, {"user": "ann", "tone": "rude"}):
        with pytest.raises(RunConflict, match="different params"):
            say(**changes)
    with pytest.raises(RunConflict, match="a different flow"):
        say("other")
    with pytest.raises(RunConflict, match="a different flow"):
        graft.start("chats.py:chat", {"user": "ann"}, id="r")


async def test_two_versions_that_race_to_start_a_run_both_deliver(tmp_path):
    programs = []
    for days in (1, 2):
        text = f'graft = 1\ntimeout = "{days}d"\n[nodes.go]\nwait = "signal"\n'
        await trio.Path("waits.toml").write_text(text)
        programs.append(LoadedFlow.of(compile_flow("waits.toml")).program)
    async with open_embedded(tmp_path / "data") as engine, trio.open_nursery() as nursery:
        session = CallerSession(LocalService(engine), Location(str(tmp_path / "data")), {}, set(), nursery)
        async with trio.open_nursery() as starts:
            for program in programs:
                message = Message("go", b"null", "the same key", False)
                starts.start_soon(
                    partial(session.start, program, {}, run_id="r", uploads={}, forms={}, is_new=False, message=message)
                )
        await until(lambda: engine.status("r") == "succeeded")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("engine", ["first", pytest.param("replaced", marks=pytest.mark.release)])
def test_a_run_that_is_interrupted_later_is_resumed(engine, monkeypatch):
    Path("reminders.py").write_text(REMIND)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", OLD_WORKER], text=True, **pipes) as old:
        try:
            old.stdout.readline()
            assert graft.resume_runs("reminders.py") == []
            print(file=old.stdin, flush=True)
            until_sync(Path("held").exists)
            if engine == "replaced":
                monkeypatch.setenv("COLOR", "red")
                assert graft.get_run("late").status() == "running"
            old.communicate("\n")
        finally:
            old.kill()
    Path("go").touch()
    until_sync(Path("done").exists)  # without any call


def test_a_schedule_that_nothing_fires_is_reported_once(capsys):
    Path("sweeps.py").write_text('import graft\n@graft.flow(schedules=[{"cron": "@yearly"}])\nasync def sweep(): pass')
    graft.resume_runs("sweeps.py")
    graft.run("sweeps.py")
    (warning,) = capsys.readouterr().err.splitlines()
    assert "nothing will fire the schedule of sweep: add it with `graft deploy FLOW" in warning
    graft.shutdown()
    subprocess.run([*graft_command(), "deploy", "sweeps.py"], check=True, capture_output=True)
    graft.resume_runs("sweep")
    assert "nothing will fire the schedule of sweep: start `graft serve`" in capsys.readouterr().err


@pytest.mark.release
@pytest.mark.parametrize("executor", [None, "copies"])
def test_the_flow_of_a_script_survives_the_replacement_of_its_directory(executor):
    Path("graft.toml").write_text('[executors.copies]\ntype = "dask"\nshared_filesystem = false\n')
    Path("shop.py").write_text(SCRIPT.format(version="v1", executor=executor))
    subprocess.run(forked([sys.executable, "shop.py"]), check=True)
    shutil.rmtree(".graft-tasks")
    Path("shop.py").write_text(SCRIPT.format(version="v2", executor=executor))
    finished = subprocess.run(forked([sys.executable, "shop.py", "finish"]), stdout=subprocess.PIPE, text=True)
    assert finished.stdout == "v1\n"
