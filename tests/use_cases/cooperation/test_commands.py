"""Started runs under the local commands, in real processes."""

import json
import signal
import subprocess
import sys

import pytest

from graft.dispatch.environment_fingerprints import Fingerprint, FingerprintFiles
from tests.support.forking import start_forked
from tests.support.terminals import Program, Terminal, environment
from tests.use_cases.cooperation.steps import RED, SEEN, edit_flows, exists, kill_at, run, statuses, wait_for_file

release = pytest.mark.release


@pytest.mark.release
@pytest.mark.slow
def test_resuming_a_killed_starter_resumes_every_generation_with_its_code_and_directory(project):
    kill_at(project, "leaf.began", "run", "flows.py:top", "--gate", "go", "--id", "top")
    edit_flows(project)
    project.write("go", "")
    out, err = run(project, "resume", "--data", str(project.data), cwd=project.directory.parent)
    assert json.loads(out) == SEEN
    assert "resume top (top)" in err
    assert "output of leaf" in run(project, "logs", "leaf")[0]


@pytest.mark.release
def test_a_command_that_exits_first_says_how_to_resume_the_started_runs(project):
    _, err = run(project, "run", "flows.py:forget", "--count", "2", "--id", "f")
    assert "run f leaves 2 started runs unfinished: leaf0, leaf1; continue with `graft resume f`" in err
    project.write("go", "")
    _, err = run(project, "resume", "f", env={"COLOR": "blue"})
    assert err.count("differs in COLOR") == 1
    assert [project.read(f"leaf{n}.seen") for n in (0, 1)] == ["blue v1 project"] * 2
    assert "already finished" in run(project, "resume", "f", code=2)[1]


@release
def test_a_started_run_keeps_its_code_and_directory_after_its_starter_is_removed(project):
    run(project, "run", "flows.py:forget", "--id", "f")
    run(project, "rm", "f")
    edit_flows(project)
    project.write("go", "")
    out, _ = run(project, "resume", "leaf0", "--data", str(project.data), cwd=project.directory.parent)
    assert json.loads(out) == SEEN


@release
def test_fingerprints_that_a_crash_has_lost_are_inherited_again(project):
    kill_at(project, "leaf.began", "run", "flows.py:top", "--gate", "go", "--id", "top")
    files = FingerprintFiles(project.data)
    for run_id in ("middle", "leaf"):
        files.remove(run_id)
    project.write("go", "")
    out, _ = run(project, "resume", "leaf", "--data", str(project.data), cwd=project.directory.parent)
    assert json.loads(out) == SEEN


@release
def test_a_command_waits_for_a_started_run_that_will_signal_its_run(project):
    with Program("run", "flows.py:collector", "--gate", "go", cwd=project.directory, env=RED) as program:
        program.see("waiting for run reporter; `graft logs reporter --follow` shows its output")
        project.write("go", "")
        assert program.end() == 0
    assert json.loads(program.out) == SEEN


@release
def test_repeating_a_killed_command_resumes_the_runs_that_it_started(project):
    command = ("run", "flows.py:collector", "--gate", "go", "--id", "c")
    kill_at(project, "reporter.began", *command)
    project.write("go", "")
    assert json.loads(run(project, *command)[0]) == SEEN


@pytest.mark.release
def test_an_approval_in_an_awaited_run_ends_the_command_and_is_named(project):
    _, err = run(project, "run", "flows.py:patient", "--id", "p", code=3)
    assert "it depends on run stuck" in err
    assert "graft approve stuck/approval" in err
    assert "run p is unfinished; continue with `graft resume p`" in run(project, "approve", "stuck")[1]
    assert json.loads(run(project, "resume", "p")[0]) == SEEN


@release
def test_a_terminal_prompts_for_the_approval_of_an_awaited_run(project):
    with Terminal("run", "flows.py:patient", cwd=project.directory, env=RED) as terminal:
        terminal.see("approve? y, n")
        terminal.press("y\n")
        assert terminal.end() == 0
    assert "red v1 project" in terminal.text


@release
def test_an_uncertain_step_in_an_awaited_run_gives_its_exit_code(project):
    kill_at(project, "pay.began", "run", "flows.py:patient", "--how", "once", "--id", "p")
    _, err = run(project, "resume", "p", code=7)
    assert "graft resolve stuck/pay --did" in err


@release
def test_a_command_lets_the_once_step_of_a_started_run_finish(project):
    with Program("run", "flows.py:payer", "--id", "p", cwd=project.directory, env=RED) as program:
        program.see("waiting for the cleanup or the `once` steps of stuck")
        project.write("go", "")
        assert program.end() == 0
    assert not exists(project, "stuck.began")
    assert json.loads(run(project, "resume", "p")[0]) == SEEN


@release
@pytest.mark.parametrize("wait", ["true", "false"])
def test_a_flow_resumes_the_interrupted_run_that_it_messages(project, wait):
    run(project, "run", "flows.py:listener", "--id", "l", code=3)
    project.write("params.json", f'{{"to": "l", "wait": {wait}}}')
    _, err = run(project, "run", "flows.py:sender", "--params-file", "params.json", env=RED | {"HARMLESS": "1"})
    assert project.read("listener.seen") == "red v1 project"
    assert "run l continues in this command's environment, which differs in HARMLESS" in err


