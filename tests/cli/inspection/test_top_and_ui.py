"""The browser and terminal dashboards: `graft ui` and `graft top`."""

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest
import trio

from graft.cli.commands.inspection.top import lines
from graft.cli.read_session import stored_runs
from graft.cli.render.activity import sections
from tests.support.commands import Graft
from tests.support.terminals import Program
from tests.support.waiting import until_sync

FLOW = """
name = "shop"
[nodes.pick]
for_each = "${ ['a', 'b'] }"
run = "true"
[nodes.pack]
run = "echo '<b>packed</b>'; exit 3"
needs = ["pick"]
on_failure = "continue"
[nodes.ask]
wait = "approval"
ask = "<script>alert(1)</script>?"
needs = ["pick"]
"""


@pytest.fixture
def data(graft: Graft, tmp_path: Path) -> str:
    (tmp_path / "flow.toml").write_text(FLOW)
    assert graft("run", "flow.toml", "--id", "first", "--no-wait").code == 3

    return str(tmp_path / ".graft")


def test_top_shows_urgent_items_first(data: str) -> None:
    async def render_lines() -> list[str]:
        with stored_runs(data) as source:
            return list(lines(await sections(source, 0, unicode=True)))

    shown = trio.run(render_lines)
    assert shown[0] == "Needs attention"
    assert shown[2].startswith("first/ask")
    assert "Active runs" in shown


def test_top_needs_a_terminal(graft: Graft, data: str) -> None:
    result = graft("top")
    assert (result.code, result.err.startswith("error: this command needs a terminal")) == (2, True)


def test_invalid_listen_address_is_rejected(graft: Graft, data: str) -> None:
    result = graft("ui", "--listen", "nowhere")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: --listen nowhere: expected HOST:PORT")


@pytest.mark.release
@pytest.mark.parametrize("command", ["ui", "top"])
def test_ctrl_c_exits_cleanly(command: str, data: str, tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as screen:
        child = subprocess.Popen([sys.executable, "-m", "graft", command], cwd=tmp_path, stdout=theirs, stderr=theirs)
        os.close(theirs)
        shown = b""
        while b"first" not in shown:
            shown += screen.read(4096)
            if command == "ui" and b"Ctrl-C" in shown:
                with urlopen(shown.split()[0].decode() + "api/v1/runs") as page:
                    shown += page.read()
        child.send_signal(signal.SIGINT)
        assert child.wait(60) == 0


def test_open_keeps_the_sign_in_link_out_of_the_command_line(data: str, tmp_path: Path) -> None:
    browser = tmp_path / "browser"
    browser.write_text('#!/bin/sh\necho "$@" > partial; mv partial arguments\n')
    browser.chmod(0o755)
    with Program("ui", "--open", cwd=tmp_path, env={"BROWSER": str(browser)}) as ui:
        ui.see("Ctrl-C")
        until_sync((tmp_path / "arguments").exists)
        page = Path((tmp_path / "arguments").read_text().strip().removeprefix("file://"))
        assert page.stat().st_mode & 0o777 == 0o600
        link = re.search(r"sign in once with (\S+)", ui.err)[1]
        assert f'content="0; url={link}"' in page.read_text()
        ui.send(signal.SIGINT)
        assert ui.end() == 0
    assert not page.exists()
