"""Parked runs in the HTTP API and the CLI, and upgrades of unfinished async runs."""

import json

import pytest
import trio

from graft.api import exit_codes
from graft.api.deployed_flows import package_flow
from graft.cli import main
from graft.cli.render.summary import next_commands
from graft.engine.calls import MAX_REASON
from graft.errors import RunConflict
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.repairs.recovery import preview_resolution
from tests.support.servers import open_services
from tests.support.waiting import until
from tests.support.web_api import as_user
from tests.support.web_cluster import web_cluster

FLOW = """
import graft

@graft.task
def quote(item: str) -> str:
    return item

@graft.flow
async def f() -> str:
    item = await quote({item})
    await graft.signal("go")
    return item + {suffix!r}
"""
OUT_OF_RETRIES = "nodes.a = { run = 'false', retry = { attempts = 1, then = 'pause' } }"


def package(directory, item="'tea'", suffix=""):
    (directory / "flow.py").write_text(FLOW.format(item=item, suffix=suffix))
    return package_flow(compile_flow(str(directory / "flow.py")))


async def deploy(api, **edits):
    request, contents = package(api.base, **edits)
    await api.service.send_files(contents)
    await api.service.deploy(request)


async def start(api, run_id="r"):
    await api.post_ok("/flows/f/runs", run_id=run_id)
    await api.engine.wait(run_id)


async def listed(api, **query):
    return [run["run_id"] for run in (await api.read("/runs", **query))["items"]]


async def park(api):
    """Start the run `r`, whose flow reads a file, and have it replay after that file has changed."""
    file = api.base.parent / "item"
    file.write_text("tea")
    await deploy(api, item=f"open({str(file)!r}).read()")
    await start(api)
    await deploy(api, item=f"open({str(file)!r}).read()", suffix="!")
    await api.post_ok("/runs/r/pause")
    await api.post_ok("/runs/r/upgrade", version=2)
    file.write_text("coffee with a name that makes the reason longer than a step can store")
    await api.post_ok("/runs/r/unpause")
    await until(lambda: api.engine.summary("r").is_parked)
    return file


async def test_a_parked_run_is_labelled_everywhere_and_continues_after_an_upgrade(api, capsys, monkeypatch):
    await park(api)
    await api.run(OUT_OF_RETRIES, "exhausted", name="other")
    run = await api.read("/runs/r")
    assert (run["status"], run["is_parked"], "upgrade" in run["operations"]) == ("waiting", True, False)
    assert await listed(api, status="waiting") == ["exhausted", "r"]
    assert await listed(api, parked=True) == await listed(api, where="parked") == ["r"]
    assert await listed(api, status="waiting", parked=False, sort="oldest") == ["exhausted"]
    items = {item["run_id"]: (item["kind"], item["parks_run"]) for item in (await api.read("/inbox"))["items"]}
    assert items == {"r": ("parked", True), "exhausted": ("parked", False)}
    [item] = (await api.read("/inbox", run_id="r"))["items"]
    assert item["ask"] == "gave up: " + (await api.read("/runs/r/step", path="flow"))["error"]["title"]
    assert len(item["ask"]) > MAX_REASON
    assert [node["path"] for node in (await api.read("/runs/r/graph"))["nodes"] if node["parks_run"]] == ["flow"]

    async def graft(*arguments):
        capsys.readouterr()
        await trio.to_thread.run_sync(main, [*arguments, "--server", address])
        return " ".join("".join(capsys.readouterr()).split())

    monkeypatch.setenv("COLUMNS", "200")
    async with open_services(api.engine) as address:
        assert " parked " in await graft("runs", "f")
        assert " waiting " in await graft("runs", "other")
        assert "f parked r" in await graft("show", "r")
        assert "flow parked" in await graft("show", "r/flow")
        assert "r is parked" in await graft("explain", "r")
        inbox = await graft("inbox")
        assert "r/flow parked, for" in inbox
        assert "graft upgrade r --to FLOW" in inbox
        assert "exhausted/a gave up, for" in inbox
        record = json.loads(await graft("runs", "f", "--json"))
        assert (record["status"], record["is_parked"]) == ("waiting", True)

    with pytest.raises(RunConflict, match="cannot be resolved"):
        await preview_resolution(api.service, "r", "flow", False, None)
    commands = [command for command, _ in next_commands(await api.service.get("r"), exit_codes.WAITING, "")]
    assert [command.split()[1] for command in commands] == ["show", "signal", "upgrade", "retry", "cancel"]

    await deploy(api, suffix="?")
    assert (await api.post_ok("/runs/r/upgrade-check")).json()["verdict"] == "replays"
    assert (await api.read("/runs/r"))["is_parked"]
    await api.post_ok("/runs/r/upgrade", version=3)
    await api.post_ok("/runs/r/signal", name="go")
    await api.engine.wait_end("r")
    run = await api.read("/runs/r")
    assert (run["outputs"], run["is_parked"]) == ({"result": "tea?"}, False)


