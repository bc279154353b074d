"""The views of the run page, served by `graft ui`."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, download, expect_status, node, region, tab

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return shutil.copytree(Path(__file__).with_name("run_flows"), tmp_path_factory.mktemp("views") / "flows")


def run_flow(project, *arguments, code):
    result = subprocess.run(
        [*graft_command(), "run", *arguments, "--data", "data"],
        cwd=project,
        input="",
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == code, result.stderr


@pytest.fixture(scope="module")
def ui(project, browser):
    run_flow(project, "warehouse.toml", "--id", "monday", code=1)
    with serve_ui(project / "data", browser) as ui:
        yield ui


def test_the_graph_of_an_async_flow_has_nurseries_and_source_lines(project, ui, page):
    shutil.copy(Path(__file__).parents[2] / "async_flows" / "shown_flows.py", project / "shop.py")
    run_flow(project, "shop.py:order", "--id", "pen", "--card", "bad", code=1)
    ui.open(page, "/run/pen")
    page.get_by_role("tab", name="Graph").click()
    nursery = page.locator(".graph-box.open").filter(has_text="nursery")
    expect(nursery).to_contain_text("shop.py:")
    expect(nursery.get_by_role("link")).to_have_count(0)
    expect(page.get_by_label("Edge from #1 to reserve")).to_be_attached()
    check_accessibility(page)
    node(page, "flow", "Failed").click()
    expect(page.locator(".run-error .run-error")).to_contain_text("in charge")
    expect(region(page, "Traceback")).to_contain_text("in order")
    button(page, "Collapse #1").click()
    expect(node(page, "quote-2", "Succeeded")).to_have_count(0)


def test_the_graph_nests_scopes_collapses_maps_and_zooms(ui, page):
    ui.open(page, "/run/monday")
    expect(node(page, "aggregate", "Succeeded")).to_contain_text("120 items")
    expect(page.get_by_label("Edge from aggregate to load")).to_be_attached()
    inner = node(page, "extract/orders", "Succeeded")
    box, scope = inner.bounding_box(), page.locator(".graph-box.open").bounding_box()
    for start, size in (("x", "width"), ("y", "height")):
        assert scope[start] < box[start] < box[start] + box[size] < scope[start] + scope[size]

    viewport = page.locator(".react-flow__viewport")
    fitted = viewport.get_attribute("style")
    button(page, "Zoom in").click()
    expect(viewport).not_to_have_attribute("style", fitted)
    assert inner.bounding_box()["width"] > box["width"]
    page.keyboard.press("0")
    expect(viewport).to_have_attribute("style", fitted)

    button(page, "Collapse extract").click()
    expect(inner).to_have_count(0)
    button(page, "Expand extract").click()
    inner.click()
    expect(region(page, "Output")).to_contain_text("9007199254740993")
    assert json.loads(download(page, "Download the output"))["rows"] == 1_300_000


def test_the_banner_names_a_failed_item(project, ui, page):
    (project / "regions.toml").write_text(
        "[nodes.total]\nfor_each = ['north', 'south']\nrun = 'test $REGION = north'\nenv.REGION = '${ item }'"
    )
    run_flow(project, "regions.toml", "--id", "regions", code=1)
    ui.open(page, "/run/regions")
    region(page, "Failure").get_by_role("link", name="total[1] south").click()
    expect(page).to_have_url(re.compile("/step/total"))


@pytest.mark.release
def test_the_step_panel_explains_a_failure_and_works_by_keyboard(ui, page):
    ui.open(page, "/run/monday")
    expect(region(page, "Failure")).to_contain_text("locked by another session")
    node(page, "load", "Failed").press("Enter")
    expect(region(page, "Step load")).to_be_focused()
    expect(region(page, "Traceback")).to_contain_text("raise ConnectionError")
    expect(region(page, "Inputs")).to_contain_text("sales.daily")
    expect(region(page, "Attempts").get_by_role("listitem")).to_have_count(2)
    check_accessibility(page)
    page.keyboard.press("Escape")
    expect(node(page, "load", "Failed")).to_be_focused()
    page.go_back()
    expect(region(page, "Step load")).to_be_visible()


@pytest.mark.release
def test_map_items_are_paged_searched_and_opened(ui, page):
    ui.open(page, "/run/monday/step/aggregate")
    items = page.get_by_role("tabpanel", name="Items").get_by_role("link")
    expect(items).to_have_count(50)
    button(page, "Next page").click()
    expect(items.first).to_contain_text("store-050")
    page.get_by_label("Search items").fill("store-007")
    expect(items).to_have_count(1)
    check_accessibility(page)
    items.click()
    expect(region(page, "Output")).to_contain_text("store-007")

    node(page, "audit", "Succeeded").click()
    items.filter(has_text="amer").click()
    node(page, "audit[1]/report", "Succeeded").click()
    page.reload()
    assert download(page, "amer.txt") == "amer: no anomalies\n"
    page.get_by_role("link", name="Whole run").click()
    expect(node(page, "load", "Failed")).to_be_visible()


@pytest.mark.release
def test_the_timeline_explanation_and_details(ui, page):
    ui.open(page, "/run/monday/why")
    expect(region(page, "Critical path")).to_contain_text("load")
    expect(region(page, "Time by activity")).to_contain_text("Running a step")
    check_accessibility(page)

    tab(page, "Details").click()
    expect(region(page, "Params")).to_contain_text("120")
    expect(region(page, "Artifacts")).to_contain_text("emea.txt")
    check_accessibility(page)

    tab(page, "Timeline").click()
    rows = page.get_by_role("tabpanel", name="Timeline").get_by_role("link")
    expect(rows.filter(has_text="load").locator(".timeline-bar")).to_have_count(2)
    expect(rows.filter(has_not_text="on the critical path")).not_to_have_count(0)
    check_accessibility(page)
    page.get_by_label("Critical path only").check()
    expect(rows.filter(has_not_text="on the critical path")).to_have_count(0)
    rows.filter(has_text="load").click()
    expect(region(page, "Step load")).to_be_visible()


@pytest.mark.release
def test_events_lead_to_earlier_states(ui, page):
    ui.open(page, "/run/monday/events")
    page.get_by_label("Kind of event").select_option("backing_off")
    links = page.get_by_role("link", name="Show the run at this event")
    expect(links).to_have_count(1)
    check_accessibility(page)
    links.click()
    expect(node(page, "publish", "Pending")).to_be_visible()
    node(page, "load", "Backing off").click()
    expect(region(page, "Attempts").get_by_role("listitem")).to_have_count(1)
    expect(button(page, "Rerun from here")).to_have_count(0)
    check_accessibility(page)

    button(page, "Previous event").click()
    expect(node(page, "load", "Running")).to_be_visible()
    button(page, "Next event").click()
    expect(node(page, "load", "Backing off")).to_be_visible()
    page.get_by_role("slider").press("Home")
    expect(node(page, "load", "Pending")).to_be_visible()
    button(page, "Back to latest").click()
    expect(node(page, "load", "Failed")).to_be_visible()


@pytest.mark.release
def test_a_long_log_is_paged_searched_and_downloaded(ui, page):
    def batches(start, end):
        return [f"read orders batch {batch:04} (500 rows)" for batch in range(start, end)]

    ui.open(page, "/run/monday/step/extract/orders")
    tab(page, "Log").click()
    lines = page.locator(".log-text")
    expect(lines).to_have_text(batches(2400, 2600))
    expect(lines.last).to_be_in_viewport()
    for start in range(2200, 200, -200):
        page.locator(".log > button").first.click()
        expect(lines.first).to_contain_text(f"{start:04}")
    expect(lines.nth(200)).to_be_in_viewport()
    assert lines.all_text_contents() == batches(400, 2400)
    button(page, "Load later lines").click()
    expect(lines.last).to_contain_text("2599")
    assert lines.all_text_contents() == batches(600, 2600)

    page.get_by_label("Search the whole log").fill("BATCH 0100 (")
    expect(lines).to_have_text(batches(100, 101))
    check_accessibility(page)
    lines.click()
    expect(lines).to_have_text(batches(95, 300))
    expect(page.locator("mark")).to_be_in_viewport()
    button(page, "Jump to the start").click()
    expect(lines.first).to_contain_text("0000")
    assert download(page, "Download the log").count("orders batch") == 2600


@pytest.mark.release
def test_the_shared_link_offers_no_actions_and_reports_what_is_missing(ui, page):
    page.goto(f"{ui.shared_url}/run/monday/step/load")
    expect(region(page, "Traceback")).to_be_visible()
    expect(button(page, "Retry").or_(button(page, "Rerun from here"))).to_have_count(0)
    for path in ("monday/step/absent", "absent"):
        page.goto(f"{ui.shared_url}/run/{path}")
        expect(page.get_by_role("alert")).to_contain_text("Not found")


@pytest.mark.release
def test_an_interrupted_run_is_resumed(ui, page, project):
    (project / "nap.toml").write_text("graft = 1\nname = 'nap'\n[nodes.nap]\nsleep = '1h'")
    run_flow(project, "nap.toml", "--id", "nap", "--no-wait", code=3)
    ui.open(page, "/run/nap")
    expect_status(page, "Interrupted")
    try:
        button(page, "Resume").click()
        confirm(page, "Resume run")
        expect_status(page, "Running")
    finally:
        ui.post("/runs/nap/cancel")
    expect_status(page, "Cancelled")
