"""The Overview, Flows, Runs and Cluster pages and their actions, against real servers."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.support.waiting import until_sync
from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui, wait_until_loaded
from tests.web.browser.samples import deploy, deploy_samples, run_until, wait_for_status

MARKUP = "<img src=x id=injected>"
FORM_FLOW = f"""
graft = 1
name = "form"
doc = "{MARKUP}"

[params]
id = {{ type = "int", doc = "{MARKUP}" }}
ids = {{ type = "list[int]", default = [] }}
code = {{ type = "string", default = "a", pattern = "[a-z]+" }}
memo = {{ type = "string", default = "{MARKUP}" }}
owner = {{ type = "string?", default = "ann" }}
size = {{ type = "int", values = [1, 2], default = 1 }}
force = {{ type = "bool", default = true }}
grace = {{ type = "duration", default = "1m" }}
extra = {{ type = "any", default = 0 }}
note = {{ type = "string?" }}

[nodes.review]
wait = "approval"
ask = "{MARKUP}"
"""


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("pages")


@pytest.fixture(scope="module")
def ui(directory, browser):
    (directory / "form").mkdir()
    (directory / "form/flow.toml").write_text(FORM_FLOW)
    deploy(directory / "form", "--data", directory / "data")
    deploy_samples(directory, "--data", directory / "data")
    with serve_ui(directory / "data", browser, cwd=directory) as ui:
        ui.post("/schedules/sales-report/pause")  # or it would fire if the tests run at 06:00
        run_until(ui, "succeeded", "sales-report", "sales-monday", day="2026-03-02")
        run_until(ui, "failed", "sales-report", "sales-tuesday", day="2026-03-03", source="replica")
        run_until(ui, "waiting", "release", "release-4.12", version="4.12")
        run_until(ui, "running", "train-ranker", "ranker")
        yield ui
        ui.post("/runs/ranker/cancel")
        wait_for_status(ui, "ranker", "cancelled")


def click(scope, name, role="button"):
    scope.get_by_role(role, name=name, exact=True).click()


def confirm(page, name):
    click(page.get_by_role("dialog"), name)
    expect(page.get_by_role("dialog")).to_have_count(0)


def names(page):
    return page.locator("tbody .name")


def test_overview_shows_what_needs_attention(ui, page):
    ui.open(page)
    expect(page.get_by_role("region", name="Running")).to_contain_text("ranker")
    expect(page.get_by_role("region", name="Waiting for input")).to_contain_text("Release storefront 4.12")
    run_until(ui, "failed", "sales-report", "fresh-failure", day="2026-03-04", source="replica")
    failure = page.get_by_role("region", name="Failing").get_by_role("link", name="fresh-failure")
    expect(failure).to_have_attribute("href", re.compile("/run/fresh-failure$"))
    check_accessibility(page)
    click(page.get_by_role("region", name="Failing"), "View all", "link")
    expect(names(page).first).to_have_text("fresh-failure")
    page.go_back()
    click(page, "Dismiss fresh-failure")
    page.get_by_label("Reason").fill("known outage")
    click(page.get_by_role("dialog"), "Dismiss")
    expect(failure).to_have_count(0)
    ui.open(page, "/run/fresh-failure")
    expect(page.get_by_text(re.compile("Dismissed from the Overview by .*: known outage"))).to_be_visible()


@pytest.mark.release
def test_flow_list_leads_through_the_grid_to_a_step(ui, page):
    ui.open(page, "/flows")
    check_accessibility(page)
    page.get_by_label("Search flows").press_sequentially("ware")
    expect(names(page)).to_have_text(["sales-report"])
    names(page).click()
    expect(page.get_by_role("region", name="Duration trend").get_by_title("sales-monday: Succeeded")).to_be_visible()
    check_accessibility(page)
    page.get_by_title("validate in sales-monday: Succeeded").press("ArrowRight")
    expect(page.get_by_title("validate in sales-tuesday: Failed")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page).to_have_url(f"{ui.url}/run/sales-tuesday/step/validate")


def test_start_form_reports_errors_and_submits_exact_values(ui, page):
    large = 2**53 + 1
    ui.open(page, "/flows/form")
    click(page, "Start run")
    dialog = page.get_by_role("dialog")
    texts = {"id": str(large), "ids": "[", "code": "7", "memo": "", "owner": "", "grace": "1h", "Run id": "typed"}
    for label, text in texts.items():
        dialog.get_by_label(label, exact=True).fill(text)
    dialog.get_by_label("extra").fill(typed := '{"b":1.0,"2":1,"1":2}')
    dialog.get_by_label("size").select_option("2")
    dialog.get_by_label("force").select_option("false")
    click(dialog, "Start run")
    expect(dialog.get_by_role("alert")).to_contain_text("ids: expected list[int] as JSON")
    dialog.get_by_label("ids").fill(f"[{large}]")
    click(dialog, "Start run")
    expect(dialog.get_by_role("alert")).to_contain_text("[a-z]+")
    check_accessibility(page)
    dialog.get_by_label("code").fill("a")
    confirm(page, "Start run")
    expect(page).to_have_url(f"{ui.url}/run/typed")
    expected = {"id": large, "ids": [large], "code": "a", "memo": "", "owner": None}
    expected |= {"size": 2, "force": False, "grace": 3600, "extra": json.loads(typed), "note": None}
    assert ui.get("/runs/typed")["params"] == expected
    assert ui.get("/runs/typed/params")["texts"]["extra"] == typed


def test_resubmitting_after_a_lost_response_starts_one_run(ui, page):
    def lose_response(route):
        assert route.fetch().ok
        route.abort()

    ui.open(page, "/flows")
    click(page, "Start release")
    page.get_by_label("version").fill("9.9")
    page.route("**/api/v1/flows/release/runs", lose_response, times=1)
    click(page, "Start run")
    expect(page.get_by_role("alert")).to_contain_text("not responding")
    confirm(page, "Start run")
    [run] = ui.get("/runs", where="params.version == '9.9'")["items"]
    expect(page).to_have_url(f"{ui.url}/run/{run['run_id']}")


@pytest.mark.release
def test_schedule_actions(ui, page):
    ui.open(page, "/flows/sales-report/schedules")
    for action, status in (("Unpause", "Active"), ("Pause", "Paused")):
        click(page, action)
        confirm(page, f"{action} schedule")
        expect(page.get_by_text(status, exact=True)).to_be_visible()
    check_accessibility(page)
    for end, existing in (("2024-03-01", 0), ("2024-03-04", 1)):  # a Friday and a Monday
        click(page, "Backfill")
        page.get_by_label("From").fill("2024-03-01")
        page.get_by_label("To", exact=True).fill(end)
        expect(page.get_by_role("dialog").locator(".badge")).to_have_text(["Succeeded"] * existing + ["Will run"])
        if existing:
            check_accessibility(page)
        confirm(page, "Queue 1 run")
        wait_for_status(ui, f"sales-report@{end}", "succeeded")
    click(page, "Backfill")
    page.get_by_label("From").fill("2024-03-01")
    page.get_by_label("To", exact=True).fill("2024-03-04")
    page.get_by_label("Existing runs").select_option("all")
    expect(page.get_by_role("dialog").locator(".badge")).to_have_text(["Will rerun"] * 2)
    confirm(page, "Queue 2 runs")
    assert [run["generation"] for run in ui.get("/runs", prefix="sales-report@2024-03")["items"]] == [2, 2]
    click(page, "Run now")
    confirm(page, "Start run")
    expect(page).to_have_url(re.compile("/run/sales-report"))
    wait_for_status(ui, page.url.rpartition("/")[2], "succeeded")


@pytest.mark.release
def test_triggers_show_their_events(ui, page):
    ui.open(page, "/flows/sync-invoices/triggers")
    expect(page.get_by_role("row", name="sales-monday")).to_contain_text("Started")
    check_accessibility(page)


@pytest.mark.release
def test_roll_back_and_read_each_version(ui, page):
    ui.open(page, "/flows/release/versions")
    expect(page.locator("ins").first).to_contain_text("routing")
    check_accessibility(page)
    click(page, "Roll back")
    expect(page.get_by_role("dialog").locator("ins").first).to_contain_text("serving")
    confirm(page, "Roll back")
    expect(page.get_by_role("row", name="Current")).to_contain_text("v1")
    click(page, "Source", "tab")
    expect(page.locator(".source")).to_contain_text("serving")
    page.get_by_label("Version").select_option("2")
    expect(page.locator(".source")).to_contain_text("routing")
    check_accessibility(page)


@pytest.mark.release
def test_a_removed_flow_keeps_its_runs(ui, page):
    ui.open(page, "/flows/train-ranker")
    click(page, "Remove flow")
    confirm(page, "Remove flow")
    expect(page.get_by_role("row", name="train-ranker")).to_contain_text("Not deployed")
    click(page, "train-ranker", "link")
    click(page, "Runs", "tab")
    expect(names(page)).to_have_text(["ranker"])


@pytest.mark.release
def test_run_filters_and_pages_live_in_the_url(ui, page):
    ui.open(page, "/runs?limit=1")
    page.get_by_label("Flow", exact=True).select_option("sales-report")
    page.get_by_label("Filter expression").fill("params.day in")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("where")
    page.get_by_label("Filter expression").fill("params.day in ['2026-03-02', '2026-03-03']")
    page.keyboard.press("Enter")
    expect(names(page)).to_have_text(["sales-tuesday"])
    click(page, "Older")
    expect(names(page)).to_have_text(["sales-monday"])
    page.get_by_label("Status").select_option("failed")
    expect(names(page)).to_have_text(["sales-tuesday"])
    page.get_by_label("Search runs").press_sequentially("monday")
    click(page, "Clear filters")
    expect(page.get_by_label("Filter expression")).to_have_value("")
    page.go_back()
    page.reload()
    expect(page.get_by_label("Search runs")).to_have_value("monday")
    expect(page.get_by_text("No matching runs")).to_be_visible()


def test_bulk_actions_affect_only_visible_runs_and_report_failures(ui, page):
    for run_id in ("hidden", "bulk-1", "bulk-2"):
        run_until(ui, "waiting", "release", run_id, version="1.0")
    ui.open(page, "/runs")
    page.get_by_label("Select all").check()
    check_accessibility(page)
    page.get_by_label("Search runs").fill("bulk")
    click(page, "Cancel 2")
    confirm(page, "Cancel 2 runs")
    expect(page.locator("tbody .badge")).to_have_text(["Cancelled"] * 2)
    assert ui.get("/runs", prefix="hidden")["items"][0]["status"] == "waiting"
    page.get_by_label("Select all").check()
    click(page, "Retry 2")
    ui.send("DELETE", "/runs/bulk-2")
    click(page, "Retry 2 runs")
    expect(page.get_by_role("dialog", name="failed for 1 run")).to_contain_text("bulk-2")
    wait_for_status(ui, "bulk-1", "waiting")


@pytest.mark.release
def test_keyboard_and_theme(ui, page):
    ui.open(page, "/cluster")
    expect(page.get_by_role("row", name="gpu")).to_contain_text("2 / 2")
    page.keyboard.type("gr")
    expect(names(page).first).to_be_visible()
    page.keyboard.type("jxjx?")
    expect(page.get_by_role("dialog", name="Keyboard shortcuts")).to_be_visible()
    page.keyboard.press("Escape")
    expect(page.get_by_text("2 selected")).to_be_visible()
    page.keyboard.press("/")
    expect(page.get_by_label("Search runs")).to_be_focused()
    page.keyboard.press("Control+k")
    page.get_by_label("Flow, app, run id, alias or param").fill("sales-mon")
    expect(page.get_by_role("option", name="sales-monday", selected=True)).to_be_visible()
    check_accessibility(page)
    page.keyboard.press("Enter")
    expect(page).to_have_url(f"{ui.url}/run/sales-monday")
    click(page, "Switch theme")
    click(page, "Overview", "link")
    page.reload()
    expect(page.locator("html")).to_have_css("color-scheme", "dark")


@pytest.mark.release
def test_shared_link_on_a_phone_is_read_only_and_shows_markup_as_text(ui, page):
    run_until(ui, "waiting", "form", "markup", id=1, note="")
    ui.post("/runs/markup/pause", reason=MARKUP)
    page.set_viewport_size(PHONE)
    for path in ("/", "/flows", "/flows/form/source", "/runs", f"/flows/{MARKUP}"):
        page.goto(ui.shared_url + path)
        wait_until_loaded(page)
        expect(page.get_by_role("main")).to_contain_text(MARKUP)
        expect(page.locator("#injected, [type=checkbox], button:has-text('Start')")).to_have_count(0)
        assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"], path
    expect(page.get_by_role("alert")).to_contain_text("Not found")


@pytest.mark.release
def test_loading_error_and_disconnected_states(ui, page):
    held = []
    page.route("**/api/v1/flows", lambda route: held.append(route))
    ui.open(page, "/nowhere")
    expect(page).to_have_title("Page not found · Graft")
    click(page, "Flows", "link")
    until_sync(lambda: page.get_by_role("status", name="Loading").is_visible() and held)
    held[0].fulfill(status=500, json={"detail": "disk failure"})
    expect(page.get_by_role("alert")).to_contain_text("disk failure")
    page.unroute_all()
    expect(names(page).first).to_be_visible()
    page.route("**/api/**", lambda route: route.abort())
    expect(page.get_by_text("Connection lost")).to_be_visible()
    expect(names(page).first).to_be_visible()
    page.unroute_all()
    expect(page.get_by_text("Connection lost")).to_be_hidden()


@pytest.mark.release
def test_empty_cluster_from_sign_in_to_a_lost_quorum(tmp_path, page):
    with web_cluster(tmp_path) as cluster:
        page.goto(f"{cluster.urls['a']}/flows")
        page.get_by_label("API token").fill("wrong")
        click(page, "Sign in")
        expect(page.get_by_role("alert")).to_contain_text("token")
        check_accessibility(page)
        page.get_by_label("API token").fill(cluster.token)
        click(page, "Sign in")
        expect(page.get_by_text("No flows yet")).to_be_visible()
        for section, text in {"Overview": "Welcome to Graft", "Runs": "No runs yet", "Cluster": "Has quorum"}.items():
            click(page, section, "link")
            expect(page.get_by_text(text)).to_be_visible()
        members = page.get_by_role("table", name="Members")
        expect(members.get_by_text("Live")).to_have_count(3)
        expect(members.locator(".badge", has_text="Leader")).to_have_count(1)
        expect(page.locator("main")).not_to_contain_text(re.compile("Region|Standby|cost"))
        check_accessibility(page)
        cluster.kill("b")
        cluster.kill("c")
        expect(page.get_by_text("No quorum", exact=True)).to_be_visible()
