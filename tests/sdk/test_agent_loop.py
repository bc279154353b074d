"""Carried models and asyncio tasks together with retry, cache, maps, approvals, a crash and undo."""

import importlib
import os
import shutil
import signal
import socketserver
import sys
import threading
from datetime import date
from pathlib import Path

import pytest

import graft
from graft.storage.lock import LOCK, read_lock_owner
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow


@pytest.fixture
def agents(flows):
    shutil.copy(Path(__file__).with_name("agent_flows.py"), ".")
    importlib.invalidate_caches()
    yield importlib.import_module("agent_flows")
    del sys.modules["agent_flows"]


class Model(socketserver.StreamRequestHandler):
    def handle(self):
        calls = self.server.calls
        calls.append(self.rfile.readline().decode().strip())
        if calls[-1] == "think 7 t2" and calls.count(calls[-1]) == 1:
            os.kill(read_lock_owner(Path(".graft", LOCK)).pid, signal.SIGKILL)
        elif len(calls) > 1:  # the first request fails
            self.wfile.write(b"ok")


@pytest.fixture
def server():
    with socketserver.TCPServer(("127.0.0.1", 0), Model) as server:
        server.calls = []
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.mark.release
def test_a_long_history_survives_failures_and_is_undone(agents, server):
    port, calls = server.server_address[1], server.calls
    run = graft.start(agents.agent, {"port": port})
    for call in ("tool 2", "think 4 t2"):
        until_sync(lambda call=call: call in calls and run.status() == "waiting")
        run.approve("review")
    history, month = run.result()
    assert list(map(type, history)) == [agents.Message] * 10
    assert (history[-3], month) == (agents.Message(text="x" * 600_000, day=date(2026, 3, 1)), 3)
    assert sorted(calls) == [*["think 1 hi"] * 2, "think 4 t2", *["think 7 t2"] * 2, "tool 1", "tool 2"]

    with pytest.raises(graft.RunFailed, match="aborted"):
        agents.agent(port, abort=True)
    assert calls[7:] == ["think 1 hi", "think 4 t2", "think 7 t2", "undo 7", "undo 4", "undo 1"]
