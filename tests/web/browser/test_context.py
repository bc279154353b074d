"""The pages keep the user's place, and say what a failure means."""

import os
import re

import pytest
from playwright.sync_api import expect

from graft.statuses import NEEDS_VERSION
from tests.support.terminals import graft_process
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui
from tests.web.browser.run_page import button, region, tab
from tests.web.browser.samples import deploy, run_until
from tests.web.browser.test_reference import run_examples

pytestmark = pytest.mark.release

FLOW = """
name = "f"
schedules = [{ cron = "30 1 1 11 *", tz = "America/New_York" }]
nodes.ask = { wait = "approval", ask = "Ship?" }
"""
NO_QUORUM = {"status": 503, "json": {"status": 503, "code": "no_quorum", "detail": "no quorum"}}


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return tmp_path_factory.mktemp("context")


@pytest.fixture(scope="module")
def ui(project, browser):
    (project / "flow").mkdir()
    (project / "flow/f.toml").write_text(FLOW)
    deploy(project / "flow/f.toml", "--data", project / "my store")
    assert graft_process("run", "flow/f.toml", "--id", "left", "--data", "my store", cwd=project)[0] == 3
    with serve_ui(project / "my store", browser, cwd=project) as ui:
        for number in range(3):
            ui.post("/flows/f/runs", run_id=f"order-{number}", tenant="acme")
        yield ui


def test_the_list_of_runs_keeps_its_pages_and_filters(ui, page):
    names = page.locator("tbody .name")
    ui.open(page, "/runs?limit=1&search=order")
    for label, run_id in (("Older", "order-1"), ("Older", "order-0"), ("Newer", "order-1")):
        button(page, label).click()
        expect(names).to_have_text([run_id])
    page.get_by_role("link", name="acme").click()
    expect(page).to_have_url(re.compile(r"\?limit=1&search=order&tenant=acme$"))
    expect(page.locator("#tenants option")).to_have_attribute("value", "acme")
    check_accessibility(page)


def test_a_waiting_run_that_needs_a_resume_is_in_the_full_list(ui, page):
    ui.open(page)
    region(page, "Needs a resume").get_by_role("link", name="View all").click()
    expect(page.locator("tbody .name")).to_have_text(["left"])


def test_the_tab_of_a_step_survives_a_reload(ui, page):
    ui.open(page, "/run/order-0/step/ask")
    tab(page, "Log").click()
    page.reload()
    expect(tab(page, "Log")).to_have_attribute("aria-selected", "true")


def test_the_examples_reach_this_directory_and_namespace(ui, page, project):
    ui.open(page, "/reference")
    started, _ = run_examples(page, project, GRAFT_NAMESPACE="billing")
    ui.post(f"/runs/{started['run_id']}/cancel")
    assert ".graft" not in os.listdir(project)


def test_a_backfill_names_the_zone_and_its_own_fields(ui, page):
    ui.open(page, "/flows/f/schedules")
    button(page, "Backfill").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("From").fill("2020-10-01")
    dialog.get_by_label("To", exact=True).fill("2020-01-01")
    expect(dialog).to_contain_text("From is later than To")
    dialog.get_by_label("To", exact=True).fill("2020-12-01")
    expect(dialog).to_contain_text(re.compile(r"1:30\sAM EDT"))


def test_deleting_a_schedule_counts_its_paused_runs(ui, page):
    ui.send("PUT", "/schedules/f:extra", {"cron": "0 6 1 1 *"})
    run_id = ui.post("/schedules/f:extra/trigger")["run_id"]
    ui.post(f"/runs/{run_id}/pause")
    ui.open(page, "/flows/f/schedules")
    button(page, "Delete f:extra").click()
    page.get_by_role("dialog").get_by_role("link", name="cancel them").click()
    expect(page.locator("tbody .name")).to_have_attribute("aria-label", run_id)


def test_an_approval_whose_response_is_lost_may_have_gone_through(ui, page):
    def lose_response(route):
        route.fetch()
        route.abort()

    run_until(ui, "waiting", "f", "lost")
    page.route("**/approve", lose_response)
    ui.open(page, "/inbox?run=lost")
    button(page, "Approve").click()
    page.get_by_role("dialog").get_by_role("button", name="Approve").click()
    expect(page.get_by_text("may have gone through")).to_be_visible()


def test_a_failed_sign_out_says_so(ui, page):
    ui.open(page)
    expect(button(page, "Sign out")).to_be_visible()
    page.route("**/session", lambda route: route.fulfill(**NO_QUORUM))
    button(page, "Sign out").click()
    expect(page.get_by_text("You are still signed in")).to_be_visible()


def test_every_section_fits_on_a_phone(ui, page):
    page.set_viewport_size(PHONE | {"width": 360})
    ui.open(page, "/apps")  # which adds its own link
    links = page.get_by_role("navigation", name="Main").get_by_role("link")
    expect(links).to_have_count(7)
    expect(links.last).to_be_in_viewport(ratio=1)


def test_a_run_that_awaits_an_upgrade_is_not_blamed_on_its_release(ui, page):
    """The responses are edited, since a data directory always has the latest version."""

    def park_run(route):
        route.fulfill(json=route.fetch().json() | {"is_parked": True, "app": "shop", "release": "v1"})

    def park_item(route):
        inbox = route.fetch().json()
        inbox["items"][0] |= {"kind": "unreplayable", "parks_run": True, "ask": f"{NEEDS_VERSION}20"}
        route.fulfill(json=inbox)

    page.route("**/api/v1/runs/order-1", park_run)
    page.route("**/api/v1/inbox?*", park_item)
    ui.open(page, "/run/order-1")
    expect(page.locator("main")).to_contain_text(NEEDS_VERSION)
    expect(page.locator("main")).not_to_contain_text(re.compile("roll back|by its release"))
    page.unroute_all(behavior="ignoreErrors")
