"""A dialog confirms the state that it showed, and asks about stale steps."""

import pytest
from playwright.sync_api import expect

from tests.support.terminals import graft_process
from tests.support.waiting import until_sync
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, node, tab
from tests.web.browser.samples import wait_for_status

pytestmark = pytest.mark.release

BUILD = """
nodes.build.run = "cp app.src app.bin"
nodes.test = { needs = ["build"], run = "echo x >> tested; grep -q fixed app.src" }
"""
ASYNC_FLOW = """
from pathlib import Path
import graft

@graft.task
def acquire() -> None: ...

@graft.task
def check() -> None:
    assert Path("app.src").read_text() == "fixed"

@graft.task
def release() -> None: ...

@graft.flow
async def main():
"""


def start(directory, flow, code):
    (directory / "flow.toml").write_text(flow)
    (directory / "app.src").write_text("buggy")
    assert graft_process("run", "flow.toml", "--id", "r", cwd=directory)[0] == code


def wait_for_question(ui, after=0):
    return until_sync(lambda: [item for item in ui.get("/inbox")["items"] if item["since"] > after])[0]


def test_a_retry_asks_about_a_stale_step(browser, page, tmp_path):
    start(tmp_path, BUILD, 1)
    (tmp_path / "app.src").write_text("fixed")
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        button(page, "Retry").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("app.src, which build reads, has changed")
        expect(button(dialog, "Retry")).to_be_disabled()
        check_accessibility(page)
        dialog.get_by_role("radio", name="Run them again").check()
        expect(dialog.get_by_role("list", name="Will run").get_by_role("listitem")).to_have_text(["build", "test"])
        confirm(page, "Retry")
        wait_for_status(ui, "r", "succeeded")
    assert (tmp_path / "app.bin").read_text() == "fixed"


def test_a_rerun_shows_the_new_plan_if_a_file_is_edited_while_its_dialog_is_open(browser, page, tmp_path):
    start(tmp_path, 'nodes.build = { run = "cp app.src app.bin", effect = "pure" }\nnodes.mail.run = "true"', 0)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        tab(page, "Graph").click()
        node(page, "mail", "Succeeded").click()
        button(page, "Rerun from here").click()
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_role("list", name="Results kept")).to_have_text("build")
        (tmp_path / "app.src").write_text("fixed")
        button(dialog, "Rerun").click()
        expect(dialog).to_contain_text("has changed since the preview, so nothing was run")
        expect(dialog.get_by_role("list", name="Will run").get_by_role("listitem")).to_have_text(["build", "mail"])
        assert ui.get("/runs/r")["generation"] == 1
        confirm(page, "Rerun")
        wait_for_status(ui, "r", "succeeded")
    assert (tmp_path / "app.bin").read_text() == "fixed"


def test_retry_all_offers_the_choice_for_stale_steps(browser, page, tmp_path):
    start(tmp_path, f'{BUILD}nodes.notes.run = "cat notes || true"\nfail_fast = false', 1)
    assert graft_process("run", "flow.toml", "--id", "other", cwd=tmp_path)[0] == 1
    (tmp_path / "app.src").write_text("fixed")
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/")
        button(page, "Retry all of flow").click()
        dialog = page.get_by_role("dialog")
        button(dialog, "Retry 2 runs").click()
        button(dialog, "Review stale steps").click()
        dialog.get_by_role("radio", name="Keep their results").check()
        expect(dialog).to_contain_text("the earlier result of build is kept")
        (tmp_path / "notes").write_text("new")
        button(dialog, "Retry 2 runs").click()
        expect(dialog).to_contain_text("Retried 0 of 2 runs. The plan for the runs above has changed")
        expect(dialog).to_contain_text("notes, which notes reads")
        dialog.get_by_role("radio", name="Keep their results").check()
        expect(dialog).to_contain_text("the earlier result of notes is kept")
        button(dialog, "Retry 2 runs").click()
        expect(dialog).to_contain_text("Retried 2 of 2 runs")


def test_a_dismissal_of_an_earlier_failure_is_a_conflict(browser, page, tmp_path):
    start(tmp_path, BUILD, 1)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        overview = ui.get("/overview")
        page.route("**/api/v1/overview*", lambda route: route.fulfill(json=overview))  # a page that lags
        ui.open(page, "/")
        button(page, "Dismiss r").click()
        assert graft_process("retry", "r", cwd=tmp_path)[0] == 1
        dialog = page.get_by_role("dialog")
        button(dialog, "Dismiss").click()
        expect(dialog).to_contain_text("run r has changed since you saw it")
        assert not ui.get("/runs/r")["dismissed"]


def test_a_resume_asks_about_a_stale_step(browser, page, tmp_path):
    start(tmp_path, 'nodes.build.run = "cp app.src app.bin"\nnodes.ok = { needs = ["build"], wait = "approval" }', 3)
    (tmp_path / "app.src").write_text("fixed")
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        first = wait_for_question(ui)
        ui.open(page, "/run/r")
        button(page, "Resume").click()
        dialog = page.get_by_role("dialog")
        expect(button(dialog, "Resume run")).to_be_disabled()
        dialog.get_by_role("radio", name="Run them again").check()
        confirm(page, "Resume run")
        wait_for_question(ui, first["since"])
    assert (tmp_path / "app.bin").read_text() == "fixed"


