"""Started runs in programs that use the library."""

import os
import signal
import subprocess
import sys

import pytest

from tests.apps.harness import owner_of
from tests.support.forking import start_forked
from tests.support.terminals import environment
from tests.support.waiting import until_sync
from tests.use_cases.cooperation.steps import RED, edit_flows, kill_at, run, wait_for_file

release = pytest.mark.release

WAIT = """
import time, pathlib
def wait_for(name):
    while not pathlib.Path(name).exists():
        time.sleep(0.02)
"""

BY_VALUE = """
import os, pathlib, time
import graft

@graft.task
def shout(word: str) -> str:
    pathlib.Path("began").touch()
    while not os.path.exists("go"):
        time.sleep(0.02)
    return word + " " + os.environ["COLOR"]

@graft.flow
async def grandchild(word: str) -> str:
    return await shout(word)

@graft.flow
async def child() -> None:
    await graft.astart(grandchild, {"word": "hello"}, id="grandchild")

@graft.flow
async def parent() -> None:
    await graft.arun(child, {}, id="child")

graft.run(parent, id="parent")
"""


@pytest.mark.release
@pytest.mark.slow
def test_a_program_says_what_it_leaves_and_repeating_it_resumes_that(project):
    start = "import graft, flows\ngraft.run(flows.forget, id='f')\n"
    done = project.python(start, **RED)
    assert "graft: run f leaves 1 started run unfinished: leaf0; continue with `graft resume f --data" in done.stderr
    project.write("go", "")
    project.python(WAIT + start + "wait_for('leaf0.seen')", **RED)
    assert project.read("leaf0.seen") == "red v1 project"


@release
def test_shutdown_says_what_it_leaves(project):
    code = (
        "import graft, flows, sys\ngraft.run(flows.forget, id='f')\ngraft.shutdown()\nprint('after', file=sys.stderr)"
    )
    assert project.python(code).stderr.endswith(f"continue with `graft resume f --data {project.data}`\nafter\n")


@release
def test_a_killed_program_resumes_every_generation(project):
    code = "import graft, flows\nprint(graft.run(flows.top, {'gate': 'go'}, id='top'))"
    with start_forked([sys.executable, "-c", code], cwd=project.directory, env=environment(**RED)) as program:
        try:
            wait_for_file(project, "leaf.began")
        finally:
            program.kill()
    until_sync(lambda: owner_of(project.data) is None)
    edit_flows(project)
    project.write("go", "")
    assert project.python(code, HARMLESS="1", **RED).stdout == "red v1 project\n"


@release
def test_the_descendants_of_a_finished_run_continue_under_the_next_owner(project):
    owner = project.start("run", "flows.py:leaf", "--gate", "never", COLOR="blue")
    wait_for_file(project, "leaf.began")
    code = WAIT + "import graft, flows\ngraft.run(flows.forget)\nopen('returned', 'w')\nwait_for('leaf0.seen')"
    with start_forked([sys.executable, "-c", code], cwd=project.directory, env=environment(**RED)) as program:
        try:
            wait_for_file(project, "returned")
            wait_for_file(project, "leaf0.began")
            owner.send(signal.SIGKILL)
            os.remove(project.directory / "leaf0.began")
            wait_for_file(project, "leaf0.began")
            project.write("go", "")
            assert program.wait() == 0
        finally:
            program.kill()
    assert project.read("leaf0.seen") == "red v1 project"


@release
def test_functions_sent_by_value_outlive_the_starters_and_the_program(project):
    project.python(BY_VALUE, **RED)
    run(project, "rm", "parent", "child")
    project.write("go", "")
    assert "hello red" in run(project, "resume", "grandchild")[0]


@release
def test_result_raises_for_an_uncertain_step_of_an_awaited_run(project):
    kill_at(project, "pay.began", "run", "flows.py:patient", "--how", "once", "--id", "p")
    code = """
        import graft
        try:
            graft.get_run("p").result()
        except graft.RunBlocked as error:
            print(error.run_id, error.step)
    """
    assert project.python(code, **RED).stdout == "stuck pay\n"


@release
def test_result_names_the_approval_of_an_awaited_run(project):
    code = "import graft, flows\nprint(graft.run(flows.patient, id='p'))"
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with start_forked(
        [sys.executable, "-c", code], cwd=project.directory, env=environment(**RED), **options
    ) as program:
        try:
            assert program.stderr.readline() == "graft: run p is waiting: stuck/approval: approval: ship it?\n"
            run(project, "approve", "stuck", env={"COLOR": "blue"})
            assert program.communicate()[0] == "red v1 project\n"
        finally:
            program.kill()


@release
def test_result_raises_if_the_awaited_run_cannot_be_resumed_here(project):
    run(project, "run", "flows.py:listener", "--id", "l", code=3, env={"DB_HOST": "one"})
    code = """
        import graft.errors, flows
        try:
            graft.run(flows.sender, {"to": "l"})
        except graft.errors.RunConflict as error:
            print(error)
    """
    assert "run l was started with a different DB_HOST" in project.python(code, DB_HOST="two").stdout
