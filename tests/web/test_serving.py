"""The backends behind real listeners: `graft ui` on a data directory or a cluster, and members."""

import os
import signal
import ssl
from contextlib import asynccontextmanager, suppress
from functools import partial

import httpx2
import pytest
import trio

from graft.config import load
from graft.errors import GraftError, UsageError
from graft.member.server.process import open_member_process
from graft.storage.lock import LOCK, read_lock_owner
from graft.use_cases.connections.daemon import IDLE_SECONDS
from graft.use_cases.connections.data_directory import has_owner
from graft.use_cases.connections.location import Location
from graft.web.local import open_backend, open_local_web
from graft.web.member import open_member_web
from tests.member.server.harness import Field
from tests.support.servers import plan_of
from tests.support.terminals import Program, graft_process
from tests.support.waiting import never, until, until_sync
from tests.support.web_cluster import web_cluster

FLOW = """
graft = 1
name = "ship"
[nodes.ask]
wait = "approval"
ask = "Ship?"
[nodes.ship]
run = "set +u; echo to $TARGET"
needs = ["ask"]
"""
Http = partial(httpx2.AsyncClient, timeout=60, trust_env=False)


@asynccontextmanager
async def open_ui(location):
    """Yield API clients for the owner and for the shared link."""
    async with (
        open_backend(location, print) as backend,
        open_local_web(backend) as links,
        Http(base_url=links.owner.partition("/session")[0]) as owner,
        Http(base_url=f"{links.shared}api/v1") as viewer,
    ):
        await owner.get(links.owner)
        owner.headers["X-CSRF-Token"] = (await owner.get("/session")).json()["csrf_token"]
        yield owner, viewer


async def post(api, url, **body):
    response = await api.post(url, json=body)
    assert response.is_success, response.text


async def statuses(api):
    return {run["run_id"]: run["status"] for run in (await api.get("/runs")).raise_for_status().json()["items"]}


async def final_log(api, run_id):
    async def has_succeeded():
        return (await statuses(api))[run_id] == "succeeded"

    async def complete_log():
        response = await api.get(f"/runs/{run_id}/logs")
        return not response.json()["warnings"] and response.text  # a slow member's lines are omitted

    await until(has_succeeded)
    return await until(complete_log)


async def knows_lag(api):
    return None not in [member["lag"] for member in (await api.get("/cluster")).json()["members"]]


def kill_owner(data):
    if has_owner(data) and (pid := read_lock_owner(data / LOCK).pid) != os.getpid():
        with suppress(ProcessLookupError):  # an idle daemon exits by itself
            os.kill(pid, signal.SIGKILL)
        until_sync(lambda: not has_owner(data))


@pytest.fixture
def data(tmp_path, monkeypatch):
    """A data directory with an interrupted run that waits for an approval."""
    (tmp_path / "flow.toml").write_text(FLOW)
    monkeypatch.setenv("TARGET", "staging")
    assert graft_process("run", "flow.toml", "--id", "old", "--data", "a", cwd=tmp_path)[0] == 3
    yield tmp_path / "a"
    kill_owner(tmp_path / "a")


@pytest.mark.release
@pytest.mark.slow
async def test_local_actions_execute_in_the_right_environment_across_a_crash(data, monkeypatch):
    monkeypatch.setattr(
        "graft.use_cases.connections.stored_runs.OWNER_TIMEOUT_SECONDS", 60
    )  # or reads may miss recent writes
    monkeypatch.setattr("graft.use_cases.connections.shared_reads.FLUSH_TIMEOUT_SECONDS", 60)
    async with open_ui(Location(str(data))) as (owner, viewer):
        assert list(await statuses(viewer)) == ["old"]
        assert (await viewer.post("/runs/old/cancel", json={})).status_code == 403
        assert not has_owner(data)
        code, _, err = graft_process("deploy", "flow.toml", "--data", "a", cwd=data.parent)
        assert code == 0, err

        async def start(run_id):
            await post(owner, "/flows/ship/runs", run_id=run_id)
            assert run_id in await statuses(viewer)

        monkeypatch.setenv("TARGET", "production")
        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(start, f"new-{number}")
        await post(owner, "/flows/ship/runs", run_id="unflushed")
        kill_owner(data)
        assert len(await statuses(viewer)) == 6

        refused = await owner.post("/runs/old/approve", json={"path": "ask"})
        assert (refused.status_code, "TARGET" in refused.text) == (409, True)
        await post(owner, "/runs/unflushed/approve", path="ask")
        assert "to production" in await final_log(viewer, "unflushed")
        monkeypatch.setenv("TARGET", "staging")
        await post(owner, "/runs/old/approve", path="ask")
        assert "to staging" in await final_log(viewer, "old")


@pytest.mark.slow
async def test_member_serves_https_and_adopts_a_local_run_only_on_request(data):
    field = Field(data.parent, ["a"])
    web = {key.replace("security", "web"): file for key, file in field.certificate_of("a").items()}
    settings = field.settings("a", [], **web, **{"web.listen": "127.0.0.1:0", "engine.lease": "60s"})
    context = ssl.create_default_context(cafile=field.files.authority)
    context.check_hostname = False
    member = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with member, field.client() as client:
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)
        assert url.startswith("https://")
        async with Http(base_url=f"{url}/api/v1", verify=context) as api:
            assert (await api.get("/runs")).status_code == 401
            api.headers["Authorization"] = f"Bearer {(await client.create_token('ci', ['author'])).secret}"
            refused = await api.post("/runs/old/unpause", json={})
            assert (refused.status_code, "server's environment" in refused.text) == (409, True)
            await post(api, "/runs/old/resume")
            await post(api, "/runs/old/approve", path="ask")
            assert '"to"' in await final_log(api, "old")


