"""Jobs through outages, restores, upgrades and failovers, with real Graft processes."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from graft.api.exit_codes import CANCELLED, FAILED, INTERRUPTED, UNCERTAIN
from graft.client import Client
from tests.chaos.fleet import free_port
from tests.executors.acceptance import HELD, TIMEOUT_SECONDS, WITH_CHILD, Engine, Project, is_alive
from tests.support.forking import forked
from tests.support.plugins import install_plugins
from tests.support.terminals import environment
from tests.support.waiting import until, until_sync

pytestmark = pytest.mark.slow


@pytest.fixture
def project(tmp_path_factory):
    root = tmp_path_factory.mktemp("jobs")
    project = Project(root, Engine({"type": "outage", "directory": str(root / "engine")}))
    install_plugins(root / "site", outage="outage_executor", crashing="crashing_executor")
    shutil.copy(Path(__file__).with_name("outage_executor.py"), root / "site")
    yield project
    project.release()


def work(project, *options):
    lines = map(json.loads, project.graft("show", "r", "--json", *options).splitlines())
    return next(line for line in lines if line.get("path") == "work")


def engine_jobs(project):
    return list((project.root / "engine" / "processes").glob("*/*"))


def graft_and_clean_up(project, *arguments):
    """Run a command that waits for the jobs of earlier processes to be removed, instead of giving up after seconds."""
    program = (
        "import sys; from graft.cli import main; from graft.dispatch.jobs import runner; "
        f"runner.EXIT_SECONDS = runner.SHORT_EXIT_SECONDS = {TIMEOUT_SECONDS}; sys.exit(main())"
    )
    options = {"cwd": project.directory, "env": environment() | project.variables, "stdin": subprocess.DEVNULL}
    subprocess.run(forked([sys.executable, "-c", program, *arguments]), check=True, **options)


def run_into_outage(project, flow):
    project.configure(confirm_timeout="500ms")
    with project.running(flow) as run:
        (project.root / "outage").touch()
        project.finish(run, UNCERTAIN)
    assert work(project)["status"] == "uncertain"
    (project.root / "outage").unlink()
    project.configure()


@pytest.mark.release
def test_late_outcome_counts_and_a_restored_backup_does_not_repeat_it(project):
    run_into_outage(project, HELD + 'check.run = "false"')
    assert "connection refused" in project.graft("explain", "r")
    project.graft("backup", "../backup")
    project.release()
    assert json.loads(project.graft("resume", "r")) == {"answer": 42}
    project.graft("restore", "../backup", "../copy")
    project.graft("resume", "r", "--data", "../copy", code=UNCERTAIN)
    with project.start("cancel", "r", "--data", "../copy") as cancel:
        cancel.end()
    assert "no longer in the job store" in work(project, "--data", "../copy")["reason"]
    assert (project.calls(), engine_jobs(project)) == (["work"], [])


@pytest.mark.release
def test_job_of_a_resolved_step_is_removed(project):
    run_into_outage(project, WITH_CHILD)
    graft_and_clean_up(project, "resolve", "r/work", "--did")
    assert not any(map(is_alive, project.calls()))
    assert not engine_jobs(project)


def run_locally(project):
    project.write('[nodes.a]\nrun = "true"', "local.toml")
    graft_and_clean_up(project, "run", "local.toml")


@pytest.mark.release
def test_orphan_of_a_crash_is_removed_but_an_interrupted_job_is_not(project):
    project.configure(type="crashing")
    with project.running(WITH_CHILD):
        interrupted = engine_jobs(project)
    (project.root / "crash-clean-up").touch()
    project.write('[nodes.a]\nexecutor = "remote"\nrun = "true"', "other.toml")
    project.graft("run", "other.toml", code=-signal.SIGKILL)
    assert len(engine_jobs(project)) == 2
    run_locally(project)
    assert engine_jobs(project) == interrupted
    assert all(map(is_alive, project.calls()))


@pytest.mark.release
def test_orphan_of_a_removed_run_is_stopped(project):
    run_into_outage(project, WITH_CHILD)
    (project.root / "outage-connect").touch()
    project.graft("resolve", "r/work", "--did")
    project.graft("rm", "r")
    assert all(map(is_alive, project.calls()))
    (project.root / "outage-connect").unlink()
    run_locally(project)
    assert not any(map(is_alive, project.calls()))
    assert (engine_jobs(project), project.job_files()) == ([], [])


@pytest.mark.release
def test_timeout_keeps_running_during_a_handover(project):
    project.configure(type="crashing")
    (project.root / "crash-after").touch()
    project.write(WITH_CHILD + 'timeout = "1s"')
    project.graft("run", "flow.toml", "--id", "r", code=-signal.SIGKILL)
    (job,) = engine_jobs(project)
    until_sync((job / "exit_code").exists, TIMEOUT_SECONDS)
    processes = project.calls()
    assert not any(map(is_alive, processes))
    project.release()  # another start would succeed
    project.graft("resume", "r", code=FAILED)
    assert (work(project)["error"]["type"], project.calls()) == ("timeout", processes)


@pytest.mark.parametrize(
    "outage",
    ["outage", *(pytest.param(name, marks=pytest.mark.release) for name in ("outage-connect", "outage-store"))],
)
@pytest.mark.release
def test_unreachable_executor_is_reported_once_and_ctrl_c_cancels(project, outage):
    project.configure(store=None)
    (project.root / outage).touch()
    project.write(WITH_CHILD + "for_each = [1, 2, 3]")
    with project.start("run", "flow.toml") as run:
        run.see("connection refused")
        run.send(signal.SIGINT)
        project.finish(run, CANCELLED)
    assert run.err.count("cannot reach the executor remote (retrying for up to 10m") == 1
    assert not project.calls()


@pytest.mark.release
def test_other_runs_leave_an_interrupted_job_alone_until_it_is_cancelled(project):
    with project.running(WITH_CHILD) as run:
        (project.root / "outage").touch()
        run.send(signal.SIGINT)
        run.see("work  cancelling")
        run.send(signal.SIGINT)
        project.finish(run, INTERRUPTED)
    (project.root / "outage").unlink()
    assert "`graft cancel r` stops them" in run.err
    project.write(
        '[nodes.a]\nexecutor = "remote"\ncache = "1h"\neffect = "pure"\nrun = "echo a >> @HERE/other"', "other.toml"
    )
    for options in ((), (), ("--ephemeral", "--id", "r")):
        project.graft("run", "other.toml", *options)
    assert (project.root / "other").read_text().split() == ["a", "a"]
    assert all(map(is_alive, project.calls()))
    project.graft("cancel", "r")
    assert not any(map(is_alive, project.calls()))
    assert not engine_jobs(project)


@pytest.mark.release
def test_guest_runs_a_job_and_an_upgrade_replaces_an_interrupted_one(project):
    project.configure(pass_environment=["WHO"])
    with project.running(WITH_CHILD):
        project.variables["WHO"] = "guest"
        project.write('outputs.who = "${ a.out }"\n[nodes.a]\nrun = "echo $WHO"', "other.toml")
        assert json.loads(project.graft("run", "other.toml", "--executor", "remote")) == {"who": "guest"}
    project.write('[nodes.work]\nexecutor = "remote"\nrun = "true"')
    project.graft("upgrade", "r", "--to", "flow.toml")
    assert not any(map(is_alive, project.calls()))


@pytest.mark.release
def test_ephemeral_run_stops_its_job_on_exit(project):
    project.configure(confirm_timeout="500ms")
    project.write(WITH_CHILD)
    with project.start("run", "flow.toml", "--id", "r", "--ephemeral") as run:
        project.wait(run, project.calls)
        (project.root / "outage").touch()
        run.see("work  uncertain")
        (project.root / "outage").unlink()
        project.finish(run, UNCERTAIN)
    assert run.err.count("if this --ephemeral run is killed, its jobs on remote will be left running") == 1
    assert not any(map(is_alive, project.calls()))
    assert not engine_jobs(project)


@pytest.mark.release
def test_every_attempt_item_undo_and_generation_gets_its_own_job(project):
    project.write("""
        [nodes.work]
        executor = "remote"
        for_each = [1, 2]
        resources = { cpu = 512 }
        run = "echo work >> @HERE/calls"
        undo.run = "echo undo >> @HERE/calls"
        [nodes.last]
        executor = "remote"
        needs = ["work"]
        retry = { attempts = 2, initial = "1ms" }
        run = "echo last >> @HERE/calls; test ! -e @HERE/hold"
    """)
    project.graft("run", "flow.toml", "--id", "r", code=FAILED)
    project.release()
    project.graft("retry", "r")
    assert " ".join(project.calls()) == "work work last last undo undo work work last"
    assert not engine_jobs(project)


async def wait_for_handover(address, previous):
    """Wait until the step belongs to a member other than `previous`, and return that member."""

    async def successor():
        (step,) = (await client.get("r", stale=True)).steps
        return step.member != previous and step.member

    async with Client(address) as client:
        return await until(successor, TIMEOUT_SECONDS)


@pytest.mark.release
def test_job_survives_a_frozen_a_stopped_and_a_killed_member(project):
    addresses = {name: f"127.0.0.1:{free_port()}" for name in "abc"}
    common = ["--config", "graft.toml", "--plaintext"]
    common += [word for name, address in addresses.items() for word in ("--founder", name, "--peer", address)]

    def serve(name):
        options = ("--name", name, "--data", f"../{name}", "--listen", addresses[name])
        return stack.enter_context(project.start("serve", *options, *common))

    def via_other(name):
        return "--server", next(address for other, address in addresses.items() if other != name)

    def successor(name):
        return trio.run(wait_for_handover, via_other(name)[1], name)

    with ExitStack() as stack:
        members = {name: serve(name) for name in addresses}
        for member in members.values():
            member.see("joined the cluster")
        project.write(HELD)
        project.graft("run", "flow.toml", "--id", "r", "--detach", *via_other(""))
        until_sync(project.calls, TIMEOUT_SECONDS)
        frozen, (job,) = successor(""), engine_jobs(project)
        until_sync(lambda: f"job {job.name} on remote is running" in project.graft("explain", "r", *via_other(frozen)))
        os.kill(members[frozen].pid, signal.SIGSTOP)
        stopped = successor(frozen)
        os.kill(members[frozen].pid, signal.SIGCONT)
        members[frozen].see("lease expired")
        members[stopped].send(signal.SIGTERM)
        project.finish(members[stopped])
        killed = successor(stopped)
        serve(stopped).see("joined the cluster")
        os.kill(members[killed].pid, signal.SIGKILL)
        successor(killed)
        project.release()
        until_sync(lambda: not engine_jobs(project), TIMEOUT_SECONDS)
        step = work(project, *via_other(killed))
        assert (step["status"], step["attempt"], project.calls()) == ("succeeded", 1, ["work"])


@pytest.mark.release
def test_services_run_inside_the_job(project):
    project.write("""
    outputs.directory = "${ work.out }"
    [nodes.work]
    executor = "remote"
    run = 'cat "$SERVICE_DB_DIR/up"'
    services.db.run = 'echo $$ >> @HERE/calls; echo "$SERVICE_DB_DIR" > "$SERVICE_DB_DIR/up"; @HOLD'
    services.db.ready = 'test -s "$SERVICE_DB_DIR/up"'
    """)
    assert not Path(json.loads(project.graft("run", "flow.toml"))["directory"]).exists()
    assert [is_alive(pid) for pid in project.calls()] == [False]


def test_store_without_conditional_writes_is_refused_only_for_once_steps(project):
    project.configure(store=None)
    (project.root / "unconditional-store").touch()
    project.write("""
    [nodes]
    build = { executor = "remote", run = "echo build >> @HERE/calls" }
    work = { executor = "remote", run = "echo work >> @HERE/calls", effect = "once", needs = ["build"] }
    """)
    project.graft("run", "flow.toml", "--id", "r", code=FAILED)
    assert project.calls() == ["build"]
    assert "ignores conditional writes" in json.dumps(work(project))
