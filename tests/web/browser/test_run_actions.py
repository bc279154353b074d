"""Actions, approvals and live updates of the run page, on a cluster."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
from playwright.sync_api import expect

from graft.api.starts import Start
from graft_dsl import compile_text
from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import PHONE, check_accessibility
from tests.web.browser.run_page import button, confirm, expect_status, node, region, tab

pytestmark = pytest.mark.slow

HTML = "<img src=x onerror=alert(1)>"
REVIEW = """
review.wait = "approval"
review.ask = "Release 4.2 to production?"
review.fields.percent = { type = "int", min = 1, max = 100, default = 10 }
review.fields.region = { type = "string", values = ["emea", "amer"] }
review.fields.notify = { type = "bool", default = true }
review.fields.ticket = { type = "string", pattern = 'OPS-[0-9]+', default = "OPS-1" }
"""


def in_thread(function, *arguments):
    """Call a function that runs Trio, away from Playwright's event loop."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


@pytest.fixture(scope="module")
def cluster(request, browser, tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("actions"), getattr(request, "param", "a")) as cluster:
        yield cluster


@pytest.fixture
def open_run(cluster, page, tmp_path):
    """Return a function that starts a run of some nodes and opens its page."""

    async def start(run_id, nodes):
        flow = compile_text(f"graft = 1\nname = 'shop'\n[nodes]\n{nodes}", filename="shop.toml", base=tmp_path)
        async with cluster.client() as client:
            await client.start_run(Start(flow.plan, {}, tmp_path, run_id))

    def open_run(run_id, nodes, path="", member="a"):
        in_thread(trio.run, start, run_id, nodes)
        sign_in(page, cluster, member)
        page.goto(f"{cluster.urls[member]}/run/{run_id}{path}")

    return open_run


def sign_in(page, cluster, member):
    url = cluster.urls[member]
    page.context.clear_cookies()
    response = page.request.post(f"{url}/api/v1/session", data={"token": cluster.token}, headers={"Origin": url})
    assert response.ok, response.text()


@pytest.mark.release
def test_pause_resume_and_cancel(open_run, page):
    open_run(
        "control",
        "one.sleep = '1h'\nconstructor.sleep = '1h'\nlast = { needs = ['constructor'], run = 'true' }",
        "/step/last",
    )
    expect(region(page, "Why")).to_contain_text("constructor")
    button(page, "Pause").click()
    confirm(page, "Pause run")
    expect_status(page, "Paused")
    button(page, "Resume").click()
    confirm(page, "Resume run")
    expect_status(page, "Running")

    node(page, "one", "Waiting").click()
    button(region(page, "Step one"), "Cancel step").click()
    confirm(page, "Cancel step")
    expect(node(page, "one", "Cancelled")).to_be_visible()
    expect(node(page, "constructor", "Waiting")).to_be_visible()
    button(page, "Cancel").click()
    page.get_by_label("Reason").fill("wrong day")
    confirm(page, "Cancel run")
    expect_status(page, "Cancelled")
    expect(page.get_by_text("wrong day").first).to_be_visible()


def test_retry_and_rerun_do_what_their_previews_show(open_run, page, tmp_path):
    def expect_preview(rerun, reused):
        expect(page.get_by_role("list", name="Will run").get_by_role("listitem")).to_have_text(rerun)
        expect(page.get_by_role("list", name="Results kept").get_by_role("listitem")).to_have_text(reused)

    nodes = """
        fetch = { run = "echo fetch >> ran" }
        build = { needs = ["fetch"], run = "echo build >> ran" }
        ship = { needs = ["build"], run = "echo ship >> ran; cat fixed" }
    """
    open_run("retry", nodes, "/logs")
    button(page, "Retry").click()
    expect_preview(["ship"], ["fetch", "build"])
    check_accessibility(page)
    (tmp_path / "fixed").write_text("shipped at last\n")
    confirm(page, "Retry")
    expect_status(page, "Succeeded")
    expect(page.get_by_role("log")).to_contain_text("shipped at last")

    tab(page, "Graph").click()
    node(page, "build", "Succeeded").click()
    button(page, "Rerun from here").click()
    expect_preview(["build", "ship"], ["fetch"])
    confirm(page, "Rerun")
    expect(page.get_by_text("Generation 3", exact=True)).to_be_visible()
    expect_status(page, "Succeeded")
    assert (tmp_path / "ran").read_text().split() == ["fetch", "build", "ship", "ship", "build", "ship"]


@pytest.mark.release
def test_an_uncertain_step_is_resolved_and_a_parked_one_retried(open_run, page, tmp_path):
    nodes = """
        charge = { run = "echo paid >> ran; kill -9 $$", effect = "once" }
        mail = { needs = ["charge"], run = "cat fixed", retry = { attempts = 2, initial = "1ms", then = "pause" } }
    """
    open_run("resolve", nodes, "/step/charge")
    attention = region(page, "Needs attention")
    button(attention, "Resolve").click()
    expect(button(page.get_by_role("dialog"), "Resolve")).to_be_disabled()
    page.get_by_label("It had no effect").check()
    confirm(page, "Resolve")
    expect(region(page, "Attempts").get_by_role("img", name="Uncertain")).to_have_count(2)
    page.reload()

    button(attention, "Resolve").click()
    page.get_by_label("It took effect").check()
    page.get_by_label("Result").fill('"receipt 7"')
    check_accessibility(page)
    confirm(page, "Resolve")
    expect(region(page, "Output")).to_contain_text("receipt 7")

    button(attention, "Retry step").click()
    (tmp_path / "fixed").touch()
    confirm(page, "Retry")
    expect_status(page, "Succeeded")
    assert (tmp_path / "ran").read_text() == "paid\npaid\n"


