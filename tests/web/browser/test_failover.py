"""The UI of three members behind nginx, while the leader changes."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.support.proxies import run_proxy
from tests.support.terminals import graft_process
from tests.support.waiting import until_sync
from tests.support.web_cluster import web_cluster
from tests.web.browser.run_page import button, confirm, expect_status, region, tab

pytestmark = pytest.mark.release

HTTP = {
    " http2;": ";",
    "grpc_connect_timeout": "proxy_connect_timeout",
    "grpc_read_timeout 1h": "proxy_set_header Host $http_host",
    "grpc_pass grpc:": "proxy_pass http:",
}
FLOW = """
graft = 1
nodes.ship.run = '''
echo x >> DIRECTORY/attempts
test -e DIRECTORY/fixed
echo before
until [ -e DIRECTORY/go ]; do sleep 0.05; done
echo after
'''
"""


@pytest.fixture
def cluster(tmp_path):
    with web_cluster(tmp_path) as cluster:
        yield cluster


def graft(cluster, *arguments):
    servers = ",".join(cluster.addresses[name] for name in cluster.processes)
    return graft_process(*arguments, "--server", servers, cwd=cluster.directory)


def leader_of(cluster):
    def live_leader():
        code, out, _ = graft(cluster, "status", "--json")
        return code == 0 and (leader := json.loads(out)["leader"]) in cluster.processes and leader

    return until_sync(live_leader)


def replace_leader(cluster):
    """Kill the leader, and restart it once another has been elected."""
    cluster.kill(leader := leader_of(cluster))
    leader_of(cluster)
    cluster.start(leader)
    until_sync(lambda: cluster.is_serving(leader))


def sign_in(page, token):
    page.get_by_label("API token").fill(token)
    button(page, "Sign in").click()


def test_retry_logs_and_sign_out_survive_changes_of_leader(page, cluster, tmp_path):
    (tmp_path / "flows").mkdir()
    (tmp_path / "flows/f.toml").write_text(FLOW.replace("DIRECTORY", str(tmp_path)))
    assert graft(cluster, "run", "flows/f.toml", "--id", "r")[0] == 1
    members = [url.removeprefix("http://") for url in cluster.urls.values()]
    with run_proxy("nginx, gRPC", tmp_path, members, HTTP) as proxy:
        url = f"http://{proxy.address}"
        page.goto(f"{url}/run/r")
        sign_in(page, cluster.token)

        # A retry that was previewed under one leader is confirmed under the next.
        button(page, "Retry").click()
        expect(page.get_by_role("list", name="Will run")).to_be_visible()
        replace_leader(cluster)
        (tmp_path / "fixed").touch()
        confirm(page, "Retry")
        tab(page, "Logs").click()
        lines = page.locator(".log-text")
        expect(lines.last).to_have_text("before")

        # The log continues without a gap or a repeat. The step must outlive the leader, so it runs elsewhere.
        member = page.request.get(f"{url}/api/v1/runs/r/step?path=ship").json()["step"]["member"]
        if leader_of(cluster) == member:
            assert graft(cluster, "member", "transfer", min(set(cluster.names) - {member}))[0] == 0
        replace_leader(cluster)
        (tmp_path / "go").touch()
        expect_status(page, "Succeeded")
        expect(lines.filter(has_text=re.compile("^(before|after)$"))).to_have_text(["before", "after"])
        assert (tmp_path / "attempts").read_text().split() == ["x", "x"]

        # A sign-out during an election either ends the session everywhere, or says that it has failed.
        cookies = page.context.cookies()
        cluster.kill(leader_of(cluster))
        signed_out = page.get_by_role("heading", name="Sign in to Graft")

        def sign_out():
            expect(page.locator(".toasts > div")).to_have_count(0)
            button(page, "Sign out").click()
            expect(signed_out.or_(page.locator(".toasts > div"))).to_be_visible()
            return signed_out.is_visible()

        until_sync(sign_out)
        page.context.add_cookies(cookies)
        for name in cluster.processes:
            until_sync(lambda name=name: page.request.get(f"{cluster.urls[name]}/api/v1/runs").status == 401)


def test_a_page_forgets_its_last_user_and_its_dead_member(page, tmp_path):
    (tmp_path / "f.toml").write_text("graft = 1\nnodes.a.value = 1")
    with web_cluster(tmp_path, "a") as cluster:
        assert graft(cluster, "run", "f.toml", "--id", "red-run", "--namespace", "red")[0] == 0
        red, blue = (graft(cluster, "token", "create", name, "--role", f"viewer@{name}")[1] for name in ("red", "blue"))
        page.goto(f"{cluster.urls['a']}/ns/red/runs")
        sign_in(page, red)
        expect(page.get_by_role("link", name="red-run")).to_be_visible()
        page.get_by_role("link", name="Inbox").click()
        assert graft(cluster, "token", "revoke", "red")[0] == 0
        expect(page.get_by_label("API token")).to_be_visible()
        page.route("**/api/v1/runs?*", lambda route: None)  # The 403 never arrives.
        sign_in(page, blue)
        page.get_by_role("link", name="Runs", exact=True).click()
        expect(page.get_by_role("heading", name="Runs")).to_be_visible()
        assert "red-run" not in page.content()

        page.goto(f"{cluster.urls['a']}/ns/blue/cluster")
        expect(page.get_by_text("Has quorum")).to_be_visible()
        cluster.kill("a")
        expect(region(page, "Members")).to_contain_text("Unknown")
        expect(page.locator("main")).not_to_contain_text(re.compile("Has quorum|Live"))


def test_an_author_is_not_offered_the_approval_of_an_operator(page, tmp_path):
    (tmp_path / "f.toml").write_text("graft = 1\nnodes.ok = { wait = 'approval', by = ['role:operator'] }")
    with web_cluster(tmp_path, "a") as cluster:
        assert graft(cluster, "run", "f.toml", "--detach")[0] == 0
        page.goto(f"{cluster.urls['a']}/inbox")
        sign_in(page, graft(cluster, "token", "create", "author", "--role", "author")[1])
        expect(page.get_by_text("Approvers: role:operator")).to_be_visible()
        assert button(page, "Approve").count() == button(page, "Reject").count() == 0
