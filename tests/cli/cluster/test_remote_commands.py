"""`--server` on every command that takes it, and the errors for unreachable servers."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from graft.client import Client
from graft.errors import NoQuorum
from graft.security.certs import generate_dev_certificates
from graft.security.tls import ServerSecurity
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.waiting import pause_sync

FLOW = """
    graft = 1
    name = "shop"
    [params.order]
    type = "int"
    [nodes.fetch]
    run = "echo $N; echo fetched >&2"
    env = { N = "${ params.order }" }
    output = "json"
    [nodes.price]
    value = "${ fetch.out * 2 }"
    [outputs]
    price = "${ price.out }"
"""
BAD = 'graft = 1\nname = "bad"\n[nodes.a]\nrun = "echo no luck >&2; test -e ok"\n'


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with background_server(tmp_path_factory.mktemp("server")) as address:
        yield address


@pytest.fixture(autouse=True)
def flows(write: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("GRAFT_SERVER", "GRAFT_TLS_CA", "GRAFT_TLS_CERT", "GRAFT_TLS_KEY"):
        monkeypatch.delenv(name, raising=False)
    write("shop.toml", FLOW)
    write("bad.toml", BAD)


def test_run_shows_the_run_and_prints_its_outputs(graft: Graft, server: str, tmp_path: Path) -> None:
    result = graft("run", "shop.toml", "--order", "7", "--server", server)
    assert (result.code, json.loads(result.out)) == (0, {"price": 14})
    assert "fetch" in result.err
    assert "✓ shop succeeded" in result.err
    assert not (tmp_path / ".graft").exists()


def test_run_finished_before_first_poll_is_shown(graft: Graft, server: str, write: Any) -> None:
    write("quick.toml", 'graft = 1\nname = "quick"\n[nodes.only]\nvalue = 1\n')
    result = graft("run", "quick.toml", "--server", server)
    assert result.code == 0
    assert re.search(r"s  only +succeeded", result.err)


def test_run_json(graft: Graft, server: str) -> None:
    result = graft("run", "shop.toml", "--order", "7", "--id", "json-1", "--json", "--server", server)
    records = [json.loads(line) for line in result.out.splitlines()]
    assert {record["type"] for record in records[:-1]} == {"event"}
    assert records[-1]["type"] == "result"
    assert (records[-1]["run"], records[-1]["status"], records[-1]["outputs"]) == ("json-1", "succeeded", {"price": 14})


def test_run_reports_uploaded_files(graft: Graft, server: str, write: Any) -> None:
    write(
        "bundled/flow.toml", 'graft = 1\nname = "bundled"\n[nodes.a]\nrun = "cat word"\n[outputs]\nw = "${ a.out }"\n'
    )
    write("bundled/word", "one")
    write("bundled/.env", "TOKEN=1")
    at = ("--server", server)
    result = graft("run", "bundled", "--id", "bundled-1", *at)
    assert (result.code, json.loads(result.out)) == (0, {"w": "one"})
    assert "sent 2 files (" in result.err
    assert "skipped possible secrets: .env (add `!NAME` to .graftignore to send one)" in result.err
    write("bundled/word", "two")
    assert "sent 1 of 2 files (" in graft("run", "bundled", *at).err
    assert re.search(r"started .*, bundle [0-9a-f]{12}\n", graft("show", "bundled-1", *at).out)
    result = graft("run", "bundled", "--no-bundle", "--id", "bundled-2", *at)
    assert (result.code, "sent" in result.err) == (0, False)
    assert "bundle " not in graft("show", "bundled-2", *at).out


def test_python_flow_is_bundled_with_its_modules(graft: Graft, server: str, write: Any) -> None:
    write(
        "in_python/shop.py",
        """
        from prices import PRICES

        from graft import flow, task

        @task
        def total(items: list[str]) -> int:
            return sum(PRICES[each] for each in items)

        @flow
        def shop(items: list[str] = ["mug", "kettle"]):
            return {"total": total(items)}
        """,
    )
    write("in_python/prices.py", "PRICES = {'mug': 8, 'kettle': 35}\n")
    result = graft("run", "in_python/shop.py", "--server", server)
    assert (result.code, json.loads(result.out)) == (0, {"total": 43}), result.err
    assert "sent 2 files (" in result.err


def test_start_with_same_id_is_idempotent(graft: Graft, server: str) -> None:
    for _ in range(2):
        assert graft("run", "shop.toml", "--order", "1", "--id", "same", "--server", server).code == 0
    result = graft("run", "shop.toml", "--order", "2", "--id", "same", "--server", server)
    assert result.code == 2
    assert result.err.startswith("error: run same already exists")


def test_detached_run_continues_on_server(graft: Graft, server: str) -> None:
    result = graft("run", "shop.toml", "--order", "3", "--id", "left", "--detach", "--server", server)
    assert (result.code, result.out) == (0, "left\n")
    assert graft("events", "left", "-f", "--server", server).code == 0
    assert "succeeded" in graft("show", "left", "--server", server).out


def test_from_reuses_results_on_server(graft: Graft, server: str) -> None:
    graft("run", "shop.toml", "--order", "11", "--server", server)
    result = graft("run", "shop.toml", "--order", "11", "--from", "price", "--server", server)
    assert (result.code, json.loads(result.out)) == (0, {"price": 22})


def test_loop_and_keyed_map_on_server(graft: Graft, server: str, write: Any) -> None:
    map_keys = "for_each = [5, 6]\neach_key = '${ item }'\nrepeat = { until = 'index == 1', max = 2 }"
    write("keyed.toml", f"graft = 1\nname = 'keyed'\n[nodes.a]\n{map_keys}\nrun = 'echo ran >&2'\n")
    assert graft("run", "keyed.toml", "--id", "keyed-1", "--server", server).code == 0
    assert "a[6] 2 iterations" in graft("show", "keyed-1", "--server", server).out
    result = graft("run", "keyed.toml", "--id", "keyed-2", "--from", "a[6]", "--server", server)
    assert (result.code, "1 item of a from run keyed-1" in result.err) == (0, True)
    assert "reused from an earlier run" in graft("show", "keyed-2", "--server", server).out


def test_inspection_commands(graft: Graft, server: str) -> None:
    graft("run", "shop.toml", "--order", "5", "--id", "look-1", "--server", server)
    at = ("--server", server)
    assert "look-1" in graft("runs", *at).out
    assert json.loads(graft("runs", "--where", "id == 'look-1'", "--json", *at).out)["run"] == "look-1"
    assert "order = 5" in graft("show", "look-", *at).out
    assert json.loads(graft("show", "look-1", "--json", *at).out.splitlines()[0])["outputs"] == {"price": 10}
    assert sorted(graft("logs", "look-1", "fetch", *at).out.splitlines()) == ["5", "fetched"]
    assert sorted(graft("logs", "look-1", "-f", *at).out.splitlines()) == ["fetch | 5", "fetch | fetched"]
    assert graft("logs", "look-1", "price", *at).err == "no logs for this step: it wrote nothing, or they were lost\n"
    events = [json.loads(line) for line in graft("events", "look-1", "--json", *at).out.splitlines()]
    assert [event["what"] for event in events if not event["path"]] == ["running", "succeeded"]
    followed = graft("events", "look-1", "-f", "--json", "--after", str(events[0]["seq"]), *at).out
    assert [json.loads(line) for line in followed.splitlines()] == events[1:]
    assert "succeeded" in graft("explain", "look-1", "price", *at).out
    explained = [json.loads(line) for line in graft("explain", "look-1", "--json", *at).out.splitlines()]
    assert "fetch" in [record["path"] for record in explained if record["type"] == "link"]
    assert "fetch" in graft("graph", "--run", "look-1", *at).out
    result = graft("show", "lok-1", *at)
    assert (result.code, result.err) == (2, "error: there is no run lok-1\n  did you mean look-1?\n")


def test_retry_and_its_plan(graft: Graft, server: str, tmp_path: Path) -> None:
    at = ("--server", server)
    result = graft("run", "bad.toml", "--id", "retry-1", "--no-bundle", *at)
    assert result.code == 1
    assert "│ no luck" in result.err  # the log tail was fetched from the server
    assert f"graft retry retry-1 --server {server}" in result.err
    assert "runs again: a" in graft("retry", "retry-1", "--plan", *at).err
    (tmp_path / "ok").touch()
    result = graft("retry", "retry-1", *at)
    assert result.code == 0
    assert "retry retry-1 (bad), generation 2" in result.err


TWO = """
graft = 1
name = "two"
[nodes.b]
run = "test -e ok2"
[nodes.c]
needs = ["b"]
run = "true"
"""


@pytest.mark.parametrize("elsewhere", [True, False])
def test_retry_shows_all_steps_and_excludes_idle_time(
    graft: Graft, server: str, tmp_path: Path, write: Any, monkeypatch: pytest.MonkeyPatch, elsewhere: bool
) -> None:
    """Steps that finish before the first poll are shown, and time before the retry is not counted."""
    write("two.toml", TWO)
    at = ("--server", server) if elsewhere else ("--data", str(tmp_path / "own"))
    run_id = f"two-{elsewhere}"
    started = time.monotonic()
    assert graft("run", "two.toml", "--id", run_id, "--no-bundle", *at).code == 1
    longest = time.monotonic() - started
    pause_sync(1)
    (tmp_path / "ok2").touch()
    submit = Client.submit

    async def slowly(self, operation):
        await submit(self, operation)
        await self.wait(operation.run_id)

    monkeypatch.setattr(Client, "submit", slowly)
    started = time.monotonic()
    result = graft("retry", run_id, *at)
    longest += time.monotonic() - started
    assert result.code == 0
    shown = [line.split()[1:3] for line in result.err.splitlines() if re.match(r" +\d+\.\d+s  ", line)]
    assert [item for item in shown if item[1] == "succeeded"] == [["b", "succeeded"], ["c", "succeeded"]]
    assert ["b", "running"] in shown
    took = re.search(r"two succeeded in (\S+)  ", result.err)
    assert took is not None
    assert took[1].endswith("ms") or float(took[1].removesuffix("s")) <= longest + 0.1  # it is rounded
    assert took[0] in graft("show", run_id, *at).out


def test_cancel_and_resume_reject_finished_run(graft: Graft, server: str) -> None:
    at = ("--server", server)
    graft("run", "shop.toml", "--order", "5", "--id", "done-1", *at)
    result = graft("cancel", "done-1", *at)
    assert (result.code, result.err) == (2, "error: run done-1 has already finished: succeeded\n")
    assert graft("resume", "done-1", *at).err == "error: run done-1 has already finished: succeeded\n"
    assert graft("resume", "done-1", "--plan", *at).code == 2


def test_cancel_running_step_and_run(graft: Graft, server: str, write: Any) -> None:
    write("long.toml", 'graft = 1\nname = "long"\n[nodes.a]\nrun = "sleep 100"\n[nodes.b]\nrun = "sleep 100"\n')
    at = ("--server", server)
    graft("run", "long.toml", "--id", "long-1", "--detach", *at)
    assert graft("cancel", "long-1/a", *at).err == "cancelled a of run long-1\n"
    result = graft("cancel", "long-1", *at)
    assert result.code in (0, 2)  # 2 if cancelling the step already finished the run
    assert graft("show", "long-1", "--json", *at).out.splitlines()[0].count('"status":"cancelled"') == 1


def test_data_option_overrides_server_variable(
    graft: Graft, server: str, closed_port: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GRAFT_SERVER", f"{closed_port},{server}")
    assert graft("run", "shop.toml", "--order", "1", "--id", "env-1").code == 0
    assert "env-1" in graft("runs").out
    assert graft("runs", "--data", "nowhere").err.startswith("error: there is no data directory nowhere")


# Invalid options


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("runs", "--server", "host"), "'host' is not a server address: it has no port\n  expected HOST:PORT"),
        (("runs", "--server", "http://h:1"), "'http://h:1' is not a server address"),
        (("runs", "--server", ""), "--server is empty\n  use --server HOST:PORT"),
        (("runs", "--server", "h:1", "--data", "d"), "--data and --server are mutually exclusive"),
        (("runs", "--server", "10.0.0.1:1"), "10.0.0.1:1 is not on this machine, so a certificate is required\n  pass"),
        (
            ("runs", "--server", "localhost:1", "--tls-ca", "x"),
            "--tls-ca, --tls-cert and --tls-key must be used together",
        ),
        (
            ("runs", "--server", "localhost:1", "--tls-ca", "x", "--tls-cert", "y", "--tls-key", "z"),
            "TLS: y: No such file or directory",
        ),
        (
            ("run", "shop.toml", "--order", "1", "--ephemeral", "--server", "h:1"),
            "--ephemeral and --server are mutually",
        ),
        (("run", "shop.toml", "--order", "1", "--ephemeral", "--detach"), "--ephemeral and --detach are mutually"),
        (("backup", "."), ". is a directory\n  name the file to write"),
        (("member", "add", "n4", "nowhere"), "'nowhere' is not a server address"),
    ],
)
def test_invalid_options_are_rejected(graft: Graft, arguments: tuple[str, ...], error: str) -> None:
    result = graft(*arguments)
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith(f"error: {error}")


# Unreachable servers


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("graft.use_cases.connections.location.RETRY_SECONDS", 0.2)


COMMANDS = [
    ("run", "shop.toml", "--order", "1"),
    ("run", "shop.toml", "--order", "1", "--detach"),
    ("resume",),
    ("retry", "x"),
    ("cancel", "x"),
    ("runs",),
    ("show", "x"),
    ("logs", "x"),
    ("events", "x", "-f"),
    ("status",),
    ("member", "ls"),
    ("member", "drain", "x"),
    ("snapshot",),
    ("backup", "file"),
]


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("arguments", COMMANDS, ids=" ".join)
def test_nobody_listens(graft: Graft, closed_port: str, arguments: tuple[str, ...], tmp_path: Path) -> None:
    result = graft(*arguments, "--server", closed_port)
    assert (result.code, result.out) == (6, "")
    assert result.err.startswith(f"error: {closed_port}: ")
    assert len(result.err.splitlines()) == 1
    assert not (tmp_path / "file.new").exists()


@pytest.mark.usefixtures("impatient")
def test_no_quorum(graft: Graft, tmp_path: Path) -> None:
    def wrap(name: str, handler: Any) -> Any:
        async def refuse(request: Any, caller: Any) -> Any:
            raise NoQuorum("there is no leader", hint="wait")

        return refuse if name in ("Get", "List", "Start") else handler

    with background_server(tmp_path / "server", wrap=wrap) as address:
        for arguments in ("runs",), ("show", "x"), ("run", "shop.toml", "--order", "1"):
            result = graft(*arguments, "--server", address)
            assert (result.code, result.out) == (6, "")
            assert result.err.startswith("error: there is no leader\n  wait\n")


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("arguments", [("status",), ("member", "ls"), ("snapshot",)], ids=" ".join)
def test_directory_without_owner(graft: Graft, arguments: tuple[str, ...]) -> None:
    result = graft(*arguments)
    assert (result.code, result.out) == (6, "")
    assert result.err.startswith("error: no process is serving the data directory .graft\n")


# TLS


def test_tls(graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    made = generate_dev_certificates(tmp_path / "certs", "dev", ["n1"])
    strange = generate_dev_certificates(tmp_path / "strange", "dev", ["n1"])

    def flags(files: Any, authority: Path) -> list[str]:
        named = (("--tls-ca", authority), ("--tls-cert", files.certificate), ("--tls-key", files.key))
        return [text for flag, path in named for text in (flag, str(path))]

    with background_server(tmp_path / "server", security=ServerSecurity(made.members["n1"], "dev")) as address:
        at = ("--server", address)
        author, viewer = (flags(made.clients[role], made.authority) for role in ("author", "viewer"))
        assert graft("run", "shop.toml", "--order", "4", "--id", "tls-1", *at, *author).code == 0
        assert "tls-1" in graft("runs", *at, *viewer).out
        for name, value in zip(("CA", "CERT", "KEY"), author[1::2], strict=True):
            monkeypatch.setenv(f"GRAFT_TLS_{name}", value)
        assert "tls-1" in graft("runs", *at).out
        for name in ("CA", "CERT", "KEY"):
            monkeypatch.delenv(f"GRAFT_TLS_{name}")
        # Authenticated, but not authorized.
        result = graft("run", "shop.toml", "--order", "4", *at, *viewer)
        assert (result.code, result.out) == (1, "")
        assert "viewer" in result.err
        assert "may not call Workflows/SendBundle, which requires the role author" in result.err
        assert "operator" not in result.err
        # A missing certificate, an untrusted client certificate, and an untrusted server.
        monkeypatch.setattr("graft.use_cases.connections.location.RETRY_SECONDS", 0.2)
        for wrong in (
            [],
            flags(strange.clients["author"], made.authority),
            flags(made.clients["author"], strange.authority),
        ):
            result = graft("runs", *at, *wrong)
            assert (result.code, result.out) == (6, ""), result.err
            is_foreign = str(strange.clients["author"].certificate) in wrong
            assert result.err.startswith("error: the members do not trust" if is_foreign else f"error: {address}: ")
            assert "Traceback" not in result.err
            assert "internal error" not in result.err
