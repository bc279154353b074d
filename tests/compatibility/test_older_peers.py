"""A real release below the floor is refused with the upgrade step. The previous one lacks only new features."""

from contextlib import closing

import pytest
import trio

from graft.api.operations import Retry, Upgrade
from graft.api.starts import Start
from graft.errors import Rejected, UsageError
from tests.apps.harness import Project
from tests.compatibility.async_histories import python_of
from tests.compatibility.releases import PREVIOUS, UNSUPPORTED, VERSIONS, open_mixed_fleet, unpack_fixture
from tests.support.matrices import release_except
from tests.support.servers import plan_of
from tests.support.waiting import until

pytestmark = pytest.mark.slow

UPGRADE_STEP = "stop all members, upgrade each, and start them again"
OLD_SERVER = f"runs Graft {VERSIONS[UNSUPPORTED]}, but this client needs {VERSIONS[PREVIOUS]} or later"
FLOW = "graft = 1\nname = 'greet'\nnodes.greet.value = 'hello'"
APP = """
import graft

app = graft.App("mail")

@app.task
def send() -> None:
    pass
"""
ENQUEUE = """
import graft, mail

try:
    mail.send.using(delay="1h").enqueue()
except graft.errors.Rejected as error:
    print(error.message, error.hint)
"""
LIST_STORED = """
import sys, trio, graft

async def main():
    async with graft.Client(sys.argv[1]) as client:
        print(len(await client.list()), len(await client.deployments()))

trio.run(main)
"""


@pytest.mark.parametrize("old_members", release_except(["c", "bc"], in_ci=[0]))
async def test_an_older_member_is_refused(old_members, unsupported, tmp_path):
    unpack_fixture(UNSUPPORTED, tmp_path)
    async with open_mixed_fleet(tmp_path) as fleet:
        for member in "abc":
            fleet.start(member, unsupported if member in old_members else None)
        refusal = f"member c runs a Graft before {VERSIONS[PREVIOUS]}: {UPGRADE_STEP}"
        await until(lambda: refusal in fleet.log("a"))

        for member in "abc":
            assert "Traceback" not in fleet.log(member)
            await fleet.shut_down(member)
        for member in "abc":
            fleet.start(member)
        await fleet.all_live()
        await fleet.settled()  # compares the state hashes


@pytest.fixture
def project(tmp_path):
    with closing(Project(tmp_path / "project")) as project:
        project.write("flow.toml", FLOW)
        project.write("mail.py", APP)
        yield project


async def test_an_older_server_is_refused_before_any_change(unsupported, project, tmp_path):
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a", unsupported)
        await fleet.all_live()
        address = fleet.processes["a"].address
        async with fleet.client() as client:
            with pytest.raises(Rejected, match=OLD_SERVER) as refusal:
                await client.start(plan_of(FLOW), {}, base=str(project.directory), alias="greeter")
        assert refusal.value.hint == UPGRADE_STEP

        reports = [project.python(ENQUEUE, GRAFT_SERVER=address).stdout]
        for command in ("run flow.toml", "deploy flow.toml", "worker mail:app"):
            code, _, errors = project.graft(*command.split(), GRAFT_SERVER=address)
            assert code != 0, command
            reports.append(errors)
        for report in reports:
            assert OLD_SERVER in " ".join(report.split())
            assert UPGRADE_STEP in " ".join(report.split())
            assert "Traceback" not in report

        stored = await trio.run_process(
            [*python_of(unsupported), "-P", "-c", LIST_STORED, address], capture_stdout=True
        )
        assert stored.stdout == b"0 0\n"


@pytest.mark.release
async def test_no_triggers_is_refused_by_a_server_that_would_ignore_it(previous, tmp_path):
    plan = plan_of(FLOW)
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a", previous)
        await fleet.all_live()
        async with fleet.client() as client:
            for request in (
                lambda: client.start_run(Start(plan, {}, no_triggers=True)),
                lambda: client.submit(Retry("monday", no_triggers=True)),
                lambda: client.submit(Upgrade("monday", plan, no_triggers=True)),
                lambda: client.backfill_schedule("greet", [0], no_triggers=True),
            ):
                with pytest.raises(UsageError, match="too old for --no-triggers"):
                    await request()


@pytest.mark.release
async def test_the_previous_client_lists_a_flow_with_a_join_and_a_late_hook(previous, project, tmp_path):
    join = "triggers = [{ flow = ['a', 'b'], match = [] }]"
    project.write("flow.toml", f"{FLOW}\n{join}\non.late = {{ after = '2h', run = 'true' }}")
    async with open_mixed_fleet(tmp_path, "a") as fleet:
        fleet.start("a")
        await fleet.all_live()
        address = fleet.processes["a"].address
        assert project.graft("deploy", "flow.toml", GRAFT_SERVER=address)[0] == 0
        stored = await trio.run_process([*python_of(previous), "-P", "-c", LIST_STORED, address], capture_stdout=True)
        assert stored.stdout == b"0 1\n"
