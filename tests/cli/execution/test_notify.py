"""The `notify` kind, with the real Apprise and a receiver on loopback."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from graft.worker.kinds.notify import _hide_url

TOKEN = "s3cr3t-t0k3n"
HEAD = "graft = 1\nname = 'night'\n[secrets]\nALERTS = { env = 'ALERTS' }\n"
STEP = "[nodes.tell]\nnotify = { url = '${ secrets.ALERTS }', body = '<b>é</b>' }\n"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.messages.append((message["type"], message["title"], message["message"]))
        self.send_response_only(self.server.statuses.pop(0) if self.server.statuses else 200)
        self.end_headers()


@pytest.fixture
def receiver(monkeypatch):
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.messages, server.statuses = [], []
        server.url = f"json://127.0.0.1:{server.server_port}/{TOKEN}"
        monkeypatch.setenv("ALERTS", server.url)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def hook(event):
    return f"[on.{event}]\nnotify = '${{ secrets.ALERTS }}'\n"


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize(
    ("event", "node", "message"),
    [
        ("failure", "fail = 'no space'", ("failure", "night failed", "Run r failed: no space")),
        ("waiting", "wait = 'approval'\nask = 'Ship?'", ("warning", "night needs attention", "r/a: Ship?")),
    ],
)
def test_hook_has_a_default_message(graft, write, receiver, event, node, message):
    write("flow.toml", f"{HEAD}[nodes.a]\n{node}\n{hook(event)}")
    graft("run", "flow.toml", "--id", "r")
    assert receiver.messages == [message]


@pytest.mark.release
def test_python_flow_notifies_from_a_step_and_a_hook(graft, write, receiver):
    write(
        "alerts.py",
        "from graft import expression, flow, notify, secret, task\n"
        "@task\ndef work(notify: str) -> str: return notify\n"
        "@flow(on={'success': {'notify': expression('secrets.ALERTS')}})\n"
        "def night(): notify(secret('ALERTS'), body=work(notify='done'), level='warning')\n",
    )
    result = graft("run", "alerts.py", "--id", "r")
    assert receiver.messages == [("warning", "", "done"), ("success", "night succeeded", "Run r succeeded.")], (
        result.err
    )


@pytest.mark.release
def test_partial_delivery_fails_and_the_url_is_never_stored(graft, write, receiver, monkeypatch, tmp_path):
    monkeypatch.setenv("ALERTS", f"{receiver.url}?format=html {receiver.url}")
    receiver.statuses.append(500)
    write("flow.toml", HEAD + STEP)
    result = graft("run", "flow.toml", "--id", "r")
    assert (result.code, "the notification was not delivered" in result.err, "500" in result.err) == (1, True, True)
    assert sorted(body for *_, body in receiver.messages) == ["&lt;b&gt;é&lt;/b&gt;", "<b>é</b>"]
    assert graft("retry", "r").code == 0
    assert TOKEN not in result.err + graft("show", "r", "tell").out
    files = [path for path in (tmp_path / ".graft").rglob("*") if path.is_file()]
    assert files
    assert [path for path in files if TOKEN.encode() in path.read_bytes()] == []


@pytest.mark.release
def test_nothing_is_sent_if_one_url_is_invalid(graft, write, receiver, monkeypatch):
    monkeypatch.setenv("ALERTS", f"{receiver.url} nonsense://127.0.0.1/{TOKEN}")
    write("flow.toml", HEAD + STEP)
    result = graft("run", "flow.toml")
    assert (result.code, "not a valid Apprise URL" in result.err, TOKEN in result.err) == (1, True, False)
    assert receiver.messages == []


def test_missing_apprise_names_the_extra(graft, write, receiver, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(write("absent/apprise.py", "raise ImportError").parent))
    write("flow.toml", HEAD + STEP)
    result = graft("run", "flow.toml")
    assert (result.code, "graft-flow[notify]" in result.err) == (1, True)


def test_simulation_sends_nothing(graft, write, receiver):
    write("flow.toml", HEAD + STEP + "".join(map(hook, ("success", "failure", "waiting", "give_up"))))
    result = graft("sim", "flow.toml", "--seeds", "3")
    assert (result.code, receiver.messages) == (0, []), result.out + result.err


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("'${ secrets.ALERTS }'", "needs a `body`"),
        ("'The report is ready.'", "expected an Apprise URL"),
        ("{ body = 'x' }", "is missing `url`"),
        ("{ url = '${ secrets.ALERTS }', body = '${ secrets.ALERTS }' }", "secrets can be used only"),
    ],
)
def test_mistakes_are_reported(graft, write, value, message):
    write("flow.toml", f"{HEAD}[nodes.a]\nnotify = {value}\n")
    result = graft("check", "flow.toml")
    assert result.code != 0
    assert message in result.out + result.err


def test_quoted_parts_of_the_url_are_masked():
    assert (
        _hide_url("JSON: bad token (abcd) or p@ss!", "json://u:p%40ss!@127.0.0.1/ABCD")
        == "JSON: bad token (***) or ***"
    )
