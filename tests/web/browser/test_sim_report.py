"""The report of `graft sim --html`, in a browser."""

import subprocess
from pathlib import Path

from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import check_accessibility

FLOW = Path(__file__).resolve().parents[3] / "examples/sim-gallery/double-charge.toml"


def test_fix_comes_first_and_traffic_on_request(page, tmp_path):
    command = [*graft_command(), "sim", FLOW, "--explore", "--only", "a@2,b@2", "--html", "sim.html"]
    assert subprocess.run(command, cwd=tmp_path, capture_output=True, check=False).returncode == 1
    page.set_content((tmp_path / "sim.html").read_text())
    expect(page.locator(".fix").first).to_be_in_viewport()
    expect(page.locator("table")).to_be_hidden()

    page.locator("summary").click()
    page.get_by_label("replication").check()
    expect(page.locator("path.log").first).to_be_visible()
    page.get_by_label("replication").uncheck()
    expect(page.locator("path")).to_have_count(0)
    check_accessibility(page)

    page.get_by_label("Filter events").fill("no such event")
    expect(page.locator("tbody tr:visible")).to_have_count(1)
    page.locator(".found").hover()
    expect(page.locator("aside")).to_contain_text("charge takes effect")
