"""A local run uses its caller's environment and interpreter, whichever process owns the data directory."""

import json
import os
import signal
import site
import subprocess
import sys
import textwrap
import venv
from contextlib import contextmanager

import pytest

from graft.storage.lock import read_lock_owner
from tests.support.matrices import release_except
from tests.support.terminals import Program, environment, graft_process
from tests.support.waiting import until_sync

BLOCK = "run = 'touch \"started-$STAGE\"; until test -e go; do sleep 0.05; done'"
APPROVAL = 'wait = "approval"\nask = "Continue?"'
RECORD = "run = 'echo \"${STAGE:-unset}\" >> seen'"
SCHEDULE = '[[schedules]]\ncron = "0 2 1 1 *"\ntz = "UTC"'


class Project:
    def __init__(self, path):
        self.path = path

    def write(self, name, text):
        (self.path / name).write_text("graft = 1\n" * name.endswith(".toml") + textwrap.dedent(text))

    def flow(self, first="value = 1", extra=""):
        head = 'name = "flow"\ntake_turns = false'
        self.write("flow.toml", f'{head}\n[nodes.a]\n{first}\n[nodes.b]\nneeds = ["a"]\n{RECORD}\n{extra}')

    def graft(self, stage, command, code=0, **env):
        result = graft_process(*command.split(), cwd=self.path, env={"STAGE": stage, **env})
        assert result[0] == code, result
        return result[1] + result[2]

    def start(self, stage, command, **env):
        return Program(*command.split(), cwd=self.path, env={"STAGE": stage, **env})

    def wait_for(self, name):
        until_sync((self.path / name).exists)

    def release(self):
        (self.path / "go").touch()

    def seen(self, count=0):
        file = self.path / "seen"
        file.touch()
        until_sync(lambda: len(file.read_text().split()) >= count)
        return file.read_text().split()

    @contextmanager
    def owner(self, kind="run"):
        """Own the directory with STAGE=prod. Leaving the block kills the owner."""
        self.write("slow.toml", '[nodes.slow]\nrun = "sleep 300"')
        serve = "serve --plaintext --data .graft --listen 127.0.0.1:0 --name local --founder local"
        serve += " --set resources.worker_processes=1 --set engine.lease=60s"
        with self.start("prod", serve if kind == "serve" else "run slow.toml", ONLY_PROD="1") as program:
            program.see("joined the cluster" if kind == "serve" else "slow")
            yield program

    def crash(self, stage="staging"):
        with self.start(stage, "run flow.toml --id r"):
            self.wait_for(f"started-{stage}")


@pytest.fixture
def project(tmp_path):
    yield Project(tmp_path)
    daemon = read_lock_owner(tmp_path / ".graft" / "lock")
    if daemon is not None and daemon.is_alive():
        os.kill(daemon.pid, signal.SIGKILL)


@pytest.mark.parametrize("kind", ["run", "serve"])
def test_every_kind_of_step_has_the_callers_variables(project, kind):
    project.write(
        "steps.py",
        """
        import os
        def record():
            with open("seen", "a") as file:
                file.write(os.environ["STAGE"] + os.environ.get("ONLY_PROD", "") + "\\n")
        """,
    )
    project.write("sub.toml", f"[nodes.inner]\n{RECORD}")
    project.write(
        "flow.toml",
        f"""
        [secrets]
        token = {{ env = "TOKEN" }}
        [nodes.shell]
        {RECORD}
        undo = {{ {RECORD} }}
        [nodes.thread]
        python = "steps:record"
        for_each = "${{ [1, 2] }}"
        [nodes.process]
        python = "steps:record"
        executor = "process"
        [nodes.sub]
        flow = "sub.toml"
        [nodes.secret]
        needs = ["shell", "thread", "process", "sub"]
        run = 'echo "${{GIVEN%%-*}}" >> seen; exit 1'
        env = {{ GIVEN = "${{ secrets.token }}" }}
        [finally.cleanup]
        {RECORD}
        [on.failure]
        {RECORD}
        """,
    )
    with project.owner(kind):
        project.graft("staging", "run flow.toml", 1, TOKEN="staging-5ecret", NOT_UTF8="\udcff")
        assert project.seen(9) == ["staging"] * 9
    stored = [file.read_bytes() for file in (project.path / ".graft").rglob("*") if file.is_file()]
    assert not any(b"5ecret" in content for content in stored)


def test_steps_use_the_callers_virtualenv_and_its_current_packages(project):
    prefix = project.path / "venv"
    venv.create(prefix, symlinks=True)
    (packages,) = prefix.glob("lib/*/site-packages")
    (packages / "outer.pth").write_text(f"import site; site.addsitedir({site.getsitepackages()[0]!r})")
    project.write("flow.toml", '[nodes.a]\npython = "installed:info"\n[outputs]\ninfo = "${ a.out }"')
    with project.owner():
        for version in (1, 22):
            source = f"import os, sys\ndef info(): return [sys.prefix, {version}, os.umask(0o027)]"
            (packages / "installed.py").write_text(source)
            command = [prefix / "bin/python", "-m", "graft", "run", "flow.toml"]
            output = subprocess.check_output(command, cwd=project.path, umask=0o027)
            assert json.loads(output) == {"info": [str(prefix), version, 0o027]}


@pytest.mark.release
def test_client_environment_is_used_even_if_not_sent(project):
    project.flow()
    script = """if True:
        import os, trio, graft
        from graft.use_cases.flows.loading import compile_flow
        async def main(plan):
            async with graft.Client("unix:.graft/socket") as client:
                for _ in range(2):  # the second start uses a stream
                    await client.start(plan, base=os.getcwd())
        trio.run(main, compile_flow("flow.toml").plan)
    """
    with project.owner():
        subprocess.run([sys.executable, "-c", script], cwd=project.path, env=environment(STAGE="staging"), check=True)
        assert project.seen(2) == ["staging"] * 2


