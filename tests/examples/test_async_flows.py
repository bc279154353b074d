"""The async examples, against one server that stands in for their services and can stall a request of each."""

import json
import os
import runpy
import shutil
import signal
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.examples.helpers import TIMEOUT_SECONDS, lost_attempts
from tests.support.forking import start_forked
from tests.support.matrices import release_except
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"
FILES = {"checkout": "checkout.py", "support": "agent.py", "sitemap": "sitemap.py", "subscription": "subscription.py"}
STALLED = {"checkout": "ship kettle", "support": "ask 5", "sitemap": "/owls.html", "subscription": "charge ada/3"}
ANSWERS = {"checkout": ["signal", "checkout", "paid", '"pay_42"'], "support": ["approve", "support"]}
PAGES = ["", "birds.html", "oaks.html", "owls.html", "trees.html"]
EXPECTED = {
    "checkout": ["reserve kettle", "capture pay_42", "ship kettle"],
    "support": ["ask 1", "ask 3", "ask 5"],  # the number of messages
    "sitemap": [f"/{page}" for page in (*PAGES, "elms.html")],
    "subscription": ["remind ada/2", *(f"charge ada/{month}" for month in range(1, 6))],
}
REPORTING = """

def post(action, subject, key, post=post):
    from urllib.request import Request, urlopen

    urlopen(Request({url!r}, method="PUT", headers={{"Call": f"{{action}} {{subject}}", "Key": key}})).close()
    post(action, subject, key)
"""
reply_to = runpy.run_path(str(EXAMPLES / "support/model_server.py"))["reply_to"]


class Handler(SimpleHTTPRequestHandler):
    def record(self, request, key=""):
        self.server.requests.append((request, key))
        if request in STALLED.values():
            self.server.released.wait()

    def do_GET(self):
        self.record(self.path)
        super().do_GET()

    def do_PUT(self):
        self.record(self.headers["Call"], self.headers["Key"])
        self.reply({})

    def do_POST(self):
        messages = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["messages"]
        self.record(f"ask {len(messages)}")
        self.reply({"choices": [{"index": 0, "message": {"role": "assistant", **reply_to(messages)}}]})

    def reply(self, body):
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


class Project:
    """A copy of the examples, whose mock services also report to the server."""

    def __init__(self, directory, server, stack):
        self.directory, self.server, self.stack = directory, server, stack
        self.url = f"http://127.0.0.1:{server.server_port}/"
        self.command = [sys.executable, "-m", "graft"]
        self.environment = os.environ | {"OPENAI_BASE_URL": self.url, "OPENAI_API_KEY": "unused", "NO_PROXY": "*"}
        for name in FILES:
            shutil.copytree(EXAMPLES / name, directory / name, ignore=shutil.ignore_patterns("out"))
        for module in directory.glob("*/*_api.py"):
            module.write_text(module.read_text() + REPORTING.format(url=self.url))

    def spawn(self, *args, stop=lambda process: process.kill()):
        options = {"cwd": self.directory, "env": self.environment, "stdin": subprocess.DEVNULL, "text": True}
        process = self.stack.enter_context(start_forked([*self.command, *args], stdout=subprocess.PIPE, **options))
        self.stack.callback(stop, process)
        return process

    def graft(self, *args, code=0):
        process = self.spawn(*args)
        output = process.communicate(timeout=TIMEOUT_SECONDS)[0]
        assert process.returncode == code
        return output

    def run_arguments(self, name):
        params = {"sitemap": ["--root", self.url], "subscription": ["--period", "100ms"]}
        return ["run", f"{name}/{FILES[name]}", "--id", name, *params.get(name, [])]

    def requests(self):
        return [request for request, _ in self.server.requests]

    def wait_for(self, request):
        until_sync(lambda: request in self.requests(), TIMEOUT_SECONDS)

    def check(self, name, output):
        """Check the result, and that only a step whose attempt was lost has made its request twice."""
        results = {
            "checkout": "shipped kettle, paid by pay_42",
            "support": "I have refunded 3490 cents for order A17.",
            "sitemap": {"pages": [self.url + page for page in PAGES], "broken": [f"{self.url}elms.html"]},
        }
        if name in results:
            assert json.loads(output) == {"result": results[name]}
        events = self.graft("events", name, "--json")
        finished = set()
        for event in map(json.loads, events.splitlines()):
            assert event["what"] != "running" or event["path"] not in finished, event
            if event["what"] in ("succeeded", "failed") and event["path"] != "flow":
                finished.add(event["path"])
        lost = lost_attempts(events)
        del lost["flow"]
        counts = Counter(request for request in self.requests() if request in EXPECTED[name])
        assert set(counts) == set(EXPECTED[name])
        assert counts.total() - len(counts) <= lost.total()
        keyed = {(request, key) for request, key in self.server.requests if key}
        assert len(keyed) == len(dict(keyed)) == len({key for _, key in keyed}), "one idempotency key for each effect"
        assert name != "support" or ("refund" in finished and "refund-2" not in finished and not lost["refund"])
        return counts


