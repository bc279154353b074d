import os
import shutil
import signal
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest

from graft.storage import LOCK, read_lock_owner
from tests.examples.helpers import TIMEOUT_SECONDS
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow
EXAMPLE = Path(__file__).parents[2] / "examples/expenses"


@contextmanager
def service(installed, directory):
    """Run uvicorn, and afterwards kill it along with its engine."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [installed.python, "-m", "uvicorn", "app:app", "--fd", str(listener.fileno())]
        with subprocess.Popen(command, cwd=directory, pass_fds=[listener.fileno()]) as server:
            try:
                url = f"http://127.0.0.1:{listener.getsockname()[1]}/claims"
                with httpx2.Client(base_url=url, timeout=TIMEOUT_SECONDS, trust_env=False) as client:
                    yield client
                server.send_signal(signal.SIGSTOP)
                os.kill(read_lock_owner(directory / ".graft" / LOCK).pid, signal.SIGKILL)
            finally:
                server.kill()


def test_claims_survive_a_kill(installed, tmp_path):
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("out", ".graft"))
    with service(installed, tmp_path) as client:
        for name in ("ada", "bob", "ada"):
            assert client.put(name, json={"employee": name, "cents": 42}).status_code == 202
            until_sync(lambda name=name: client.get(name).json()["status"] == "waiting")
        assert client.put("ada", json={"employee": "ada", "cents": 43}).status_code == 409
        assert client.get("eve").status_code == 404
    with service(installed, tmp_path) as client:
        assert client.post("ada/approve").json() == {"to": "ada", "cents": 42}
        assert client.post("ada/approve").status_code == 409
        assert client.post("bob/reject").status_code == 202
        until_sync(lambda: client.get("bob").json()["status"] == "failed")
    ledger = [line.rpartition(" ")[0] for line in (tmp_path / "out/ledger").read_text().splitlines()]
    assert ledger == ["reserved ada 42", "reserved bob 42", "paid ada 42", "released bob 42"]