def test_each_waiting_command_keeps_its_environment_when_the_owner_dies(project):
    project.flow(BLOCK)
    with project.owner() as owner, project.start("x", "run flow.toml") as x, project.start("y", "run flow.toml") as y:
        project.wait_for("started-x")
        project.wait_for("started-y")
        owner.send(signal.SIGKILL)
        project.release()
        assert (x.end(), y.end()) == (0, 0)
    assert sorted(project.seen()) == ["x", "y"]


@pytest.mark.parametrize("kind", release_except(["run", "serve"], in_ci={0}))
def test_after_a_crash_a_run_waits_for_resume(project, kind):
    project.flow(f"{BLOCK}\neffect = 'once'\ncheck = {{ {RECORD} }}")
    project.crash()
    with project.owner(kind):
        assert "interrupted" in project.graft("other", "show r")
        assert "warning" not in project.graft("staging", "resume r")
    assert project.seen() == ["staging"] * 2


def test_after_a_crash_a_hook_waits_for_resume(project):
    project.flow(extra=f"[on.success]\n{BLOCK}")
    project.crash()
    project.release()
    with project.owner():
        assert "differs in STAGE" in project.graft("other", "resume r~1")
    assert sorted(file.name for file in project.path.glob("started-*")) == ["started-other", "started-staging"]


@pytest.mark.release
def test_a_run_cancelled_by_a_newer_one_does_not_clean_up_in_its_environment(project):
    project.flow(BLOCK, f'[concurrency]\nkey = "k"\nwhen_full = "cancel_running"\n[finally.cleanup]\n{RECORD}')
    project.crash()
    project.release()
    project.graft("prod", "run flow.toml", 3)
    project.graft("staging", "resume r", 4)
    assert project.seen() == ["staging"]


@pytest.mark.parametrize(
    ("first", "code", "command"),
    release_except(
        [
            (APPROVAL, 3, "approve r"),
            (f"{APPROVAL}\n[on.failure]\n{RECORD}", 3, "reject r"),
            (f"{APPROVAL}\n[finally.cleanup]\n{RECORD}", 3, "cancel r"),
            ('wait = "signal"\nsignal = "go"', 3, "signal r go"),
            ('run = "test -e go"', 1, "retry r"),
            ('run = "false"', 1, "upgrade r --to flow.toml"),
        ],
        in_ci={0, 4},
    ),
    ids=["approve", "reject", "cancel", "signal", "retry", "upgrade"],
)
def test_command_continues_run_in_callers_environment(project, first, code, command):
    project.flow(first)
    project.graft("staging", "run flow.toml --id r --no-wait", code)
    if command.startswith("upgrade"):
        project.flow()
    project.release()
    with project.owner():
        assert "warning" not in project.graft("staging", command)
        assert project.seen(1) == ["staging"]


@pytest.mark.release
def test_resolve_continues_run_in_callers_environment(project):
    project.flow(f"{BLOCK}\neffect = 'once'\noutput = 'none'")
    project.crash()
    with project.owner():
        project.graft("staging", "resolve r/a --did")
        assert project.seen(1) == ["staging"]


def test_an_active_run_keeps_its_environment(project):
    project.flow(APPROVAL)
    with project.owner():
        project.graft("staging", "run flow.toml --id r", 3)
        project.graft("other", "run flow.toml --id r", 3)
        for command in ("pause r", "approve r", "unpause r"):
            project.graft("other", command)
        assert project.seen(1) == ["staging"]


def test_an_approval_cannot_change_a_variable_that_a_remaining_step_uses(project):
    project.flow(
        APPROVAL, "[finally.own]\nrun = 'echo $EDITOR'\nenv = { EDITOR = 'b' }\n[nodes.early]\nrun = 'echo $EDITOR'"
    )
    project.graft("staging", "run flow.toml --id r", 3, EDITOR="early")
    assert "started with a different STAGE," in project.graft("prod", "approve r", 2)
    assert "differs in EDITOR" in project.graft("staging", "approve r")
    assert project.seen() == ["staging"]


def test_backfill_and_trigger_do_not_use_the_environment_of_another_run(project):
    project.flow(extra=SCHEDULE)
    with project.owner():
        assert "server's configured environment" in project.graft("other", "schedule add flow.toml")
        project.graft("staging", "backfill flow.toml --from 2020-01-01 --to 2021-01-01")
        project.graft("staging", "schedule trigger flow")
        assert project.seen(3) == ["staging"] * 3


def test_schedules_do_not_inherit_from_a_detached_run(project):
    project.flow(extra=SCHEDULE)
    project.graft("other", "schedule add flow.toml")
    assert "only a basic environment" in project.graft("prod", "run flow.toml --detach")
    project.seen(1)
    project.graft("other", "schedule trigger flow")
    project.seen(2)
    project.graft("nightly", "schedule add flow.toml --detach")
    project.graft("other", "schedule trigger flow")
    assert project.seen(3) == ["prod", "unset", "nightly"]


def test_remote_runs_use_the_servers_environment_including_its_proxies(project, monkeypatch):
    project.flow("run = 'echo $https_proxy $NO_PROXY >> seen'")
    monkeypatch.setenv("https_proxy", "http://proxy.invalid")
    monkeypatch.setenv("NO_PROXY", "internal.invalid")
    with project.owner("serve") as server:
        project.graft("staging", "run flow.toml --server unix:.graft/socket --no-bundle")
        assert project.seen() == ["http://proxy.invalid", "internal.invalid", "unset"]
        assert "scheduled and remote runs use the server's configured environment" in server.err