@pytest.fixture
def project(tmp_path):
    handler = partial(Handler, directory=EXAMPLES / "sitemap/site")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server, ExitStack() as stack:
        server.requests, server.released = [], threading.Event()
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)
        stack.callback(server.released.set)
        yield Project(tmp_path, server, stack)


@pytest.mark.parametrize("name", release_except(FILES, in_ci=[0, 2, 3]))
def test_example_survives_a_crash(project, name):
    if name in ANSWERS:
        project.graft(*project.run_arguments(name), code=3)
    crashing = project.spawn(*ANSWERS.get(name, project.run_arguments(name)))
    project.wait_for(STALLED[name])
    crashing.kill()
    crashing.wait()
    project.server.released.set()
    resumed = project.spawn("resume", name)
    if name == "subscription":
        project.wait_for("charge ada/5")
        project.graft("cancel", name)
    counts = project.check(name, resumed.communicate(timeout=TIMEOUT_SECONDS)[0])
    assert counts[STALLED[name]] == 2
    assert name == "sitemap" or counts.total() == len(counts) + 1  # the crawler may have had other pages in flight


@pytest.mark.release
def test_examples_survive_the_loss_of_the_leader_of_three_members(project):
    leader = project.directory / ".graft-dev/leader.pid"
    project.spawn("dev", stop=lambda process: process.terminate())
    until_sync(leader.exists, TIMEOUT_SECONDS)
    project.command = ["sh", "-c", '. .graft-dev/env && exec "$0" "$@"', *project.command]
    for name in FILES:
        project.graft(*project.run_arguments(name), "--detach")
    until_sync(lambda: "support/approval" in project.graft("inbox"), TIMEOUT_SECONDS)
    for answer in ANSWERS.values():
        project.graft(*answer)
    for request in STALLED.values():
        project.wait_for(request)
    os.kill(int(leader.read_text()), signal.SIGKILL)
    project.server.released.set()
    project.wait_for("charge ada/5")
    project.graft("cancel", "subscription")
    for name in FILES:
        project.check(name, "" if name == "subscription" else project.graft(*project.run_arguments(name)))


@pytest.mark.release
def test_checkout_refunds_and_then_releases_if_shipping_fails(project):
    project.graft(*project.run_arguments("checkout"), "--item", "anvil", code=3)
    project.graft(*ANSWERS["checkout"], code=1)
    assert project.requests() == ["reserve anvil", "capture pay_42", "ship anvil", "refund pay_42", "release anvil"]


@pytest.mark.release
def test_checkout_releases_an_unpaid_item(project):
    project.graft(*project.run_arguments("checkout"), "--pay-within", "0s", code=1)
    assert project.requests() == ["reserve kettle", "release kettle"]


@pytest.mark.release
def test_agent_reports_a_rejected_refund(project):
    project.server.released.set()
    project.graft(*project.run_arguments("support"), code=3)
    assert json.loads(project.graft("reject", "support")) == {"result": "I cannot refund that order."}
