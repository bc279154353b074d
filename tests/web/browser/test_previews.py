"""Previews of results and artifacts, served by `graft ui` from an encrypted data directory."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, download, region

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def ui(browser, tmp_path_factory):
    project, variables = tmp_path_factory.mktemp("previews"), os.environ | {"GRAFT_ENCRYPTION__KEY": "k" * 32}
    shutil.copy(Path(__file__).with_name("run_flows") / "store_report.py", project)
    for name in ("report", "async_report"):
        command = [*graft_command(), "run", f"store_report.py:{name}", "--id", name, "--data", "data"]
        subprocess.run(command, cwd=project, env=variables, stdin=subprocess.DEVNULL, check=True)
    with serve_ui(project / "data", browser, env=variables) as ui:
        yield ui


@pytest.mark.parametrize("run_id", ["report", "async_report"])
def test_the_frames_of_a_step_and_of_a_run(ui, page, run_id):
    ui.open(page, f"/run/{run_id}/step/sales")
    output = region(page, "Output")
    expect(output).to_contain_text("5,000 rows, 5 columns")
    expect(output.get_by_role("row")).to_have_count(51)
    expect(output.get_by_role("row").nth(2)).to_contain_text("1234567890123456790")
    expect(output).not_to_contain_text("<pandas")
    check_accessibility(page)
    lines = download(page, "as CSV").splitlines()
    assert (len(lines), lines[3].split(",")[:2]) == (5001, ['"\'=HYPERLINK(A1)"', "74"])

    ui.open(page, f"/run/{run_id}/details")
    outputs = region(page, "Outputs")
    expect(outputs.get_by_role("cell", name="Lisbon")).to_be_visible()
    outputs.get_by_role("button", name="weights").click()
    expect(outputs.get_by_role("cell", name="1.0")).to_have_count(3)


def test_artifacts_are_shown_and_stay_inert(ui, page):
    dialogs = []
    page.on("dialog", dialogs.append)
    ui.open(page, "/run/report/step/publish")
    artifacts = region(page, "Artifacts")
    expect(artifacts.get_by_alt_text("out/chart.png")).to_have_js_property("naturalWidth", 480)
    expect(artifacts.get_by_role("heading", name="Sales by store")).to_be_visible()
    expect(artifacts.locator(".preview-markdown a")).to_have_text(["dashboard"])
    expect(artifacts).to_contain_text("<script>alert(1)</script>")
    expect(artifacts.get_by_role("table", name="Rows of out/sales.csv").get_by_role("row")).to_have_count(51)
    for name, text in {"out/shape.svg": 'onload="alert(1)"', "out/totals.json": '"id": 1234567890123456789'}.items():
        button(artifacts, name).click()
        expect(artifacts).to_contain_text(text)
    check_accessibility(page)
    assert not dialogs
