"""The Apps pages, with real workers."""

import re

import pytest
from playwright.sync_api import expect

from tests.apps.harness import kill_owner
from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import PHONE, Ui, check_accessibility, serve_ui, wait_until_loaded
from tests.web.browser.sample_app import open_shop
from tests.web.browser.samples import deploy_samples, run_until, wait_for_status

pytestmark = pytest.mark.release


@pytest.fixture
def member(tmp_path, browser):
    with web_cluster(tmp_path, "a") as cluster, browser.new_context() as owner:
        ui = Ui(cluster.urls["a"], "", owner)
        ui.post("/session", token=cluster.token)
        with open_shop(tmp_path / "shop", ui, GRAFT_SERVER=cluster.servers) as shop:
            yield ui, shop


def link(scope, name):
    return scope.get_by_role("link", name=name, exact=True)


def rows(page, table):
    return page.get_by_role("table", name=table).locator("tbody tr")


def test_releases_workers_and_runs_during_a_rollout(member, page):
    ui, shop = member
    ui.open(page, "/runs")
    wait_until_loaded(page)
    expect(link(page.get_by_role("navigation"), "Apps")).to_have_count(0)
    ui.open(page, "/apps")
    expect(page.get_by_text("graft worker flows:app")).to_be_visible()
    check_accessibility(page)

    shop.overlap_releases()
    expect(link(page, "3 unfinished runs of shop")).to_be_visible()
    check_accessibility(page)
    link(page, "shop").click()
    expect(rows(page, "Releases")).to_have_text([re.compile("^v3Current"), re.compile("^v2(?!Current)")])
    expect(rows(page, "Workers")).to_contain_text(["v2", "v3"])
    check_accessibility(page)
    page.get_by_role("button", name="Show 1 unused release").click()
    expect(rows(page, "Releases").last).to_have_text(re.compile("^v1.*No worker"))
    for count, runs in {
        "2 unfinished runs of v3": ["order-3", "order-1"],
        "1 unfinished run of v2": ["order-2"],
        "1 parked run of v3": ["order-1"],
    }.items():
        link(page, count).click()
        expect(rows(page, "Runs").locator(".name")).to_have_text(runs)
        page.go_back()

    # A retry always moves the run to the current release, so there is no version to choose.
    ui.post("/runs/order-2/cancel")
    wait_for_status(ui, "order-2", "cancelled")
    ui.open(page, "/run/order-2")
    page.get_by_role("button", name="Retry", exact=True).click()
    expect(page.get_by_role("dialog")).to_contain_text("The run moves to the current release, v3.")
    expect(page.get_by_role("radiogroup")).to_have_count(0)
    page.keyboard.press("Escape")

    link(page, "purchase").click()
    expect(page.get_by_role("tab")).to_contain_text(["Activity", "Runs", "Schedules", "Triggers"])
    expect(page.get_by_role("tab")).to_have_count(4)
    expect(page.get_by_text("App shop, release v3")).to_be_visible()
    expect(page.get_by_role("button", name="Remove flow")).to_have_count(0)
    shop.stop_worker("v2")
    shop.stop_worker("v3")
    expect(page.get_by_role("button", name="Remove flow")).to_be_visible()

    shop.order("order-4")
    ui.open(page, "/run/order-4")
    expect(page.locator(".page-header")).to_contain_text("App shop, release v3No worker")
    link(page, "shop").click()
    expect(rows(page, "Waiting for a worker")).to_contain_text(["order-4"])
    expect(page.get_by_text("The current release, v3, lost its last worker")).to_contain_text("graft worker")
    page.set_viewport_size(PHONE)
    check_accessibility(page)
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]

    shop.start_worker("v4")
    expect(page.get_by_role("region", name="Waiting for a worker")).to_have_count(0)
    expect(page.get_by_role("link", name="parked run")).to_have_count(0)
    expect(rows(page, "Workers")).to_contain_text(["v4"])


def test_the_read_only_link_of_a_data_directory_finds_an_app(tmp_path, browser, page):
    deploy_samples(tmp_path, "--data", tmp_path / ".graft")
    with serve_ui(tmp_path / ".graft", browser) as ui, open_shop(tmp_path, ui) as shop:
        shop.start_worker("v1")
        page.goto(f"{ui.shared_url}/runs")
        expect(link(page.get_by_role("navigation"), "Apps")).to_be_visible()
        page.keyboard.press("Control+k")
        page.get_by_role("dialog").get_by_role("combobox").fill("sho")
        page.get_by_role("option", name="shop App").click()
        expect(page).to_have_url(f"{ui.shared_url}/apps/shop")
        page.reload()
        expect(rows(page, "Workers")).to_contain_text(["v1"])

        # A killed owner cannot record that the run has lost its worker.
        shop.freeze_worker("v1")
        run_until(ui, "running", "purchase", "order-1", item="mug")
        kill_owner(tmp_path / ".graft")
        expect(rows(page, "Waiting for a worker")).to_contain_text(["order-1"])
        expect(page.get_by_role("region", name="Workers")).to_contain_text("No worker is connected")
