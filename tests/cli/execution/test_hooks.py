"""End-to-end tests of `[on.EVENT]` hooks."""

from __future__ import annotations

import json
import signal
from collections.abc import Iterator
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.terminals import Program
from tests.support.waiting import until_sync

FAILS = """
    graft = 1
    name = "night"
    [params.who]
    type = "string"
    default = "ann"
    [nodes.work]
    run = "exit 3"
"""
LINGERS = (
    FAILS
    + """
    [on.failure]
    run = 'echo x >> begun; until test -e go; do sleep 0.05; done; echo "$STEP" > told'
    env = { STEP = "${ run.error.node }" }
"""
)


class Office(ThreadingHTTPServer):
    """An HTTP server that returns 503 for the first `busy` requests."""

    def __init__(self, busy: int) -> None:
        self.busy, self.received = busy, list[Any]()
        super().__init__(("127.0.0.1", 0), _Call)
        Thread(target=self.serve_forever, args=(0.01,)).start()


class _Call(BaseHTTPRequestHandler):
    server: Office

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.busy -= 1
        is_taken = self.server.busy < 0
        if is_taken:
            self.server.received.append(json.loads(body))
        self.send_response(204 if is_taken else 503)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass


@pytest.fixture
def office() -> Iterator[Office]:
    with Office(busy=2) as server:
        yield server
        server.shutdown()


def test_hook_retries_unavailable_target(graft: Graft, write: Any, office: Office) -> None:
    payload = '{ who = "${ params.who }", run = "${ run.id }", why = "${ run.error.type }" }'
    url = f"http://127.0.0.1:{office.server_port}/"
    write(
        "flow.toml",
        f"""{FAILS}
    [on.failure]
    http = {{ method = "POST", url = "{url}", json = {payload} }}
    retry = {{ attempts = 5, initial = "10ms" }}
    """,
    )
    result = graft("run", "flow.toml", "--id", "one")
    assert result.code == 1  # the run's exit code
    assert office.received == [{"who": "ann", "run": "one", "why": "exit.3"}]
    shown = [json.loads(line) for line in graft("show", "one", "--json").out.splitlines()]
    assert [(hook["run"], hook["status"]) for hook in shown[0]["hooks"]] == [("one~1", "succeeded")]
    assert "✓ night.on.failure succeeded" in graft("show", "one").out
    assert "503" in graft("events", "one~1").out


def test_runs_omits_hooks_by_default(graft: Graft, write: Any) -> None:
    write("flow.toml", FAILS + '    [on.failure]\n    run = "exit 4"\n')
    assert graft("run", "flow.toml", "--id", "one").code == 1
    assert [json.loads(line)["run"] for line in graft("runs", "--json").out.splitlines()] == ["one"]
    listed = [json.loads(line) for line in graft("runs", "--hooks", "--json").out.splitlines()]
    assert [(record["run"], record["status"]) for record in listed] == [("one~1", "failed"), ("one", "failed")]
    assert graft("show").out.startswith("✗ night failed")  # `last` is the run
    assert graft("rm", "one").code == 0
    assert graft("runs", "--hooks", "--json").out == ""


@pytest.mark.parametrize("location", ["local", "ephemeral", "server"])
def test_failed_hook_is_reported(graft: Graft, write: Any, tmp_path: Path, location: str) -> None:
    secret = "[secrets]\nALERTS.env = 'UNSET_ALERTS'\n[on.success]\nrun = 'true'\nenv.URL = '${ secrets.ALERTS }'\n"
    write("src/flow.toml", f"name = 'night'\nnodes.a.value = 1\n{secret}")
    with background_server(tmp_path) if location == "server" else nullcontext() as address:
        options = {"local": [], "ephemeral": ["--ephemeral"], "server": ["--server", address]}[location]
        result = graft("run", "src", "--id", "one", *options)
    assert result.code == 0
    [line] = [line for line in result.err.splitlines() if "the hook one~1 failed" in line]
    assert "ALERTS" in line


def test_hook_resumes_after_crash(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", LINGERS)
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "begun").exists)
        run.send(signal.SIGKILL)
        run.end()
    assert json.loads(graft("runs", "--json").out)["status"] == "failed"
    (tmp_path / "go").touch()
    code, _, err = graft("resume")  # only the hook is unfinished
    assert code == 0, err
    assert (tmp_path / "begun").read_text() == "x\nx\n"  # at least once
    assert (tmp_path / "told").read_text() == "work\n"


