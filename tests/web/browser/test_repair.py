"""Repairing runs after a deploy, starting one again, and the pages around that."""

import re

import pytest
from playwright.sync_api import expect

from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, expect_status, node, region, tab
from tests.web.browser.samples import deploy, run_until, wait_for_status

pytestmark = pytest.mark.release

RATES = 'RATES = {"EUR": 1.0, "USD": 0.9}\n'
TASKS = """
from datetime import date

import pandas as pd
from rates import RATES

from graft import expression, flow, task

NIGHTLY = [{"cron": "0 2 1-28 2 *", "params": {"day": expression("schedule.date")}}]

@task
def fetch(day: date) -> list[dict]:
    return [{"currency": name, "cents": 1000} for name in ["EUR", "USD", "CHF"][: 2 if day.day < 27 else 3]]

@task
def to_euros(rows: list[dict]) -> pd.DataFrame:
    return pd.DataFrame([row | {"euros": RATES[row["currency"]] * row["cents"] / 100} for row in rows])
"""
FLOWS = {
    "dag": '@flow(schedules=NIGHTLY)\ndef nightly(day: date):\n    return {"table": to_euros(fetch(day))}\n',
    "async": "@flow(schedules=NIGHTLY)\nasync def nightly(day: date):\n    return await to_euros(await fetch(day))\n",
}
EXPENSE = """
graft = 1
name = "expense"
nodes.pay.value = 1
[params]
employee = { type = "string", doc = "who claims" }
card = { type = "string", secret = true, default = "" }
category = { type = "string", values = ["travel", "meals"], default = "travel" }
spent_on = { type = "date", default = 2026-12-01 }
urgent = { type = "bool", default = false }
grace = { type = "duration", default = "1m" }
note = { type = "string?", default = "none" }
tags = { type = "list[string]", default = [] }
ticket = { type = "int", default = 1 }
"""


@pytest.fixture
def deploy_files(tmp_path):
    def deploy_files(flow, **files):
        (tmp_path / "src").mkdir(exist_ok=True)
        for name, text in files.items():
            (tmp_path / "src" / name.replace("_", ".")).write_text(text)
        deploy(tmp_path / "src" / flow, "--data", tmp_path / "data")

    return deploy_files


def listed(scope, name):
    return scope.get_by_role("list", name=name).get_by_role("listitem")


@pytest.mark.parametrize("kind", FLOWS)
def test_last_nights_failures_are_retried_in_bulk_on_the_fixed_version(browser, page, tmp_path, deploy_files, kind):
    deploy_files("flow.py", flow_py=f"{TASKS}\n{FLOWS[kind]}", rates_py=RATES)
    with serve_ui(tmp_path / "data", browser, cwd=tmp_path) as ui:
        ui.post("/schedules/nightly/pause")
        good, *failed = ui.post("/schedules/nightly/backfill", start="2024-02-26", end="2024-02-28")["started"]
        wait_for_status(ui, failed[-1], "failed")
        deploy_files("flow.py", rates_py=RATES.replace("}", ', "CHF": 1.05}'))

        ui.open(page)
        region(page, "Failing").get_by_role("link", name="View all").click()
        expect(page.locator("tbody .name")).to_have_count(2)
        page.get_by_label("Select all").check()
        button(page, "Retry 2").click()
        dialog = page.get_by_role("dialog")
        expect(dialog.get_by_role("radio", name="v2, the current version")).to_be_checked()
        expect(dialog).to_contain_text("v1 → v2")
        if kind == "dag":
            expect(dialog).to_contain_text("rates.py, which fetch runs, has changed")
            dialog.get_by_role("radio", name="Keep their results").check()
        expect(listed(dialog, "Results kept")).to_have_text(["fetch"])
        expect(listed(dialog, "Will run").filter(has_text="to_euros")).to_be_visible()
        check_accessibility(page)
        confirm(page, "Retry 2 runs")  # the backfill allows one at a time
        for run_id in failed:
            wait_for_status(ui, run_id, "succeeded")
        assert [ui.get(f"/runs/{run_id}")["version"] for run_id in (good, *failed)] == [1, 2, 2]

        ui.open(page, f"/run/{failed[-1]}")
        expect(page.get_by_role("link", name="v2", exact=True)).to_be_visible()
        tab(page, "Graph").click()
        node(page, "to_euros", "Succeeded").click()
        expect(region(page, "Step to_euros")).to_contain_text("3 rows")
        franc = region(page, "Step to_euros").get_by_role("row").filter(has_text="CHF")
        expect(franc.get_by_role("cell").last).to_have_text("10.5")


