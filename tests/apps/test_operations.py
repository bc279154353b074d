"""Apps, releases and workers as operators see them: in commands, the HTTP API, metrics and logs."""

import json
import logging
from functools import partial
from pathlib import Path

import pytest
import trio

from graft.api.operations import Retry
from graft.api.repairs import StaleCheck
from graft.api.starts import Start
from graft.cli import main
from graft.client import Client
from graft.errors import UsageError
from graft.member.server.monitoring import flow_metrics as metrics
from graft.member.server.monitoring.monitor import RunLog
from graft.observability.instruments import Registry
from graft.plan.apps import REPLAY, describe_worker
from graft.statuses import LOST_MEMBER
from graft.use_cases.repairs.planner import Planner
from graft.use_cases.repairs.retries import describe_planned_retry
from graft.use_cases.repairs.selection import select
from tests.apps.fake_workers import MAX_STEPS, FakeWorkers, order_plan
from tests.support.servers import open_services
from tests.support.waiting import until
from tests.support.web_api import as_user, open_api

ORDER = ("default", "order")
SHOP = ("default", "shop")


class Shop:
    """An engine with scripted workers, which is served over gRPC and HTTP."""

    def __init__(self, api, address, client, capsys):
        self.api = api
        self.client = client
        self.engine = api.engine
        self.workers = FakeWorkers(api.engine, api.engine.host)
        self.address = address
        self._capsys = capsys

    async def start(self, run_id, release="A", plan=None):
        await self.client.start_run(Start(plan or order_plan(), {}, f"app:shop/{release}", run_id))

    async def park(self, run_id):
        await self.workers.end(run_id, "failed", REPLAY, "there is no task `pay`")
        await until(lambda: self.engine.summary(run_id).waiting)

    async def graft(self, *arguments):
        """Run a command, and return its output with normalized spaces."""
        self._capsys.readouterr()
        await trio.to_thread.run_sync(main, [*arguments, "--server", self.address])
        return " ".join("".join(self._capsys.readouterr()).split())

    def sample(self, max_flows=10):
        return metrics.FlowMetrics(self.engine.host, Registry(), max_flows).sample()