@pytest.mark.release
async def test_the_other_actions_of_a_parked_run_work(api):
    file = await park(api)
    file.write_text("tea")
    await api.post_ok("/runs/r/retry")
    await api.post_ok("/runs/r/signal", name="go")
    await api.engine.wait_end("r")
    assert (await api.read("/runs/r"))["outputs"] == {"result": "tea!"}


@pytest.mark.release
@pytest.mark.parametrize("path", [None, "flow"])
async def test_a_parked_run_or_its_function_can_be_cancelled(api, path):
    await park(api)
    await api.post_ok("/runs/r/cancel", path=path)
    await api.engine.wait_end("r")
    assert not (await api.read("/runs/r"))["is_parked"]


@pytest.mark.release
async def test_an_upgrade_is_refused_where_it_cannot_work(api):
    async def refusal(route, status=409, run_id="r", headers=None, **body):
        response = await api.post(f"/runs/{run_id}/{route}", json=body, headers=headers)
        assert response.status_code == status, response.text
        return response.json()["detail"]

    await deploy(api)
    await start(api)
    assert "already uses" in await refusal("upgrade-check")
    await deploy(api, item="'coffee'")
    before = await api.read("/runs/r")
    assert "upgrade" in before["operations"]
    check = (await api.post_ok("/runs/r/upgrade-check")).json()
    assert (check["version"], check["verdict"]) == (2, "refused")
    assert 'quote(item="coffee") at flow.py:10' in check["message"]
    assert check["message"] in await refusal("upgrade", version=2)
    await refusal("upgrade", 400)
    await refusal("upgrade", 404, version=9)
    author = as_user("bob", "author")
    for route in ("upgrade-check", "upgrade"):
        assert "only an operator" in await refusal(route, 403, headers=author, version=2)
    assert not (await api.get("/session", headers=author)).json()["is_operator"]
    assert (await api.read("/runs/r"))["last_event"] == before["last_event"]

    await api.post_ok("/runs/r/cancel")
    await api.engine.wait_end("r")
    assert "upgrade" not in (await api.read("/runs/r"))["operations"]
    assert "already finished" in await refusal("upgrade", version=2)
    await api.run("nodes.a.wait = 'approval'", "plain")
    assert "upgrade" not in (await api.read("/runs/plain"))["operations"]
    assert "no async flow" in await refusal("upgrade", run_id="plain", version=2)


@pytest.mark.release
async def test_the_check_lists_the_effect_on_the_steps_around_an_async_sub_flow(api):
    outer = "\n@graft.flow\ndef outer():\n    return {{'a': quote({!r}), 'b': f()}}\n"
    for item in ("old", "new"):
        (api.base / "flow.py").write_text(FLOW.format(item="'tea'", suffix="") + outer.format(item))
        request, contents = package_flow(compile_flow(f"{api.base / 'flow.py'}:outer"))
        await api.service.send_files(contents)
        await api.service.deploy(request)
        if item == "old":
            await api.post_ok("/flows/outer/runs", run_id="r")
            await api.engine.wait("r")
    check = (await api.post_ok("/runs/r/upgrade-check")).json()
    assert check["verdict"] == "replays"
    assert any("quote" in line for line in check["changes"])
    await api.post_ok("/runs/r/upgrade", version=2)
    await api.post_ok("/runs/r/signal", name="go")
    await api.engine.wait_end("r")
    assert (await api.read("/runs/r"))["outputs"] == {"a": "new", "b": "tea"}


@pytest.fixture
def server(tmp_path):
    with web_cluster(tmp_path, "a") as cluster:
        yield cluster


@pytest.mark.release
async def test_a_server_upgrades_to_the_version_that_was_checked_and_audits_it(server, tmp_path):
    async def deploy_suffix(suffix):
        request, contents = package(tmp_path / "src", suffix=suffix)
        await client.send_files(contents)
        await client.deploy(request)

    async def post(path, **body):
        return (await http.post(path, json=body)).raise_for_status()

    async def audited():
        entries = map(json.loads, (await client.audit_page("changes")).entries)
        return [entry for entry in entries if "upgrade version=2" in entry["text"]]

    (tmp_path / "src").mkdir()
    async with server.client() as client, server.api("a") as http:
        await deploy_suffix("1")
        await post("/flows/f/runs", run_id="r")
        await client.wait("r")
        await deploy_suffix("2")
        check = (await post("/runs/r/upgrade-check")).json()
        assert (check["version"], check["verdict"]) == (2, "replays")
        await deploy_suffix("3")
        await post("/runs/r/upgrade", version=check["version"], reason="the fix")
        await post("/runs/r/signal", name="go")

        async def outputs():
            return (await client.get("r")).outputs

        assert await until(outputs) == {"result": "tea2"}
        assert any("upgraded by token:test: the fix" in event.reason for event in await client.events("r"))
        assert (await until(audited))[0]["target"] == "r"
