"""The pages say what is true, in the words of the command line."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.terminals import Program, graft_process
from tests.support.waiting import until_sync
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, region, tab
from tests.web.browser.samples import deploy, run_until, wait_for_status
from tests.web.test_serving import kill_owner

pytestmark = pytest.mark.release

KEY = "-----BEGIN-----\nfirst\nsecond\n-----END-----"
FLOWS = {
    "form": """
params.memo = { type = "string", default = "" }
params.key = { type = "string", secret = true }
params.wait = { type = "duration", default = "1.5h" }
nodes.a = { run = 'printf %s "$KEY" > "$OUT"', env = { KEY = "${ params.key }", OUT = "DIRECTORY/key" } }
""",
    "talk": "nodes.a.run = 'echo ERROR one; until [ -e DIRECTORY/go ]; do sleep 0.05; done; echo ERROR two; sleep 600'",
    "ask": "nodes.approval = { wait = 'approval', ask = 'Ship?' }",
    "quotes": "nodes.ok = { wait = 'approval', ask = 'Run `rm`?' }",
    "fails": "nodes.a.fail = 'no `rm`'",
    "changes": "nodes.a.value = 1",
    "nightly-reconciliation": """
schedules = [{ cron = "0 6 1 1 *", tz = "Asia/Tokyo" }]
concurrency.when_full = "cancel_running"
nodes.a.run = "sleep 0.1"
""",
    "arrivals": "triggers = [{ file = 'DIRECTORY/*.csv', marker = '.done' }]\nnodes.a.value = 1",
}
PARTS = """
nodes.first.value = 1
nodes.never = { when = "${ first.out == 2 }", value = 2 }
nodes.off = { when = false, value = 2 }
nodes.second = { needs = ["first", "never", "off"], value = 2 }
nodes.third = { needs = ["second"], value = 3 }
"""
MAP = """
import graft

@graft.task
def convert(number: int) -> None:
    if number == 2:
        raise ValueError("no")

@graft.flow
async def main():
    await convert.map([1, 2, 3])
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return tmp_path_factory.mktemp("reports")


@pytest.fixture(scope="module")
def ui(project, browser):
    (project / "flows").mkdir()
    for name, text in FLOWS.items():
        flow = project / "flows" / f"{name}.toml"
        flow.write_text(f"graft = 1\nname = '{name}'\n{text.replace('DIRECTORY', str(project))}")
        deploy(flow, "--data", project / ".graft")
    (project / "parts.toml").write_text(PARTS)
    (project / "items.py").write_text(MAP)
    assert graft_process("run", "parts.toml", "--id", "parts", "--up-to", "second", cwd=project)[0] == 0
    assert graft_process("run", "items.py", "--id", "items", cwd=project)[0] == 1
    with serve_ui(project / ".graft", browser, cwd=project) as ui:
        yield ui


def open_start_form(ui, page, key="secret"):
    ui.open(page, "/flows/form")
    button(page, "Start run").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("key").fill(key)
    return dialog


def test_a_pasted_key_keeps_its_lines(ui, page, project):
    dialog = open_start_form(ui, page, key="")
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.evaluate("text => navigator.clipboard.writeText(text)", KEY)
    for name in ("memo", "key"):
        dialog.get_by_label(name).press("Control+V")
        expect(dialog.get_by_label(name)).to_have_value(KEY)
    expect(dialog.get_by_label("key")).to_have_css("-webkit-text-security", "disc")
    expect(dialog.get_by_label("wait")).to_have_value("1h 30m")
    dialog.get_by_label("Run id").fill("pasted")
    check_accessibility(page)
    confirm(page, "Start run")
    wait_for_status(ui, "pasted", "succeeded")
    params = ui.get("/runs/pasted")["params"]
    assert (params["memo"], params["wait"], (project / "key").read_text()) == (KEY, 5400, KEY)


