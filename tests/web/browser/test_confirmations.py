"""A dialog confirms the state that it showed, and asks about stale steps."""

import pytest
from playwright.sync_api import expect

from tests.support.terminals import graft_process
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, node, tab
from tests.web.browser.samples import wait_for_status

pytestmark = pytest.mark.release

BUILD = """
nodes.build.run = "cp app.src app.bin"
nodes.test = { needs = ["build"], run = "echo x >> tested; grep -q fixed app.src" }
"""


def start(directory, flow, code):
    (directory / "flow.toml").write_text(flow)
    (directory / "app.src").write_text("buggy")
    assert graft_process("run", "flow.toml", "--id", "r", cwd=directory)[0] == code


def wait_for_question(ui, page, after=0):
    while not (items := [item for item in ui.get("/inbox")["items"] if item["since"] > after]):
        page.wait_for_timeout(50)
    return items[0]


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


def test_a_resume_asks_about_a_stale_step(browser, page, tmp_path):
    start(tmp_path, 'nodes.build.run = "cp app.src app.bin"\nnodes.ok = { needs = ["build"], wait = "approval" }', 3)
    (tmp_path / "app.src").write_text("fixed")
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        first = wait_for_question(ui, page)
        ui.open(page, "/run/r")
        button(page, "Resume").click()
        dialog = page.get_by_role("dialog")
        button(dialog, "Resume run").click()
        dialog.get_by_role("radio", name="Run them again").check()
        confirm(page, "Resume run")
        wait_for_question(ui, page, first["since"])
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
        expect(dialog).to_contain_text("run r is in generation 2, not 1")
        expect(dialog).to_contain_text("app.src, which build reads, has changed")  # only the new plan has this
    assert (tmp_path / "tested").read_text().split() == ["x", "x"]


def test_a_rejection_of_an_earlier_question_is_a_conflict(browser, page, tmp_path):
    ask = 'nodes.ok = { wait = "approval", ask = "Publish ${ draft.out }?" }'
    start(tmp_path, f'nodes.draft.run = "cat app.src"\n{ask}', 3)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        first = wait_for_question(ui, page)
        page.route("**/api/v1/inbox*", lambda route: route.fulfill(json={"items": [first]}))  # a page that lags
        ui.open(page, "/inbox")
        button(page, "Reject").click()
        (tmp_path / "app.src").write_text("fixed")
        ui.post("/runs/r/resume", on_stale="rerun")
        second = wait_for_question(ui, page, first["since"])
        dialog = page.get_by_role("dialog")
        button(dialog, "Reject").click()
        expect(dialog).to_contain_text("it now asks: Publish fixed?")
        assert ui.get("/inbox")["items"] == [second]


def test_a_resolution_of_an_earlier_attempt_is_a_conflict(browser, page, tmp_path):
    start(tmp_path, 'nodes.pay = { run = "echo x >> paid; sleep 60", timeout = "1s", effect = "once" }', 7)
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        first = wait_for_question(ui, page)
        page.route("**/api/v1/inbox*", lambda route: route.fulfill(json={"items": [first]}))
        ui.open(page, "/inbox")
        button(page, "Resolve").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_role("radio", name="It had no effect").check()
        ui.send("POST", "/runs/r/resolve", {"path": "pay", "answer": "did_not", "since": first["since"]})
        wait_for_question(ui, page, first["since"])
        button(dialog, "Resolve").click()
        expect(dialog).to_contain_text("no longer waits with the prompt that you saw")
    assert (tmp_path / "paid").read_text().split() == ["x", "x"]
