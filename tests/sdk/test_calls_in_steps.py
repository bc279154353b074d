"""The library's functions inside a step, where the default location need not be the store of the step's run."""

import json
import os

import pytest

import graft
from graft import flow, task
from tests.support.background import background_server
from tests.support.terminals import Program, graft_process

pytestmark = pytest.mark.slow

SOURCE = """\
import os
from concurrent.futures import ThreadPoolExecutor

import graft
from graft import flow, task
from graft.errors import UsageError

@flow
async def child() -> int:
    return 7

def attempt(function):
    try:
        return function()
    except UsageError as error:
        return "refused" if "is not the store of its run" in error.message and "astart" in error.hint else str(error)

def start_child():
    return attempt(lambda: graft.start(child).result())

@task
def in_task(ctx) -> dict:
    with ThreadPoolExecutor(1) as pool:
        in_thread = pool.submit(start_child).result()
    return {
        "start": start_child(),
        "thread": in_thread,
        "signal": attempt(lambda: graft.signal_with_start(child, "go", id="signalled").result()),
        "get": attempt(lambda: graft.get_run(ctx.run_id).id and 7),
        "resume": attempt(lambda: len(graft.resume_runs(child)) + 7),
    }

@task(executor="process")
def in_process():
    return start_child()

@task
async def in_async_task():
    try:
        return await (await graft.astart(child)).result()
    except UsageError:
        return "refused"

@flow(hosts=HOSTS)
async def everywhere() -> dict:
    outcomes = await in_task()
    outcomes["process"] = await in_process()
    outcomes["async"] = await in_async_task()
    outcomes["inline"] = await graft.step("inline", start_child)
    return outcomes

@task
def start_with(variables: dict):
    os.environ.update(variables)
    return start_child()

@flow(hosts=HOSTS)
async def once(variables: dict = {}):
    return await start_with(variables)

@task
def start_by_name():
    return attempt(lambda: graft.start("child").id)

@flow
async def by_name():
    return await start_by_name()

@task
def run_child(data: str | None) -> int:
    return graft.run(child) if data is None else graft.start(child, data=data).result()

@flow(hosts=HOSTS)
async def unaffected(data: str | None = None) -> int:
    return await run_child(data)
"""
CALLS = ["start", "thread", "signal", "get", "resume", "process", "async", "inline"]


@pytest.fixture
def project(tmp_path, monkeypatch):
    directory = tmp_path / "project"
    directory.mkdir()
    (directory / "nested_flows.py").write_text(SOURCE.replace("HOSTS", '"private"'))
    (directory / "shared_flows.py").write_text(SOURCE.replace("HOSTS", '"shared"'))
    monkeypatch.chdir(directory)
    yield directory
    graft.shutdown()


@pytest.mark.release
def test_a_command_with_another_data_directory_refuses_every_call(project):
    code, out, err = graft_process("run", "nested_flows.py:everywhere", "--data", "../elsewhere", cwd=project)
    assert code == 0, err
    assert json.loads(out) == {"result": dict.fromkeys(CALLS, "refused")}
    assert not (project / ".graft").exists()


@pytest.mark.release
def test_every_call_works_in_the_store_of_its_run(project):
    assert graft.run("nested_flows.py:everywhere") == dict.fromkeys(CALLS, 7)


@pytest.mark.release
def test_the_default_store_is_recognized_by_the_run_and_not_by_its_id(project):
    os.symlink(".graft", "link")
    os.mkdir(".graft")
    assert graft.run("nested_flows.py:once", id="same", data="link", namespace="team") == 7
    assert graft.run("nested_flows.py:once", id="same", data="../elsewhere", namespace="team") == "refused"


@pytest.mark.release
def test_run_and_an_explicit_location_are_not_restricted(project):
    assert graft.run("nested_flows.py:by_name", data="../elsewhere") == "refused"
    assert graft.run("nested_flows.py:unaffected", {"data": "third"}, data="../elsewhere") == 7
    assert graft.run("nested_flows.py:unaffected", data="../elsewhere") == 7


@pytest.mark.release
def test_a_server_in_the_environment_must_be_that_of_the_run(project, tmp_path):
    with background_server(tmp_path / "server") as address:
        params = {"variables": {"GRAFT_SERVER": address}}
        assert graft.run("nested_flows.py:once", params, server=address) == 7
        assert graft.run("nested_flows.py:once", params) == "refused"


@pytest.fixture
def served(project, tmp_path):
    """The data directory of `graft serve`."""
    serve = "serve --plaintext --data served --listen 127.0.0.1:0 --name local --founder local"
    with Program(
        *serve.split(), "--set", "resources.worker_processes=1", "--set", "engine.lease=60s", cwd=tmp_path
    ) as server:
        server.see("joined the cluster")
        yield str(tmp_path / "served")


def deploy(target, data):
    code, _, err = graft_process("deploy", target, "--data", data, cwd=os.getcwd())
    assert code == 0, err


@pytest.mark.release
@pytest.mark.parametrize("file", ["nested_flows.py", "shared_flows.py"])
def test_a_deployed_flow_refuses_every_call(served, file):
    deploy(f"{file}:everywhere", served)
    assert graft.run("everywhere", data=served) == dict.fromkeys(CALLS, "refused")


@pytest.mark.release
def test_a_store_in_a_read_only_directory_does_not_suggest_private_hosts(served):
    deploy("shared_flows.py:unaffected", served)
    with pytest.raises(graft.RunFailed, match="StoreReadOnly") as failure:
        graft.run("unaffected", data=served)
    assert "graft.astart" in str(failure.value)
    assert "private" not in str(failure.value)


shop = graft.App("shop")
depot = graft.App("depot")


@shop.flow
async def shipment() -> int:
    return 1


@depot.flow
async def restock() -> None:
    pass


@flow
async def plain() -> int:
    return 2


@task
async def start_others() -> list:
    await graft.astart(shipment, id="shipment")
    await graft.astart(plain, id="plain")
    with pytest.raises(graft.errors.UsageError, match="is not the store of its run order"):
        await graft.astart(restock)
    return [await (await graft.aget_run(run_id)).result() for run_id in ("shipment", "plain")]


@shop.flow
async def order() -> list:
    return await start_others()


def test_the_worker_of_an_app_uses_the_store_of_the_app(project):
    with shop.testing():
        assert graft.run(order, id="order") == [1, 2]
    assert not (project / ".graft").exists()
