"""Step progress, as seen from the running process and from others."""

from __future__ import annotations

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from graft.worker.heartbeat import HeartbeatMonitor
from tests.support.commands import Graft
from tests.support.terminals import Program, Terminal
from tests.support.waiting import until, until_sync

FLOW = """
    graft = 1
    name = "load"
    [nodes.copy]
    run = '''
    echo "40% of it" >&$GRAFT_HEARTBEAT_FD; touch begun
    until test -e go; do echo >&$GRAFT_HEARTBEAT_FD; sleep 0.1; done
    '''
    heartbeat = "1h"
    output = "none"
"""


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write("flow.toml", FLOW)


def test_progress_is_visible_across_processes(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", "-v", cwd=tmp_path) as run:
        run.see("running: 40% of it")
        _, shown, _ = graft("show", "one")
        assert "40% of it" in shown
        _, shown, _ = graft("show", "one/copy")
        assert "  40% of it  20" in shown
        _, shown, _ = graft("show", "one/copy", "--json")
        assert json.loads(shown)["progress"]["text"] == "40% of it"
        _, shown, _ = graft("show", "one", "--server", f"unix:{tmp_path}/.graft/socket")
        assert "40% of it" in shown
        with Program("resume", "one", "-v", cwd=tmp_path) as other:
            other.see("running: 40% of it")
        (tmp_path / "go").touch()
        assert run.end() == 0
    assert "40%" not in graft("show", "one").out
    assert "40%" not in graft("events", "one").out, "it is not in the log"


@pytest.mark.release
def test_live_tree_shows_progress(tmp_path: Path) -> None:
    with Terminal("run", "flow.toml", cwd=tmp_path) as run:
        run.see("40% of it")
        (tmp_path / "go").touch()
        assert run.end() == 0


@pytest.fixture
def short_timeout_after_first_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cut the timeout to 0.25 s once a step has reported progress, however long it takes to get there."""
    watch = HeartbeatMonitor._watch

    async def watch_later(monitor: HeartbeatMonitor, on_timeout: Any) -> None:
        await until(lambda: monitor.progress)
        monitor.extend(0.25 - 3600)
        await watch(monitor, on_timeout)

    monkeypatch.setattr(HeartbeatMonitor, "_watch", watch_later)


@pytest.mark.usefixtures("short_timeout_after_first_heartbeat")
def test_heartbeat_timeout_restarts_after_crash(graft: Graft, tmp_path: Path, write: Any, downtime: Any) -> None:
    """Downtime after SIGKILL does not count towards the heartbeat timeout."""
    write("silent.toml", FLOW.replace("until test", "test -e again && sleep 300; until test"))
    with Program("run", "silent.toml", "--id", "one", cwd=tmp_path) as run:
        until_sync((tmp_path / "begun").exists)
        run.send(signal.SIGKILL)
        run.end()
    (tmp_path / "again").touch()
    downtime(7200)
    code, _, err = graft("resume", "one")
    assert code == 1
    assert "heartbeat: no heartbeat for 0.25 s" in err
    assert "and reported: 40% of it" in err
    step = json.loads(graft("show", "one", "copy", "--json").out)
    assert (step["status"], step["error"]["type"], step["attempt"]) == ("timed_out", "heartbeat", 1)
