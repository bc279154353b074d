"""The API page: every route opens, and its examples work as printed on each kind of server."""

import json
import os
import subprocess

import pytest
from playwright.sync_api import expect

from tests.support.terminals import graft_process
from tests.support.web_cluster import web_cluster
from tests.web.browser.harness import serve_ui, wait_until_loaded
from tests.web.browser.run_page import button

pytestmark = pytest.mark.release

FLOW = "graft = 1\nname = 'f'\nnodes.a.value = 1"


def graft(directory, *arguments):
    code, out, err = graft_process(*arguments, cwd=directory)
    assert code == 0, err
    return out


def run_examples(page, directory, **variables):
    """Run the page's examples in one shell, and return the JSON that they print."""
    expect(page.locator(".route").first).to_be_visible()
    script = "".join(f"{example}\necho\n" for example in page.locator("main pre").all_inner_texts())
    environment = os.environ | {"FLOW": "f", "no_proxy": "127.0.0.1"} | variables
    result = subprocess.run(["sh", "-ec", script], cwd=directory, env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines() if line]


def run_ids(page):
    return [run["run_id"] for run in page["items"]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("reference")
    (directory / "f.toml").write_text(FLOW)
    with web_cluster(directory, "a") as cluster:
        for namespace in ("default", "red"):
            for command in (["deploy", "f.toml"], ["run", "f.toml", "--id", f"in-{namespace}"]):
                graft(directory, *command, "--server", cluster.servers, "--namespace", namespace)
        yield cluster


def test_every_route_opens(page, cluster):
    page.set_extra_http_headers({"Authorization": f"Bearer {cluster.token}"})
    page.goto(f"{cluster.urls['a']}/reference")
    paths = page.request.get(f"{cluster.urls['a']}/api/v1/openapi.json").json()["paths"]
    count = sum(map(len, paths.values()))
    expect(page.locator(".route")).to_have_count(count)
    # A record is opened only once, since it can contain itself.
    expand = """() => {
      const seen = (window.seen ??= new Set());
      const closed = [...document.querySelectorAll("details:not([open]) > summary")];
      return closed.filter((summary) => !seen.has(summary.textContent) && seen.add(summary.textContent))
        .map((summary) => summary.click()).length;
    }"""
    while page.evaluate(expand):
        expect(page.locator("details[open]:not(:has(> div))")).to_have_count(0)
    expect(page.locator(".route > details[open] > div")).to_have_count(count)
    expect(page.locator(".route", has_text="get_graph")).to_contain_text(f"max {1 << 53}")


def test_the_examples_work_on_a_data_directory(browser, page, tmp_path):
    (tmp_path / "f.toml").write_text(FLOW)
    graft(tmp_path, "deploy", "f.toml")
    with serve_ui(tmp_path / ".graft", browser, cwd=tmp_path) as ui:
        ui.open(page, "/reference")
        started, listed = run_examples(page, tmp_path)
        assert run_ids(listed) == [started["run_id"]]


def test_the_examples_work_in_a_namespace(page, cluster):
    page.goto(f"{cluster.urls['a']}/ns/red/reference")
    page.get_by_label("API token").fill(cluster.token)
    button(page, "Sign in").click()
    started, listed = run_examples(page, cluster.directory, GRAFT_SERVER=cluster.servers)
    assert run_ids(listed) == [started["run_id"], "in-red"]


def test_the_example_works_through_the_credentials_of_graft_ui(browser, page, cluster):
    """`graft dev` serves the same way."""
    with serve_ui(None, browser, env=os.environ | {"GRAFT_SERVER": cluster.servers, "GRAFT_NAMESPACE": "red"}) as ui:
        ui.open(page, "/reference")
        wait_until_loaded(page)
        (listed,) = run_examples(page, cluster.directory, TOKEN=cluster.token)
        assert run_ids(listed)[-1] == "in-red"
