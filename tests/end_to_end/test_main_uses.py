"""One test of each main use, through the commands that a user types. These are part of the quick tier."""

import shlex
import signal

import pytest
import trio

from tests.apps.conftest import project  # noqa: F401
from tests.support.waiting import until_sync
from tests.support.web_cluster import web_cluster

PIPELINE = """
    graft = 1

    [nodes.build]
    run = "echo build >> ledger"

    [nodes.test]
    needs = ["build"]
    run = "echo test >> ledger; until test -e go; do sleep 0.05; done"

    [nodes.ship]
    needs = ["test"]
    run = "echo ship >> ledger"
"""
APP = """
    import graft

    app = graft.App("mail")

    @app.task
    def send(user: int) -> str:
        with open("ledger", "a") as ledger:
            print(user, file=ledger)
        return f"sent to {user}"
"""
REVIEWED = """
    graft = 1

    [nodes.build]
    value = 20

    [nodes.review]
    needs = ["build"]
    wait = "approval"

    [nodes.ship]
    needs = ["review"]
    value = "${ build.out + 1 }"

    [outputs]
    version = "${ ship.out }"
"""
CHECKOUT = """
    from graft import flow, task

    @task(effect="idempotent")
    def charge() -> None: ...

    @task(effect="idempotent")
    def ship() -> None: ...

    @task(effect="idempotent", retry={"attempts": "unlimited"})
    def refund() -> None: ...

    @flow(sim={"invariant": [{"at_end": "count('charge') <= count('ship') + count('refund')"}]})
    async def checkout() -> None:
        await charge()
        try:
            await ship()
        except Exception:
            await refund()
            raise
"""


@pytest.mark.unforked
def test_a_killed_run_resumes_without_repeating_its_finished_steps(project):  # noqa: F811
    project.write("flow.toml", PIPELINE)
    run = project.start("run", "flow.toml", "--id", "r")
    until_sync(lambda: "test" in project.read("ledger"))
    run.send(signal.SIGKILL)
    assert run.end() == -signal.SIGKILL

    project.write("go", "")
    code, _, errors = project.graft("resume", "r")
    assert code == 0, errors
    assert project.read("ledger").split() == ["build", "test", "test", "ship"]


def test_a_worker_runs_what_an_app_has_enqueued(project):  # noqa: F811
    project.write("mail.py", APP)
    project.python("import mail; mail.send.using(id='welcome').enqueue(7)")
    project.worker("mail:app")
    assert project.python("import graft; print(graft.get_run('welcome').result())").stdout == "sent to 7\n"
    assert project.read("ledger") == "7\n"


def test_a_run_finishes_after_the_leader_of_three_members_is_killed(project):  # noqa: F811
    async def wait_for_review():
        async with cluster.client() as client:
            return await client.wait("r")

    async def approve():
        async with cluster.client() as client:
            await client.approve("r", "review")
            return await client.wait("r")

    project.write("flow.toml", REVIEWED)
    with web_cluster(project.directory) as cluster:
        code, _, errors = project.graft("run", "flow.toml", "--id", "r", "--detach", "--server", cluster.servers)
        assert code == 0, errors
        assert trio.run(wait_for_review).waiting
        cluster.kill(trio.run(cluster.leader))
        assert trio.run(approve).outputs == {"version": 21}


def test_a_simulation_finds_a_bug_and_its_rerun_command_reproduces_it(project):  # noqa: F811
    project.write("order.py", CHECKOUT)
    code, output, _ = project.graft("sim", "order.py", "--seeds=3", "--jobs=1")
    assert code == 1
    assert "invariant violated at the end of the run" in output

    rerun = output.partition("rerun: graft ")[2].splitlines()[0]
    code, output, _ = project.graft(*shlex.split(rerun))
    assert code == 1
    assert "invariant violated at the end of the run" in output