@pytest.mark.parametrize(
    ("web", "message"),
    [
        ({"listen": "0.0.0.0:0"}, "expected a loopback address"),
        ({"cert_file": "a.crt"}, "because `web.cert_file` is set"),
        ({"cert_file": "a.crt", "key_file": "a.key", "plaintext": True}, "got both"),
        ({"address": "https://localhost/graft"}, "without a path"),
    ],
)
def test_unsafe_or_incomplete_settings_are_rejected(web, message):
    with pytest.raises(GraftError, match=message):
        load(flags={f"web.{key}": value for key, value in web.items()})


@pytest.mark.parametrize(("web", "message"), [(None, "no web front end"), (open_member_web, "absent.crt")])
async def test_member_that_could_not_serve_does_not_start(tmp_path, web, message):
    flags = {"web.listen": "127.0.0.1:0", "web.cert_file": "absent.crt", "web.key_file": "absent.key"}
    settings = Field(tmp_path, ["a"]).settings("a", ["a"], **flags)
    with pytest.raises(UsageError, match=message):
        async with open_member_process(settings, peers=list, log=print, audit=print, web=web):
            pass
    assert not (tmp_path / "a").exists()


@pytest.fixture
def cluster(tmp_path):
    with web_cluster(tmp_path, "ab", {"webhooks.listen": "127.0.0.1:0"}) as cluster:
        yield cluster


@pytest.mark.release
async def test_every_member_has_all_logs_and_the_shared_link_has_no_webhook_urls(cluster, tmp_path):
    text = "graft = 1\nname = 'f'\n[nodes.paid]\nwait = 'signal'\nsignal = 'paid'\n"
    text += "[nodes.ship]\nrun = 'echo shipped'\nneeds = ['paid']"
    async with cluster.client() as client, open_ui(Location(servers=(cluster.servers,))) as (owner, viewer):
        await client.start(plan_of(text), base=tmp_path, run_id="r")
        await until(client.inbox)
        assert "/answer/" in (await owner.get("/inbox")).text
        assert "/answer/" not in (await viewer.get("/inbox")).raise_for_status().text
        for url in ("/overview", "/runs/r"):
            assert "/answer/" not in (await viewer.get(url)).raise_for_status().text
        await post(owner, "/runs/r/signal", name="paid")
    for name in cluster.names:
        async with cluster.api(name) as api:
            assert "shipped" in await final_log(api, "r")
            await until(partial(knows_lag, api))


@pytest.mark.slow
def test_run_with_ui_serves_its_run_read_only(tmp_path):
    (tmp_path / "flow.toml").write_text("graft = 1\nname = 'f'\n[nodes.a]\nrun = 'until [ -e go ]; do sleep 0.1; done'")
    with Program("run", "flow.toml", "--id", "r", "--ui", "--ephemeral", cwd=tmp_path) as run:
        run.see("/run/r")
        (page,) = (word for word in run.err.split() if word.endswith("/run/r"))
        url = page.removesuffix("/run/r") + "/api/v1/runs/r"
        assert httpx2.get(url, trust_env=False, timeout=60).status_code == 200
        assert httpx2.post(f"{url}/cancel", json={}, trust_env=False, timeout=60).status_code == 403
        (tmp_path / "go").touch()
        assert run.end() == 0


TIMEOUT_FLOW = """
name = "expire"
nodes.paid = { wait = "signal", timeout = "%s" }
"""


@pytest.mark.release
@pytest.mark.slow
async def test_the_runs_of_the_ui_outlast_a_process_that_exits(tmp_path):
    """A foreground command leaves once the runs of others only wait."""
    (tmp_path / "expire.toml").write_text(TIMEOUT_FLOW % "3s")
    (tmp_path / "other.toml").write_text(TIMEOUT_FLOW % "1d")
    (tmp_path / "hold.toml").write_text('nodes.hold.run = "touch held; until test -e go; do sleep 0.05; done"')
    data = tmp_path / "a"
    assert graft_process("deploy", "expire.toml", "--data", "a", cwd=tmp_path)[0] == 0
    assert graft_process("run", "other.toml", "--id", "old", "--data", "a", cwd=tmp_path)[0] == 3
    try:
        with Program("run", "hold.toml", "--data", "a", cwd=tmp_path):
            await until((tmp_path / "held").exists)
            async with open_ui(Location(str(data))) as (owner, viewer):
                await post(owner, "/flows/expire/runs", run_id="new")
                (tmp_path / "go").touch()

                async def has_expired():
                    return (await statuses(viewer))["new"] in ("failed", "timed_out")

                await until(has_expired)
                assert [run["run_id"] for run in (await viewer.get("/overview")).json()["interrupted"]] == ["old"]
    finally:
        kill_owner(data)


@pytest.mark.release
async def test_the_daemon_stays_for_a_run_that_the_ui_has_resumed(tmp_path):
    (tmp_path / "expire.toml").write_text(TIMEOUT_FLOW % "1d")
    data = tmp_path / "a"
    assert graft_process("run", "expire.toml", "--id", "old", "--data", "a", cwd=tmp_path)[0] == 3
    try:
        async with open_ui(Location(str(data))) as (owner, viewer):
            await post(owner, "/runs/old/resume")
            daemon = read_lock_owner(data / LOCK)
            await never(lambda: not daemon.is_alive(), 2 * IDLE_SECONDS)
            assert (await viewer.get("/overview")).json()["interrupted"] == []
            await post(owner, "/runs/old/cancel")
            await until(lambda: not has_owner(data))
    finally:
        kill_owner(data)
