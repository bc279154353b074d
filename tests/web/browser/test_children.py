"""An order in the browser: its typed signal, and a child that is first parked and then fails."""

import signal
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tests.apps.harness import Project
from tests.support.waiting import until_sync
from tests.web.browser.harness import check_accessibility, serve_ui
from tests.web.browser.run_page import button, confirm, expect_status
from tests.web.browser.samples import wait_for_status

pytestmark = pytest.mark.release

CODE = """
import os
from pathlib import Path
from typing import Literal

from pydantic import BaseModel

import graft

RELEASE = os.environ["RELEASE"]
app = graft.App("shop", release=RELEASE)

class Decision(BaseModel):
    action: Literal["amend", "cancel"]
    note: str = ""

@graft.task
def quote(address: str, express: bool) -> None: ...

@graft.task
def book() -> str:
    return Path("booking").read_text()

@app.flow
async def shipment() -> str:
    await quote("12 Mill Road, " * 10, RELEASE == "v2")
    await graft.signal("packed")
    return await book()

@app.flow
async def order() -> str:
    await graft.signal("decision", returns=Decision)
    return await graft.arun(shipment, id="shipment-1")
"""


def test_an_order_is_decided_and_repaired_from_its_page(browser, page, tmp_path):
    with closing(Project(tmp_path)) as project:
        project.write("shop.py", CODE)
        worker = project.worker("shop:app", RELEASE="v1")
        with serve_ui(project.data, browser) as ui:
            ui.post("/flows/order/runs", run_id="order-1")
            wait_for_status(ui, "order-1", "waiting")
            ui.open(page, "/run/order-1")
            button(page, "Send signal").click()
            dialog = page.get_by_role("dialog")
            button(dialog, "Enter as JSON").click()
            dialog.get_by_label("Data").fill('{"action": "ammend"}')
            button(dialog, "Send signal").click()
            expect(dialog.get_by_role("alert")).to_contain_text("action")
            button(dialog, "Use the form").click()
            dialog.get_by_label("action").select_option("amend")
            confirm(page, "Send signal")
            expect(page.locator(".call-detail").filter(has_text='{"action": "amend"}')).to_be_visible()

            until_sync(lambda: "packed" in (ui.get("/runs/order-1")["waiting"] or ""))
            worker.send(signal.SIGTERM)
            worker.end()
            project.worker("shop:app", RELEASE="v2")
            ui.post("/runs/shipment-1/signal", name="packed")
            until_sync(lambda: ui.get("/runs/shipment-1")["is_parked"])
            page.reload()
            notice = page.get_by_text("This run waits for shipment-1, which is parked.")
            expect(notice).to_be_visible()
            expect(button(page, "Retry")).to_have_count(0)
            check_accessibility(page)
            notice.get_by_role("link").click()
            expect(page.locator(".inbox-ask")).to_contain_text("express was false, and is now true")
            expect(page.locator(".inbox-details")).to_contain_text("…)")

            project.worker("shop:app", RELEASE="v3")
            ui.open(page, "/run/order-1")
            expect_status(page, "Failed")
            button(page, "Retry").click()
            expect(dialog.get_by_role("list", name="Runs retried with it")).to_have_text("shipment-1")
            project.write("booking", "booked")
            confirm(page, "Retry")
            expect_status(page, "Succeeded")
