"""Capture every page in both themes and at the width of a phone, on a three-member cluster with sample runs.

python -m tests.web.browser.screenshots DIRECTORY [PAGE ...]
"""

import argparse
import random
import tempfile
from pathlib import Path

from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import PHONE, THEMES, Ui, open_browser, open_page, wait_until_loaded
from tests.web.browser.sample_app import open_shop
from tests.web.browser.samples import (
    LONG_FLOWS,
    SUPPORT_AGENT,
    deploy,
    deploy_invoice,
    deploy_order,
    deploy_samples,
    park_invoice,
    run_until,
)

# Name -> the path, then any buttons to click.
PAGES = {
    "overview": ["/"],
    "flows": ["/flows"],
    "flow": ["/flows/sales-report"],
    "start": ["/flows/sales-report", "Start run"],
    "schedules": ["/flows/sales-report/schedules"],
    "backfill": ["/flows/sales-report/schedules", "Backfill"],
    "triggers": ["/flows/sync-invoices/triggers"],
    "versions": ["/flows/release/versions"],
    "source": ["/flows/sales-report/source"],
    "runs": ["/runs"],
    "retry-all": ["/runs", "Retry all matching"],
    "run": ["/run/sales-2026-03-30/step/validate"],
    "steps": ["/run/parcel-1042", "Steps of the loop"],
    "parked": ["/run/invoice-7"],
    "upgrade": ["/run/invoice-7", "Upgrade"],
    "conversation": ["/run/ticket-31/conversation"],
    "requests": ["/run/checkout-a/requests"],
    "send-request": ["/run/checkout-a", "Send request"],
    "stream": ["/run/checkout-a/stream"],
    "started": ["/run/checkout-a/started"],
    "inbox": ["/inbox"],
    "apps": ["/apps"],
    "app": ["/apps/shop"],
    "cluster": ["/cluster"],
    "jump": ["/", "Jump to"],
}


def start_runs(ui):
    rng = random.Random(1)
    for number in range(1, 31):
        day = f"2026-03-{number:02}"
        status, source = ("failed", "replica") if number in (9, 29, 30) else ("succeeded", "primary")
        params = {"day": day, "source": source, "delay": round(rng.uniform(0.6, 1.2), 1), "publish": number % 7 != 1}
        run_until(ui, status, "sales-report", f"sales-{day}", **params)
    run_until(ui, "failed", "sync-invoices", "invoices-nordics", account=0, memo="Nordics")
    run_until(ui, "running", "train-ranker", "ranker-week-13")
    for version in ("4.11", "4.12"):
        run_until(ui, "waiting", "release", f"release-{version}", version=version)


def capture(browser, ui, directory, name):
    path, *buttons = PAGES[name]
    with open_page(browser) as page:
        ui.open(page, path)
        for button in buttons:
            page.get_by_role("button", name=button).click()
        wait_until_loaded(page)
        for theme in THEMES:
            page.emulate_media(color_scheme=theme)
            page.screenshot(path=directory / f"{name}-{theme}.png")
        page.set_viewport_size(PHONE)
        page.screenshot(path=directory / f"{name}-phone.png")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("pages", nargs="*", default=PAGES, help=", ".join(PAGES))
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, web_cluster(Path(scratch)) as cluster, open_browser() as browser:
        deploy_samples(Path(scratch), "--server", cluster.servers)
        ui = Ui(cluster.urls["a"], "", browser.new_context())
        ui.post("/session", token=cluster.token)
        start_runs(ui)
        deploy_order(Path(scratch), "--server", cluster.servers)
        run_until(ui, "waiting", "order", "checkout-a", number=10482)
        deploy(f"{LONG_FLOWS}:track", "--server", cluster.servers)
        run_until(ui, "waiting", "track", "parcel-1042", polls=300)
        deploy(SUPPORT_AGENT, "--server", cluster.servers)
        run_until(ui, "waiting", "support", "ticket-31")
        deploy_invoice(Path(scratch), "--server", cluster.servers)
        park_invoice(ui, Path(scratch), "--server", cluster.servers)
        deploy_invoice(Path(scratch), "--server", cluster.servers, currency="'EUR'")
        with open_shop(Path(scratch, "shop"), ui, GRAFT_SERVER=cluster.servers) as shop:
            shop.overlap_releases()
            for name in arguments.pages:
                capture(browser, ui, arguments.directory, name)


if __name__ == "__main__":
    main()
