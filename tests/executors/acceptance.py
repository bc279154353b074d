"""End-to-end tests that every executor passes through the command line.

Subclass `Acceptance` and define a fixture `engine` that returns an `Engine`. Its jobs must run on this machine, where
the tests observe their processes and side effects.
"""

import json
import secrets
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import contextmanager
from pathlib import Path

import pytest
from attrs import Factory, frozen

from graft.api.exit_codes import CANCELLED, FAILED
from tests.examples.test_etl import OUTPUTS
from tests.support.plugins import EXAMPLE, install_plugins
from tests.support.processes import marked, state
from tests.support.terminals import COMMAND, Program, environment
from tests.support.waiting import until_sync

TIMEOUT_SECONDS = 240
# In flows, @HERE is the directory of the test, and @HOLD blocks until `Project.release`.
HOLD = "while [ -e @HERE/hold ]; do sleep 0.1; done"
HELD = """
outputs.answer = "${ work.out }"
[nodes.work]
executor = "remote"
effect = "once"
output = "json"
run = "echo first >&2; echo work >> @HERE/calls; @HOLD; echo second >&2; echo 42; touch @HERE/done"
"""
WITH_CHILD = """
[nodes.work]
executor = "remote"
run = "(@HOLD) & echo $$ $! >> @HERE/calls; wait"
"""


# CI runs this test on every engine, and the others only on the example plug-in. See `IN_CI` in conftest.py.
CRASH_TEST = "test_a_job_runs_once_despite_a_crash_at_submission[after]"


@frozen
class Engine:
    """A running engine.

    Attributes:
        settings: The table `[executors.NAME]`. `store` defaults to a temporary directory, and None omits a key.
        variables: Additional environment variables for Graft.
        dump: Returns the specs of all jobs, as other users of the engine could see them.
    """

    settings: dict
    variables: dict = Factory(dict)
    dump: Callable[[], str] = lambda: ""


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{toml(key)} = {toml(item)}" for key, item in value.items() if item is not None) + "}"
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(toml, value))}]"
    return json.dumps(value, default=str, ensure_ascii=False)


def is_alive(pid):
    try:
        return state(pid) not in "ZX"
    except OSError:
        return False


class Project:
    """A flow directory that defines the executor `remote`."""

    def __init__(self, root, engine):
        self.root, self.directory, self.engine = root, root / "project", engine
        self.directory.mkdir()
        self.variables = engine.variables | {
            "PYTHONPATH": install_plugins(root / "site", crashing="crashing_executor"),
            "WRAPPED_EXECUTOR": engine.settings["type"],
            "CRASH_DIRECTORY": str(root),
        }
        shutil.copy(Path(__file__).with_name("crashing_executor.py"), root / "site")
        (root / "hold").touch()
        (root / "calls").touch()
        self.configure()

    def configure(self, **overrides):
        self.settings = {"store": str(self.root / "store")} | self.engine.settings | overrides
        (self.directory / "graft.toml").write_text(f"executors.remote = {toml(self.settings)}\n")

    def write(self, text, name="flow.toml"):
        (self.directory / name).write_text(text.replace("@HOLD", HOLD).replace("@HERE", str(self.root)))

    def release(self):
        (self.root / "hold").unlink(missing_ok=True)

    def calls(self):
        return (self.root / "calls").read_text().split()

    def job_files(self):
        """Return what jobs have left in the default store, apart from their shared inputs."""
        return [path for path in (self.root / "store").glob("*/*/*") if ".shared" not in str(path)]

    def start(self, *arguments):
        return Program(*arguments, cwd=self.directory, env=self.variables)

    def wait(self, program, condition):
        """Wait for a condition, and fail early if the program exits."""
        until_sync(lambda: condition() or not is_alive(program.pid), TIMEOUT_SECONDS)
        assert condition(), (program.end(), program.err)

    def finish(self, program, code=0):
        """Wait for a program with little output, check its exit code and return its stdout."""
        until_sync(lambda: not is_alive(program.pid), TIMEOUT_SECONDS)
        status = program.end()
        assert status == code, f"exit code {status}:\n{program.err}"
        return program.out

    def graft(self, *arguments, code=0):
        with self.start(*arguments) as program:
            return self.finish(program, code)

    def show(self):
        """Return the record of the run `r`, followed by those of its steps."""
        return [json.loads(line) for line in self.graft("show", "r", "--json").splitlines()]

    @contextmanager
    def running(self, flow):
        """Start the run `r`, and wait until a step records a call."""
        self.write(flow)
        with self.start("run", "flow.toml", "--id", "r") as program:
            self.wait(program, self.calls)
            yield program


