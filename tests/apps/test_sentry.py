"""Each attempt has its own Sentry scope. The SDK patches its process, so the programs run in others."""

import json
import subprocess
import sys

import pytest

from tests.support.forking import forked

pytestmark = pytest.mark.slow

PROGRAM = """
import contextlib, json
import graft, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

events = []

class Memory(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            crumbs = [crumb["message"] for crumb in event["breadcrumbs"]["values"] if crumb.get("category") == "card"]
            events.append([event.get("user"), crumbs, event.get("tags")])

def init(*integrations):
    dsn = "http://key@127.0.0.1/1"
    sentry_sdk.init(dsn, transport=Memory, integrations=integrations, auto_enabling_integrations=False)

init()
sentry_sdk.set_tag("region", "eu")
app = graft.App("shop")

@graft.task
def bill(customer: str, fails: bool) -> None:
    if customer:
        sentry_sdk.set_user({"id": customer})
        sentry_sdk.add_breadcrumb(message=customer, category="card")
    if fails:
        raise ValueError("declined")

@graft.task
async def abill(customer: str) -> None:
    bill.function(customer, False)

@app.flow
async def billing(customer: str, fails: bool) -> None:
    await abill("another")
    await bill(customer, fails)

@graft.task
def report() -> list:
    sentry_sdk.capture_message("unrelated")
    return events

@graft.flow
async def script() -> list:
    await bill("ada", False)
    return await report()

def in_app():
    with app.testing():
        for number in "12":
            for customer, fails in ("ada", False), ("bob", True), ("", True):
                with contextlib.suppress(graft.RunFailed):
                    graft.run(billing, {"customer": customer, "fails": fails}, id=customer + number)
            init(LoggingIntegration(event_level=40))
    print(json.dumps(events))

def in_script():
    print(json.dumps(graft.run(script, id="r")))
"""


def events_of(function, directory):
    (directory / "shop.py").write_text(PROGRAM)
    command = [sys.executable, "-c", f"import shop; shop.{function}()"]
    return json.loads(subprocess.check_output(forked(command), cwd=directory))


@pytest.mark.release
def test_an_error_has_the_user_of_its_own_task_with_or_without_the_logging_integration(tmp_path):
    events = events_of("in_app", tmp_path)
    assert [event[:2] for event in events] == [[{"id": "bob"}, ["bob"]], [None, []]] * 2
    tags = {"region": "eu", "graft.flow": "billing", "graft.step": "bill"}
    assert [event[2] for event in events] == [tags | {"graft.run_id": id} for id in ("bob1", "1", "bob2", "2")]


@pytest.mark.release
def test_steps_outside_an_app_do_not_share_the_scope_of_their_module(tmp_path):
    tags = {"region": "eu", "graft.flow": "script", "graft.step": "report", "graft.run_id": "r"}
    assert events_of("in_script", tmp_path) == [[None, [], tags]]