def test_a_rerun_that_was_previewed_before_a_repair_is_a_conflict(browser, page, tmp_path):
    start(tmp_path, BUILD, 1)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        tab(page, "Graph").click()
        node(page, "test", "Failed").click()
        button(page, "Rerun from here").click()
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_role("list", name="Will run")).to_be_visible()
        (tmp_path / "app.src").write_text("fixed")
        assert graft_process("retry", "r", "--stale", "keep", cwd=tmp_path)[0] == 0
        button(dialog, "Rerun").click()
        expect(dialog).to_contain_text("run r has been retried or upgraded since")
        expect(dialog).to_contain_text("app.src, which build reads, has changed")  # only the new plan has this
    assert (tmp_path / "tested").read_text().split() == ["x", "x"]


def test_a_rejection_of_an_earlier_question_is_a_conflict(browser, page, tmp_path):
    ask = 'nodes.ok = { wait = "approval", ask = "Publish ${ draft.out }?" }'
    start(tmp_path, f'nodes.draft.run = "cat app.src"\n{ask}', 3)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        first = wait_for_question(ui)
        page.route("**/api/v1/inbox*", lambda route: route.fulfill(json={"items": [first]}))  # a page that lags
        ui.open(page, "/inbox")
        button(page, "Reject").click()
        (tmp_path / "app.src").write_text("fixed")
        ui.post("/runs/r/resume", on_stale="rerun")
        second = wait_for_question(ui, first["since"])
        dialog = page.get_by_role("dialog")
        button(dialog, "Reject").click()
        expect(dialog).to_contain_text("it now asks: Publish fixed?")
        assert ui.get("/inbox")["items"] == [second]


def test_a_resolution_of_an_earlier_attempt_is_a_conflict(browser, page, tmp_path):
    start(tmp_path, 'nodes.pay = { run = "echo x >> paid; sleep 60", timeout = "1s", effect = "once" }', 7)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        first = wait_for_question(ui)
        page.route("**/api/v1/inbox*", lambda route: route.fulfill(json={"items": [first]}))
        ui.open(page, "/inbox")
        button(page, "Resolve").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_role("radio", name="It had no effect").check()
        ui.send("POST", "/runs/r/resolve", {"path": "pay", "answer": "did_not", "since": first["since"]})
        wait_for_question(ui, first["since"])
        button(dialog, "Resolve").click()
        expect(dialog).to_contain_text("no longer waits with the prompt that you saw")
    assert (tmp_path / "paid").read_text().split() == ["x", "x"]


def start_async(directory, body, code):
    (directory / "flow.py").write_text(ASYNC_FLOW + body)
    (directory / "app.src").write_text("buggy")
    assert graft_process("run", "flow.py", "--id", "r", cwd=directory)[0] == code


def test_an_upgrade_asks_about_a_stale_step(browser, page, tmp_path):
    source = ASYNC_FLOW + "    await graft.signal('go')\n"
    (tmp_path / "waits.py").write_text(source)
    sub_flow = 'nodes.sub = { needs = ["build"], flow = "waits:main" }'
    start(tmp_path, f'nodes.build.run = "cat app.src"\n{sub_flow}\noutputs.built = "${{ build.out }}"', 3)
    (tmp_path / "waits.py").write_text(source + "    return 1\n")
    (tmp_path / "app.src").write_text("fixed")
    assert graft_process("deploy", "flow.toml", cwd=tmp_path)[0] == 0
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        button(page, "Upgrade").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("app.src, which build reads, has changed")
        expect(button(dialog, "Upgrade to v1")).to_be_disabled()
        dialog.get_by_role("radio", name="Run them again").check()
        confirm(page, "Upgrade to v1")
        ui.post("/runs/r/signal", name="go")
        wait_for_status(ui, "r", "succeeded")
        assert ui.get("/runs/r")["outputs"] == {"built": "fixed"}


def test_a_retry_past_cleanup_must_be_forced(browser, page, tmp_path):
    body = "    await acquire()\n    try:\n        await check()\n    finally:\n        await release()\n"
    start_async(tmp_path, body, 1)
    (tmp_path / "app.src").write_text("fixed")
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        button(page, "Retry").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("is refused")
        expect(button(dialog, "Retry")).to_be_disabled()
        expect(dialog).to_contain_text("Rerun from here")
        dialog.get_by_role("checkbox", name="Retry anyway").check()
        confirm(page, "Retry")
        wait_for_status(ui, "r", "succeeded")


def test_the_panel_of_a_call_says_that_a_rerun_has_not_reached_it(browser, page, tmp_path):
    start_async(tmp_path, "    if await graft.signal('go'):\n        await release()\n", 3)
    assert graft_process("signal", "r", "go", "true", cwd=tmp_path)[0] == 0
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/run/r")
        tab(page, "Graph").click()
        node(page, "release", "Succeeded").click()
        expect(button(page, "Rerun from here")).to_be_visible()
        ui.send("POST", "/runs/r/retry", {"path": "go"})
        expect(page.locator("body")).to_contain_text("Pending: the rerun has not reached this step")
        ui.post("/runs/r/signal", name="go", data=False)
        expect(page.locator("body")).to_contain_text("The rerun did not reach a step of this name")