@pytest.mark.parametrize(("run_id", "memo"), [("resent", "first"), ("edited", "second"), ("", "third")])
def test_a_start_whose_response_was_lost_leads_to_its_run(ui, page, run_id, memo):
    def lose_response(route):
        started.append(route.fetch().json()["run_id"])
        route.abort()

    started = []
    dialog = open_start_form(ui, page)
    before = len(ui.get("/runs", name="form")["items"])
    page.route("**/flows/form/runs", lose_response, times=1)
    dialog.get_by_label("Run id").fill(run_id)
    dialog.get_by_label("memo").fill("first")
    dialog.get_by_label("memo").press("Enter")
    expect(dialog).to_contain_text("not responding")
    dialog.get_by_label("memo").fill(memo)
    button(dialog, "Start run").click()
    if memo != "first":
        dialog.get_by_role("link", name=started[0]).click()
    expect(page.get_by_role("heading", name=started[0])).to_be_visible()
    assert len(ui.get("/runs", name="form")["items"]) == before + 1


def test_a_filtered_log_follows_its_run(ui, page, project):
    run_until(ui, "running", "talk", "talk")
    try:
        ui.open(page, "/run/talk/logs")
        page.get_by_label("Level").select_option("error")
        matches = region(page, "Matches").locator(".log-text")
        expect(matches).to_have_text(["ERROR one"])
        (project / "go").touch()
        expect(matches).to_have_text(["ERROR one", "ERROR two"])
    finally:
        ui.post("/runs/talk/cancel")


@pytest.mark.parametrize(("step", "reason"), [("off", "left out of the run"), ("never", "`when` is false")])
def test_a_skipped_step_has_the_wording_of_the_command_line(ui, page, project, step, reason):
    assert reason in graft_process("show", "parts", step, cwd=project)[1]
    ui.open(page, f"/run/parts/step/{step}")
    expect(page.locator("main")).to_contain_text(reason.replace("`", ""))
    expect(page.locator(".run-summary")).to_contain_text("Up to second")
    for view in ("Events", "Explain"):
        tab(page, view).click()
        expect(page.get_by_role("tabpanel", name=view)).to_contain_text("first")
        expect(page.locator("main")).not_to_contain_text(re.compile("said no|`"))


def test_the_banner_names_the_failed_item_of_an_async_map(ui, page):
    ui.open(page, "/run/items")
    expect(page.locator(".call-row", has_text="convert-2")).to_contain_text(re.compile("number=2.*ValueError"))
    region(page, "Failure").get_by_role("link", name="convert-2 number=2").click()
    expect(page).to_have_url(re.compile("/step/convert-2"))


def test_a_backfill_previews_its_limit_and_is_the_last_run(ui, page):
    name = "nightly-reconciliation"
    run_until(ui, "succeeded", name, "earlier")
    ui.open(page, f"/flows/{name}/schedules")
    button(page, "Backfill").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("From").fill("2021-01-01")
    dialog.get_by_label("To", exact=True).fill("2024-01-01")
    dialog.get_by_label("Parallel runs").fill("3")
    expect(dialog).to_contain_text("The flow allows 1 run at a time")
    expect(dialog.get_by_role("row").nth(1)).to_contain_text(re.compile(r"Jan 1, 2021, 6:00\sAM"))
    confirm(page, "Queue 4 runs")
    until_sync(lambda: len(ui.get("/runs", name=name, status="succeeded")["items"]) == 5)
    ui.open(page, "/flows")
    last_run = page.get_by_role("row", name=name).get_by_role("link", name="Succeeded").last
    expect(last_run).to_have_attribute("href", re.compile("2023-12-31"))


def test_a_trigger_says_what_a_file_waits_for(ui, page, project):
    run_until(ui, "succeeded", "form", "wakes-the-scheduler", key="secret")
    (project / "orders.csv").touch()
    ui.open(page, "/flows/arrivals/triggers")
    expect(page.locator("main")).to_contain_text("orders.csv has no marker orders.csv.done")


def test_a_dialog_says_why_it_has_closed(ui, page):
    run_until(ui, "waiting", "ask", "ask")
    ui.open(page, "/inbox")
    button(page, "Approve").click()
    ui.send("POST", "/runs/ask/approve", {"path": "approval"})
    expect(page.get_by_text("approval is no longer waiting for this answer")).to_be_visible()