def test_resuming_a_run_resumes_its_interrupted_late_hook(graft: Graft, write: Any, tmp_path: Path) -> None:
    write(
        "flow.toml",
        """
        [nodes.work]
        run = "until test -e told; do sleep 0.05; done"
        timeout = "1m"
        [on.late]
        after = "1ms"
        run = "touch begun; until test -e go; do sleep 0.05; done; touch told"
        """,
    )
    write("other.toml", "[nodes.a]\nvalue = 1\n")
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "begun").exists)
        run.send(signal.SIGKILL)
        run.end()
    (tmp_path / "go").touch()
    # A command with another environment must not run the hook, so it interrupts that.
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("UNRELATED", "1")
        assert graft("run", "other.toml").code == 0
    assert not (tmp_path / "told").exists()
    with Program("resume", "one", cwd=tmp_path) as resume:
        resume.see("work")
        until_sync((tmp_path / "told").exists)
        resume.end()


def test_wait_for_hooks_is_bounded(graft: Graft, write: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write("flow.toml", LINGERS)
    write("other.toml", "graft = 1\nname = 'other'\n[nodes.a]\nvalue = 1\n")
    monkeypatch.setattr("graft.use_cases.connections.connection.HOOK_SECONDS", 0.3)
    result = graft("run", "flow.toml", "--id", "one")
    assert result.code == 1
    assert "the hook one~1 has not finished: `graft resume` waits for it" in result.err
    monkeypatch.setattr("graft.use_cases.connections.connection.HOOK_SECONDS", 60)
    (tmp_path / "go").touch()
    assert graft("run", "other.toml").code == 0
    assert (tmp_path / "told").read_text() == "work\n"


def test_run_does_not_wait_for_long_hook_backoff(graft: Graft, write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.use_cases.connections.connection.HOOK_NOTICE_SECONDS", 60)  # ample for the first attempt
    monkeypatch.setattr("graft.use_cases.connections.connection.HOOK_SECONDS", 120)
    write("flow.toml", FAILS + '    [on.failure]\n    run = "exit 4"\n    retry = { initial = "1d", jitter = false }\n')
    result = graft("run", "flow.toml", "--id", "one")
    assert "the hook one~1 has not finished" in result.err
    assert "waiting for the hook" not in result.err
    assert graft("cancel", "one~1").code == 0
    assert graft("retry", "one~1", "--plan").code == 0


def test_waiting_give_up_and_success_hooks(graft: Graft, write: Any, tmp_path: Path) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "ship"
        [nodes.review]
        wait = "approval"
        ask = "Ship it?"
        [nodes.pay]
        run = "exit 1"
        retry = { attempts = 1, then = "pause" }
        [outputs]
        by = "${ review.out.approved }"
        [on.waiting]
        exec = ["sh", "-c", 'echo "$0" > asked', "${ run.step.path }: ${ run.step.reason }"]
        [on.give_up]
        exec = ["sh", "-c", 'echo "$0" > parked', "${ run.step.path }: ${ run.error.type }"]
        [on.success]
        exec = ["sh", "-c", 'echo "$0" > done', "${ run.outputs.by }"]
        """,
    )
    assert graft("run", "flow.toml", "--id", "one").code == 3
    assert (tmp_path / "asked").read_text() == "review: Ship it?\n"
    assert (tmp_path / "parked").read_text() == "pay: exit.1\n"
    graft("resolve", "one", "pay", "--did")
    assert graft("approve", "one/review").code == 0
    assert (tmp_path / "done").read_text() == "true\n"


def test_secret_param_is_available_to_hook_and_redacted(graft: Graft, write: Any) -> None:
    write(
        "flow.toml",
        """
        graft = 1
        name = "quiet"
        [params.token]
        type = "string"
        secret = true
        [nodes.a]
        value = 1
        [on.success]
        run = 'test -n "$TOKEN" && echo "with $TOKEN" >&2'
        env = { TOKEN = "${ params.token }" }
        """,
    )
    assert graft("run", "flow.toml", "--id", "one", "--token", "tok-4711-abc").code == 0
    assert graft("logs", "one~1").out == "on.success | with ***\n"
    assert "tok-4711-abc" not in graft("show", "one~1", "on.success").out


def test_ephemeral_run_calls_hook(graft: Graft, write: Any, tmp_path: Path) -> None:
    write("flow.toml", FAILS + '    [on.failure]\n    run = "touch told"\n')
    assert graft("run", "flow.toml", "--ephemeral").code == 1
    assert (tmp_path / "told").exists()


def test_dry_run_lists_hooks(graft: Graft, write: Any) -> None:
    write("flow.toml", FAILS + '    [on.failure]\n    run = "touch told"\n')
    assert "on.failure  run  touch told  hook" in graft("run", "flow.toml", "--dry-run").out
    records = map(json.loads, graft("run", "flow.toml", "--dry-run", "--json").out.splitlines())
    assert [record["type"] for record in records] == ["node", "hook"]
