"""The API reports what the command line does, and what is true of a data directory without a process."""

import json
import os

import pytest
import trio
from attrs import evolve

from graft.api.deployments import Deploy
from graft.api.starts import Start
from graft.calendars import describe_cron
from graft.cli import main
from graft.config.settings import WebSettings
from graft.engine.driver.scheduler import NOT_DEPLOYED
from graft.engine.records import ScheduleFiring
from graft.engine.registries.schedules import MISSED
from graft.errors import UsageError
from graft.member.server.process import open_member_process
from graft.use_cases.connections.location import Location
from graft.web.auth.member import MemberAccess
from graft.web.local import open_backend
from graft.web.member import open_member_web
from graft_dsl import compile_file
from tests.member.server.harness import Field
from tests.support.forking import graft_command
from tests.support.servers import plan_of
from tests.support.terminals import Program, graft_process
from tests.support.triggers import Triggers
from tests.support.waiting import until
from tests.support.web_api import as_user, open_api
from tests.support.web_auth import connect
from tests.web.test_flows import deploy
from tests.web.test_serving import Http, kill_owner, open_ui

FILES = "file = 'in/*'\nparams.text = '${ trigger.name }'\n"
WEBHOOK = "webhook = 'token'\nsecret = 'HOOK'\nname = 'hook'\n"
HOOKED = "secrets.HOOK.env = 'TEST_HOOK'\nnodes.a.value = 1"
DAILY = "params.day.type = 'date'\nschedules = [{ cron = '0 6 * * *', params.day = '${ schedule.date }' }]\n"


async def read(client, path):
    return (await client.get(path)).raise_for_status().json()


@pytest.mark.slow
async def test_a_killed_run_needs_a_resume_and_is_not_running(tmp_path):
    (tmp_path / "f.toml").write_text("graft = 1\nnodes.a.run = 'touch started; until [ -e go ]; do sleep 0.05; done'")
    with Program("run", "f.toml", "--id", "r", cwd=tmp_path):
        await until((tmp_path / "started").exists)
        kill_owner(tmp_path / ".graft")
    (tmp_path / "go").touch()
    async with open_ui(Location(str(tmp_path / ".graft"))) as (_, viewer):
        overview = await read(viewer, "/overview")
        (queue,) = (await read(viewer, "/queues"))["items"]
    assert (overview["running_count"], queue["running"], queue["waiting"]) == (0, 0, 1)
    assert [run["run_id"] for run in overview["interrupted"]] == ["r"]


async def test_only_a_run_with_a_running_step_is_running(api):
    for run_id, action in (("sleeps", "sleep = '1h'"), ("works", "run = 'sleep 600'")):
        await api.service.start_run(Start(api.compile(f"nodes.a.{action}").plan, {}, api.base, run_id))

    async def running():
        return (await api.read("/queues"))["items"][0]["running"]

    await until(running)
    overview = await api.read("/overview")
    await api.post_ok("/runs/works/cancel")
    assert (overview["running_count"], [run["run_id"] for run in overview["running"]]) == (1, ["works"])


# Schedules


def printed(capsys, directory, *arguments):
    assert main([*arguments, "--data", str(directory / "data")]) == 0
    return " ".join(capsys.readouterr().out.split())


async def put_schedule(api, name):
    (await api.put(f"/schedules/{name}", json={"cron": "0 6 1 1 *"})).raise_for_status()


async def test_a_schedule_that_cannot_start_says_why_and_has_no_next_run(tmp_path, capsys):
    async with open_api(tmp_path) as api:
        await deploy(api, "nodes.a.value = 1")
        await put_schedule(api, "f:acme")
        await deploy(api, "params.region.type = 'string'\nnodes.a.value = 1")
        schedule, overview = await api.read("/schedules/f:acme"), await api.read("/overview")
    assert (schedule["next_at"], overview["upcoming"], overview["needs_input"]) == (None, [], [])
    assert "`region` is missing" in schedule["problem"]
    assert schedule["problem"] in overview["invalid_schedules"][0]["ask"]
    assert schedule["problem"] in printed(capsys, tmp_path, "schedule", "show", "f:acme")
    assert "cannot start" in printed(capsys, tmp_path, "schedule", "ls")


async def test_the_list_of_flows_counts_the_schedules_of_programs(tmp_path, capsys):
    async with open_api(tmp_path) as api:
        await deploy(api, "nodes.a.value = 1")
        for name in ("f:acme", "f:globex"):
            await put_schedule(api, name)
    assert json.loads(printed(capsys, tmp_path, "flows", "--json"))["schedule_count"] == 2