def test_the_list_of_runs_words_a_wait_and_explains_its_search(ui, page):
    run_until(ui, "waiting", "ask", "listed")
    ui.open(page, "/runs?search=listed")
    expect(page.locator(".runs-details")).to_have_text("Waiting for approval: Ship?")
    expect(page.get_by_text("1 run", exact=True)).to_be_visible()
    page.get_by_label("Search runs").fill("liste")
    expect(page.get_by_text("Search matches whole words")).to_be_visible()
    ui.post("/runs/listed/cancel")


def test_an_error_has_no_flags_or_backticks(ui, page):
    problem = {
        "status": 409,
        "detail": "the key `a` is taken, and nothing may wait for it",
        "hint": "pass --stale rerun",
    }
    page.route("**/flows/form/runs", lambda route: route.fulfill(status=409, json=problem))
    dialog = open_start_form(ui, page)
    button(dialog, "Start run").click()
    expect(dialog.get_by_role("alert")).to_have_text("the key a is taken, and queueing is disabled")


def test_a_rollback_shows_who_made_it_and_why(ui, page, project):
    flow = project / "flows/ask.toml"
    flow.write_text(flow.read_text() + "\nnodes.more.value = 1")
    deploy(flow, "--data", project / ".graft")
    ui.post("/flows/ask/rollback", reason="too slow")
    ui.open(page, "/flows/ask/versions")
    user = ui.get("/session")["user"]
    expect(page.get_by_role("row", name="Current")).to_contain_text(re.compile(f"Activated .*by {user}: too slow"))


def test_the_shared_link_fits_a_phone_even_without_its_slash(ui, page):
    page.set_viewport_size(PHONE)
    page.goto(ui.shared_url)
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    ui.open(page, "/apps")  # which has the most sections
    expect(page.get_by_role("link", name="API", exact=True)).to_be_in_viewport(ratio=1)


def test_the_name_of_a_schedule_is_legible_on_a_phone(ui, page):
    page.set_viewport_size(PHONE)
    ui.open(page, "/flows/nightly-reconciliation/schedules")
    name = region(page, "nightly-reconciliation").get_by_role("heading")
    assert name.evaluate("heading => heading.scrollWidth <= heading.clientWidth")


def test_a_killed_run_is_listed_as_interrupted(browser, page, tmp_path):
    (tmp_path / "f.toml").write_text("graft = 1\nnodes.a.run = 'touch started; until [ -e go ]; do sleep 0.05; done'")
    with Program("run", "f.toml", "--id", "killed", cwd=tmp_path):
        until_sync((tmp_path / "started").exists)
        kill_owner(tmp_path / ".graft")
    (tmp_path / "go").touch()
    with serve_ui(tmp_path / ".graft", browser) as ui:
        for path in ("/", "/flows/f"):
            ui.open(page, path)
            expect(region(page, "Needs a resume")).to_contain_text("killed")
            expect(page.locator(".stats > div", has_text="Running").locator("dd").first).to_have_text("0")


def test_the_runs_of_a_tenant_are_shown_filtered_and_cancelled(ui, page):
    for run_id, tenant in (("acme-1", "acme"), ("acme-2", "acme"), ("globex-1", "globex")):
        ui.post("/flows/ask/runs", run_id=run_id, tenant=tenant)
    ui.open(page, "/run/acme-1")
    page.locator(".run-summary").get_by_role("link", name="acme", exact=True).click()
    expect(page.locator("tbody .name")).to_have_text(["acme-2", "acme-1"])
    expect(page.get_by_label("Tenant")).to_have_value("acme")
    check_accessibility(page)
    page.goto(f"{page.url}&limit=1")  # The second run is on another page.
    button(page, "Cancel all matching").click()
    expect(button(page, "Cancel 2 runs")).to_be_visible()
    confirm(page, "Cancel 2 runs")
    for run_id, status in (("acme-1", "cancelled"), ("acme-2", "cancelled"), ("globex-1", "waiting")):
        wait_for_status(ui, run_id, status)
    ui.post("/runs/globex-1/cancel")