def test_a_run_shows_its_version_and_what_the_current_one_changes(browser, page, tmp_path, deploy_files):
    deploy_files("flow.toml", flow_toml="graft = 1\nname = 'f'\nnodes.a.run = 'sh a.sh'", a_sh="echo '<b>'\nfalse\n")
    with serve_ui(tmp_path / "data", browser, cwd=tmp_path) as ui:
        run_until(ui, "failed", "f", "r")
        ui.open(page, "/run/r")
        deploy_files("flow.toml", a_sh="echo '<b>'\ntrue\n")
        page.get_by_role("link", name="v2 is current").click()
        rows = page.get_by_role("table", name="Changes in a.sh").get_by_role("row")
        expect(rows).to_have_text(["11echo '<b>'", "2-false", "2+true"])
        check_accessibility(page)

        page.go_back()
        button(page, "Retry").click()
        page.get_by_role("radio", name="v1, this run’s version").check()
        expect(page.get_by_role("dialog")).to_contain_text("this retry uses version 1")
        confirm(page, "Retry")
        expect(page.get_by_text("Generation 2", exact=True)).to_be_visible()
        expect_status(page, "Failed")
        button(page, "Retry").click()
        confirm(page, "Retry on v2")
        expect_status(page, "Succeeded")


def test_run_again_copies_the_params_and_errors_appear_at_their_fields(browser, page, tmp_path, deploy_files):
    deploy_files("flow.toml", flow_toml=EXPENSE)
    with serve_ui(tmp_path / "data", browser, cwd=tmp_path) as ui:
        params = {"employee": "a\r\nb", "category": "meals", "grace": "1h", "note": "", "ticket": 2**53 + 1}
        run_until(ui, "succeeded", "expense", "first", card="hunter2-card", **params)
        ui.open(page, "/run/first")
        button(page, "Run again").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("Not copied: card")
        expect(dialog.get_by_label("card")).to_have_value("")
        for label, wrong, problem, right in (
            ("tags", "a, b", "as JSON", "[]"),
            ("tags", "[1]", "string", "[]"),
            ("ticket", "2,50", "int", str(params["ticket"])),
            ("Run id", "first", "another run has this id", "second"),
        ):
            (control := dialog.get_by_label(label)).fill(wrong)
            dialog.get_by_label("employee").focus()
            button(dialog, "Start run").click()
            expect(control).to_have_accessible_description(re.compile(problem, re.IGNORECASE))
            expect(control).to_be_focused()
            error, footer = dialog.get_by_role("alert").bounding_box(), dialog.locator(".dialog-footer").bounding_box()
            assert 0 < error["y"] <= footer["y"] - error["height"]
            control.fill(right)
            expect(dialog.get_by_role("alert")).to_have_count(0)
        confirm(page, "Start run")
        expect(page).to_have_url(f"{ui.url}/run/second")
        assert ui.get("/runs/second")["params"] == ui.get("/runs/first")["params"]


def test_the_reference_and_an_expired_link(browser, page, tmp_path, deploy_files):
    deploy_files("flow.toml", flow_toml=EXPENSE)
    with serve_ui(tmp_path / "data", browser, cwd=tmp_path) as ui:
        ui.open(page, "/reference")
        routes = sum(map(len, ui.get("/openapi.json")["paths"].values()))
        expect(page.locator(".route")).to_have_count(routes)
        page.get_by_label("Search routes").fill("post bulk/retry")
        expect(page.locator(".route")).to_have_count(2)  # The other is /bulk/retry-matching.
        retry = page.locator(".route", has=page.get_by_text("/bulk/retry", exact=True))
        retry.locator("summary").click()
        expect(retry).to_contain_text("The deployed version to upgrade to")
        retry.get_by_text("Fields of BulkFailure").click()
        expect(retry).to_contain_text("Repeat the retry later")
        check_accessibility(page)

        # After a restart, the page's prefix is unknown to the server.
        root = ui.url.rpartition("/")[2]
        page.route(f"**/{root}/**", lambda route: route.continue_(url=route.request.url.replace(root, "earlier")))
        page.get_by_role("link", name="Runs", exact=True).click()
        expect(page.get_by_role("heading", name="You need a new link")).to_be_visible()
        check_accessibility(page)
