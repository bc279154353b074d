"""The list of steps, on which the page of an async run opens."""

import shutil
import subprocess

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui
from tests.web.browser.run_page import button, expect_status, node, region, tab
from tests.web.browser.samples import LONG_FLOWS

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def ui(tmp_path_factory, browser):
    project = tmp_path_factory.mktemp("steps")
    shutil.copy(LONG_FLOWS, project)
    for name, *params in (["track", "--polls", "200"], ["account"]):
        command = [*graft_command(), "run", f"long_flows.py:{name}", "--id", name, "--no-wait", *params]
        result = subprocess.run(command, cwd=project, capture_output=True, text=True)
        assert result.returncode == 3, result.stderr
    with serve_ui(project / ".graft", browser) as ui:
        yield ui


def names(page):
    return page.locator(".call-name strong")


def test_a_long_run_opens_at_the_present(ui, page):
    ui.open(page, "/run/track")
    expect(region(page, "Current steps")).to_contain_text("Waiting for the signal delivered at long_flows.py:")
    expect(names(page)).to_have_text(["reserve", "poll", "delivered"])
    button(page, "Steps of the loop of poll").click()
    expect(names(page).nth(-2)).to_have_text("poll-200")
    button(page, "First page").click()
    expect(names(page).nth(3)).to_have_text("poll-2")
    check_accessibility(page)

    page.get_by_role("link", name="1 failed").click()
    expect(names(page)).to_have_text(["poll-8"])
    names(page).click()
    expect(region(page, "Step poll-8")).to_contain_text("the carrier did not respond")
    check_accessibility(page)

    ui.open(page, "/run/track/graph")
    page.get_by_role("link", name="Open the list of steps").click()
    page.get_by_label("Search steps").fill("number=150")
    expect(names(page)).to_have_text(["poll-151"])
    ui.post("/runs/track/signal", name="delivered")
    expect_status(page, "Succeeded")
    expect(region(page, "Current steps")).to_have_count(0)


def test_sub_flows_and_released_urls(ui, page):
    ui.open(page, "/run/account?scope=sync-2%402")
    expect(node(page, "sync-2@2/synced", "Waiting")).to_be_visible()

    page.set_viewport_size(PHONE)
    tab(page, "Steps").click()
    expect(names(page).last).to_have_text("synced")
    expect(page.get_by_text("The flow has restarted once")).to_be_visible()
    check_accessibility(page)
    page.get_by_role("link", name="1 failed", exact=True).click()
    expect(names(page)).to_have_text(["sync@2", "poll-8"])