def test_the_schedules_of_a_program_are_searched_paged_and_deleted(ui, page):
    names = [f"customer-{number:02}" for number in range(12)]
    for name in names:
        ui.send("PUT", f"/schedules/talk:{name}", {"cron": "0 6 1 1 *", "paused": True, "tenant": f"tenant-{name}"})
    ui.open(page, "/flows/talk/schedules")
    titles = page.get_by_role("tabpanel").get_by_role("heading")
    expect(titles).to_have_text([f"talk:{name}" for name in names[:10]])
    button(page, "Next page").click()
    expect(titles).to_have_text([f"talk:{name}" for name in names[10:]])
    page.reload()
    expect(titles).to_have_text([f"talk:{name}" for name in names[10:]])
    page.get_by_label("State").select_option("paused")
    expect(page.get_by_text("12 found")).to_be_visible()
    page.get_by_label("State").select_option("broken")
    expect(page.get_by_text("No matching schedules")).to_be_visible()
    page.keyboard.press("Control+k")
    page.get_by_label("Flow, app, run id, alias or param").fill("tenant-customer-03")
    page.get_by_role("option", name="talk:customer-03").click()
    expect(titles).to_have_text(["talk:customer-03"])
    page.get_by_label("Search schedules").fill("tenant-customer-07 ")
    expect(titles).to_have_text(["talk:customer-07"])
    check_accessibility(page)
    button(page, "Delete talk:customer-07").click()
    confirm(page, "Delete schedule")
    expect(page.get_by_text("No matching schedules")).to_be_visible()


def test_a_delayed_run_says_until_when(ui, page):
    ui.post("/flows/ask/runs", run_id="later", delay="1h")
    ui.open(page, "/run/later")
    expect(page.locator("main .notice")).to_contain_text("This run is delayed until 20")
    ui.post("/runs/later/cancel")


@pytest.mark.parametrize(
    ("flow", "status", "text"), [("quotes", "waiting", "Run `rm`?"), ("fails", "failed", "no `rm`")]
)
def test_the_text_of_a_user_keeps_its_backticks(ui, page, flow, status, text):
    run_until(ui, status, flow, flow)
    ui.open(page, f"/runs?name={flow}")
    expect(page.locator(".runs-details")).to_contain_text(text)
    ui.open(page)
    for title in ("Latest runs", "Failing" if status == "failed" else "Waiting for input"):
        expect(region(page, title)).to_contain_text(text)


def test_a_schedule_that_cannot_start_is_not_active(ui, page, project):
    ui.send("PUT", "/schedules/changes:acme", {"cron": "0 6 1 1 *"})
    flow = project / "flows/changes.toml"
    flow.write_text(flow.read_text() + "\nparams.region.type = 'string'")
    deploy(flow, "--data", project / ".graft")
    ui.open(page, "/flows/changes/schedules")
    expect(region(page, "changes:acme")).to_contain_text(re.compile("Cannot start.*region is missing"))
    ui.open(page)
    expect(region(page, "Invalid schedules")).to_contain_text("region is missing")


def test_the_overview_links_to_the_schedule_itself(ui, page):
    name = "nightly-reconciliation"
    late = {"kind": "missed", "name": name, "since": 1000, "detail": "", "schedule": name}
    overview = ui.get("/overview") | {"late": [late]}
    page.route("**/overview?*", lambda route: route.fulfill(json=overview))
    ui.open(page)
    for title in ("Up next", "Late"):
        link = region(page, title).get_by_role("link", name=name)
        expect(link).to_have_attribute("href", re.compile(rf"/schedules\?search={name}$"))


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (
            {"past": [{"at": 1000, "why": "no `f`", "missed": 2, "missed_before": 1}]},
            r"no f \(1 before it was",
        ),
        ({"past": [{"at": 1000, "why": "it is lost", "missed": 1, "missed_before": 0}]}, "it is lost$"),
        ({"next_at": 1_800_000_005_000}, r"\(in 5s\)"),
        ({"params": {"day": "2030-01-01"}}, "Params of the next run"),
    ],
)
def test_the_wording_of_a_schedule(ui, page, change, text):
    page.clock.set_fixed_time(1_800_000_000)
    schedule = ui.get("/schedules/nightly-reconciliation") | change
    page.route("**/v1/schedules?*", lambda route: route.fulfill(json={"items": [schedule], "next_cursor": None}))
    ui.open(page, "/flows/nightly-reconciliation/schedules")
    expect(region(page, "nightly-reconciliation")).to_contain_text(re.compile(text))
