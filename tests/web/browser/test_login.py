"""Signing in to a three-member cluster, through a real OIDC provider or with a token."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.support.forking import graft_command
from tests.support.waiting import until_sync
from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import NODE_MODULES, check_accessibility


@pytest.fixture(scope="module")
def issuer(browser):
    library = (NODE_MODULES / "oidc-provider/lib/index.js").as_uri()
    command = ["node", Path(__file__).with_name("oidc_provider.mjs"), library]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield next(line.strip() for line in process.stdout if line.startswith("http://"))


@pytest.fixture(scope="module")
def cluster(issuer, tmp_path_factory):
    oidc = {"issuer": issuer, "client_id": "graft", "client_secret": "s3cr:t+/", "author_groups": "platform"}
    members = web_cluster(tmp_path_factory.mktemp("login"), settings={f"web.oidc.{key}": oidc[key] for key in oidc})
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:  # Playwright's event loop occupies this thread
        yield thread.submit(stack.enter_context, members).result()


@pytest.fixture
def url(cluster):
    return cluster.urls[min(cluster.processes)]


def graft(cluster, *arguments):
    return subprocess.check_output([*graft_command(), *arguments, "--server", cluster.servers], text=True)


def log_in(page, name):
    page.get_by_role("link", name="single sign-on").click()
    page.locator("[name=login]").fill(name)
    page.locator("[name=password]").fill("any")
    page.get_by_role("button", name="Sign-in").click()
    page.get_by_role("button", name="Continue").click()


def session(page, url):
    return page.request.get(f"{url}/api/v1/session").json()


@pytest.mark.release
def test_a_user_without_a_role_is_turned_away(page, url):
    page.goto(url)
    log_in(page, "sam")
    expect(page.get_by_text("None of your groups")).to_be_visible()
    check_accessibility(page)
    assert not session(page, url)["authenticated"]


@pytest.mark.release
def test_a_token_signs_in_until_it_is_revoked(page, cluster, url):
    secret = graft(cluster, "token", "create", "wall-screen")
    page.goto(url)
    for typed, shown in (("graft_wrong", "unknown, expired or revoked"), (secret.strip(), "token:wall-screen")):
        page.get_by_label("API token").fill(typed)
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_text(shown)).to_be_visible()
    graft(cluster, "token", "revoke", "wall-screen")
    expect(page.get_by_role("heading", name="Sign in to Graft")).to_be_visible()


@pytest.mark.release
def test_a_user_switches_between_their_namespaces(page, cluster, url, tmp_path):
    (flow := tmp_path / "flow.toml").write_text("graft = 1\nname = 'f'\nnodes.a.run = 'echo crimson'")
    graft(cluster, "run", flow, "--id", "red-run", "--namespace", "red")
    secret = graft(cluster, "token", "create", "teams", "--role", "viewer@blue", "--role", "author@red")
    page.goto(f"{url}/runs")
    page.get_by_label("API token").fill(secret.strip())
    page.get_by_role("button", name="Sign in").click()
    expect(page).to_have_url(f"{url}/ns/blue/runs")
    page.get_by_label("Namespace").select_option("red")
    expect(page).to_have_url(f"{url}/ns/red/")
    page.get_by_role("navigation", name="Main").get_by_role("link", name="Runs").click()
    page.get_by_role("link", name="red-run").click()
    page.get_by_role("tab", name="Logs").click()
    expect(page.get_by_text("crimson")).to_be_visible()
    check_accessibility(page)
    for run_id, status in (("red-run", 404), ("red%5Ered-run", 400)):  # logs are gathered with the member's identity
        assert page.request.get(f"{url}/api/v1/runs/{run_id}/logs/download?namespace=blue").status == status


def test_a_session_survives_the_member_that_opened_it(page, cluster):
    leader = json.loads(graft(cluster, "status", "--json"))["leader"]
    page.goto(f"{cluster.urls[leader]}/runs?search=etl")
    log_in(page, "ann")
    expect(page.get_by_text("ann@example.org")).to_be_visible()
    assert (page.url, page.evaluate("document.cookie")) == (f"{cluster.urls[leader]}/runs?search=etl", "")

    cluster.kill(leader)
    first, second = (cluster.urls[name] for name in cluster.processes)
    until_sync(lambda: page.request.get(f"{first}/api/v1/runs").ok)
    assert until_sync(lambda: session(page, second).get("roles")) == ["author"]

    cookies = page.context.cookies()
    page.goto(first)
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="Sign in to Graft")).to_be_visible()
    page.context.add_cookies(cookies)
    until_sync(lambda: session(page, second).get("authenticated") is False)
