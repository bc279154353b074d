"""An app's background tasks: their rows, their queues, and the retry of all that match."""

import re
from contextlib import closing

import msgspec
import pytest
from playwright.sync_api import expect

from graft.api.django_calls import DjangoCall
from tests.apps.harness import Project
from tests.support.waiting import until_sync
from tests.web.browser.harness import PHONE, check_accessibility, serve_ui

JOBS = """
    import os

    import graft

    app = graft.App("site")

    @app.task(queue="outgoing")
    def send(user_id: int, subject: str = ""):
        with open("calls", "a") as file:
            file.write(f"{user_id}\\n")
        if user_id == 0:
            raise KeyError("<i>no such user</i>")
        if not os.path.exists("repaired"):
            raise ConnectionError("the mail server is down")

    @app.task(queue="images")
    def resize(path: str):
        raise ConnectionError("the bucket is down")

    @app.task
    def django_default_default(task: str, call: dict): ...
"""
RETRY_MATCHING = "**/api/v1/bulk/retry-matching"


@pytest.fixture
def project(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.write("jobs.py", JOBS)
        project.worker("jobs:app")
        yield project


@pytest.fixture
def ui(project, browser):
    with serve_ui(project.data, browser) as ui:
        until_sync(lambda: len(ui.get("/flows")["items"]) == 3)
        yield ui


def enqueue(ui, task, **params):
    return ui.post(f"/flows/{task}/runs", params=params)["run_id"]


def wait_for_runs(ui, count, **query):
    until_sync(lambda: len(ui.get("/runs", **query)["items"]) == count)


def fail_tasks(ui):
    """Fail `resize` once and `send` four times, and return the runs of `send`."""
    enqueue(ui, "resize", path="a.png")
    run_ids = [enqueue(ui, "send", user_id=user_id, subject="<b>Hello</b>") for user_id in range(4)]
    wait_for_runs(ui, 5, status="failed")
    return run_ids


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def rows(scope, table):
    return scope.get_by_role("table", name=table, exact=True).locator("tbody tr")


def test_filter_tasks_by_queue_and_error_and_retry_the_matches(project, ui, page):
    run_ids = fail_tasks(ui)
    page.set_viewport_size({"width": 1300, "height": 860})
    ui.open(page, "/runs")
    row = rows(page, "Runs").filter(has_text=run_ids[0])
    expect(row).to_contain_text("user_id=0 subject=<b>Hello</b>")
    expect(row).to_contain_text("<i>no such user</i>")
    assert row.inner_text().count("send") == 1
    for cell in row.locator(".fill > span").all():
        assert cell.evaluate("cell => cell.scrollHeight <= cell.clientHeight && cell.scrollWidth <= cell.clientWidth")

    page.get_by_label("Queue", exact=True).select_option("outgoing")
    expect(rows(page, "Runs")).to_have_count(4)
    page.get_by_label("Error type").select_option("python.ConnectionError")
    expect(rows(page, "Runs")).to_have_count(3)
    check_accessibility(page)
    button(page, "Retry all matching").click()
    dialog = page.get_by_role("dialog")
    expect(rows(dialog, "Runs to retry")).to_have_text(["sendpython.ConnectionError3"])
    check_accessibility(page)

    # This failure comes after the count, so the user has not confirmed it.
    enqueue(ui, "send", user_id=9)
    wait_for_runs(ui, 6, status="failed")
    project.write("repaired", "")
    button(dialog, "Retry 3 runs").click()
    expect(dialog).to_contain_text("Retried 3 of 3 runs")
    button(dialog, "Done").click()
    wait_for_runs(ui, 3, status="succeeded")
    assert sorted(project.read("calls").split()) == ["0", "1", "1", "2", "2", "3", "3", "9"]

    page.context.clear_cookies()
    page.goto(f"{ui.shared_url}/runs")
    expect(rows(page, "Runs")).to_have_count(6)
    expect(button(page, "Retry all matching")).to_have_count(0)


@pytest.mark.release
def test_a_django_task_is_listed_with_its_own_name_and_arguments(ui, page):
    call = msgspec.to_builtins(DjangoCall("default", "default", 0, None, 1.5, '[[7], {"to": "ann"}]'))
    run_id = f"welcome-{'f' * 32}"
    ui.post("/flows/django_default_default/runs", run_id=run_id, params={"task": "shop.tasks.welcome", "call": call})
    ui.open(page, "/runs")
    row = rows(page, "Runs")
    expect(row.locator(".fill").first).to_have_text('7, to="ann"')
    assert row.inner_text().count("welcome") == 1
    assert "django" not in row.inner_text()


@pytest.mark.release
def test_a_retry_of_a_failing_flow_survives_a_lost_response_and_retries_no_run_twice(project, ui, page):
    fail_tasks(ui)
    ui.open(page, "/")
    button(page, "Retry all of send").click()
    dialog = page.get_by_role("dialog")
    expect(rows(dialog, "Runs to retry")).to_have_text(["sendpython.ConnectionError3", "sendpython.KeyError1"])

    def lose_response(route):
        route.fetch()
        route.abort()

    page.route(RETRY_MATCHING, lose_response, times=1)
    button(dialog, "Retry 4 runs").click()
    expect(dialog.get_by_role("alert")).to_contain_text("The last request may have retried more runs")
    wait_for_runs(ui, 4, status="failed", where="generation == 2")
    button(dialog, "Continue").click()
    expect(dialog).to_contain_text("4 runs no longer matched")
    assert sorted(project.read("calls").split()) == sorted("0123" * 2)


@pytest.mark.release
def test_the_report_names_each_run_that_was_not_retried(ui, page):
    refused, blocked, skipped, retried = fail_tasks(ui)
    problem = {"detail": "its history was pruned"}
    empty = {"succeeded": [], "failed": [], "skipped": [], "left_to_starter": [], "next_cursor": None}
    failures = [{"run_id": run_id, "error": problem, "is_blocked": run_id == blocked} for run_id in (refused, blocked)]
    responses = {
        "": empty | {"failed": failures, "next_cursor": "second"},
        "second": empty | {"succeeded": [retried], "skipped": [skipped]},
    }
    page.route(RETRY_MATCHING, lambda route: route.fulfill(json=responses[route.request.post_data_json["cursor"]]))
    ui.open(page, "/flows/send/runs")
    button(page, "Retry all matching").click()
    dialog = page.get_by_role("dialog")
    button(dialog, "Retry 4 runs").click()
    expect(dialog).to_contain_text("Retried 1 of 4 runs")
    expect(dialog.locator("pre")).to_have_text([f"{refused}: its history was pruned", blocked, skipped])
    expect(button(dialog, "Try the rest again")).to_be_visible()
    check_accessibility(page)


@pytest.mark.release
def test_pause_and_resume_a_queue(project, ui, page):
    project.write("repaired", "")
    ui.open(page, "/apps/site")
    button(page, "Pause outgoing of site").click()
    page.get_by_label("Reason").fill("mail <b>outage</b>")
    button(page, "Pause queue").click()
    row = rows(page, "Queues").filter(has_text="outgoing")
    expect(row).to_contain_text(re.compile("Paused.*mail <b>outage</b>"))
    for user_id in (1, 2):
        enqueue(ui, "send", user_id=user_id)
    expect(row.locator(".end")).to_have_text(["2", re.compile(r"\ds"), "0", "1", "Resume"])
    check_accessibility(page)
    row.get_by_role("link", name="outgoing").click()
    expect(page.locator(".runs-status")).to_have_text(["Queued", "Queued"])

    page.context.clear_cookies()
    page.set_viewport_size(PHONE)
    page.goto(ui.shared_url + "/")
    expect(rows(page, "Queues")).to_contain_text(["outgoing"])
    expect(row.get_by_role("button")).to_have_count(0)
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]

    ui.open(page, "/")
    button(page, "Resume outgoing of site").click()
    assert project.read("calls") == ""
    button(page, "Resume queue").click()
    wait_for_runs(ui, 2, status="succeeded")
    expect(rows(page, "Queues")).to_have_count(0)