@pytest.mark.parametrize(
    ("run_id", "why", "missed", "before"),
    [("", NOT_DEPLOYED, 1, 0), ("", MISSED, 3, 2), ("r", "", 2, 2), ("", "skipped: r is still running", 1, 1)],
)
async def test_a_scheduled_time_is_not_among_those_missed_before_it(api, run_id, why, missed, before):
    await api.schedule(DAILY + "nodes.a.value = 1")
    api.engine.host.engine.state.schedules["f"].past = (ScheduleFiring(1000, run_id, why, missed),)
    assert (await api.read("/schedules"))["items"][0]["past"][0]["missed_before"] == before


@pytest.mark.parametrize(
    ("cron", "words"),
    [
        ("0 0 1-31 * 1", "At 00:00 every day"),
        ("0 0 1 2 0-7", "At 00:00 every day in February"),
        ("0 0 * * 1", "At 00:00 on Monday"),
        ("0 0 1 * *", "At 00:00 on the first day of every month"),
    ],
)
def test_a_cron_expression_with_two_day_fields_is_described_as_it_fires(cron, words):
    assert describe_cron(cron) == words


# Triggers


@pytest.mark.parametrize(
    ("options", "files", "reason"),
    [
        ("marker = '.done'", ["a.csv"], "a.csv has no marker a.csv.done"),
        ("marker = '.done'", ["a.csv.done", "a.csv"], "a.csv is newer than its marker a.csv.done"),
        ("settle = '10m'", ["a.csv"], "a.csv must stay unchanged for 10m"),
        ("settle = '0s'", ["a.csv.tmp"], "a.csv.tmp is skipped, because its name marks it as hidden or partial"),
    ],
)
async def test_a_file_trigger_says_why_a_file_has_started_no_run(api, options, files, reason):
    (api.base / "in").mkdir()
    for modified, name in enumerate(files):
        (api.base / "in" / name).touch()
        os.utime(api.base / "in" / name, (modified, modified))
    triggers = Triggers(api)
    await triggers.deploy(FILES + options)
    await triggers.poll()
    (trigger,) = (await api.read("/flows/f"))["triggers"]
    assert (trigger["waiting"], trigger["problem"]) == (reason, "")
    assert (await api.read("/overview"))["broken_triggers"] == []

    (api.base / "in" / files[-1]).unlink()
    await triggers.poll()
    assert (await triggers.status()).waiting == ""


async def test_a_handled_file_does_not_wait_for_the_marker_that_its_run_removed(api):
    (api.base / "in").mkdir()
    for name in ("a.csv", "a.csv.done"):
        (api.base / "in" / name).touch()
    triggers = Triggers(api)
    await triggers.deploy(FILES + "marker = '.done'")
    assert await triggers.poll() == 1
    (api.base / "in/a.csv.done").unlink()
    await triggers.poll()
    assert (await triggers.status()).waiting == ""


@pytest.mark.parametrize(
    ("headers", "status", "advice"),
    [({"Host": "hooks.example"}, 421, "`web.allowed_hosts`"), ({"Origin": "https://app.example"}, 403, "Origin")],
)
async def test_a_webhook_lists_a_delivery_that_the_gate_refused(api, nursery, headers, status, advice):
    await Triggers(api).deploy(WEBHOOK, HOOKED)
    client = connect(api, nursery, MemberAccess(api.service, WebSettings()))
    for path in ("f/triggers/hook", "f/triggers/absent", "f/runs"):
        assert (await client.post(f"/api/v1/flows/{path}", headers=headers)).status_code == status
    (broken,) = (await api.read("/overview"))["broken_triggers"]
    assert advice in broken["detail"]
    assert ".example" not in broken["detail"]
    assert (await Triggers(api).status()).rejected == 1


async def test_a_webhook_lists_a_delivery_with_another_method(api, nursery):
    await Triggers(api).deploy(WEBHOOK, HOOKED)
    client = connect(api, nursery, MemberAccess(api.service, WebSettings()))
    for method in ("GET", "PUT"):  # Only the second is a delivery.
        assert (await client.request(method, "/api/v1/flows/f/triggers/hook")).status_code == 405
    (delivery,) = (await Triggers(api).status()).deliveries
    assert ("send it with POST" in delivery.reason, delivery.repeats) == (True, 0)


async def test_an_unknown_run_is_named_without_its_namespace(api):
    for route in ("", "/stream", "/state", "/graph"):
        problem = (await api.get(f"/runs/x{route}", params={"namespace": "billing"})).json()
        assert problem["detail"] == "there is no run x", route


