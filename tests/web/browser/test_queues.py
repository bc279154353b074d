"""The pages that show a backlog."""

import subprocess

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui
from tests.web.test_backlog import BLOCKED

pytestmark = pytest.mark.release


def figure(page, label):
    return page.locator(".stats > div").filter(has=page.get_by_text(label, exact=True)).locator("dd")


def test_the_pages_count_and_list_queued_runs(tmp_path, browser, page):
    for name in ("idle", "transfer"):
        (tmp_path / f"{name}.toml").write_text(f"graft = 1\nname = '{name}'\n{BLOCKED}")
        subprocess.run([*graft_command(), "deploy", f"{name}.toml"], cwd=tmp_path, check=True)
    with serve_ui(tmp_path / ".graft", browser) as ui:
        run_ids = [ui.post("/flows/transfer/runs")["run_id"] for _ in range(3)]
        try:
            for path in ("/", "/flows/transfer"):
                ui.open(page, path)
                expect(figure(page, "Queued")).to_have_text("2")
                expect(figure(page, "Running")).to_have_text("1")
            expect(figure(page, "Started")).to_have_text(["3", "last 60 minutes"])

            ui.open(page, "/flows")
            page.get_by_label("Sort").select_option("queued")
            expect(page.locator("tbody .name")).to_have_text(["transfer", "idle"])
            page.get_by_role("link", name="2 queued in transfer").click()
            expect(page.locator(".runs-status")).to_have_text(["Queued", "Queued"])
            check_accessibility(page)

            page.go_back()
            page.set_viewport_size(PHONE)
            expect(page.get_by_role("table", name="Flows")).to_be_visible()
            assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
        finally:
            for run_id in reversed(run_ids):
                ui.post(f"/runs/{run_id}/cancel")