def run_into_timeout(project):
    """Let a step with a child time out. Its timeout also covers its start, so it grows until the step gets that far."""
    for seconds in (1, 8, 64):
        project.write(f'{WITH_CHILD}timeout = "{seconds}s"')
        project.graft("run", "flow.toml", "--id", "r", code=FAILED)
        if project.calls():
            return
        project.graft("rm", "r")


class WithProject:
    @pytest.fixture
    def project(self, engine, tmp_path_factory):
        project = Project(tmp_path_factory.mktemp("e2e"), engine)
        yield project
        project.release()


class Acceptance(WithProject):
    @pytest.mark.parametrize("when", ["before", "after"])
    def test_a_job_runs_once_despite_a_crash_at_submission(self, project, when):
        project.configure(type="crashing")
        project.write(HELD)
        project.release()
        (project.root / f"crash-{when}").touch()
        project.graft("run", "flow.toml", "--id", "r", code=-signal.SIGKILL)
        assert json.loads(project.graft("resume", "r")) == {"answer": 42}
        assert project.calls() == ["work"], project.calls()
        assert not project.job_files(), project.job_files()

    def test_a_running_job_is_reattached_and_its_log_is_followed(self, project):
        followed = project.root / "followed"
        with (
            project.running(HELD) as run,
            followed.open("w") as file,
            subprocess.Popen(
                [*COMMAND, "logs", "-f", "r", "work"], cwd=project.directory, env=environment(), stdout=file
            ) as follower,
        ):
            try:
                project.wait(run, lambda: "first" in followed.read_text())
            finally:
                follower.kill()
        # Leaving the block has killed Graft.
        with project.start("resume", "r") as resumed:
            project.wait(resumed, lambda: project.show()[0]["status"] == "running")
            project.release()
            assert json.loads(project.finish(resumed)) == {"answer": 42}
        assert project.calls() == ["work"], project.calls()
        log = project.graft("logs", "r", "work")
        assert (log.count("first"), log.count("second")) == (1, 1), log

    @pytest.mark.parametrize("cause", ["cancel", "timeout", pytest.param("sibling", marks=pytest.mark.release)])
    def test_the_process_group_is_gone_when_the_run_ends(self, project, cause):
        addition = {
            "cancel": "",
            "sibling": '[nodes.sibling]\nrun = "until [ -s @HERE/calls ]; do sleep 0.1; done; exit 7"',
        }
        if cause == "timeout":
            run_into_timeout(project)
        else:
            with project.running(WITH_CHILD + addition[cause]) as run:
                if cause == "cancel":
                    project.graft("cancel", "r")
                project.finish(run, CANCELLED if cause == "cancel" else FAILED)
        assert [is_alive(pid) for pid in project.calls()] == [False, False], project.calls()
        step = next(step for step in project.show()[1:] if step["path"] == "work")
        assert step["error"]["type"] == "timeout" if cause == "timeout" else step["status"] == "cancelled", step
        assert not project.job_files(), project.job_files()

    def test_a_job_gets_only_its_own_secrets_and_reveals_none(self, project):
        mine, other = secrets.token_hex(12), secrets.token_hex(12)
        project.variables |= {"MY_TOKEN": mine, "OTHER_TOKEN": other}
        flow = """
        secrets = { mine = { env = "MY_TOKEN" }, other = { env = "OTHER_TOKEN" } }
        [nodes.work]
        executor = "remote"
        env.TOKEN = "${ secrets.mine }"
        run = "env > @HERE/environment; echo token is $TOKEN >&2; echo work >> @HERE/calls; @HOLD"
        [nodes.local]
        env.TOKEN = "${ secrets.other }"
        run = "true"
        """
        with project.running(flow) as run:
            files = [*(project.root / "store").rglob("*"), *project.directory.rglob("*")]
            visible = {str(path): read_if_file(path) for path in files}
            visible |= {"job specs": project.engine.dump(), "command lines": str(marked(mine))}
            project.release()
            project.finish(run)
        visible["log"] = project.graft("logs", "r")
        assert "token is" in visible["log"]
        leaks = [location for location, text in visible.items() if mine in text or other in text]
        assert not leaks, leaks
        received = (project.root / "environment").read_text()
        assert f"TOKEN={mine}" in received.splitlines()
        assert other not in received, "the job inherited the secret of another step"

    @pytest.mark.release
    def test_the_etl_example_gives_its_local_outputs(self, project):
        project.configure(shared_filesystem=False)
        shutil.copytree(EXAMPLE.with_name("etl"), project.directory, dirs_exist_ok=True)
        outputs = project.graft("run", "etl.py", "--id", "r", "--executor", "remote")
        assert json.loads(outputs) == OUTPUTS, outputs
        assert "revenue.parquet" in project.graft("artifacts", "r")


def read_if_file(path):
    try:
        return path.read_text(errors="replace") if path.is_file() else ""
    except FileNotFoundError:
        return ""
