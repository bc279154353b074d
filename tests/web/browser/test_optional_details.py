"""Regions, standbys, costs and anomalies, which the UI shows only where they apply."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.waiting import until_sync
from tests.support.web_cluster import WebCluster, web_cluster
from tests.web.browser.harness import Ui, check_accessibility
from tests.web.browser.run_page import button, expect_status, node, region
from tests.web.browser.samples import deploy, run_until

pytestmark = pytest.mark.release

FLOW = """
graft = 1
name = "orders"

[params]
count = { type = "int", default = 6 }
seconds = { type = "int", default = 0 }
delay = { type = "duration", default = "1ms" }

[nodes.load]
for_each = "${ range(params.count) }"
run = "true"

[nodes.publish]
needs = ["load"]
run = 'sleep "$DURATION"'
env = { DURATION = "${ params.seconds }" }

[nodes.settle]
needs = ["publish"]
sleep = "${ params.delay }"
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {"resources.region": "east", "engine.leader_region": "east", "resources.hourly_cost": 12.5}
    with web_cluster(tmp_path_factory.mktemp("regions"), "a", settings) as cluster:
        yield cluster


@pytest.fixture(scope="module", autouse=True)
def standby(cluster):
    discovery = {"discovery.founders": "a", "discovery.peers": cluster.servers}
    west = WebCluster(cluster.directory, "b", {"resources.region": "west", "resources.roles": "standby"} | discovery)
    west.start("b")
    try:
        until_sync(lambda: west.is_serving("b"))
        yield
    finally:
        west.kill("b")


@pytest.fixture
def ui(cluster, page):
    page.goto(cluster.urls["a"])
    page.get_by_label("API token").fill(cluster.token)
    button(page, "Sign in").click()
    expect(page.get_by_role("link", name="Cluster", exact=True)).to_be_visible()
    ui = Ui(cluster.urls["a"], "", page.context)
    until_sync(lambda: [member["region"] for member in ui.get("/cluster")["members"]] == ["east", "west"])
    return ui


def cells(page, table, row):
    return page.get_by_role("table", name=table).locator("tbody tr").nth(row).get_by_role("cell")


def test_cost_placement_anomalies_and_time_remaining(cluster, ui, page, tmp_path):
    (tmp_path / "orders.toml").write_text(FLOW)
    deploy(tmp_path / "orders.toml", "--server", cluster.servers)
    for day in range(5):
        run_until(ui, "succeeded", "orders", f"day-{day}")
    ui.open(page, "/runs")
    cost = cells(page, "Runs", 0).last.inner_text()
    assert float(cost) == pytest.approx(ui.get("/runs/day-4")["cost"], rel=0.01)
    ui.open(page, "/run/day-4/step/publish")
    expect(page.get_by_text(f"Cost {cost}", exact=True)).to_be_visible()
    expect(region(page, "Step publish")).to_contain_text(re.compile(r"placed on a, the only eligible memberCost0\.\d+"))
    expect(region(page, "Anomalies")).to_have_count(0)

    ui.post("/flows/orders/runs", run_id="delayed", params={"delay": "150m"})
    ui.open(page, "/run/delayed")
    expect(page.get_by_text(re.compile(r"About 2h \d+m remaining"))).to_be_visible()
    ui.post("/runs/delayed/cancel")
    expect_status(page, "Cancelled")
    expect(page.get_by_text("remaining")).to_have_count(0)

    ui.post("/flows/orders/runs", run_id="unusual", params={"count": 0, "seconds": 600})
    ui.open(page, "/run/unusual")
    expect(region(page, "Anomalies")).to_contain_text("load has 0 items (usually 6)")
    region(page, "Anomalies").get_by_role("link", name="publish has been running for").click()
    expect(region(page, "Step publish")).to_be_visible()
    expect(node(page, "publish", "Anomaly")).to_be_visible()
    expect(node(page, "settle", "Anomaly")).to_have_count(0)
    check_accessibility(page)
    ui.post("/runs/unusual/cancel")
    expect_status(page, "Cancelled")


def test_regions_and_standby_lag(ui, page):
    ui.open(page, "/cluster")
    expect(cells(page, "Members", 0)).to_contain_text(["Voter", "east", "12.50"])
    expect(cells(page, "Standbys", 0)).to_have_text(["b", "west", re.compile(r"\dm?s$"), "0", "0"])
    expect(cells(page, "Regions", 0)).to_contain_text(["eastPreferred for leader", "a", "Lost"])
    expect(cells(page, "Regions", 1)).to_contain_text(["west", "b", "Survives"])
    check_accessibility(page)

    overview = ui.get("/cluster")
    overview["members"][1] |= dict.fromkeys(["live", "lag", "lag_seconds", "missing_files"])
    page.route("**/api/v1/cluster/regions", lambda route: route.fulfill(status=503, json={"detail": "no leader"}))
    page.route("**/api/v1/cluster", lambda route: route.fulfill(json=overview))
    expect(cells(page, "Standbys", 0)).to_have_text(["b", "west", "Unknown", "Unknown", "Unknown"])
    expect(region(page, "Regions")).to_have_text("RegionsRegion losses were not checked: no leader")