@release
def test_a_command_says_why_it_cannot_resume_the_run_that_it_waits_for(project):
    run(project, "run", "flows.py:listener", "--id", "l", code=3, env={"DB_HOST": "one"})
    _, err = run(project, "run", "flows.py:sender", "--to", "l", code=3, env={"DB_HOST": "two"})
    assert "run l was started with a different DB_HOST" in err
    assert "graft resume l" in err
    assert not exists(project, "listener.began")


@release
def test_runs_that_wait_for_each_other_end_the_command(project):
    for name, other in ("ab", "ba"):
        run(project, "run", "flows.py:circle", "--other", other, "--id", name, code=3)
    run(project, "signal", "a", "go", code=3)
    assert "it depends on run a" in run(project, "signal", "b", "go", code=3)[1]
    assert "in a cycle of runs" in run(project, "runs")[0] + run(project, "explain", "a")[0]


@release
def test_ctrl_c_cancels_an_owned_run_and_waits_for_its_cleanup(project):
    with Program("run", "flows.py:owner", cwd=project.directory, env=RED) as program:
        wait_for_file(project, "tidy.began")
        program.send(signal.SIGINT)
        wait_for_file(project, "cleanup.began")
        project.write("go", "")
        assert program.end() == 4
    assert list(statuses(project).values()) == ["cancelled"] * 2
    assert exists(project, "cleanup.seen")


@release
def test_cancelling_a_killed_starter_runs_the_cleanup_of_its_owned_run(project):
    kill_at(project, "tidy.began", "run", "flows.py:owner", "--id", "o")
    project.write("go", "")
    run(project, "cancel", "o", env=RED | {"HARMLESS": "1"})
    assert list(statuses(project).values()) == ["cancelled"] * 2
    assert project.read("cleanup.seen") == "red v1 project"


@release
def test_ctrl_c_leaves_a_run_with_an_id_resumable(project):
    with Program("run", "flows.py:middle", "--gate", "go", "--id", "m", cwd=project.directory, env=RED) as program:
        wait_for_file(project, "leaf.began")
        program.send(signal.SIGINT)
        assert program.end() == 4
    assert "run m leaves 1 started run unfinished: leaf; continue with `graft resume m`" in program.err


@release
def test_an_ephemeral_command_warns_that_started_runs_are_lost(project):
    assert "nothing of an ephemeral run can be resumed" in run(project, "run", "flows.py:forget", "--ephemeral")[1]


@release
def test_an_owner_does_not_stay_for_its_started_runs_because_another_command_has_called(project):
    with Program("run", "flows.py:middle", "--gate", "never", "--id", "m", cwd=project.directory, env=RED) as program:
        wait_for_file(project, "leaf.began")
        run(project, "cancel", "m")
        assert program.end() == 4
    assert "graft resume m" in program.err


@release
def test_a_queued_run_gets_the_environment_of_a_starter_that_is_gone_by_its_first_step(project):
    holder = project.start("run", "flows.py:exclusive", "--name", "holder", "--gate", "go", COLOR="blue")
    wait_for_file(project, "holder.began")
    run(project, "run", "flows.py:enqueue", "--id", "e")
    run(project, "rm", "e")
    edit_flows(project)
    project.write("go", "")
    assert holder.end() == 0
    assert project.read("queued.seen") == SEEN["result"]


@release
def test_a_command_names_the_interrupted_run_behind_which_its_awaited_run_is_queued(project):
    kill_at(project, "holder.began", "run", "flows.py:exclusive", "--name", "holder", "--gate", "go", "--id", "holder")
    assert (
        "run holder, which holds the key" in run(project, "run", "flows.py:enqueue", "--wait", "--id", "e", code=3)[1]
    )
    code = "import graft\ngraft.get_run('e').result(timeout=600)"
    with start_forked(
        [sys.executable, "-c", code], cwd=project.directory, env=environment(**RED), stderr=subprocess.PIPE, text=True
    ) as program:
        try:
            assert program.stderr.readline() == "graft: run e is waiting: run holder, which is interrupted\n"
        finally:
            program.kill()


@release
def test_many_started_runs_share_the_host_of_their_starter(project):
    project.start("run", "flows.py:leaf", "--gate", "never", COLOR="blue")
    wait_for_file(project, "leaf.began")
    assert json.loads(run(project, "run", "flows.py:many", "--count", "200")[0]) == {"result": 1}


def test_inherited_fingerprints_share_the_sync_that_precedes_a_removal(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr("graft.dispatch.environment_fingerprints.sync_directory", synced.append)
    files = FingerprintFiles(tmp_path)
    fingerprint = Fingerprint(b"salt", {})
    files.write("starter", fingerprint)
    for number in range(100):
        files.write(f"child{number}", fingerprint, sync=False)
    directory = tmp_path / "environments"
    assert synced == [tmp_path, directory]
    files.remove("starter")
    files.remove("child0")
    assert synced == [tmp_path, directory, directory]
    assert files.read("child1") == fingerprint
