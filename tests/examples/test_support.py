"""The agent example, with the real OpenAI client."""

import json
import os
import runpy
import shutil
import signal
import subprocess
import threading
from http.server import ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.examples.helpers import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow


@pytest.mark.release
def test_agent_survives_a_crash_and_refunds_once_after_approval(installed, tmp_path):
    source = Path(__file__).parents[2] / "examples/support"
    shutil.copytree(source, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("out"))
    handler = runpy.run_path(str(tmp_path / "model_server.py"))["Handler"]
    requests, answering, killed = [], threading.Event(), threading.Event()

    class Stalling(handler):
        def do_POST(self):
            requests.append(self.headers["Content-Length"])
            if len(requests) == 3:
                answering.set()
                killed.wait()
            else:
                super().do_POST()

    server = ThreadingHTTPServer(("127.0.0.1", 0), Stalling)
    threading.Thread(target=server.serve_forever).start()
    variables = {
        "OPENAI_BASE_URL": f"http://127.0.0.1:{server.server_port}/v1",
        "OPENAI_API_KEY": "unused",
        "NO_PROXY": "127.0.0.1",
        "GRAFT_DATA": str(tmp_path / "data"),
    }
    options = {"cwd": tmp_path, "env": os.environ | variables, "stdin": subprocess.DEVNULL, "text": True}
    try:
        waiting = subprocess.run([installed.graft, "run", "support.py", "--id", "a"], capture_output=True, **options)
        assert waiting.returncode == 3, waiting.stderr
        assert not (tmp_path / "out").exists()
        with subprocess.Popen([installed.graft, "approve", "a"], start_new_session=True, **options) as process:
            is_answering = answering.wait(TIMEOUT_SECONDS)
            os.killpg(process.pid, signal.SIGKILL)
        assert is_answering
        done = subprocess.run([installed.graft, "resume", "a"], capture_output=True, **options)
    finally:
        killed.set()
        server.shutdown()
        server.server_close()
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"answer": "I have refunded 3490 cents for order A17."}
    assert (tmp_path / "out/refunds").read_text() == "A17 3490\n"
    assert requests[3:] == [requests[2]], "only the interrupted request is repeated"
