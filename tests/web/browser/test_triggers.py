"""Rejected deliveries on real members: in the Triggers tab, the CLI and the log."""

import json
import subprocess

import httpx2
import pytest
from playwright.sync_api import expect

from tests.support.forking import SCRIPT, forked
from tests.support.waiting import until_sync
from tests.support.web_cluster import web_cluster
from tests.support.webhook_senders import OTHER_SECRET, SECRET, sign
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui

pytestmark = pytest.mark.release

FLOW = """
graft = 1
name = "billing"
secrets.HOOK.file = "../hook.key"
params.what.type = "string"
nodes.record.value = "${ params.what }"
triggers = [
  { name = "stripe", webhook = "stripe", secret = "HOOK", params.what = "${ trigger.body.type }" },
  { name = "slack", webhook = "slack", secret = "HOOK", params.what = "${ trigger.body.type }" },
]
"""
PAID = json.dumps({"id": "evt_1QZk8x2eZvKYlo2CqT7mWn4R", "type": "invoice.paid"})


def graft(*arguments):
    return subprocess.check_output(forked([SCRIPT, *map(str, arguments)]), text=True)


def post(cluster, trigger, body, headers):
    url = f"{cluster.urls['a']}/api/v1/flows/billing/triggers/{trigger}"
    return httpx2.post(url, content=body, headers=headers, trust_env=False, timeout=60).status_code


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "flows").mkdir()
    (tmp_path / "flows/billing.toml").write_text(FLOW)
    (tmp_path / "hook.key").write_text(SECRET)
    with web_cluster(tmp_path, "ab") as cluster:
        graft("deploy", tmp_path / "flows/billing.toml", "--server", cluster.addresses["a"])
        check = json.dumps({"type": "url_verification", "challenge": "c"})
        assert post(cluster, "slack", check, sign("slack", check)) == 200
        assert [post(cluster, "stripe", PAID, sign("stripe", PAID)) for _ in range(2)] == [200, 200]
        assert post(cluster, "stripe", PAID, sign("stripe", PAID, age_seconds=900)) == 401
        assert {post(cluster, "stripe", PAID, sign("stripe", PAID, secret=OTHER_SECRET)) for _ in range(3)} == {401}
        yield cluster


def test_rejections_stay_on_their_member(browser, page, cluster, tmp_path):
    def show(member, *flags):
        return graft("flows", "show", "billing", "--server", cluster.addresses[member], *flags)

    assert "the trigger 'stripe' of the flow 'billing': the signature does not" in (tmp_path / "a.log").read_text()
    assert "rejected 3 times: the signature does not match" in show("a")
    assert "rejected by member a since it started: 4" in graft("flows", "show", "billing", "--data", tmp_path / "a")
    other, _ = json.loads(show("b", "--json"))["triggers"]
    assert (other["member"], other["rejected"], other["deliveries"], len(other["firings"])) == ("b", 0, [], 1)
    audited = graft("audit", "export", "--server", cluster.servers)
    assert ("a webhook started" in audited, "signature" in audited) == (True, False)

    with serve_ui(tmp_path / "a", browser) as ui:
        ui.open(page, "/flows/billing/triggers")
        stripe = page.get_by_role("region", name="stripe")
        expect(stripe).to_contain_text("4 (since member a started)")
        expect(stripe.get_by_role("row")).to_contain_text(["Outcome", "3 times", "minutes old", "Duplicate", "Started"])
        expect(page.get_by_role("region", name="slack")).to_contain_text("URL check")
        check_accessibility(page)
        page.set_viewport_size(PHONE)
        expect(stripe.get_by_role("time").first).to_be_in_viewport(ratio=1)

    cluster.kill("a")
    cluster.start("a")
    until_sync(lambda: cluster.is_serving("a"))
    restarted, _ = json.loads(show("a", "--json"))["triggers"]
    assert (restarted["rejected"], restarted["deliveries"], len(restarted["firings"])) == (0, [], 1)


def test_a_join_lists_its_values(browser, page, tmp_path):
    data = ("--data", tmp_path / "data")
    flow = "graft = 1\nname = '{}'\nparams.day.default = 'mon'\nnodes.a.value = 1\n"
    (tmp_path / "orders.toml").write_text(flow.format("orders") + "schedules = [{cron = '@daily'}]")
    (tmp_path / "sum.toml").write_text(
        flow.format("sum") + "triggers = [{flow = ['orders', 'clicks'], match = ['day']}]"
    )
    graft("deploy", tmp_path / "sum.toml", *data)
    graft("deploy", tmp_path / "orders.toml", *data)
    graft("run", tmp_path / "orders.toml", *data)
    with serve_ui(tmp_path / "data", browser) as ui:
        ui.open(page, "/flows/sum/triggers")
        expect(page.get_by_role("row", name="day=mon")).to_contain_text("Waiting for clicks")
        check_accessibility(page)

        ui.open(page, "/flows/orders/schedules")
        page.get_by_role("button", name="Backfill").click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("From").fill("2024-03-01")
        dialog.get_by_label("To", exact=True).fill("2024-03-02")
        dialog.get_by_label("this may trigger 2 runs of sum").check()
        with page.expect_response(lambda response: response.request.method == "POST") as posted:
            dialog.get_by_role("button", name="Queue 2 runs").click()
        assert posted.value.ok, posted.value.text()
        assert posted.value.request.post_data_json["no_triggers"] is True
