"""A member with TLS keeps its own user and its proxy password from the namespaces outside `default`."""

import os
from functools import partial

import pytest

from graft.api.deployed_flows import package_flow
from graft.api.starts import Start
from graft.client import Client
from graft.errors import UsageError
from graft_dsl import compile_file
from tests.apps.attached import open_workers
from tests.apps.depot import app, fresh_world  # noqa: F401
from tests.member.server.harness import Field, lazy_hosts  # noqa: F401
from tests.support.plugins import install_plugins
from tests.support.teams import open_teams

pytestmark = pytest.mark.slow

NO_USER = {"resources.worker_user": "", "engine.lease": "120s"}
OWN_USER = NO_USER | {"resources.worker_user": str(os.geteuid())}
LOCAL = "outputs.o = '${ a.out }'\nnodes.a.run = 'echo local'"
JOB = "outputs.o = '${ a.out }'\nnodes.a = { run = 'echo job', executor = 'hpc' }"
REFUSAL = "the namespace team has no worker user"


class Member:
    def __init__(self, root):
        self.field, self.root, self.directory = Field(root, "a"), root, root / "flow"
        self.directory.mkdir()

    def open(self, settings):
        return self.field.open("a", ["a"], **settings)

    def client(self, namespace="team"):
        return Client(f"unix:{self.root}/a/socket", namespace=namespace)

    def compile(self, text):
        (self.directory / "flow.toml").write_text(f"graft = 1\nname = 'f'\n{text}")
        return compile_file(self.directory / "flow.toml")

    async def deploy(self, client, text):
        request, contents = package_flow(self.compile(text))
        await client.send_files(contents)
        await client.deploy(request)

    async def run(self, text, namespace="team"):
        async with self.client(namespace) as client:
            view = await client.wait(await client.start(self.compile(text).plan, bundle=self.directory))
        return view.outputs["o"] if view.status == "succeeded" else str(view.error)


@pytest.fixture
def member(tmp_path):
    return Member(tmp_path)


async def test_only_local_steps_outside_default_are_refused(member, tmp_path, monkeypatch):
    for path in install_plugins(tmp_path / "site").split(os.pathsep):
        monkeypatch.syspath_prepend(path)
    settings = NO_USER | {"executors.hpc.type": "detached"}
    async with member.open(settings), member.client() as client:
        for text in (
            LOCAL,
            "nodes.a.http = { url = 'http://127.0.0.1:1' }",
            "nodes.a = { run = 'true', executor = 'hpc', undo = { run = 'true', executor = 'thread' } }",
        ):
            with pytest.raises(UsageError, match=REFUSAL) as caught:
                await member.run(text)
            assert "`resources.worker_user`" in caught.value.hint
        with pytest.raises(UsageError, match=REFUSAL):
            await member.deploy(client, LOCAL)
        with pytest.raises(UsageError, match=REFUSAL):  # The member would read the files that it sends to the job.
            await client.start(member.compile(JOB).plan, base=member.directory)
        assert await member.run(LOCAL, "default") == "local"
        assert await member.run(JOB) == "job"
        assert await member.run("outputs.o = '${ a.out }'\nnodes.a.value = 1") == 1
        await member.deploy(client, JOB)
    async with member.open(settings):
        pass


async def test_a_step_that_passed_the_check_of_another_member_is_refused(member, monkeypatch):
    async def accept(*arguments):
        pass

    monkeypatch.setattr("graft.member.server.executor_check.ExecutorCheck.__call__", accept)
    async with member.open(NO_USER):
        assert REFUSAL in await member.run(LOCAL)


@pytest.mark.parametrize("stored", ["deployment", "schedule", "waiting run", "delayed run"])
async def test_a_member_does_not_start_with_steps_that_it_would_refuse(member, stored):
    async with member.open(OWN_USER), member.client() as client:
        if stored == "deployment":
            await member.deploy(client, LOCAL)
        elif stored == "schedule":
            flow = member.compile(f"schedules = [{{ cron = '@yearly' }}]\n{LOCAL}")
            await client.set_schedules(flow.plan, flow.schedules, base=member.directory)
        elif stored == "waiting run":
            plan = member.compile(f"{LOCAL}\nnodes.a.needs = ['b']\nnodes.b.wait = 'approval'").plan
            await client.start(plan, base=member.directory)
        else:
            await client.start_run(Start(member.compile(LOCAL).plan, {}, base=member.directory, delay="1d"))
    with pytest.raises(UsageError, match=REFUSAL) as caught:
        async with member.open(NO_USER):
            pass
    assert "`resources.worker_user`" in caught.value.hint
    async with member.open(OWN_USER):
        pass


async def test_finished_runs_do_not_keep_a_member_from_starting(member):
    async with member.open(OWN_USER):
        assert await member.run(LOCAL) == "local"
    async with member.open(NO_USER):
        pass


async def test_only_default_inherits_a_proxy_password(member, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", "http://ann:hun@ter2@127.0.0.1:1/")
    monkeypatch.setenv("ALL_PROXY", "ann:hunter2@127.0.0.1:1")
    monkeypatch.setenv("HTTP_PROXY", "http://ann@127.0.0.1:1")
    text = "outputs.o = '${ a.out }'\nnodes.a.run = 'echo $HTTPS_PROXY $ALL_PROXY $HTTP_PROXY'"
    async with member.open(OWN_USER | {"namespaces.trusted.environment.HTTPS_PROXY": os.environ["HTTPS_PROXY"]}):
        assert await member.run(text) == "http://127.0.0.1:1/ 127.0.0.1:1 http://ann@127.0.0.1:1"
        assert (await member.run(text, "default")).count("ter2@") == 2
        assert (await member.run(text, "trusted")).count("ter2@") == 1
    (line,) = [line for line in member.field.lines if "HTTPS_PROXY" in line]
    assert 'environment.HTTPS_PROXY = "env:HTTPS_PROXY"' in line
    assert "ter2" not in line


async def test_an_app_needs_no_worker_user(tmp_path):
    for _ in ("empty", "with a deployment and a waiting run"):
        async with open_teams(tmp_path, **NO_USER) as teams, open_workers(app, tmp_path) as workers:
            await workers.start(partial(teams.client, "red-author", "red"))
            async with teams.client("red-author", "red") as client:
                await client.start_flow("chain", delay="1d")
                assert (await client.wait(await client.start_flow("chain"))).status == "succeeded"
