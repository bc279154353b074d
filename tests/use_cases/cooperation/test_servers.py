"""Started runs in the daemon, under `graft serve` and in apps."""

import json
import signal

import pytest
import trio

from tests.apps.harness import kill_owner
from tests.chaos.fleet import free_port, open_fleet
from tests.support.waiting import until_sync
from tests.use_cases.cooperation.steps import SEEN, run, wait_for_file

pytestmark = pytest.mark.release

TICK = """
import graft
from flows import leaf

@graft.flow(schedules=[{"cron": "0 2 1 1 *", "tz": "UTC"}])
async def tick() -> None:
    await graft.astart(leaf, {"gate": "go"}, id="leaf")
"""

BUNDLED = """
import os, pathlib, time
import graft

@graft.task
def look(gate: str) -> str:
    pathlib.Path(gate + ".began").touch()
    while not os.path.exists(gate):
        time.sleep(0.02)
    return pathlib.Path("data.txt").read_text()

@graft.task
def scratch(ctx: graft.Context) -> str:
    return str(ctx.scratch)

@graft.flow(hosts=HOSTS)
async def grandchild(gate: str) -> list:
    await graft.signal("begin")
    return [await look(gate), await scratch()]

@graft.flow(hosts=HOSTS)
async def child(gate: str) -> None:
    await graft.astart(grandchild, {"gate": gate}, id="grandchild")

@graft.flow(hosts=HOSTS)
async def parent(gate: str) -> str:
    await graft.arun(child, {"gate": gate}, id="child")
    return await scratch()
"""

SHOP = """
import os
import graft

app = graft.App("shop", release=os.environ["RELEASE"], drain=600)

@graft.task
def release() -> str:
    return os.environ["RELEASE"]

@app.flow
async def ship() -> str:
    return await release()

@graft.flow
async def plain() -> list:
    before = await release()
    await graft.signal("go")
    return [before, await release()]

@app.flow
async def order() -> list:
    await graft.astart(plain, {}, id="plain")
    await graft.signal("go")
    return [await release(), await graft.arun(ship, {})]
"""


def test_a_detached_run_gives_its_environment_to_the_runs_that_it_starts(project):
    run(project, "run", "flows.py:leaf", "--name", "first", "--gate", "never", "--detach", env={"COLOR": "blue"})
    run(project, "run", "flows.py:top", "--gate", "go", "--id", "top", "--detach")
    wait_for_file(project, "leaf.began")
    kill_owner(project.data)
    run(project, "run", "flows.py:top", "--gate", "go", "--id", "top", "--detach")
    project.write("go", "")
    assert json.loads(run(project, "run", "flows.py:top", "--gate", "go", "--id", "top", env={})[0]) == SEEN


def test_a_detached_flow_resumes_the_run_that_it_messages(project):
    run(project, "run", "flows.py:listener", "--id", "l", code=3)
    run(project, "run", "flows.py:sender", "--to", "l", "--detach")
    assert until_sync(lambda: project.read("listener.seen")) == SEEN["result"]


def test_the_runs_of_a_scheduled_starter_need_no_user_after_a_crash(project):
    project.write("tick.py", TICK)
    run(project, "schedule", "add", "tick.py:tick", "--detach")
    run(project, "schedule", "trigger", "tick", env={"COLOR": "blue"})
    wait_for_file(project, "leaf.began")
    kill_owner(project.data)
    project.write("go", "")
    run(project, "schedule", "add", "tick.py:tick", "--detach")
    assert until_sync(lambda: project.read("leaf.seen")) == SEEN["result"]


def test_a_deployed_name_has_the_environment_of_its_deployment(project):
    project.write(
        "named.py",
        "import os, graft\n@graft.task\ndef color() -> str:\n    return os.environ.get('COLOR', '')\n"
        "@graft.flow\nasync def named() -> str:\n    return await color()\n",
    )
    run(project, "run", "flows.py:leaf", "--gate", "never", "--detach", env={"COLOR": "blue"})
    run(project, "deploy", "named.py:named", "--detach", env={"COLOR": "green"})
    assert json.loads(run(project, "run", "flows.py:by_name", "--name", "named")[0]) == {"result": "green"}


def serve(project):
    address = f"127.0.0.1:{free_port()}"
    arguments = f"--plaintext --data .graft --listen {address} --name local --founder local --set engine.lease=60s"
    server = project.start("serve", *arguments.split(), "--set", "resources.worker_processes=1", COLOR="server")
    server.see("joined the cluster")
    return server, address


def test_a_server_leaves_the_started_runs_of_a_local_command_to_their_environment(project):
    server, _ = serve(project)
    _, err = run(project, "run", "flows.py:forget", "--id", "f")
    assert "run f leaves 1 started run unfinished: leaf0; this command is not needed for them" in err
    wait_for_file(project, "leaf0.began")
    run(project, "rm", "f")
    server.send(signal.SIGKILL)
    server.end()
    project.write("go", "")
    serve(project)
    assert "interrupted" in run(project, "runs")[0]
    assert json.loads(run(project, "resume", "leaf0")[0]) == SEEN


def signal_and_wait(project, run_id, name, **variables):
    code = f"import graft, json\nrun = graft.get_run({run_id!r})\nrun.signal({name!r})\nprint(json.dumps(run.result()))"
    return json.loads(project.python(code, **variables).stdout)


def write_bundled(project, hosts):
    project.write("bundle/bundled.py", BUNDLED.replace("HOSTS", repr(hosts)))
    project.write("bundle/data.txt", "first")
    project.write("go", "")
    return str(project.directory / "go")


def check_bundled(project, hosts, variables, between=lambda: None):
    """Check that a grandchild has its starters' bundle, once those and their deployment have been replaced."""
    gate = write_bundled(project, hosts)
    run(project, "deploy", "bundle/bundled.py:parent", env=variables)
    scratch = json.loads(run(project, "run", "parent", "--gate", gate, "--id", "parent", env=variables)[0])["result"]
    project.write("bundle/data.txt", "second")
    run(project, "deploy", "bundle/bundled.py:parent", env=variables)
    run(project, "rm", "parent", "child", env=variables)
    between()
    data, own_scratch = signal_and_wait(project, "grandchild", "begin", **variables)
    assert data == "first"
    assert own_scratch != scratch


@pytest.mark.parametrize("hosts", ["shared", "private"])
def test_a_started_run_keeps_the_bundle_of_its_starter(project, hosts):
    _, address = serve(project)
    check_bundled(project, hosts, {"GRAFT_SERVER": address})


async def test_a_started_run_keeps_its_bundle_on_three_members_without_the_leader(project, tmp_path):
    async with open_fleet(tmp_path / "cluster", plaintext=True) as fleet:
        variables = {"GRAFT_SERVER": ",".join(member.address for member in fleet.processes.values())}

        async def kill_leader():
            fleet.kill(await fleet.leader())

        await trio.to_thread.run_sync(
            check_bundled, project, "shared", variables, lambda: trio.from_thread.run(kill_leader)
        )


def test_an_app_starts_runs_on_its_current_release_and_a_plain_flow_survives_one(project):
    project.write("shop.py", SHOP)
    old = project.worker("shop:app", RELEASE="r1")
    run(project, "run", "order", "--id", "o", code=3)
    project.worker("shop:app", RELEASE="r2")
    assert signal_and_wait(project, "o", "go") == ["r1", "r2"]
    old.send(signal.SIGTERM)
    old.end()
    assert signal_and_wait(project, "plain", "go") == ["r1", "r2"]
