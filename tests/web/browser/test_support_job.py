"""A support engineer finds the run of an order, and gets it moving with a request."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import PHONE, Ui, check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, expect_status, region, tab
from tests.web.browser.samples import deploy_order, run_until


def open_request_form(page, street):
    button(page, "Send request").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("street").fill(street)
    return dialog


def outcome(page):
    return page.get_by_role("status", name="Outcome")


def listed_requests(page):
    return page.get_by_role("list", name="Requests").get_by_role("listitem")


@pytest.mark.release
@pytest.mark.slow
def test_from_an_order_number_to_a_finished_run(browser, page, tmp_path):
    with web_cluster(tmp_path, "a") as cluster, browser.new_context() as owner:
        deploy_order(tmp_path, "--server", cluster.servers)
        ui = Ui(cluster.urls["a"], "", owner)
        ui.post("/session", token=cluster.token)
        run_until(ui, "waiting", "order", "checkout-a", number=10482)
        run_until(ui, "waiting", "order", "checkout-b", number=10483)

        ui.open(page)
        page.get_by_role("button", name="Jump to").click()
        page.get_by_role("combobox").fill("10482")
        expect(page.get_by_role("option", name="checkout-a", selected=True)).to_contain_text("number=10482")
        expect(page.get_by_role("option", name="checkout-b")).to_have_count(0)
        page.keyboard.press("Enter")

        expect_status(page, "Waiting")
        expect(page.get_by_role("tabpanel")).to_contain_text("charge")
        expect(region(page, "Current steps")).to_contain_text("Waiting for the request address at order.py:")
        expect(region(page, "Published state")).to_contain_text("packed")
        expect(button(page, "Send request")).to_be_visible()
        expect(button(page, "Send signal")).to_have_count(0)

        dialog = open_request_form(page, "12 Mill Road")
        expect(dialog.get_by_label("speed").locator("option:checked")).to_have_text("Use the default")
        dialog.get_by_label("floor").fill("abc")
        button(dialog, "Send request").click()
        expect(dialog).to_contain_text("expected a number")
        dialog.get_by_label("floor").fill("3")
        button(dialog, "Send request").dblclick()
        expect(outcome(page)).to_contain_text(re.compile('Answered.*"tracking": "TR-77",.*"floor": 3', re.DOTALL))
        confirm(page, "Done")

        expect_status(page, "Succeeded")
        expect(region(page, "Published state")).to_contain_text("shipped")
        tab(page, "Requests").click()
        expect(listed_requests(page)).to_have_text([re.compile("Answered.*12 Mill Road.*TR-77")])
        check_accessibility(page)

        ui.open(page, "/run/checkout-a/step/charge?at=1")
        expect(region(page, "Step charge")).to_contain_text("no such step at this event")
        expect(region(page, "Published state")).to_contain_text("Latest, not at this event")


@pytest.mark.release
def test_rejected_lost_and_pending_requests_under_graft_ui(browser, page, tmp_path):
    deploy_order(tmp_path, "--data", tmp_path / "data")
    with serve_ui(tmp_path / "data", browser) as ui:
        run_until(ui, "waiting", "order", "checkout", number=10482)
        ui.open(page, "/run/checkout/stream")
        expect(page.get_by_role("list", name="Stream").locator("p")).to_have_text(
            ["We could not find your <b>street</b>."]
        )
        check_accessibility(page)

        tab(page, "Started runs").click()
        expect(page.get_by_role("table", name="Started runs")).to_contain_text("Succeeded")
        check_accessibility(page)
        page.get_by_role("table", name="Started runs").get_by_role("link").click()
        expect_status(page, "Succeeded")
        page.get_by_role("link", name="checkout", exact=True).click()
        expect_status(page, "Waiting")
        tab(page, "Requests").click()

        # The request arrives, but its response is lost, and so is the read that would confirm it.
        def lose_response(route):
            route.fetch()
            route.abort()

        page.route(re.compile(r"/(request|reply)(\?|$)"), lose_response)
        dialog = open_request_form(page, "Nowhere")
        button(dialog, "Send request").click()
        expect(dialog).to_contain_text("The request may have arrived")
        expect(dialog.get_by_label("street")).to_be_disabled()
        page.unroute_all(behavior="wait")
        button(dialog, "Send again").click()
        expect(outcome(page)).to_have_text("RejectedThe carrier does not know that street.")
        check_accessibility(page)
        assert len(ui.get("/runs/checkout/requests")["items"]) == 1

        button(dialog, "New request").click()
        dialog.get_by_label("street").fill("Slow Lane")
        button(dialog, "Send request").click()
        expect(outcome(page)).to_contain_text("Pending")
        ui.post("/runs/checkout/signal", name="checked")
        expect(outcome(page)).to_have_text("Answeredchecked")
        confirm(page, "Done")
        expect(listed_requests(page)).to_contain_text(["checked", "does not know"])

        button(page, "Send signal").click()
        expect(page.get_by_role("dialog").get_by_role("option")).to_have_text(["checked"])

        page.context.clear_cookies()
        page.set_viewport_size(PHONE)
        page.goto(f"{ui.shared_url}/run/checkout/requests")
        expect(listed_requests(page)).to_contain_text(["Answered", "Rejected"])
        expect(region(page, "Published state")).to_contain_text("packed")
        expect(page.get_by_role("main")).not_to_contain_text("does not know")
        expect(button(page, "Send request")).to_have_count(0)
        check_accessibility(page)