@pytest.fixture
async def shop(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    async with open_api(tmp_path) as api, open_services(api.engine) as address, Client(address) as client:
        yield Shop(api, address, client, capsys)


async def test_every_view_says_that_a_run_has_no_worker(shop):
    await shop.start("r")
    for command in (["explain", "r"], ["show", "r"], ["inbox"], ["status"]):
        text = await shop.graft(*command)
        assert "start a process that enters the app shop, or run `graft worker`" in text, command
        assert "unplaceable" not in text
        assert "member" not in text or command == ["status"]
    (item,) = (await shop.api.read("/inbox"))["items"]
    assert (item["kind"], item["run_id"], item["path"]) == ("no_worker", "r", "pay")
    assert '"code":"worker"' in (await shop.api.get("/runs/r/explanation")).text
    assert shop.sample()[metrics.BLOCKED] == {(*ORDER, "no_worker"): 1}
    (app,) = await shop.client.apps()
    assert (app.name, app.current, app.releases[0].steps_without_worker) == ("shop", "", 1)

    await shop.workers.connect("B")
    await shop.workers.end("r")
    assert (await shop.client.wait("r")).release == "B"
    assert not await shop.client.inbox()


async def test_a_parked_run_is_listed_counted_and_logged_until_the_fix(shop, caplog, monkeypatch):
    monkeypatch.setattr(logging.getLogger("graft.cluster"), "handlers", [caplog.handler])
    shop.engine.host.observers.append(RunLog(shop.engine.host, "cluster"))
    await shop.workers.connect("A")
    await shop.start("r")
    await shop.park("r")
    assert {record.getMessage() for record in caplog.records if "parked" in record.getMessage()} == {
        "run r was parked by release A: there is no task `pay`"
    }
    for command in (["explain", "r"], ["show", "r"], ["inbox"]):
        text = await shop.graft(*command)
        assert "release A" in text, command
        assert "ship a fix or roll back" in text
        assert "graft resolve" not in text
    assert "order parked" in await shop.graft("show", "r")
    assert [run["run_id"] for run in (await shop.api.read("/runs", parked=True))["items"]] == ["r"]
    assert "release A of shop has parked 1 run" in await shop.graft("status")
    assert [item.kind for item in await shop.client.inbox()] == ["unreplayable"]
    assert shop.sample()[metrics.PARKED_RUNS] == {ORDER: 1}

    await shop.workers.connect("B")
    assert not await shop.client.inbox()
    assert not shop.sample()[metrics.PARKED_RUNS]


async def test_the_overview_lists_missing_workers_and_parked_runs(shop):
    await shop.start("r")
    overview = await shop.api.read("/overview")
    assert [(item["app"], item["runs"]) for item in overview["no_worker"]] == [("shop", 1)]
    assert (overview["needs_input"], overview["is_clear"]) == ([], False)

    await shop.workers.connect("A")
    await shop.park("r")
    overview = await shop.api.read("/overview")
    assert [run["run_id"] for run in overview["parked"]] == ["r"]
    assert (overview["no_worker"], overview["needs_input"], overview["is_clear"]) == ([], [], False)


async def test_a_step_that_is_out_of_retries_does_not_blame_the_release(shop):
    await shop.workers.connect("A")
    await shop.start("r", plan=order_plan("retry = { attempts = 1, then = 'pause' }"))
    await shop.workers.end("r", "failed", "exit.1", "it failed")
    await shop.client.wait("r")
    assert [item.kind for item in await shop.client.inbox()] == ["parked"]
    assert "graft retry r/pay" in await shop.graft("explain", "r")
    assert not shop.sample()[metrics.PARKED_RUNS]


async def test_a_once_step_whose_worker_vanished_needs_to_be_resolved(shop):
    await shop.workers.connect("A")
    await shop.start("r", plan=order_plan("effect = 'once'"))
    await shop.workers.leave("A")
    await shop.workers.end("r", "lost", LOST_MEMBER, "its worker vanished")
    await shop.client.wait("r")
    assert "graft resolve r/pay --did" in await shop.graft("inbox")


async def test_a_backlog_is_in_the_status_and_the_list(shop):
    await shop.workers.connect("A")
    for number in range(MAX_STEPS + 2):
        await shop.start(f"r{number}")
    (queue,) = json.loads(await shop.graft("status", "--json"))["queues"]
    assert (queue["app"], queue["queued"], queue["running"]) == ("shop", 2, MAX_STEPS)
    text = await shop.graft("status")
    assert "FLOW QUEUED OLDEST RUNNING WAITING STARTED FINISHED FAILED order 2 " in text
    assert "in the last 60 minutes" in text
    assert (await shop.graft("runs", "--where", "status == 'queued'")).count(" queued ") == 2


async def test_overlapping_releases_and_their_workers(shop):
    await shop.workers.connect("A")
    await shop.start("old")
    await shop.workers.connect("B")
    await shop.start("new")
    await shop.start("parked")
    await shop.park("parked")

    status = json.loads(await shop.graft("status", "--json"))
    (app,) = status["apps"]
    assert (app["name"], app["current"], app["vacant_since"]) == ("shop", "B", None)
    assert app["current_since"] == app["releases"][0]["registered_at"]
    counts = ("release", "max_steps", "running_steps", "live_runs", "parked_runs")
    expected = [["B", MAX_STEPS, 1, 2, 1], ["A", MAX_STEPS, 1, 1, 0]]
    for releases in (app["releases"], (await shop.api.read("/apps"))["items"][0]["releases"]):
        assert [[release[key] for key in counts] for release in releases] == expected
    for workers in (status["workers"], (await shop.api.read("/workers"))["items"]):
        assert [(worker["release"], worker["hostname"]) for worker in workers] == [("A", "web"), ("B", "web")]
    text = await shop.graft("status")
    assert "shop B, current" in text
    assert "web:7 shop A" in text

    assert "app shop, release A" in await shop.graft("show", "old")
    assert '"app":"shop","release":"A"' in (await shop.graft("runs", "--json")).replace(" ", "")
    assert (await shop.api.read("/runs/old"))["release"] == "A"
    assert [run["release"] for run in (await shop.api.read("/runs"))["items"]] == ["B", "B", "A"]
    assert "order shop 2" in await shop.graft("flows")
    assert "app shop, release B" in await shop.graft("flows", "show", "order")
    assert "only on the workers of the app shop" in await shop.graft("flows", "show", "order", "--source")

    gauges = shop.sample()
    assert gauges[metrics.APP_INFO] == {(*SHOP, "B"): 1}
    assert gauges[metrics.APP_RUNS] == {(*SHOP, "current"): 2, (*SHOP, "another"): 1}
    by_app = (metrics.APP_RELEASES, metrics.APP_WORKERS, metrics.APP_SLOTS, metrics.APP_RUNNING)
    assert [gauges[gauge][SHOP] for gauge in by_app] == [2, 2, 2 * MAX_STEPS, 2]
    assert shop.sample(max_flows=0)[metrics.APP_WORKERS] == {(metrics.OTHER, metrics.OTHER): 2}
    assert not shop.sample(max_flows=0)[metrics.APP_INFO]


async def test_a_rerun_does_not_compare_releases_as_files_or_versions(shop):
    plan = order_plan("[nodes.ship]\nrun = 'true'\nneeds = ['pay']")
    await shop.workers.connect("A", plan)
    await shop.start("r", plan=plan)
    await shop.workers.end("r")
    await shop.workers.end("r", "failed", "exit.1", "it failed")
    await shop.client.wait("r")
    options = {"from_node": "ship", "only": None, "accept_changed": False, "check": StaleCheck()}
    select_ship = partial(select, shop.client, plan, {}, **options)
    assert not (await select_ship(base=Path("app:shop/A"), sees_files=True)).warnings

    await shop.workers.connect("B", plan)
    with pytest.raises(UsageError, match="another release"):
        await select_ship(base=Path("app:shop/B"), sees_files=True)
    retry = await describe_planned_retry(shop.client, await Planner(StaleCheck()).plan(shop.client, Retry("r")), "")
    assert retry.lines[1:] == ["  runs again: ship", "  keeps: pay", "  moves to the current release, B"]


async def test_a_namespace_sees_only_its_own_apps(shop):
    await shop.workers.connect("A", app="payroll", namespace="team")
    assert "payroll" not in await shop.graft("status", "--json")
    assert "payroll A, current" in await shop.graft("status", "--namespace", "team")
    for route, key in (("/apps", "name"), ("/workers", "app")):
        get = partial(shop.api.get, route, params={"namespace": "team"})
        assert (await shop.api.read(route))["items"] == []
        assert (await get(headers=as_user("bob", "viewer"))).status_code == 403
        assert [item[key] for item in (await get(headers=as_user("bob", "viewer@team"))).json()["items"]] == ["payroll"]


async def test_runs_are_filtered_by_app_and_release(shop):
    await shop.workers.connect("A")
    await shop.start("old")
    await shop.workers.connect("B")
    await shop.start("new")
    await shop.start("parked")
    await shop.park("parked")
    await shop.client.start_run(Start(order_plan(), {}, "app:other/B", "other"))
    for where, expected in {
        "app == 'shop'": ["parked", "new", "old"],
        "app == 'shop' and release == 'B'": ["parked", "new"],
        "app == 'shop' and release == 'B' and parked": ["parked"],
        "app == ''": [],
    }.items():
        assert [run["run_id"] for run in (await shop.api.read("/runs", where=where))["items"]] == expected
    text = await shop.graft("runs", "--where", "release == 'A'")
    assert " old " in text
    assert " new " not in text


async def test_work_without_a_worker_is_grouped_by_step_until_one_connects(shop, monkeypatch):
    await shop.start("first")
    await shop.start("second")
    await shop.start("third", release="B")
    await shop.client.start_run(Start(order_plan(), {}, "app:other/A", "other"))
    since = {item.run_id: item.since for item in await shop.client.inbox()}
    step = {"flow": "order", "step": "pay"}
    work = [
        step | {"release": "A", "runs": 2, "run_id": "first", "since": since["first"]},
        step | {"release": "B", "runs": 1, "run_id": "third", "since": since["third"]},
    ]
    stranded = await shop.api.read("/apps/shop/stranded-work")
    assert (stranded["items"], stranded["total"]) == (work, 2)
    assert stranded["problem"] in await shop.graft("status")
    monkeypatch.setattr("graft.web.routes.apps.MAX_STRANDED_WORK", 1)
    assert await shop.api.read("/apps/shop/stranded-work") == stranded | {"items": work[:1]}
    assert (await shop.api.read("/apps/unknown/stranded-work"))["total"] == 0

    await shop.workers.connect("C")
    assert (await shop.api.read("/apps/shop/stranded-work"))["total"] == 0
    assert (await shop.api.read("/apps/other/stranded-work"))["total"] == 1


async def test_work_without_a_worker_stays_in_its_namespace(shop):
    await shop.workers.connect("A", namespace="team")
    await shop.workers.leave("A")
    started = await shop.api.post("/flows/order/runs?namespace=team", json={"run_id": "r"})
    started.raise_for_status()
    (work,) = (await shop.api.read("/apps/shop/stranded-work", namespace="team"))["items"]
    assert (work["flow"], work["run_id"]) == ("order", "r")
    assert len((await shop.api.read("/runs", namespace="team", where="app == 'shop'"))["items"]) == 1
    assert (await shop.api.read("/apps/shop/stranded-work"))["total"] == 0


async def test_the_inbox_lists_the_steps_that_were_lost_with_one_worker(shop):
    plan = order_plan("retry = { attempts = 2, max_lost = 1 }")
    await shop.workers.connect("A", plan)
    for run_id, pid in (("a", 7), ("b", 7), ("c", 8)):
        await shop.start(run_id, plan=plan)
        for _ in range(2):
            await shop.workers.end(run_id, "lost", LOST_MEMBER, f"{describe_worker('shop', 'web', pid)} was lost")
    await until(lambda: shop.engine.summary("c").waiting)
    asks = {item.run_id: item.ask for item in await shop.client.inbox()}
    assert "web:7 of shop was lost; it was lost together with b/pay;" in asks["a"]
    assert "together with a/pay;" in asks["b"]
    assert "together" not in asks["c"]
    assert all("graft worker --processes N" in ask for ask in asks.values())