async def test_triggers_are_broken_while_no_process_would_fire_them(tmp_path, capsys):
    async with open_api(tmp_path) as api:
        await Triggers(api).deploy(FILES, name="files")
        await Triggers(api).deploy(WEBHOOK, HOOKED, name="hooked")
    async with open_ui(Location(str(tmp_path / "data"))) as (_, viewer):
        files, hooked = (item["detail"] for item in (await read(viewer, "/overview"))["broken_triggers"])
    assert "no scheduler is running" in files
    assert "`graft serve`" in hooked
    assert main(["flows", "show", "files", "--data", str(tmp_path / "data")]) == 0
    assert files in " ".join(capsys.readouterr().out.split())


@pytest.mark.slow
async def test_a_member_that_a_program_embeds_fires_triggers(tmp_path):
    field = Field(tmp_path, ["a"])
    (tmp_path / "f.toml").write_text("graft = 1\nnodes.a.value = 1\ntriggers = [{ file = 'in/*' }]")
    (tmp_path / "in").mkdir()
    flow = compile_file(tmp_path / "f.toml")

    async def show():  # A process cannot open the store twice.
        command = [*graft_command(), "flows", "show", "f", "--json", "--data", str(tmp_path / "a")]
        return (await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)).stdout

    async with field.open("a", ["a"]), field.client() as client:
        await client.deploy(Deploy(flow.plan, str(tmp_path), triggers=flow.triggers))
        (trigger,) = json.loads(await until(show))["triggers"]
    assert not trigger["problem"]


# Callers


@pytest.mark.slow
async def test_the_owner_of_graft_ui_has_the_roles_of_the_certificate(tmp_path):
    field = Field(tmp_path, ["a"])
    async with field.open("a", ["a"]):
        for role in ("viewer", "author"):
            files = field.clients[role]
            tls = map(str, (files.authority, files.certificate, files.key))
            async with open_ui(Location("", (field.address["a"],), *tls)) as (owner, _):
                session = await read(owner, "/session")
            assert (session["roles"], session["can_write"]) == ([role], role == "author")
            assert not session["accepts_tokens"]


async def test_a_session_names_the_approvals_that_admit_it(api):
    await api.run("nodes.ok = { wait = 'approval', by = ['role:operator'] }")
    (item,) = (await api.read("/inbox"))["items"]
    for role in ("author", "operator"):
        headers = as_user("bo", role)
        admitted_as = (await api.get("/session", headers=headers)).json()["admitted_as"]
        response = await api.post("/runs/r/approve", json={"path": "ok"}, headers=headers)
        assert response.is_success == (role == "operator") == bool(set(admitted_as) & set(item["by"]))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the background process is detached
async def test_graft_ui_records_the_token_that_acts(tmp_path, monkeypatch):
    monkeypatch.setenv("TARGET", "staging")
    async with open_api(tmp_path) as api:
        await deploy(api, "nodes.a.run = 'echo to $TARGET'\nnodes.b = { needs = ['a'], wait = 'approval' }")
        token = {"Authorization": f"Bearer {(await api.service.create_token('ci', ['author'], 3600)).secret}"}
    try:
        async with open_ui(Location(str(tmp_path / "data"))) as (owner, _):
            for run_id, headers in (("by-token", token), ("by-owner", {})):
                (await owner.post("/flows/f/runs", json={"run_id": run_id}, headers=headers)).raise_for_status()
            assert (await read(owner, "/runs/by-token"))["started_by"] == "token:ci"
            assert (await read(owner, "/runs/by-owner"))["started_by"] == (await read(owner, "/session"))["user"]

            async def waits():
                return (await read(owner, "/runs/by-token"))["waiting"]

            await until(waits)
            assert "to staging" in (await owner.get("/runs/by-token/logs")).text
            (await owner.post("/runs/by-token/cancel", headers=token)).raise_for_status()
            assert "by token:ci" in (await read(owner, "/runs/by-token"))["reason"]
    finally:
        kill_owner(tmp_path / "data")


@pytest.mark.slow
async def test_an_operator_is_offered_a_namespace_without_settings(tmp_path):
    field = Field(tmp_path, ["a"])
    settings = field.settings("a", ["a"], **{"web.listen": "127.0.0.1:0"})
    member = open_member_process(settings, peers=list, log=field.log, audit=field.audited.append, web=open_member_web)
    async with member, field.client() as client, field.client(namespace="red") as red:
        (url,) = (line.split()[-1] for line in field.lines if "serves the web UI" in line)
        await red.start(plan_of("graft = 1\nname = 'f'\nnodes.a.value = 1"), base=tmp_path)
        for role, namespaces in (("operator", ["default", "red"]), ("viewer", ["default"])):
            headers = {"Authorization": f"Bearer {(await client.create_token(role, [role])).secret}"}
            async with Http(base_url=f"{url}/api/v1", headers=headers) as api:
                assert (await read(api, "/session"))["namespaces"] == namespaces


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")
async def test_graft_ui_serves_a_new_directory_but_not_a_mistyped_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match="there is no data directory typo"):
        async with open_backend(Location("typo"), print):
            pass
    try:
        async with open_ui(Location()) as (_, viewer):
            assert (await read(viewer, "/overview"))["recent"] == []
    finally:
        kill_owner(tmp_path / ".graft")


