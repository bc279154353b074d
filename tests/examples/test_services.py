"""The examples that talk to a live run."""

import json
import os
import runpy
import shutil
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.server import ThreadingHTTPServer
from pathlib import Path
from signal import SIGKILL

import httpx2
import pytest

from tests.bench.members import descendants, free_addresses
from tests.examples.helpers import TIMEOUT_SECONDS, python
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"
REPLY = "I have refunded 3490 cents for A17."


class Model(runpy.run_path(str(EXAMPLES / "chat/model_server.py"))["Handler"]):
    """The example's model, which stalls in the middle of its first reply."""

    def handle(self):
        with suppress(ConnectionError):  # the service was killed
            super().handle()

    def deltas(self, messages):
        self.server.calls.append(len(messages))
        for number, delta in enumerate(super().deltas(messages)):
            if number == 3 and self.server.calls == [1, 3, 5]:
                self.server.released.wait()
            yield delta


class Chat:
    """The service, and a client that outlives it."""

    def __init__(self, directory, model, stack):
        self.directory, self.model, self.stack = directory, model, stack
        self.address = free_addresses(1)[0]
        url = f"http://{self.address}/chats/ada"
        self.http = stack.enter_context(httpx2.Client(base_url=url, timeout=TIMEOUT_SECONDS, trust_env=False))
        self.pool = stack.enter_context(ThreadPoolExecutor())
        self.offset, self.texts, self.resets = 0, {}, 0

    def start(self):
        variables = {"OPENAI_BASE_URL": f"http://127.0.0.1:{self.model.server_port}", "OPENAI_API_KEY": "unused"}
        command = [sys.executable, "-m", "uvicorn", "service:api", "--port", self.address.rpartition(":")[2]]
        self.process = subprocess.Popen(command, cwd=self.directory, env=os.environ | variables | {"NO_PROXY": "*"})
        self.stack.callback(self.kill)
        until_sync(lambda: self.state() is not None, TIMEOUT_SECONDS)
        return self.pool.submit(self.http.post, f"http://{self.address}/chats/ada/messages", json=MESSAGE)

    def kill(self):
        if self.process.poll() is None:
            for pid in (*descendants(self.process.pid), self.process.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, SIGKILL)
            self.process.wait()

    def state(self):
        with suppress(httpx2.TransportError):
            return self.http.get(f"http://{self.address}/chats/ada").json()

    def read_until(self, text):
        with self.http.stream("GET", "stream", headers={"Last-Event-ID": str(self.offset)}) as response:
            event = {}
            for line in filter(None, response.iter_lines()):
                name, _, event[name] = line.partition(": ")
                if name == "data":
                    data, self.offset, is_reset = json.loads(event["data"]), event["id"], event["event"] == "reset"
                    self.texts[data["step"]] = "" if is_reset else self.texts.get(data["step"], "") + data["text"]
                    self.resets += is_reset
                    if "".join(self.texts.values()) == text:
                        return
        pytest.fail(f"the stream ended with {self.texts}")


MESSAGE = {"id": "1", "text": "Refund A17, please."}


@pytest.fixture
def chat(tmp_path):
    shutil.copytree(EXAMPLES / "chat", tmp_path / "chat")
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as model, ExitStack() as stack:
        model.calls, model.released = [], threading.Event()
        threading.Thread(target=model.serve_forever).start()
        stack.callback(model.shutdown)
        stack.callback(model.released.set)
        yield Chat(tmp_path / "chat", model, stack)


@pytest.mark.release
def test_the_chat_survives_a_kill_during_an_approval_and_during_a_reply(chat):
    chat.start()
    until_sync(lambda: chat.state().get("question") == "Refund A17?", TIMEOUT_SECONDS)
    chat.kill()
    chat.start()
    chat.http.post("review", json={"approved": True}).raise_for_status()
    chat.read_until("I have refunded")
    chat.kill()
    reply = chat.start()
    chat.read_until(REPLY)
    assert (reply.result().json(), chat.resets) == (REPLY, 1)
    assert chat.model.calls == [1, 3, 5, 5]  # by the number of messages; only the interrupted call repeats
    assert chat.http.post("messages", json={"id": "2", "text": "Thanks."}).json() == "Which order do you mean?"
    chat.read_until(f"{REPLY}Which order do you mean?")
    events = map(json.loads, python(chat.directory, "-m", "graft", "events", "chat-ada", "--json").splitlines())
    attempts = Counter(event["path"] for event in events if event["what"] == "running")
    assert [attempts[path] for path in ("look_up", "look_up-2", "pay_back", "pay_back-2")] == [1, 0, 1, 0]


BATCHES = """
import pathlib, batching
from tests.support.waiting import until_sync

for event in "abcbd":
    batching.notify("ada", event, quiet=3600, size=2)
batching.notify("bob", "e", quiet=0.05)
file = pathlib.Path("digests.txt")
until_sync(lambda: file.exists() and file.read_text().count("\\n") == 3)
"""


def test_events_are_batched_by_key(tmp_path, monkeypatch):
    shutil.copy(EXAMPLES / "batching/batching.py", tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLES.parent))
    python(tmp_path, "-c", BATCHES)
    digests = [line.partition(" (")[0] for line in (tmp_path / "digests.txt").read_text().splitlines()]
    assert sorted(digests) == ["ada a b", "ada c d", "bob e"]


def test_a_cart_lives_as_one_run(tmp_path):
    source = (EXAMPLES / "cart/cart.py").read_text()
    (tmp_path / "cart.py").write_text(source.replace("HISTORY = 1000", "HISTORY = 2"))
    assert python(tmp_path, "cart.py").splitlines() == [
        "{'mug': 1}",
        "{'mug': 1, 'kettle': 1}",
        "{'kettle': 1}",
        "{'items': {'kettle': 1}}",
        "3490",
    ]
