"""A parked run in the browser: its label, its actions, and its upgrade."""

import pytest
from playwright.sync_api import expect

from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, expect_status
from tests.web.browser.samples import deploy_invoice, park_invoice

pytestmark = pytest.mark.release


def test_a_parked_run_is_found_and_upgraded_to_the_version_that_was_checked(browser, page, tmp_path):
    options = ("--data", tmp_path / "data")
    deploy_invoice(tmp_path, *options)
    with serve_ui(tmp_path / "data", browser) as ui:
        park_invoice(ui, tmp_path, *options)
        ui.open(page, "/runs?status=parked")
        expect(page.get_by_role("row").filter(has_text="invoice-7")).to_contain_text("Parked")
        page.get_by_role("combobox", name="Status").select_option("waiting")
        expect(page.get_by_role("row").filter(has_text="invoice-7")).to_have_count(0)

        ui.open(page, "/inbox")
        expect(page.locator(".inbox-entry")).to_contain_text("Parked")
        expect(button(page, "Resolve")).to_have_count(0)
        page.get_by_role("link", name="Open run").click()
        expect_status(page, "Parked")
        expect(button(page, "Resolve")).to_have_count(0)
        expect(button(page, "Resume")).to_have_count(0)
        expect(button(page, "Upgrade")).to_have_count(0)
        check_accessibility(page)

        deploy_invoice(tmp_path, *options, currency="'CHF'")
        page.reload()
        button(page, "Upgrade").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text('currency was "EUR", and is now "CHF"')
        expect(button(dialog, "Upgrade to v3")).to_be_disabled()
        check_accessibility(page)
        button(dialog, "Back").click()

        deploy_invoice(tmp_path, *options, currency="'EUR'", result="checked")
        button(page, "Upgrade").click()
        expect(dialog).to_contain_text("The run replays on v4.")
        check_accessibility(page)
        deploy_invoice(tmp_path, *options, currency="'EUR'", result="later")
        confirm(page, "Upgrade to v4")
        expect_status(page, "Waiting")
        ui.post("/runs/invoice-7/signal", name="paid")
        expect_status(page, "Succeeded")
        assert ui.get("/runs/invoice-7")["outputs"] == {"result": "checked"}
