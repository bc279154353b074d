"""Durations, counts and warnings on the pages, after a retry and without a scheduler."""

import subprocess

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, node, region, tab
from tests.web.test_figures import NIGHTLY, WAREHOUSE

pytestmark = pytest.mark.release

BASELINE = """element => {
    const marker = element.appendChild(document.createElement("span"));
    marker.style.display = "inline-block";
    return marker.getBoundingClientRect().bottom;
}"""
STAGES = "".join(
    f"[nodes.s{i}]\nneeds = {[f's{i - 1}'] if i else []}\n"
    + "".join(f"nodes.n{j} = {{ value = 1, needs = {[f'n{j - 1}'] if j else []} }}\n" for j in range(4))
    for i in range(6)
)


@pytest.fixture(scope="module")
def ui(tmp_path_factory, browser):
    project = tmp_path_factory.mktemp("figures")

    def graft(*arguments, code=0):
        result = subprocess.run([*graft_command(), *arguments], cwd=project, capture_output=True, text=True)
        assert result.returncode == code, result.stderr

    for name, text in {"warehouse": WAREHOUSE, "nightly": NIGHTLY, "stages": STAGES}.items():
        (project / f"{name}.toml").write_text(f"graft = 1\nname = '{name}'\n{text}")
    graft("run", "warehouse.toml", "--id", "r", code=1)
    graft("retry", "r", code=1)
    graft("run", "stages.toml", "--id", "stages")
    graft("backfill", "nightly.toml", "--from", "2020-01-25", "--to", "2020-01-26")
    graft("deploy", "nightly.toml")
    with serve_ui(project / ".graft", browser) as ui:
        yield ui


def test_a_retried_run_has_one_duration_per_step(ui, page):
    ui.open(page, "/run/r/step/marts/refunds")
    expect(region(page, "Failure")).to_contain_text("ERROR: no column refund_cents")
    expect(page.locator(".run-summary")).to_contain_text("2 cancelled, 5 failed, 117 succeeded")
    expect(node(page, "load", "Succeeded")).to_contain_text("3 failed of 120")
    expect(region(page, "Attempts")).to_contain_text("Then the run was retried")
    expect(region(page, "Why")).to_have_count(0)
    on_card = node(page, "marts", "Failed").locator(".numeric").inner_text()
    check_accessibility(page)

    tab(page, "Timeline").click()
    rows = page.get_by_role("tabpanel", name="Timeline").get_by_role("link")
    expect(rows.filter(has_text="marts").locator(".numeric")).to_have_text(on_card)
    expect(rows.filter(has_text="load[57]")).to_be_visible()
    expect(page.locator(".timeline-legend")).to_contain_text("Finished for")
    check_accessibility(page)


def test_a_graph_that_would_be_too_small_starts_with_its_groups_collapsed(ui, page):
    ui.open(page, "/run/stages")
    for path in ("s0", "s5"):
        expect(node(page, path, "Succeeded")).to_be_in_viewport(ratio=1)
    button(page, "Expand s0").click()
    expect(node(page, "s0/n0", "Succeeded")).to_be_visible()
    name, caption = (node(page, "s0", "Succeeded").locator(part) for part in ("strong", ".graph-caption .truncate"))
    assert name.evaluate(BASELINE) == pytest.approx(caption.evaluate(BASELINE), abs=0.5)


def test_schedules_warn_of_a_missing_scheduler_and_label_their_runs(ui, page):
    for path in ("/", "/flows/nightly/schedules"):
        ui.open(page, path)
        expect(page.locator("main .notice")).to_contain_text("graft deploy FLOW --detach")
        expect(page.locator("main")).to_contain_text("At 02:00 every day (UTC)")
        check_accessibility(page)
    ui.open(page, "/flows/nightly")
    expect(page.locator(".grid-label")).to_have_text(["Jan 25", "Jan 26"])
    check_accessibility(page)