def test_a_signal_is_validated_and_sent_once_despite_a_lost_response(open_run, page):
    def lose_response(route):
        assert route.fetch().ok
        route.abort()

    wait = "wait = 'signal', signal = 'paid', returns = { cents = 'int' }"
    open_run("signal", f"deposit = {{ {wait} }}\nbalance = {{ needs = ['deposit'], {wait} }}", "/step/balance")
    button(page, "Send signal").click()
    dialog = page.get_by_role("dialog")
    button(dialog, "Enter as JSON").click()
    for payload, error in (("{", "not valid JSON"), ('{"cents": "many"}', "cents")):
        dialog.get_by_label("Data").fill(payload)
        button(dialog, "Send signal").click()
        expect(dialog.get_by_role("alert")).to_contain_text(error)

    page.route("**/runs/signal/signal", lose_response, times=1)
    dialog.get_by_label("Data").fill('{"cents": 100}')
    button(dialog, "Send signal").click()
    expect(dialog.get_by_role("alert")).to_contain_text("not responding")
    confirm(page, "Send signal")

    button(page, "Send signal").click()
    dialog.get_by_label("cents").fill("4800")
    confirm(page, "Send signal")
    expect(region(page, "Output")).to_contain_text("4800")


@pytest.mark.release
def test_an_approval_form_works_on_a_phone(open_run, cluster, page):
    page.set_viewport_size(PHONE)
    open_run("phone", REVIEW)
    expect(button(page, "Approve")).to_be_in_viewport(ratio=1)
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
    page.goto(f"{cluster.urls['a']}/inbox?run=phone")
    assert button(page, "Approve").bounding_box()["height"] >= 44
    check_accessibility(page)
    button(page, "Approve").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("percent")).to_have_value("10")
    dialog.get_by_label("percent").fill("25")
    dialog.get_by_label("region").select_option(label="amer")
    dialog.get_by_label("ticket").fill("none")
    expect(button(dialog, "Approve")).to_be_in_viewport(ratio=1)
    button(dialog, "Approve").click()
    expect(dialog.get_by_role("alert")).to_contain_text("ticket")
    expect(dialog.get_by_role("alert")).to_be_in_viewport()
    check_accessibility(page)
    dialog.get_by_label("ticket").fill("OPS-7")
    confirm(page, "Approve")
    expect(page.get_by_text("Nothing needs a response")).to_be_visible()
    output = page.request.get(f"{cluster.urls['a']}/api/v1/runs/phone/step?path=review").json()["output"]
    assert (
        output.items() >= {"approved": True, "percent": 25, "region": "amer", "notify": True, "ticket": "OPS-7"}.items()
    )


def test_html_in_user_values_stays_text(open_run, page):
    def expect_text(*locators):
        for locator in locators:
            expect(locator).to_contain_text(HTML[:20])
        expect(page.locator("main img, dialog img")).to_have_count(0)

    nodes = f"""
        echo.for_each = "${{ [params.text] }}"
        echo.doc = "{HTML}"
        echo.run = 'echo "$TEXT" | tee "$TEXT.txt"'
        echo.env.TEXT = "${{ item }}"
        echo.artifacts = ["*.txt"]
        ok = {{ needs = ["echo"], wait = "approval", ask = "{HTML}", fields.x = {{ type = "int", doc = "{HTML}" }} }}
        [params]
        text = {{ type = "string", default = "{HTML}" }}
    """
    open_run("html", nodes, "/step/echo")
    items = page.get_by_role("tabpanel", name="Items").get_by_role("link")
    expect_text(region(page, "Needs attention"), items)
    items.click()
    expect_text(*(region(page, name) for name in ("Inputs", "Output", "Artifacts")))
    button(page, "Approve").click()
    expect_text(page.locator("dialog .field").first)
    page.keyboard.press("Escape")
    button(page, "Reject").click()
    page.get_by_label("Reason").fill(HTML)
    confirm(page, "Reject")
    expect_status(page, "Failed")
    expect_text(region(page, "Failure"))
    for view in ("Timeline", "Events", "Explain", "Details", "Logs"):
        tab(page, view).click()
        expect_text(page.get_by_role("tabpanel", name=view))
    page.get_by_label("Search the whole log").fill(HTML)
    expect_text(page.locator("mark"))


@pytest.mark.release
@pytest.mark.parametrize("cluster", ["abc"], indirect=True)
def test_open_pages_survive_a_leader_kill(open_run, cluster, page):
    leader = in_thread(trio.run, cluster.leader)
    follower = next(name for name in cluster.names if name != leader)
    nodes = """
        build = { run = "echo built" }
        review = { needs = ["build"], wait = "approval" }
        ship = { needs = ["review"], run = "echo shipped" }
    """
    open_run("failover", nodes, "/logs", member=leader)
    expect(page.locator(".log-text")).to_have_text(["built"])
    expect_status(page, "Waiting")
    other = page.context.new_page()
    other.goto(f"{cluster.urls[follower]}/run/failover")
    expect(node(other, "review", "Waiting")).to_be_visible()

    cluster.kill(leader)
    try:
        expect(page.get_by_text("Connection lost")).to_be_visible()
        expect(page.locator(".log-text")).to_have_text(["built"])
        in_thread(trio.run, cluster.leader)
        button(other, "Approve").click()
        confirm(other, "Approve")
        expect(node(other, "review", "Succeeded")).to_be_visible()
    finally:
        cluster.start(leader)
    expect(node(other, "ship", "Succeeded")).to_be_visible()  # it may have been placed on the killed member
    expect_status(page, "Succeeded")
    expect(page.locator(".log-text")).to_have_text(["built", "shipped"])
    expect(page.get_by_text("Connection lost")).to_have_count(0)