# Flows and runs


async def test_the_last_run_of_a_flow_may_be_a_backfill(api, monkeypatch):
    monkeypatch.setattr("graft.use_cases.explanations.health.RECENT_RUNS", 1)
    await api.schedule(DAILY + "nodes.a.value = 1")
    await api.post_ok("/schedules/f/trigger")
    (started,) = (await api.post_ok("/schedules/f/backfill", start="2024-03-01", end="2024-03-01")).json()["started"]
    for flow in (await api.read("/flows/f"), *(await api.read("/flows"))["items"]):
        assert flow["last_run"]["run_id"] == started != flow["recent_runs"][0]["run_id"]


@pytest.mark.parametrize(
    ("concurrency", "running", "capacity"),
    [
        ("when_full = 'reject'", 1, 1),
        ("when_full = 'cancel_running'", 1, 1),
        ("max_queue = 1", 1, 1),
        ("when_full = 'reject', key = '${ params.day }'", 3, 1),
        ("limit = 2", 2, None),
    ],
)
async def test_a_parallel_backfill_loses_no_run_to_the_limit_of_its_flow(api, concurrency, running, capacity):
    flow = api.compile(f"{DAILY}concurrency = {{ {concurrency} }}\nnodes.a.wait = 'approval'")
    await api.service.deploy(Deploy(flow.plan, str(api.base), schedules=flow.schedules))
    response = await api.post_ok("/schedules/f/backfill", start="2024-03-01", end="2024-03-04", parallel=3)
    run_ids = response.json()["started"]
    assert [api.engine.status(run_id) for run_id in run_ids] == ["running"] * running + ["queued"] * (4 - running)
    for run_id in run_ids:
        await api.post_ok(f"/runs/{run_id}/approve", path="a")
        await api.engine.wait_end(run_id)
        assert api.engine.status(run_id) == "succeeded"
    assert (await api.read("/flows/f"))["max_runs_per_key"] == capacity


@pytest.mark.release
def test_graft_backfill_loses_no_run_to_the_limit_of_its_flow(tmp_path):
    (tmp_path / "f.toml").write_text(f"graft = 1\n{DAILY}concurrency.when_full = 'reject'\nnodes.a.run = 'sleep 0.2'")
    arguments = ["--from", "2024-03-01", "--to", "2024-03-03", "--parallel", "3"]
    code, _, err = graft_process("backfill", "f.toml", *arguments, cwd=tmp_path)
    assert code == 0, err


async def test_defaults_are_shown_with_their_units(api):
    params = (
        "params.wait = { type = 'duration', default = '1.5h' }\nparams.size = { type = 'bytes', default = '10MiB' }"
    )
    await deploy(api, f"{params}\nparams.count.default = 5400\nnodes.a.value = 1")
    assert [param["default_text"] for param in (await api.read("/flows/f"))["params"]] == ["1h 30m", "10MiB", ""]


async def test_the_inbox_orders_the_items_of_a_map_by_number(api):
    await api.run("nodes.ok = { for_each = 'range(12)', max_parallel = 12, wait = 'approval' }")
    first = await api.read("/inbox", limit=3)
    items = first["items"] + (await api.read("/inbox", cursor=first["next_cursor"]))["items"]
    assert [item["path"] for item in items] == [f"ok[{index}]" for index in range(12)]


async def test_a_run_reports_the_nodes_that_it_runs_up_to(api):
    plan = api.compile("nodes.a.value = 1\nnodes.b = { needs = ['a'], value = 2 }").plan
    await api.service.start_run(Start(evolve(plan, up_to=("a",)), run_id="r"))
    assert (await api.read("/runs/r"))["up_to"] == ["a"]


async def test_an_approval_with_the_default_name_is_named_once(tmp_path, capsys):
    async with open_api(tmp_path) as api:
        await api.run("nodes.approval = { wait = 'approval', ask = 'Ship?' }")
    listed = printed(capsys, tmp_path, "runs", "--waiting")
    assert (listed.count("approval: "), listed.endswith("Ship?")) == (1, True)
